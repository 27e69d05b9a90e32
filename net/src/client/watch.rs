//! Watches that outlive a connection: when the stream breaks, each watcher goes on after the last revision it has seen.
//!
//! ```text
//!   add ─► Watcher 0, 1, ... ─► one stream ─► responses, with the numbers of the watchers that they are for
//!                                  │ breaks: connect again, create each watcher at its next revision
//! ```
//!
//! Only a lost connection and a token that has ended are mended. A member that knows no leader, any other refusal and a
//! canceled watch are for the caller.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use tokio::sync::mpsc;
use tonic::{Code, Status, Streaming};

use super::{Client, ClientError};

/// Between two attempts to open a stream.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);
/// Requests beyond one for each watcher that may wait for a stream to take them.
const QUEUED_REQUESTS_MAX: usize = 16;
/// The watch id of a progress answer, which is for all watchers.
const BROADCAST_WATCH_ID: i64 = -1;
/// etcd's words for a member without a leader.
const NO_LEADER: &str = "etcdserver: no leader";

/// Some watchers on one stream.
#[derive(Debug)]
pub struct Watches<'c> {
    client: &'c Client,
    /// Never removed, so that numbers stay.
    watchers: Vec<Watcher>,
    stream: Option<Stream>,
    /// The last stream was refused for its token.
    needs_login: bool,
}

#[derive(Debug)]
struct Watcher {
    /// With the revision to go on from.
    request: pb::WatchCreateRequest,
    /// The server's number on the present stream.
    id: Option<i64>,
    /// The server has ended it.
    is_canceled: bool,
}

#[derive(Debug)]
struct Stream {
    requests: mpsc::Sender<pb::WatchRequest>,
    responses: Streaming<pb::WatchResponse>,
    /// Watchers whose creation is not confirmed yet; the server confirms in order.
    creating: VecDeque<usize>,
}

impl Client {
    /// No watchers yet.
    pub fn watches(&self) -> Watches<'_> {
        Watches {
            client: self,
            watchers: Vec::new(),
            stream: None,
            needs_login: false,
        }
    }
}

impl Watches<'_> {
    /// Adds a watcher; gives its number, counting from zero.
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

    /// Whether any watcher may still have something to say.
    pub fn has_watchers(&self) -> bool {
        self.watchers.iter().any(|watcher| !watcher.is_canceled)
    }

    /// Asks for the revision that all watchers have reached. Without a stream there is nothing to ask.
    pub async fn request_progress(&mut self) {
        if let Some(stream) = &mut self.stream {
            let request = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
            stream.send(request).await;
        }
    }

    /// The next response and the watchers that it is for. May be dropped at any time and called again.
    pub async fn next(&mut self) -> Result<(Vec<usize>, pb::WatchResponse), ClientError> {
        loop {
            let Some(stream) = &mut self.stream else {
                match self.open().await {
                    Ok(stream) => self.stream = Some(stream),
                    Err(error) if is_recoverable(&error) => {
                        tokio::time::sleep(RECONNECT_DELAY).await
                    }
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
                    let error = ClientError::from(status);
                    if is_recoverable(&error) {
                        continue;
                    }
                    return Err(error);
                }
            };
            if response.canceled && self.client.needs_login(&response.cancel_reason) {
                self.needs_login = true;
                self.reset_stream();
                continue;
            }
            if let Some(indexes) = self.handle_response(&response) {
                return Ok((indexes, response));
            }
        }
    }

    /// A stream on which all watchers are being created. Nothing is remembered before it is open.
    async fn open(&mut self) -> Result<Stream, ClientError> {
        if self.needs_login {
            self.client.log_in().await?;
            self.needs_login = false;
        }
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
            requests.try_send(request).expect("room for each watcher");
            creating.push_back(index);
        }
        let responses = self.client.watch(receiver).await?;
        Ok(Stream {
            requests,
            responses,
            creating,
        })
    }

    fn reset_stream(&mut self) {
        self.stream = None;
        for watcher in &mut self.watchers {
            watcher.id = None;
        }
    }

    /// Notes what a response says; gives the watchers that it is for, unless it only confirms one.
    fn handle_response(&mut self, response: &pb::WatchResponse) -> Option<Vec<usize>> {
        let stream = self.stream.as_mut().expect("it gave the response");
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
                // So that nothing is missed if the stream breaks before the first event.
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
    /// A request that a broken stream does not take is made again on the next one.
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
        // Not the header's revision: while a watch catches up, etcd's is ahead of the events.
        Some(kv) => kv.mod_revision + 1,
        None => response.header.map_or(0, |header| header.revision) + 1,
    }
}

/// Whether connecting again may help.
fn is_recoverable(error: &ClientError) -> bool {
    match error {
        ClientError::Connect(_) => true,
        ClientError::Status(status) => is_lost_connection(status),
        _ => false,
    }
}

fn is_lost_connection(status: &Status) -> bool {
    let is_lost = matches!(
        status.code(),
        Code::Unavailable | Code::Internal | Code::Unknown
    );
    is_lost && status.message() != NO_LEADER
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
