//! Watches that resume after a broken connection without missing events.
//!
//! [`Watches`] multiplexes any number of watchers over one gRPC stream. If the stream breaks,
//! `Watches` opens a new stream and re-creates each watcher at the first revision that the watcher
//! has not fully received.
//!
//! Recovery is automatic if the member fails or rejects the auth token. "No leader" is returned to
//! the caller if no endpoint can serve the watch. So is the cancellation of a watch.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::{Code, Status, Streaming};

use super::error::normalize_status;
use super::login::is_token_error;
use super::{Client, ClientError, MemberChannel};

/// Delay between attempts to open a watch stream.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);
/// The spare capacity in a watch stream's queue of outgoing requests. The queue holds one create
/// request per watcher, plus this many other requests.
const QUEUED_REQUESTS_MAX: usize = 16;
/// The watch ID that marks a progress response as addressed to all watchers on the stream.
const BROADCAST_WATCH_ID: i64 = -1;
/// etcd's error message for a member without a leader.
const NO_LEADER: &str = "etcdserver: no leader";

/// A set of watchers multiplexed over one watch stream.
#[derive(Debug)]
pub struct Watches<'c> {
    client: &'c Client,
    /// Watchers are never removed, so their indexes are stable.
    watchers: Vec<Watcher>,
    stream: Option<Stream>,
    /// Whether the server rejected the auth token on the last stream.
    needs_login: bool,
    waits_for_leader: bool,
    /// The earliest time for the next attempt to open a stream.
    reopen_at: Option<Instant>,
}

#[derive(Debug)]
struct Watcher {
    /// The request that creates the watch. Its `start_revision` is kept up to date, so that
    /// resending the request resumes the watch where it stopped.
    request: pb::WatchCreateRequest,
    /// The watch ID that the server assigned on the current stream.
    id: Option<i64>,
    /// Whether the server has canceled the watch.
    is_canceled: bool,
}

#[derive(Debug)]
struct Stream {
    requests: mpsc::Sender<pb::WatchRequest>,
    responses: Streaming<pb::WatchResponse>,
    /// Indexes of the watchers that await a `created` response, oldest first. The server confirms
    /// watchers in the order of their create requests.
    creating: VecDeque<usize>,
}

impl Client {
    /// Creates an empty set of watchers.
    pub fn watches(&self) -> Watches<'_> {
        Watches {
            client: self,
            watchers: Vec::new(),
            stream: None,
            needs_login: false,
            waits_for_leader: false,
            reopen_at: None,
        }
    }
}

impl Watches<'_> {
    /// Makes the watchers outlast a period without a leader, instead of returning an error.
    #[must_use]
    pub fn waiting_for_leader(mut self) -> Self {
        self.waits_for_leader = true;
        self
    }

    /// Adds a watcher and returns its index, starting at zero.
    pub async fn add(&mut self, request: pb::WatchCreateRequest) -> usize {
        let index = self.watchers.len();
        if let Some(stream) = &mut self.stream {
            let request = RequestUnion::CreateRequest(request.clone());
            stream.creating.push_back(index);
            stream.send(request).await;
        }
        self.watchers.push(Watcher {
            request,
            id: None,
            is_canceled: false,
        });
        index
    }

    /// Returns whether at least one watcher has not been canceled.
    pub fn has_watchers(&self) -> bool {
        self.watchers.iter().any(|watcher| !watcher.is_canceled)
    }

    /// Requests a progress notification for all watchers. Does nothing while no stream is open.
    pub async fn request_progress(&mut self) {
        if let Some(stream) = &mut self.stream {
            let request = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
            stream.send(request).await;
        }
    }

    /// Returns the next response and the indexes of the watchers that it applies to. Cancel safe.
    pub async fn next(&mut self) -> Result<(Vec<usize>, pb::WatchResponse), ClientError> {
        loop {
            let Some(stream) = &mut self.stream else {
                match self.open().await {
                    Ok(stream) => self.stream = Some(stream),
                    Err(error) if self.retries_open_after(&error) => {}
                    Err(error) => return Err(error),
                }
                continue;
            };
            let response = match stream.responses.message().await {
                Ok(Some(response)) => response,
                Ok(None) => {
                    self.reset_stream();
                    continue;
                }
                Err(status) => {
                    self.reset_stream();
                    let error = ClientError::from(normalize_status(status));
                    if is_recoverable(&error) {
                        continue;
                    }
                    return Err(error);
                }
            };
            let has_user = self.client.pool.config.user.is_some();
            if response.canceled && has_user && is_token_error(&response.cancel_reason) {
                self.needs_login = true;
                self.reset_stream();
                continue;
            }
            if let Some(indexes) = self.handle_response(&response) {
                return Ok((indexes, response));
            }
        }
    }

    /// Opens a stream and sends a create request for each active watcher. This method is cancel
    /// safe, because it does not modify any watcher.
    async fn open(&mut self) -> Result<Stream, ClientError> {
        if let Some(reopen_at) = self.reopen_at {
            tokio::time::sleep_until(reopen_at).await;
        }
        self.reopen_at = Some(Instant::now() + RECONNECT_DELAY);
        if self.needs_login {
            self.client.log_in_until(self.client.deadline()).await?;
            self.needs_login = false;
        }
        let open = |channel| self.open_on(channel);
        self.client.forward_idempotent(open).await
    }

    async fn open_on(&self, channel: MemberChannel) -> Result<Stream, Status> {
        let capacity = self.watchers.len() + QUEUED_REQUESTS_MAX;
        let (requests, receiver) = mpsc::channel(capacity);
        let mut creating = VecDeque::new();
        for (index, watcher) in self.watchers.iter().enumerate() {
            if watcher.is_canceled {
                continue;
            }
            let request = pb::WatchRequest {
                request_union: Some(RequestUnion::CreateRequest(watcher.request.clone())),
            };
            requests
                .try_send(request)
                .expect("the channel has capacity for every watcher");
            creating.push_back(index);
        }
        let responses = self.client.open_watch(channel, receiver).await?;
        Ok(Stream {
            requests,
            responses,
            creating,
        })
    }

    fn retries_open_after(&self, error: &ClientError) -> bool {
        is_recoverable(error) && (self.waits_for_leader || error.to_string() != NO_LEADER)
    }

    fn reset_stream(&mut self) {
        self.stream = None;
        for watcher in &mut self.watchers {
            watcher.id = None;
        }
    }

    /// Updates the watchers from `response`, and returns the indexes of the watchers that the
    /// response is addressed to. Returns `None` if it is addressed to no watcher, or if it only
    /// confirms a watcher's creation.
    fn handle_response(&mut self, response: &pb::WatchResponse) -> Option<Vec<usize>> {
        let stream = self
            .stream
            .as_mut()
            .expect("the stream that produced the response is open");
        if response.created {
            let index = stream.creating.pop_front()?;
            let watcher = &mut self.watchers[index];
            watcher.id = Some(response.watch_id);
            if response.canceled {
                watcher.is_canceled = true;
                return Some(vec![index]);
            }
            if watcher.request.start_revision == 0
                && let Some(header) = response.header
            {
                // A start revision of 0 means "from now on". Replace it with the actual revision,
                // so that no event is missed if the stream breaks before the first event arrives.
                watcher.request.start_revision = header.revision + 1;
            }
            return None;
        }
        let is_addressed = |watcher: &Watcher| {
            let id = watcher.id.filter(|_| !watcher.is_canceled);
            id.is_some_and(|id| response.watch_id == BROADCAST_WATCH_ID || response.watch_id == id)
        };
        let mut indexes = Vec::new();
        for (index, watcher) in self.watchers.iter_mut().enumerate() {
            if !is_addressed(watcher) {
                continue;
            }
            indexes.push(index);
            watcher.is_canceled = response.canceled;
            let next = &mut watcher.request.start_revision;
            *next = (*next).max(resume_revision(response));
        }
        (!indexes.is_empty()).then_some(indexes)
    }
}

impl Stream {
    /// Queues a request. A send error means that the gRPC stream has broken. The error is ignored,
    /// because the client then opens a new stream and re-creates its watchers there.
    async fn send(&mut self, request: RequestUnion) {
        let request = pb::WatchRequest {
            request_union: Some(request),
        };
        let _ = self.requests.send(request).await;
    }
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

/// Returns whether reconnecting may fix the error.
fn is_recoverable(error: &ClientError) -> bool {
    error.is_transient() || matches!(error.code(), Code::Internal | Code::Unknown)
}

#[cfg(test)]
mod tests {
    use quorate_proto::mvccpb::{Event, KeyValue};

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
