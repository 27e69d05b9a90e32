//! Records every write to the keys that the test's clients use. A watch records the writes as they
//! happen, so the writes can still be checked after the store has been compacted.
//!
//! If the watched member stops responding, the watch moves to the next member. The test must not
//! compact a revision until the watch has advanced past that revision. To advance even when only
//! unwatched keys are written, the watch keeps requesting progress notifications.

use std::time::Duration;

use quorate_proto::{etcdserverpb as pb, mvccpb};
use quorate_sim_clients::recorder::member_client;
use quorate_testkit::retry::WAIT_TIMEOUT;
use quorate_testkit::{OnlineUrls, requests};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout, timeout_at};
use tonic::Streaming;

use crate::error::Context as _;

/// The range of keys that the test's clients use, as (start, exclusive end). Only these keys are
/// checked.
pub(super) const CHECKED_KEYS: (&str, &str) = ("k", "l");

/// The interval between watch progress requests. The watch also waits this long between connection
/// attempts.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);
/// The watch moves to the next member if the current member sends nothing for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// The writes to [`CHECKED_KEYS`], in the order in which a watch reported them. Each element is
/// (revision, key, value). A deletion has an empty value.
pub(super) type WriteHistory = Vec<(i64, String, String)>;

/// Records all writes to [`CHECKED_KEYS`]. A background watch collects the writes in memory, and
/// switches to another member if its current member fails.
pub(super) struct WriteLog {
    members: OnlineUrls,
    recorded: watch::Receiver<Recorded>,
    task: tokio::task::JoinHandle<()>,
}

#[derive(Default)]
struct Recorded {
    writes: WriteHistory,
    /// The revision up to which `writes` is complete.
    revision: i64,
}

impl WriteLog {
    /// Starts a watch that records the cluster's writes from revision 1 on. `members` provides the
    /// client URLs to connect to. The list of URLs can change at any time.
    pub(super) fn start(members: OnlineUrls) -> Self {
        let (sender, recorded) = watch::channel(Recorded::default());
        let task = tokio::spawn(follow(members.clone(), sender));
        Self {
            members,
            recorded,
            task,
        }
    }

    /// Waits until all writes up to `revision` are recorded, and returns them.
    pub(super) async fn writes_until(&mut self, revision: i64) -> Result<WriteHistory, String> {
        let wait = self.recorded.wait_for(|it| it.revision >= revision);
        let Ok(Ok(recorded)) = timeout(WAIT_TIMEOUT, wait).await else {
            return Err(format!(
                "the watch that records all writes did not reach revision {revision} on any of {:?}",
                self.members.get()
            ));
        };
        let writes = recorded.writes.iter();
        Ok(writes
            .take_while(|(at, ..)| *at <= revision)
            .cloned()
            .collect())
    }
}

impl Drop for WriteLog {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Recorded {
    fn on_response(&mut self, response: pb::WatchResponse) {
        let covered = self.revision;
        if response.events.is_empty() && !response.created {
            self.revision = covered.max(response.header.unwrap_or_default().revision);
        }
        // Ignore events at or below `covered`, the revision that the watch had reached before this
        // response. Such events violate the watch guarantees. If the event is a duplicate, ignoring
        // it has no effect. If the event is late, the check at the end of the test reports its
        // write as missing.
        for write in writes_from_events(response.events).filter(|(at, ..)| *at > covered) {
            self.revision = self.revision.max(write.0);
            self.writes.push(write);
        }
    }
}

async fn follow(members: OnlineUrls, recorded: watch::Sender<Recorded>) {
    for attempt in 0.. {
        let urls = members.get();
        if let Some(url) = urls.get(attempt % urls.len().max(1)) {
            // Ignore errors. The next attempt watches another member, and resumes after the last
            // recorded revision.
            let _ = follow_member(url, &members, &recorded).await;
        }
        tokio::time::sleep(PROGRESS_INTERVAL).await;
    }
}

/// Records writes from the member at `url` until the watch fails or times out, or until `url` is
/// removed from `members`.
async fn follow_member(
    url: &String,
    members: &OnlineUrls,
    recorded: &watch::Sender<Recorded>,
) -> Result<(), String> {
    let start_revision = recorded.borrow().revision + 1;
    let (requests, mut responses) = open_watch(url, start_revision, IDLE_TIMEOUT).await?;
    let progress = pb::watch_request::RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
    let request_union = Some(progress);
    let progress = pb::WatchRequest { request_union };
    let mut progress_timer = tokio::time::interval(PROGRESS_INTERVAL);
    let mut idle_deadline = Instant::now() + IDLE_TIMEOUT;
    while members.get().contains(url) {
        tokio::select! {
            response = next_response(&mut responses, idle_deadline) => {
                let response = response?;
                recorded.send_modify(|recorded| recorded.on_response(response));
                idle_deadline = Instant::now() + IDLE_TIMEOUT;
            }
            _ = progress_timer.tick() => {
                let _ = requests.try_send(progress.clone());
            }
        }
    }
    Ok(())
}

/// Opens a watch on the member at `url`, and returns the writes to [`CHECKED_KEYS`] at revisions
/// `from..=until`. This function waits for an event at revision `until` or later, and times out if
/// there is none.
pub(super) async fn read_writes(url: &str, from: i64, until: i64) -> Result<WriteHistory, String> {
    let (_requests, mut responses) = open_watch(url, from, WAIT_TIMEOUT).await?;
    let mut writes = WriteHistory::new();
    while writes.last().is_none_or(|(last, ..)| *last < until) {
        let response = next_response(&mut responses, Instant::now() + WAIT_TIMEOUT).await;
        let response = response.context(format_args!("{url}: watching up to revision {until}"))?;
        writes.extend(writes_from_events(response.events));
    }
    writes.retain(|(at, ..)| *at <= until);
    Ok(writes)
}

/// Opens a stream that watches [`CHECKED_KEYS`] on one member. `limit` is the timeout for opening
/// it.
async fn open_watch(
    url: &str,
    start_revision: i64,
    limit: Duration,
) -> Result<(mpsc::Sender<pb::WatchRequest>, Streaming<pb::WatchResponse>), String> {
    let (sender, receiver) = mpsc::channel(4);
    let create = requests::watch(CHECKED_KEYS.0, CHECKED_KEYS.1, start_revision);
    sender.send(create).await.context(url)?;
    let opened = timeout(limit, member_client(url, limit).watch(receiver)).await;
    Ok((sender, opened.context(url)?.context(url)?))
}

/// Returns the next response. Fails if the watch ends or `deadline` passes.
async fn next_response(
    responses: &mut Streaming<pb::WatchResponse>,
    deadline: Instant,
) -> Result<pb::WatchResponse, String> {
    let next = timeout_at(deadline, responses.message()).await;
    match next.context("no watch response")?.context("watch")? {
        Some(response) if response.canceled => Err(response.cancel_reason),
        Some(response) => Ok(response),
        None => Err("the watch stream closed unexpectedly".into()),
    }
}

fn writes_from_events(events: Vec<mvccpb::Event>) -> impl Iterator<Item = (i64, String, String)> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let kvs = events.into_iter().filter_map(|event| event.kv);
    kvs.map(move |kv| (kv.mod_revision, text(&kv.key), text(&kv.value)))
}
