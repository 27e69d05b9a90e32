//! Watches that resume after a broken connection without missing events.
//!
//! [`Watches`] multiplexes any number of watchers over one gRPC stream. If the stream breaks,
//! `Watches` opens a new stream and re-creates each watcher at the first revision that the watcher
//! has not fully received.
//!
//! etcd sends a watcher's own responses in order, but orders a progress response for the whole
//! stream only against events. That response can overtake a `created` response or be overtaken by
//! one, so it counts only for the watchers that it provably covers.
//!
//! Recovery is automatic if the member fails or rejects the auth token. "No leader" is returned to
//! the caller if no endpoint can serve the watch. So is the cancellation of a watch, and a
//! restore of the cluster, which ends all watchers.

use std::collections::BTreeMap;
use std::fmt;
use std::future::pending;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::poll_fn;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::mvccpb::Event;
use quorate_proto::{errors, etcdserverpb as pb};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tonic::{Status, Streaming};

use super::fault::normalize_status;
use super::login::token_fault;
use super::rpc::{decode, encode};
use super::{Client, CreateQueue, History, MemberChannel, RetryLog, require_leader};
use crate::error::{Error, Result};

const PATH: &str = "/etcdserverpb.Watch/Watch";
/// Delay between attempts to open a watch stream.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);
/// The watch ID that marks a progress response as addressed to all watchers on the stream.
const BROADCAST_WATCH_ID: i64 = -1;

/// A set of watchers multiplexed over one watch stream.
#[derive(Debug)]
pub struct Watches {
    client: Client,
    /// The active watchers by index. An index is never reused.
    watchers: BTreeMap<usize, Watcher>,
    next_index: usize,
    stream: Option<Stream>,
    opening: Option<Opening>,
    pub(crate) history: History,
    waits_for_leader: bool,
    merges_fragments: bool,
    has_resumed: bool,
    /// The earliest time for the next attempt to open a stream.
    reopen_at: Option<Instant>,
    /// The reason why the last attempt to open a stream failed.
    pub(crate) open_error: Option<Error>,
    log: RetryLog,
}

#[derive(Debug)]
struct Watcher {
    /// The request that creates the watch. Its `start_revision` is kept up to date, so that
    /// resending the request resumes the watch where it stopped.
    request: pb::WatchCreateRequest,
    /// The watch ID that the server assigned on the current stream.
    id: Option<i64>,
    /// The revision of the `created` response on the current stream.
    created_revision: i64,
    /// The number of progress requests that the stream had sent before that response.
    earlier_progress_requests: u64,
    /// Whether the caller has received a `created` response.
    is_confirmed: bool,
}

/// An attempt to open a stream. It outlives a canceled call of [`Watches::next`], because a caller
/// that cancels more than once per round trip would otherwise never get a stream.
struct Opening {
    /// The mutex is never locked, and only keeps [`Watches`] `Sync`.
    attempt: Mutex<BoxFuture<'static, Result<Stream>>>,
    /// The first index of the watchers that were added after the attempt began.
    next_index: usize,
}

impl fmt::Debug for Opening {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Opening").finish_non_exhaustive()
    }
}

#[derive(Debug)]
struct Stream {
    /// Unbounded, because waiting for capacity without reading responses could deadlock. Each
    /// request stems from one method call on `Watches`.
    requests: mpsc::UnboundedSender<Bytes>,
    responses: Streaming<Bytes>,
    /// The first response, which opening the stream has already read.
    first: Option<pb::WatchResponse>,
    token_generation: u64,
    /// The index of the watcher for each of the server's watch IDs.
    indexes: BTreeMap<i64, usize>,
    /// The events of incomplete responses, by watch ID.
    fragments: BTreeMap<i64, Vec<Event>>,
    /// The indexes of the watchers that await a `created` response.
    creating: CreateQueue<usize>,
    /// The number of progress requests that were sent.
    progress_requests: u64,
    /// The number of responses to them. A member ignores some requests, so this may lag forever.
    progress_responses: u64,
}

impl Client {
    /// Creates an empty set of watchers.
    pub fn watches(&self) -> Watches {
        Watches {
            client: self.clone(),
            watchers: BTreeMap::new(),
            next_index: 0,
            stream: None,
            opening: None,
            history: History::default(),
            waits_for_leader: false,
            merges_fragments: false,
            has_resumed: false,
            reopen_at: None,
            open_error: None,
            log: RetryLog::default(),
        }
    }
}

impl Watches {
    /// Makes the watchers outlast a period without a leader, instead of returning an error.
    #[must_use]
    pub fn waiting_for_leader(mut self) -> Self {
        self.waits_for_leader = true;
        self
    }

    /// Returns only complete responses, so that resuming never repeats part of a revision.
    #[doc(hidden, alias = "unstable")]
    #[must_use]
    pub fn merging_fragments(mut self) -> Self {
        self.merges_fragments = true;
        self
    }

    /// Adds a watcher and returns its index, starting at zero.
    pub fn add(&mut self, request: pb::WatchCreateRequest) -> usize {
        let index = self.next_index;
        self.next_index += 1;
        if let Some(stream) = &mut self.stream {
            stream.create(index, request.clone());
        }
        let watcher = Watcher {
            request,
            id: None,
            created_revision: 0,
            earlier_progress_requests: 0,
            is_confirmed: false,
        };
        self.watchers.insert(index, watcher);
        index
    }

    /// Cancels a watcher. It receives no further response.
    pub(crate) fn remove(&mut self, index: usize) {
        let id = self.watchers.remove(&index).and_then(|watcher| watcher.id);
        if let (Some(id), Some(stream)) = (id, &mut self.stream) {
            stream.cancel(id);
        }
    }

    /// Returns whether at least one watcher has not been canceled.
    pub fn has_watchers(&self) -> bool {
        !self.watchers.is_empty()
    }

    /// Requests a progress notification for all watchers. Does nothing while no stream is open.
    pub fn request_progress(&mut self) {
        if let Some(stream) = &mut self.stream {
            stream.request_progress();
        }
    }

    /// Returns whether a watcher has ever resumed on a new stream.
    pub fn has_resumed(&self) -> bool {
        self.has_resumed
    }

    /// Returns the next response and the indexes of the watchers that it applies to. A watcher's
    /// first response confirms its creation. Cancel safe.
    pub async fn next(&mut self) -> Result<(Vec<usize>, pb::WatchResponse)> {
        loop {
            let Some(stream) = &mut self.stream else {
                match self.open().await {
                    Ok(stream) => self.stream = Some(stream),
                    Err(error) if self.retries_open_after(&error) => {
                        self.log.record("open a watch stream", &error);
                        self.open_error = Some(error);
                    }
                    Err(Error::Restored) => {
                        self.watchers.clear();
                        self.history = History::default();
                        return Err(Error::Restored);
                    }
                    Err(error) => return Err(error),
                }
                continue;
            };
            let received = match stream.first.take() {
                Some(first) => Ok(Ok(first)),
                None => receive(&mut stream.responses).await.map(decode),
            };
            let mut response: pb::WatchResponse = match received {
                Ok(decoded) => decoded?,
                Err(status) => {
                    self.reset_stream();
                    let error = Error::from(normalize_status(status));
                    if !error.is_recoverable() {
                        return Err(error);
                    }
                    self.log.record("read a watch stream", &error);
                    continue;
                }
            };
            self.history.observe(&response.header.unwrap_or_default());
            if self.merges_fragments && !stream.merge_fragments(&mut response) {
                continue;
            }
            if response.canceled
                && let Some(fault) = token_fault(&response.cancel_reason)
                && self.client.pool.can_retry(fault)
            {
                self.client.pool.reject_token(stream.token_generation);
                self.log.record("create a watch", &response.cancel_reason);
                self.reset_stream();
                continue;
            }
            if let Some(indexes) = self.handle_response(&response) {
                return Ok((indexes, response));
            }
        }
    }

    /// Opens a stream and creates each active watcher on it. Cancel safe.
    async fn open(&mut self) -> Result<Stream> {
        if self.opening.is_none() {
            // etcd would never confirm a stream that has no watcher.
            if !self.has_watchers() {
                return pending().await;
            }
            self.opening = Some(self.start_opening());
        }
        let opening = self.opening.as_mut().expect("an attempt is in progress");
        let next_index = opening.next_index;
        let attempt = opening.attempt.get_mut();
        let result = attempt.unwrap_or_else(PoisonError::into_inner).await;
        self.opening = None;
        let mut stream = result?;
        for (index, watcher) in self.watchers.range(next_index..) {
            stream.create(*index, watcher.request.clone());
        }
        Ok(stream)
    }

    fn start_opening(&mut self) -> Opening {
        let now = Instant::now();
        let start_at = self.reopen_at.map_or(now, |at| at.max(now));
        self.reopen_at = Some(start_at + RECONNECT_DELAY);
        let (client, history) = (self.client.clone(), self.history);
        let watchers = self.watchers.iter();
        let creates: Vec<_> = watchers
            .map(|(index, it)| (*index, it.request.clone()))
            .collect();
        let attempt = async move {
            if start_at > now {
                sleep_until(start_at).await;
            }
            client.log_in_if_needed(client.deadline()).await?;
            let open = |channel| Stream::open(&client, channel, &creates);
            let stream = client.forward_idempotent(open).await?;
            let header = stream.first.as_ref().and_then(|first| first.header);
            if let Some(read) = history.suspect(&header.unwrap_or_default(), &creates[0].1.key) {
                let read = match client.call(read).await {
                    Err(Error::GRpcStatus(status)) => Err(status),
                    read => Ok(read?),
                };
                if history.is_restored(read)? {
                    return Err(Error::Restored);
                }
            }
            Ok(stream)
        };
        Opening {
            attempt: Mutex::new(Box::pin(attempt)),
            next_index: self.next_index,
        }
    }

    fn retries_open_after(&self, error: &Error) -> bool {
        match error.to_string().as_str() {
            errors::NO_LEADER => self.waits_for_leader,
            // A member that has served this watch is a learner only until its rejoin ends.
            errors::NOT_SUPPORTED_FOR_LEARNER => self.history.has_begun(),
            _ => error.is_recoverable(),
        }
    }

    fn reset_stream(&mut self) {
        self.stream = None;
        for watcher in self.watchers.values_mut() {
            watcher.id = None;
        }
    }

    /// Updates the watchers from `response`, and returns the indexes of the watchers that the
    /// response is addressed to. Returns `None` if it is addressed to no watcher, or if it only
    /// confirms that a watcher has resumed.
    fn handle_response(&mut self, response: &pb::WatchResponse) -> Option<Vec<usize>> {
        let stream = self
            .stream
            .as_mut()
            .expect("the stream that produced the response is open");
        if response.created {
            let index = stream.creating.confirm(response)?;
            send_creates(&stream.requests, &mut stream.creating);
            if response.canceled {
                return self.watchers.remove(&index).map(|_| vec![index]);
            }
            let Some(watcher) = self.watchers.get_mut(&index) else {
                stream.cancel(response.watch_id);
                return None;
            };
            watcher.id = Some(response.watch_id);
            watcher.created_revision = response.header.map_or(0, |header| header.revision);
            watcher.earlier_progress_requests = stream.progress_requests;
            stream.indexes.insert(response.watch_id, index);
            if watcher.request.start_revision == 0
                && let Some(header) = response.header
            {
                // A start revision of 0 means "from now on". Replace it with the actual revision,
                // so that no event is missed if the stream breaks before the first event arrives.
                watcher.request.start_revision = header.revision + 1;
            }
            let was_confirmed = std::mem::replace(&mut watcher.is_confirmed, true);
            self.has_resumed |= was_confirmed;
            return (!was_confirmed).then(|| vec![index]);
        }
        if response.watch_id == BROADCAST_WATCH_ID && !response.canceled {
            return self.handle_progress(response.header?.revision);
        }
        let ids = match response.watch_id {
            BROADCAST_WATCH_ID => i64::MIN..=i64::MAX,
            id => id..=id,
        };
        let mut indexes: Vec<_> = stream.indexes.range(ids).map(|(_, index)| *index).collect();
        indexes.sort_unstable();
        for index in &indexes {
            let watcher = self.watchers.get_mut(index).expect("the watcher is active");
            let next = &mut watcher.request.start_revision;
            *next = match response.events.is_empty() {
                true => (*next).max(resume_revision(response)),
                // This can move backward. etcd reads the revision for a `created` response after it
                // has started the watch, so the first events may precede that revision.
                false => resume_revision(response),
            };
            if response.canceled
                && let Some(id) = watcher.id
            {
                stream.indexes.remove(&id);
                self.watchers.remove(index);
            }
        }
        (!indexes.is_empty()).then_some(indexes)
    }

    /// Advances the watchers that a progress response for the whole stream covers. The caller
    /// receives the response only if it holds for every watcher.
    fn handle_progress(&mut self, revision: i64) -> Option<Vec<usize>> {
        let stream = self.stream.as_mut()?;
        let (mut indexes, mut covers_all) = (Vec::new(), true);
        for (index, watcher) in &mut self.watchers {
            // A response that predates the watcher answers an earlier request, and cannot report a
            // later revision than the `created` response does.
            let is_covered = watcher.id.is_some()
                && (revision > watcher.created_revision
                    || stream.progress_responses >= watcher.earlier_progress_requests);
            let next = &mut watcher.request.start_revision;
            if is_covered {
                *next = (*next).max(revision + 1);
            }
            covers_all &= *next == 0 || *next > revision;
            indexes.extend(watcher.id.map(|_| *index));
        }
        // A server may also send this response unrequested.
        if stream.progress_responses < stream.progress_requests {
            stream.progress_responses += 1;
            if !covers_all {
                stream.request_progress();
            }
        }
        (covers_all && !indexes.is_empty()).then_some(indexes)
    }
}

impl Stream {
    async fn open(
        client: &Client,
        channel: MemberChannel,
        creates: &[(usize, pb::WatchCreateRequest)],
    ) -> Result<Self, Status> {
        let token_generation = client.pool.token_generation();
        let (requests, mut receiver) = mpsc::unbounded_channel();
        let mut creating = CreateQueue::default();
        for (index, request) in creates {
            creating.push(*index, request.clone());
        }
        send_creates(&requests, &mut creating);
        let request = client.request(poll_fn(move |context| receiver.poll_recv(context)));
        let mut responses = channel.streaming(PATH, require_leader(request)).await?;
        Ok(Self {
            requests,
            first: Some(decode(receive(&mut responses).await?)?),
            responses,
            token_generation,
            indexes: BTreeMap::new(),
            fragments: BTreeMap::new(),
            creating,
            progress_requests: 0,
            progress_responses: 0,
        })
    }

    fn create(&mut self, index: usize, request: pb::WatchCreateRequest) {
        self.creating.push(index, request);
        send_creates(&self.requests, &mut self.creating);
    }

    fn request_progress(&mut self) {
        self.progress_requests += 1;
        let request = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
        send(&self.requests, request);
    }

    fn cancel(&mut self, watch_id: i64) {
        self.indexes.remove(&watch_id);
        let request = pb::WatchCancelRequest { watch_id };
        send(&self.requests, RequestUnion::CancelRequest(request));
    }

    /// Holds back a fragment, or adds the earlier fragments to the last one. Returns whether
    /// `response` is complete.
    fn merge_fragments(&mut self, response: &mut pb::WatchResponse) -> bool {
        if response.fragment {
            let events = self.fragments.entry(response.watch_id).or_default();
            events.append(&mut response.events);
        } else if let Some(earlier) = self.fragments.remove(&response.watch_id)
            && !response.canceled
        {
            response.events.splice(..0, earlier);
        }
        !response.fragment
    }
}

async fn receive(responses: &mut Streaming<Bytes>) -> Result<Bytes, Status> {
    let closed = || Status::unavailable("the server closed the watch stream");
    responses.message().await?.ok_or_else(closed)
}

fn send_creates(requests: &mpsc::UnboundedSender<Bytes>, creating: &mut CreateQueue<usize>) {
    while let Some(request) = creating.next_request() {
        send(requests, RequestUnion::CreateRequest(request));
    }
}

/// Queues a request. A send error means that the gRPC stream has broken. The error is ignored,
/// because the client then opens a new stream and re-creates its watchers there.
fn send(requests: &mpsc::UnboundedSender<Bytes>, request: RequestUnion) {
    let request_union = Some(request);
    let _ = requests.send(encode(&pb::WatchRequest { request_union }));
}

/// The revision from which to watch again if the stream breaks after this response.
fn resume_revision(response: &pb::WatchResponse) -> i64 {
    let last = response.events.last().and_then(|event| event.kv.as_ref());
    match last {
        // The next fragment may hold more events of the same revision.
        Some(kv) if response.fragment => kv.mod_revision,
        // Resume after the last event, not after the header's revision. While a watch catches up,
        // etcd's header reports a revision that is ahead of the delivered events.
        Some(kv) => kv.mod_revision + 1,
        None => response.header.map_or(0, |header| header.revision) + 1,
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::mvccpb::KeyValue;

    use super::*;

    #[test]
    fn resuming_skips_no_event() {
        let mut response = pb::WatchResponse::default();
        response.header.get_or_insert_default().revision = 9;
        assert_eq!(resume_revision(&response), 10);
        let kv = KeyValue {
            mod_revision: 5,
            ..KeyValue::default()
        };
        response.events.push(Event {
            kv: Some(kv),
            ..Event::default()
        });
        assert_eq!(resume_revision(&response), 6);
        response.fragment = true;
        assert_eq!(resume_revision(&response), 5);
    }
}
