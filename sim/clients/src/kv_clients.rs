//! Key-value workload. Each client issues random puts, deletes, transactions, reads and
//! compactions, one at a time, through the client library.

use std::sync::Arc;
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

struct KvClient<'w> {
    recorder: &'w HistoryRecorder,
    number: u64,
    calls: u64,
    stream: Stream,
    client: Client,
    mix: RequestMix,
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
    let mut stream = recorder.stream(number);
    let client = recorder.connect(&mut stream);
    let mut caller = KvClient {
        recorder: &recorder,
        number,
        calls: 0,
        stream,
        client,
        mix,
        keys: workload.keys,
        value_bytes_max: workload.value_bytes_max,
        revision: 1,
    };
    while recorder.is_running() {
        let think = mix.think.as_nanos() as u64;
        sleep(Duration::from_nanos(caller.stream.with_tail(think))).await;
        let outcome = caller.step().await;
        match outcome {
            Outcome::Answered(_) => {}
            _ => sleep(RETRY_DELAY).await,
        }
    }
}

impl KvClient<'_> {
    async fn step(&mut self) -> Outcome {
        self.calls += 1;
        let RequestMix {
            put,
            delete,
            txn,
            range,
            think: _,
        } = self.mix;
        let request = match self.stream.below(100) {
            roll if roll < put => Request::Put(self.sample_put()),
            roll if roll < put + delete => Request::Delete(self.sample_delete()),
            roll if roll < put + delete + txn => Request::Txn(self.sample_txn()),
            roll if roll < put + delete + txn + range => Request::Range(self.sample_range()),
            _ => Request::Compact(pb::CompactionRequest {
                revision: (self.revision - self.stream.below(20) as i64).max(1),
                physical: self.stream.chance(300_000),
            }),
        };
        let client = &self.client;
        let future = async {
            match request.clone() {
                Request::Put(put) => client.put(put).await.map(CallResponse::Put),
                Request::Delete(delete) => {
                    client.delete_range(delete).await.map(CallResponse::Delete)
                }
                Request::Txn(txn) => client.txn(txn).await.map(CallResponse::Txn),
                Request::Range(range) => client.range(range).await.map(CallResponse::Range),
                Request::Compact(compact) => {
                    client.compact(compact).await.map(CallResponse::Compact)
                }
                _ => unreachable!("key-value clients generate no lease or lock requests"),
            }
        };
        let outcome = self
            .recorder
            .record(self.number, request.clone(), future)
            .await;
        if let Outcome::Answered(response) = &outcome {
            self.revision = self.revision.max(response.revision());
        }
        outcome
    }

    fn key(&mut self) -> Bytes {
        Bytes::from(format!("k{:02}", self.stream.below(self.keys)))
    }

    /// Returns a value that is unique to this client and call, so the checker can identify the
    /// write.
    fn value(&mut self) -> Bytes {
        let mut value = format!("c{}-{}", self.number, self.calls).into_bytes();
        let padding = self.stream.below(self.value_bytes_max) as usize;
        value.resize(value.len() + padding, b'.');
        Bytes::from(value)
    }

    fn sample_put(&mut self) -> pb::PutRequest {
        pb::PutRequest {
            key: self.key(),
            value: self.value(),
            prev_kv: self.stream.chance(300_000),
            ..pb::PutRequest::default()
        }
    }

    fn sample_delete(&mut self) -> pb::DeleteRangeRequest {
        let range_end = if self.stream.chance(200_000) {
            "k05"
        } else {
            ""
        };
        pb::DeleteRangeRequest {
            key: self.key(),
            range_end: Bytes::from(range_end),
            prev_kv: self.stream.chance(300_000),
        }
    }

    /// Returns a compare-and-swap that tests either the key's `mod_revision` against the last
    /// revision seen, or the key's existence.
    fn sample_txn(&mut self) -> pb::TxnRequest {
        let put = self.sample_put();
        let (target, target_union) = if self.stream.chance(500_000) {
            let last_seen = TargetUnion::ModRevision(self.revision);
            (CompareTarget::Mod, last_seen)
        } else {
            (CompareTarget::Create, TargetUnion::CreateRevision(0))
        };
        let result = *self.stream.pick(&[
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
        let read = pb::RangeRequest {
            key: put.key.clone(),
            ..pb::RangeRequest::default()
        };
        let operation = |request| pb::RequestOp {
            request: Some(request),
        };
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

    fn sample_range(&mut self) -> pb::RangeRequest {
        let (key, range_end) = match self.stream.below(3) {
            0 => (Bytes::from_static(b"k"), Bytes::from_static(b"l")),
            _ => (self.key(), Bytes::new()),
        };
        let revision = if self.stream.chance(100_000) {
            (self.revision - self.stream.below(30) as i64).max(1)
        } else {
            0
        };
        pb::RangeRequest {
            key,
            range_end,
            revision,
            serializable: self.stream.chance(250_000),
            limit: if self.stream.chance(200_000) { 3 } else { 0 },
            ..pb::RangeRequest::default()
        }
    }
}
