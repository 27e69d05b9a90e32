//! All watches of one server, on one stream: what each watcher was told, in order.
//!
//! How events are cut into messages is the server's business (live or catching up), except that a revision is never
//! split unless fragments were asked for; that is checked here, and only the flat sequence is compared.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use quorate_net::grpc::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::mvccpb::Event;
use tokio::sync::{Notify, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

/// The watcher that tells how far a stream is; its key is outside what the generator makes.
const SENTINEL_WATCH_ID: i64 = 1 << 40;
/// The sentinel's key.
pub(super) const SENTINEL_KEY: &[u8] = b"~sentinel";

/// Something that a watcher was told.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum WatchMessage {
    Created,
    Event(Event),
    Canceled {
        compact_revision: i64,
        reason: String,
    },
}

#[derive(Default)]
struct StreamLog {
    messages: BTreeMap<i64, Vec<WatchMessage>>,
    /// Answers to creates that were refused (id -1), in order.
    rejected: Vec<String>,
    sentinel_revision: i64,
    /// Set when a response breaks a promise of the API.
    violations: Vec<String>,
    fragments: BTreeMap<i64, bool>,
    last_revision: BTreeMap<i64, i64>,
    close_reason: Option<String>,
    /// Answers to creates and cancels so far.
    acks: u64,
    /// Ids that were created and that the client has not cancelled.
    open_ids: BTreeSet<i64>,
}

/// The watches of one server.
pub(super) struct Watches {
    requests: mpsc::Sender<pb::WatchRequest>,
    log: Arc<Mutex<StreamLog>>,
    updated: Arc<Notify>,
}

impl Watches {
    pub(super) async fn open(mut client: WatchClient<Channel>) -> Result<Self, tonic::Status> {
        let (requests, receiver) = mpsc::channel(1024);
        let log = Arc::new(Mutex::new(StreamLog::default()));
        let updated = Arc::new(Notify::new());
        let watches = Self {
            requests,
            log: Arc::clone(&log),
            updated: Arc::clone(&updated),
        };
        let sentinel = pb::WatchCreateRequest {
            key: Bytes::from_static(SENTINEL_KEY),
            watch_id: SENTINEL_WATCH_ID,
            ..Default::default()
        };
        watches.send(RequestUnion::CreateRequest(sentinel)).await;
        let mut stream = client
            .watch(ReceiverStream::new(receiver))
            .await?
            .into_inner();
        tokio::spawn(async move {
            loop {
                let ended = match stream.message().await {
                    Ok(Some(response)) => {
                        log.lock().expect("no panic").on_response(response);
                        None
                    }
                    Ok(None) => Some("the stream ended".to_string()),
                    Err(status) => Some(status.to_string()),
                };
                let is_done = ended.is_some();
                log.lock().expect("no panic").close_reason = ended;
                updated.notify_waiters();
                updated.notify_one();
                if is_done {
                    break;
                }
            }
        });
        Ok(watches)
    }

    async fn send(&self, request: RequestUnion) {
        // An ended stream shows in the record.
        let _ = self
            .requests
            .send(pb::WatchRequest {
                request_union: Some(request),
            })
            .await;
    }

    /// Creates a watcher and waits for the answer, so that what is written next is after it on both servers.
    pub(super) async fn create(&self, request: pb::WatchCreateRequest) {
        let acks = {
            let mut log = self.log.lock().expect("no panic");
            log.fragments.insert(request.watch_id, request.fragment);
            log.acks
        };
        self.send(RequestUnion::CreateRequest(request)).await;
        self.wait_for_ack(acks).await;
    }

    /// Cancels a watcher and waits for the answer; an unknown id gets none.
    pub(super) async fn cancel(&self, watch_id: i64) {
        let (acks, is_open) = {
            let mut log = self.log.lock().expect("no panic");
            (log.acks, log.open_ids.remove(&watch_id))
        };
        self.send(RequestUnion::CancelRequest(pb::WatchCancelRequest {
            watch_id,
        }))
        .await;
        if is_open {
            self.wait_for_ack(acks).await;
        }
    }

    /// Waits until there are more answers than before. One that does not come shows when the rounds are compared.
    async fn wait_for_ack(&self, before: u64) {
        let wait = async {
            loop {
                let updated = self.updated.notified();
                let is_acked = {
                    let log = self.log.lock().expect("no panic");
                    log.acks > before || log.close_reason.is_some()
                };
                if is_acked {
                    return;
                }
                updated.await;
            }
        };
        let _ = tokio::time::timeout(Duration::from_secs(5), wait).await;
    }

    /// How much each watcher was told.
    pub(super) fn counts(&self) -> BTreeMap<i64, usize> {
        let log = self.log.lock().expect("no panic");
        let mut counts: BTreeMap<_, _> = log
            .messages
            .iter()
            .map(|(id, messages)| (*id, messages.len()))
            .collect();
        counts.insert(-1, log.rejected.len());
        counts
    }

    pub(super) fn sentinel_revision(&self) -> i64 {
        self.log.lock().expect("no panic").sentinel_revision
    }

    pub(super) fn errors(&self) -> Vec<String> {
        let log = self.log.lock().expect("no panic");
        log.violations
            .iter()
            .cloned()
            .chain(log.close_reason.clone())
            .collect()
    }

    pub(super) async fn changed(&self) {
        self.updated.notified().await;
    }

    /// Takes what was told since the last time.
    pub(super) fn take(&self) -> (BTreeMap<i64, Vec<WatchMessage>>, Vec<String>) {
        let mut log = self.log.lock().expect("no panic");
        (
            std::mem::take(&mut log.messages),
            std::mem::take(&mut log.rejected),
        )
    }
}

impl StreamLog {
    fn on_response(&mut self, response: pb::WatchResponse) {
        let id = response.watch_id;
        if id == SENTINEL_WATCH_ID {
            if let Some(event) = response.events.last() {
                self.sentinel_revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            }
            return;
        }
        self.acks += u64::from(response.created || response.canceled);
        if id == -1 {
            self.rejected.push(response.cancel_reason);
            return;
        }
        self.check_atomic(&response);
        let messages = self.messages.entry(id).or_default();
        if response.created {
            self.open_ids.insert(id);
            messages.push(WatchMessage::Created);
        }
        messages.extend(response.events.into_iter().map(WatchMessage::Event));
        if response.canceled {
            let compact_revision = response.compact_revision;
            messages.push(WatchMessage::Canceled {
                compact_revision,
                reason: response.cancel_reason,
            });
        }
    }

    /// A revision is never split over two responses, and never comes again.
    fn check_atomic(&mut self, response: &pb::WatchResponse) {
        let id = response.watch_id;
        if response.created {
            self.last_revision.insert(id, 0);
        }
        let revisions: Vec<_> = response
            .events
            .iter()
            .filter_map(|event| event.kv.as_ref())
            .map(|kv| kv.mod_revision)
            .collect();
        let (Some(first), Some(last)) = (revisions.first(), revisions.last()) else {
            return;
        };
        let previous = self.last_revision.insert(id, *last).unwrap_or(0);
        let may_continue = self.fragments.get(&id).copied().unwrap_or(false);
        if *first < previous || (*first == previous && !may_continue) || !revisions.is_sorted() {
            self.violations.push(format!(
                "watch {id}: events out of order: revisions {first}..{last} arrived after revision {previous}"
            ));
        }
    }
}
