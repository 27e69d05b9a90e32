//! Records every write to the checked keys through a live watch, so the write history survives
//! compactions.
//!
//! The watch fails over to the next member when its member stops responding. It requests progress
//! notifications continually, because the test may compact only revisions that the watch has
//! passed.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_net::grpc::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb as pb;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Endpoint;

use super::{WriteHistory, watch_from, writes_from_events};

/// The interval between progress requests, and between connection attempts.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);
/// The watch fails over if its member sends nothing for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// A log of all writes to the checked keys, fed by a watch that fails over between members.
pub(crate) struct WriteLog {
    members: Arc<Mutex<Vec<String>>>,
    writes: Arc<Mutex<WriteHistory>>,
    revision_seen: watch::Receiver<i64>,
    task: tokio::task::JoinHandle<()>,
}

impl WriteLog {
    /// Starts watching from revision 1. `members` holds the client URLs to use, and may change at
    /// any time.
    pub(crate) fn start(members: Arc<Mutex<Vec<String>>>) -> Self {
        let writes = Arc::new(Mutex::new(WriteHistory::new()));
        let (sender, revision_seen) = watch::channel(0);
        let task = tokio::spawn(follow(Arc::clone(&members), Arc::clone(&writes), sender));
        Self {
            members,
            writes,
            revision_seen,
            task,
        }
    }

    /// Waits until all writes up to `revision` are recorded.
    pub(crate) async fn wait_for_revision(&mut self, revision: i64) -> Result<(), String> {
        let wait = self
            .revision_seen
            .wait_for(|revision_seen| *revision_seen >= revision);
        match tokio::time::timeout(quorate_sim_real::retry::WAIT_TIMEOUT, wait).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err("the watch that records all writes has stopped".into()),
            Err(_) => Err(format!(
                "the watch that records all writes did not reach revision {revision} on any of {:?}",
                self.members.lock().expect("the lock is not poisoned")
            )),
        }
    }

    /// Returns the writes up to `revision`. Call [`WriteLog::wait_for_revision`] first.
    pub(crate) fn writes_until(&self, revision: i64) -> WriteHistory {
        let writes = self.writes.lock().expect("the lock is not poisoned");
        let until = writes.iter().take_while(|(at, ..)| *at <= revision);
        until.cloned().collect()
    }
}

impl Drop for WriteLog {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn follow(
    members: Arc<Mutex<Vec<String>>>,
    writes: Arc<Mutex<WriteHistory>>,
    revision_seen: watch::Sender<i64>,
) {
    for attempt in 0.. {
        let url = {
            let members = members.lock().expect("the lock is not poisoned");
            (!members.is_empty()).then(|| members[attempt % members.len()].clone())
        };
        if let Some(url) = url {
            // Ignore errors, because the watch on the next member resumes after the last revision
            // seen.
            let is_listed = || {
                members
                    .lock()
                    .expect("the lock is not poisoned")
                    .contains(&url)
            };
            let _ = follow_member(&url, is_listed, &writes, &revision_seen).await;
        }
        tokio::time::sleep(PROGRESS_INTERVAL).await;
    }
}

/// Records writes from one member until it fails, times out or leaves the member list.
async fn follow_member(
    url: &str,
    is_listed: impl Fn() -> bool,
    writes: &Mutex<WriteHistory>,
    revision_seen: &watch::Sender<i64>,
) -> Result<(), String> {
    let fail = |error: &dyn std::fmt::Display| error.to_string();
    let endpoint = Endpoint::from_shared(url.to_string()).map_err(|error| fail(&error))?;
    let endpoint = endpoint.connect_timeout(IDLE_TIMEOUT);
    let channel = endpoint.connect().await.map_err(|error| fail(&error))?;
    let (requests, stream) = tokio::sync::mpsc::channel(4);
    let start_revision = *revision_seen.borrow() + 1;
    let _ = requests.send(watch_from(start_revision)).await;
    let mut client = WatchClient::new(channel);
    let opened = client.watch(ReceiverStream::new(stream));
    let opened = tokio::time::timeout(IDLE_TIMEOUT, opened).await;
    let opened = opened.map_err(|error| fail(&error))?;
    let mut responses = opened.map_err(|error| fail(&error))?.into_inner();
    let mut progress_timer = tokio::time::interval(PROGRESS_INTERVAL);
    let mut idle_deadline = Instant::now() + IDLE_TIMEOUT;
    while is_listed() {
        let next = tokio::select! {
            next = tokio::time::timeout_at(idle_deadline, responses.message()) => next,
            () = request_progress(&mut progress_timer, &requests) => continue,
        };
        let next = next.map_err(|error| fail(&error))?;
        let Some(response) = next.map_err(|error| fail(&error))? else {
            return Ok(());
        };
        idle_deadline = Instant::now() + IDLE_TIMEOUT;
        if response.canceled {
            return Err(response.cancel_reason);
        }
        if response.created {
            continue;
        }
        let revision = response.header.map_or(0, |header| header.revision);
        let is_progress = response.events.is_empty();
        let mut last = if is_progress { revision } else { 0 };
        {
            let mut writes = writes.lock().expect("the lock is not poisoned");
            for row in writes_from_events(response.events) {
                // Drop events that a progress notification already covered. Such events violate the
                // watch guarantees, and the checker reports them as missing.
                if row.0 > *revision_seen.borrow() {
                    last = last.max(row.0);
                    writes.push(row);
                }
            }
        }
        revision_seen.send_if_modified(|revision_seen| {
            std::mem::replace(revision_seen, last.max(*revision_seen)) < last
        });
    }
    Ok(())
}

/// Waits for the next timer tick, then requests a progress notification.
async fn request_progress(
    progress_timer: &mut tokio::time::Interval,
    requests: &tokio::sync::mpsc::Sender<pb::WatchRequest>,
) {
    progress_timer.tick().await;
    let progress = pb::watch_request::RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
    let request = pb::WatchRequest {
        request_union: Some(progress),
    };
    let _ = requests.try_send(request);
}
