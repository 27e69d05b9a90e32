//! Records the messages of all watches on one server's watch stream, in order.
//!
//! A server may batch events into responses as it likes, so only the flattened sequence is compared
//! between servers. This module checks the one rule on batching: the events of a revision must
//! arrive in a single response, unless the watch was created with `fragment` set.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::time::Duration;

use quorate_net::grpc::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::mvccpb::Event;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

/// The ID of the watch on [`SENTINEL_KEY`], whose events show how far the stream has progressed.
const SENTINEL_WATCH_ID: i64 = 1 << 40;
/// A key that the randomly generated operations never use. Before the test compares watch events,
/// it writes this key and waits for the resulting event. The arrival of that event shows that the
/// watch stream is up to date.
pub(super) const SENTINEL_KEY: &str = "~sentinel";

/// A notification that a watch received.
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
struct StreamRecord {
    messages: BTreeMap<i64, Vec<WatchMessage>>,
    /// The `cancel_reason` of each rejected create request, in order. Such responses have watch ID
    /// -1.
    rejected: Vec<String>,
    sentinel_revision: i64,
    /// Descriptions of responses that violated the watch API's guarantees.
    violations: Vec<String>,
    fragments: BTreeMap<i64, bool>,
    last_revision: BTreeMap<i64, i64>,
    close_reason: Option<String>,
    /// The number of responses that reported a created or canceled watch.
    acks: u64,
    /// IDs of watches that were created and that the client has not canceled.
    open_ids: BTreeSet<i64>,
}

/// A watch stream to one server, and a record of the responses received on it.
pub(super) struct Watches {
    requests: mpsc::Sender<pb::WatchRequest>,
    record: watch::Sender<StreamRecord>,
    /// Tracks the changes to `record` that [`Watches::changed`] has already reported.
    seen: watch::Receiver<StreamRecord>,
}

impl Watches {
    pub(super) async fn open(mut client: WatchClient<Channel>) -> Result<Self, tonic::Status> {
        let (requests, receiver) = mpsc::channel(1024);
        let (record, seen) = watch::channel(StreamRecord::default());
        let watches = Self {
            requests,
            record: record.clone(),
            seen,
        };
        let sentinel = pb::WatchCreateRequest {
            key: SENTINEL_KEY.into(),
            watch_id: SENTINEL_WATCH_ID,
            ..Default::default()
        };
        watches.send(RequestUnion::CreateRequest(sentinel)).await;
        let response = client.watch(ReceiverStream::new(receiver)).await?;
        let mut stream = response.into_inner();
        tokio::spawn(async move {
            let reason = loop {
                match stream.message().await {
                    Ok(Some(response)) => record.send_modify(|record| record.on_response(response)),
                    Ok(None) => break "the stream ended".to_string(),
                    Err(status) => break status.to_string(),
                }
            };
            record.send_modify(|record| record.close_reason = Some(reason));
        });
        Ok(watches)
    }

    async fn send(&self, request: RequestUnion) {
        let request_union = Some(request);
        // A send fails only if the stream has closed. Ignore the error, because the task that reads
        // the responses records the closure.
        let _ = self.requests.send(pb::WatchRequest { request_union }).await;
    }

    /// Creates a watch and waits for the server to confirm it. This ensures that both servers
    /// create the watch before they execute the next write.
    pub(super) async fn create(&self, request: pb::WatchCreateRequest) {
        let acks = self.record.borrow().acks;
        self.record
            .send_modify(|record| _ = record.fragments.insert(request.watch_id, request.fragment));
        self.send(RequestUnion::CreateRequest(request)).await;
        self.wait_for_ack(acks).await;
    }

    /// Cancels a watch. If the watch is open, waits for the server to confirm the cancellation.
    /// Otherwise returns immediately, because servers do not respond to the cancellation of an
    /// unknown watch ID.
    pub(super) async fn cancel(&self, watch_id: i64) {
        let acks = self.record.borrow().acks;
        let is_open = self
            .record
            .send_if_modified(|record| record.open_ids.remove(&watch_id));
        let cancel = pb::WatchCancelRequest { watch_id };
        self.send(RequestUnion::CancelRequest(cancel)).await;
        if is_open {
            self.wait_for_ack(acks).await;
        }
    }

    /// Waits until the total number of "watch created" and "watch canceled" responses exceeds
    /// `before`, or the stream closes. Gives up silently after five seconds. In that case, the
    /// missing response is reported later, when the test compares etcd's watch messages with
    /// Quorate's.
    async fn wait_for_ack(&self, before: u64) {
        let mut record = self.record.subscribe();
        let wait = record.wait_for(|record| record.acks > before || record.close_reason.is_some());
        let _ = tokio::time::timeout(Duration::from_secs(5), wait).await;
    }

    /// Returns the number of recorded messages per watch ID. Rejected create requests are counted
    /// under ID -1.
    pub(super) fn counts(&self) -> BTreeMap<i64, usize> {
        let record = self.record.borrow();
        let counts = record.messages.iter().map(|(id, it)| (*id, it.len()));
        counts.chain([(-1, record.rejected.len())]).collect()
    }

    pub(super) fn sentinel_revision(&self) -> i64 {
        self.record.borrow().sentinel_revision
    }

    pub(super) fn errors(&self) -> Vec<String> {
        let record = self.record.borrow();
        let errors = record.violations.iter().chain(&record.close_reason);
        errors.cloned().collect()
    }

    pub(super) async fn changed(&mut self) {
        let _ = self.seen.changed().await;
    }

    /// Removes and returns everything recorded so far: the messages, grouped by watch ID, and the
    /// rejection reason of each rejected create request.
    pub(super) fn take(&self) -> (BTreeMap<i64, Vec<WatchMessage>>, Vec<String>) {
        let mut taken = Default::default();
        self.record
            .send_modify(|record| taken = (take(&mut record.messages), take(&mut record.rejected)));
        taken
    }
}

impl StreamRecord {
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

    /// Records a violation if events are out of order, or if a revision spans two responses of a
    /// watch that does not allow fragments.
    fn check_atomic(&mut self, response: &pb::WatchResponse) {
        let id = response.watch_id;
        if response.created {
            self.last_revision.insert(id, 0);
        }
        let kvs = response.events.iter().flat_map(|event| &event.kv);
        let revisions: Vec<_> = kvs.map(|kv| kv.mod_revision).collect();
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
