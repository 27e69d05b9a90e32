//! Key-value workload. Each client issues random puts, deletes, transactions, reads and
//! compactions, one at a time, through the client library.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorate_net::client::Client;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request as Operation;
use quorate_sim::random::Stream;
use tokio::time::sleep;

pub use crate::compat::kv_clients::*;
use crate::history::{CallResponse, Outcome, Request};
use crate::recorder::HistoryRecorder;
use crate::workload::{ClientWorkload, RequestMix};

/// Delay before a client's next request after a failed one.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The number of distinct keys that [`run_black_box_client`] uses. Few keys make conflicts
/// frequent.
const BLACK_BOX_KEYS: u64 = 8;

struct KvClient<'w> {
    recorder: &'w HistoryRecorder,
    number: u64,
    /// The number of requests sent so far.
    calls: u64,
    rng: Stream,
    client: Client,
    keys: u64,
    value_bytes_max: u64,
    /// The highest revision that this client has seen in a response.
    revision: i64,
}

/// Runs one key-value client until the workload is stopped.
pub async fn run_kv_client(
    recorder: Arc<HistoryRecorder>,
    workload: Arc<ClientWorkload>,
    number: u64,
    mix: RequestMix,
) {
    let mut rng = recorder.stream(number);
    let client = recorder.connect(&mut rng);
    let mut caller = KvClient {
        recorder: &recorder,
        number,
        calls: 0,
        rng,
        client,
        keys: workload.keys,
        value_bytes_max: workload.value_bytes_max,
        revision: 1,
    };
    while recorder.is_running() {
        caller.think(mix.think).await;
        let request = caller.sample_request(mix);
        caller.call(request).await;
    }
}

/// Runs a key-value client for tests that cannot read the Raft log. The client sends only requests
/// that the black-box linearizability checker can verify: reads are linearizable, transactions
/// compare a `mod_revision`, and nothing is compacted.
///
/// `number` selects the URL that the client starts on, so that a group of clients covers all of
/// `urls`. After that, only the client library changes endpoints. The client runs until `stop` is
/// set or the workload is stopped. `think` is the approximate mean delay between requests.
pub async fn run_black_box_client(
    recorder: Arc<HistoryRecorder>,
    number: u64,
    mut urls: Vec<String>,
    think: Duration,
    stop: Arc<AtomicBool>,
) {
    let first = number as usize % urls.len();
    urls.rotate_left(first);
    let mut caller = KvClient {
        recorder: &recorder,
        number,
        calls: 0,
        rng: recorder.stream(number),
        client: recorder.connect_to(&urls),
        keys: BLACK_BOX_KEYS,
        value_bytes_max: 1,
        revision: 1,
    };
    while recorder.is_running() && !stop.load(Ordering::Relaxed) {
        caller.think(think).await;
        let request = match caller.rng.below(20) {
            0..7 => Request::Put(caller.sample_put()),
            7..11 => Request::Txn(caller.sample_cas().await),
            11 => Request::Delete(caller.sample_delete()),
            _ => Request::Range(caller.sample_keys()),
        };
        caller.call(request).await;
    }
}

/// Sends a key-value request through `client`, and records the call in the history under the client
/// ID `number`.
///
/// # Panics
/// Panics if `request` is a lease or lock request.
pub async fn send(
    recorder: &HistoryRecorder,
    number: u64,
    client: &Client,
    request: Request,
) -> Outcome {
    let future = async {
        match request.clone() {
            Request::Put(put) => client.put(put).await.map(CallResponse::Put),
            Request::Delete(delete) => client.delete_range(delete).await.map(CallResponse::Delete),
            Request::Txn(txn) => client.txn(txn).await.map(CallResponse::Txn),
            Request::Range(range) => client.range(range).await.map(CallResponse::Range),
            Request::Compact(compact) => client.compact(compact).await.map(CallResponse::Compact),
            other => panic!("not a key-value request: {other:?}"),
        }
    };
    recorder.record(number, request.clone(), future).await
}

impl KvClient<'_> {
    async fn think(&mut self, mean: Duration) {
        let delay = self.rng.with_tail(mean.as_nanos() as u64);
        sleep(Duration::from_nanos(delay)).await;
    }

    /// Sends and records a request, and backs off if it fails.
    async fn call(&mut self, request: Request) -> Outcome {
        self.calls += 1;
        let outcome = send(self.recorder, self.number, &self.client, request).await;
        match &outcome {
            Outcome::Answered(response) => self.revision = self.revision.max(response.revision()),
            _ => sleep(RETRY_DELAY).await,
        }
        outcome
    }

    fn sample_request(&mut self, mix: RequestMix) -> Request {
        let (put, delete, txn, range) = (mix.put, mix.delete, mix.txn, mix.range);
        match self.rng.below(100) {
            roll if roll < put => Request::Put(self.sample_put()),
            roll if roll < put + delete => Request::Delete(self.sample_delete()),
            roll if roll < put + delete + txn => Request::Txn(self.sample_txn()),
            roll if roll < put + delete + txn + range => Request::Range(self.sample_range()),
            _ => Request::Compact(pb::CompactionRequest {
                revision: (self.revision - self.rng.below(20) as i64).max(1),
                physical: self.rng.chance(300_000),
            }),
        }
    }

    /// Reads a key, and returns a compare-and-swap transaction that succeeds only if the key has
    /// not changed since the read. If the read fails, the transaction succeeds only if the key does
    /// not exist.
    async fn sample_cas(&mut self) -> pb::TxnRequest {
        let key = self.key();
        let mod_revision = match self.call(Request::Range(get(&key))).await {
            Outcome::Answered(CallResponse::Range(read)) => {
                read.kvs.first().map(|kv| kv.mod_revision)
            }
            _ => None,
        };
        let unchanged = pb::Compare {
            target: CompareTarget::Mod.into(),
            key: key.clone(),
            target_union: Some(TargetUnion::ModRevision(mod_revision.unwrap_or(0))),
            ..pb::Compare::default()
        };
        let put = pb::PutRequest {
            key,
            ..self.sample_put()
        };
        pb::TxnRequest {
            compare: vec![unchanged],
            success: vec![operation(Operation::RequestPut(put))],
            failure: Vec::new(),
        }
    }

    fn key(&mut self) -> Bytes {
        Bytes::from(format!("k{:02}", self.rng.below(self.keys)))
    }

    /// Returns a value that is unique to this client and call, so the checker can identify the
    /// write.
    fn value(&mut self) -> Bytes {
        let mut value = format!("c{}-{}", self.number, self.calls + 1).into_bytes();
        let padding = self.rng.below(self.value_bytes_max) as usize;
        value.resize(value.len() + padding, b'.');
        Bytes::from(value)
    }

    fn sample_put(&mut self) -> pb::PutRequest {
        pb::PutRequest {
            key: self.key(),
            value: self.value(),
            prev_kv: self.rng.chance(300_000),
            ..pb::PutRequest::default()
        }
    }

    fn sample_delete(&mut self) -> pb::DeleteRangeRequest {
        let range_end = if self.rng.chance(200_000) { "k05" } else { "" };
        pb::DeleteRangeRequest {
            key: self.key(),
            range_end: Bytes::from(range_end),
            prev_kv: self.rng.chance(300_000),
        }
    }

    /// Returns a random conditional transaction. Its comparison tests a key's `mod_revision`
    /// against the highest revision that this client has seen, or tests whether the key exists.
    fn sample_txn(&mut self) -> pb::TxnRequest {
        let put = self.sample_put();
        let (target, target_union) = if self.rng.chance(500_000) {
            let last_seen = TargetUnion::ModRevision(self.revision);
            (CompareTarget::Mod, last_seen)
        } else {
            (CompareTarget::Create, TargetUnion::CreateRevision(0))
        };
        let result = *self.rng.pick(&[
            CompareResult::Equal,
            CompareResult::Less,
            CompareResult::NotEqual,
        ]);
        let compare = pb::Compare {
            result: result.into(),
            target: target.into(),
            key: put.key.clone(),
            target_union: Some(target_union),
            ..pb::Compare::default()
        };
        let read = get(&put.key);
        pb::TxnRequest {
            compare: vec![compare],
            success: vec![
                operation(Operation::RequestPut(put.clone())),
                operation(Operation::RequestRange(read.clone())),
            ],
            failure: vec![
                operation(Operation::RequestRange(read)),
                operation(Operation::RequestPut(pb::PutRequest {
                    key: Bytes::from(format!("{}-else", self.number)),
                    ..put
                })),
            ],
        }
    }

    /// Returns a linearizable read of one random key, or of all keys with the prefix `k`.
    fn sample_keys(&mut self) -> pb::RangeRequest {
        match self.rng.below(3) {
            0 => pb::RangeRequest {
                range_end: "l".into(),
                ..get(&"k".into())
            },
            _ => get(&self.key()),
        }
    }

    fn sample_range(&mut self) -> pb::RangeRequest {
        let keys = self.sample_keys();
        let revision = if self.rng.chance(100_000) {
            (self.revision - self.rng.below(30) as i64).max(1)
        } else {
            0
        };
        pb::RangeRequest {
            revision,
            serializable: self.rng.chance(250_000),
            limit: if self.rng.chance(200_000) { 3 } else { 0 },
            ..keys
        }
    }
}

fn get(key: &Bytes) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key.clone(),
        ..pb::RangeRequest::default()
    }
}

fn operation(request: Operation) -> pb::RequestOp {
    let request = Some(request);
    pb::RequestOp { request }
}
