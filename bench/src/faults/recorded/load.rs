//! Clients that read and write a few keys and record every operation for the linearizability
//! checker.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_net::grpc::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::TargetUnion;
use quorate_proto::etcdserverpb::{request_op, response_op};
use quorate_sim::history::{
    Compare, CompareCondition, KeyValue, Keys, Operation, OperationResponse, Step, StepResult,
};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The number of keys that the clients use.
const KEYS: usize = 8;

/// The history and counters that all clients of a run share.
pub(crate) struct HistoryRecorder {
    started: Instant,
    pub(crate) history: Mutex<Vec<Operation>>,
    pub(crate) downtime: Mutex<DowntimeTracker>,
    /// The number of requests that the server definitely rejected.
    pub(crate) rejected: AtomicU64,
    /// The number of requests whose outcome is unknown, such as timeouts.
    pub(crate) unknown: AtomicU64,
}

impl HistoryRecorder {
    pub(crate) fn new() -> Arc<Self> {
        let started = Instant::now();
        Arc::new(Self {
            started,
            history: Mutex::default(),
            downtime: Mutex::new(DowntimeTracker::new(started)),
            rejected: AtomicU64::new(0),
            unknown: AtomicU64::new(0),
        })
    }

    pub(crate) fn now_ns(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_nanos())
            .expect("the elapsed nanoseconds fit in a u64")
    }

    /// Counts a failed request as rejected or unknown. An `error` of `None` means a client-side
    /// timeout.
    fn count_error(&self, error: Option<&Status>) {
        let is_rejected = error.is_some_and(|status| {
            status.message().starts_with("etcdserver: ") && !status.message().contains("timed out")
        });
        let counter = if is_rejected {
            &self.rejected
        } else {
            &self.unknown
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }
}

/// Tracks write downtime: the longest interval without an acknowledged put.
pub(crate) struct DowntimeTracker {
    write_count: u64,
    last: Instant,
    longest: Duration,
}

impl DowntimeTracker {
    fn new(now: Instant) -> Self {
        Self {
            write_count: 0,
            last: now,
            longest: Duration::ZERO,
        }
    }

    /// Records an acknowledged put.
    fn on_write(&mut self, now: Instant) {
        self.write_count += 1;
        self.longest = self.longest.max(now.saturating_duration_since(self.last));
        self.last = self.last.max(now);
    }

    /// Returns the number of acknowledged puts so far.
    pub(crate) fn write_count(&self) -> u64 {
        self.write_count
    }

    /// Returns the longest downtime since the previous call, and resets it. Ongoing downtime counts
    /// up to `now`, and counts again, from its start, in the next call.
    pub(crate) fn take_longest(&mut self, now: Instant) -> Duration {
        let ongoing = now.saturating_duration_since(self.last);
        std::mem::take(&mut self.longest).max(ongoing)
    }
}

/// The settings of one client.
pub(crate) struct ClientConfig {
    /// The client's ID, which makes its values unique.
    pub(crate) number: usize,
    pub(crate) seed: u64,
    /// The delay after each operation.
    pub(crate) think_time: Duration,
    /// The flag that stops the client.
    pub(crate) is_done: Arc<AtomicBool>,
}

/// Creates a client that connects lazily and reconnects after the member restarts.
pub(crate) fn connect(url: &str) -> Result<KvClient<Channel>, String> {
    let endpoint =
        Endpoint::from_shared(url.to_string()).map_err(|error| format!("{url}: {error}"))?;
    Ok(KvClient::new(
        endpoint
            .connect_timeout(Duration::from_secs(1))
            .connect_lazy(),
    ))
}

/// Runs one client, which sends one operation at a time to a random member until `config.is_done`
/// is set.
pub(crate) async fn client(
    recorder: Arc<HistoryRecorder>,
    config: ClientConfig,
    mut members: Vec<KvClient<Channel>>,
) {
    let number = config.number;
    let mut random = SmallRng::seed_from_u64(config.seed ^ (number as u64) << 32);
    let mut count = 0u64;
    let mut mod_revisions = [0i64; KEYS];
    while !config.is_done.load(Ordering::Relaxed) {
        count += 1;
        let key_index = random.random_range(0..KEYS);
        let value = format!("{number}-{count}");
        let mut operation = random_operation(
            &mut random,
            number as u64,
            key_index,
            value,
            mod_revisions[key_index],
        );
        let index = random.random_range(0..members.len());
        let member = &mut members[index];
        operation.began_ns = recorder.now_ns();
        let result = tokio::time::timeout(REQUEST_TIMEOUT, execute(member, &operation)).await;
        let ended_ns = recorder.now_ns();
        let is_unknown = match result {
            Ok(Ok(result)) => {
                let result = OperationResponse { ended_ns, ..result };
                if matches!(result.results[..], [StepResult::Put]) {
                    let mut downtime = recorder.downtime.lock().expect("the lock is not poisoned");
                    downtime.on_write(Instant::now());
                }
                mod_revisions[key_index] = observed_mod_revision(&operation, &result, key_index)
                    .unwrap_or(mod_revisions[key_index]);
                operation.answer = Some(result);
                false
            }
            Ok(Err(status)) => {
                recorder.count_error(Some(&status));
                true
            }
            Err(_) => {
                recorder.count_error(None);
                true
            }
        };
        recorder
            .history
            .lock()
            .expect("the lock is not poisoned")
            .push(operation);
        if is_unknown {
            tokio::time::sleep(Duration::from_millis(20)).await;
        } else if !config.think_time.is_zero() {
            tokio::time::sleep(config.think_time).await;
        }
    }
}

fn name(key_index: usize) -> String {
    format!("key{key_index}")
}

/// Samples a put, compare-and-swap, delete, get, or range read of all keys.
fn random_operation(
    random: &mut SmallRng,
    client: u64,
    key_index: usize,
    value: String,
    expected: i64,
) -> Operation {
    let key = name(key_index);
    match random.random_range(0..20) {
        0..7 => Operation::put(client, 0, &key, &value),
        7..11 => Operation {
            compares: vec![Compare {
                key: key.clone(),
                is: CompareCondition::ModRevision(expected),
            }],
            ..Operation::put(client, 0, &key, &value)
        },
        11 => Operation::delete(client, 0, &key),
        12 => Operation::of(client, 0, Step::Get(all_keys())),
        _ => Operation::get(client, 0, &key),
    }
}

/// Returns the key range that the checker covers.
pub(super) fn all_keys() -> Keys {
    Keys {
        key: name(0),
        range_end: Some(name(KEYS)),
    }
}

/// Reads all checked keys from one member, and returns the read as a history operation.
pub(crate) async fn read_all(
    recorder: &HistoryRecorder,
    member: &mut KvClient<Channel>,
) -> Result<Operation, Status> {
    let mut operation = Operation::of(u64::MAX, recorder.now_ns(), Step::Get(all_keys()));
    let result = execute(member, &operation).await?;
    let ended_ns = recorder.now_ns();
    operation.answer = Some(OperationResponse { ended_ns, ..result });
    Ok(operation)
}

/// Performs the last write of a run, and returns it as a history operation.
pub(super) async fn final_write(
    recorder: &HistoryRecorder,
    member: &mut KvClient<Channel>,
) -> Result<Operation, Status> {
    let mut operation = Operation::put(u64::MAX, recorder.now_ns(), &name(0), "end");
    let result = execute(member, &operation).await?;
    let ended_ns = recorder.now_ns();
    operation.answer = Some(OperationResponse { ended_ns, ..result });
    Ok(operation)
}

/// Returns the key's mod revision as implied by a response (0 if the key does not exist), or `None`
/// if the response does not reveal it.
fn observed_mod_revision(
    operation: &Operation,
    result: &OperationResponse,
    key_index: usize,
) -> Option<i64> {
    match (&operation.success[..], &result.results[..]) {
        (_, [StepResult::Put]) => Some(result.revision),
        (_, [StepResult::Deleted(_)]) => Some(0),
        (_, [StepResult::Got(found)]) => {
            let key = name(key_index);
            let found = found.iter().find(|kv| kv.key == key);
            Some(found.map_or(0, |kv| kv.mod_revision))
        }
        _ => None,
    }
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// Sends an operation and converts its response. The caller must set `ended_ns`.
async fn execute(
    member: &mut KvClient<Channel>,
    operation: &Operation,
) -> Result<OperationResponse, Status> {
    let revision = |header: Option<pb::ResponseHeader>| header.map_or(0, |header| header.revision);
    let build_result = |revision, found| OperationResponse {
        ended_ns: 0,
        revision,
        succeeded: true,
        results: vec![found],
    };
    let step = &operation.success[0];
    if !operation.compares.is_empty() {
        return compare_and_swap(member, operation).await;
    }
    Ok(match step {
        Step::Put { key, value } => {
            let response = member.put(put(key, value)).await?.into_inner();
            build_result(revision(response.header), StepResult::Put)
        }
        Step::Get(keys) => {
            let get = pb::RangeRequest {
                key: bytes(&keys.key),
                range_end: keys.range_end.as_deref().map_or_else(Bytes::new, bytes),
                ..Default::default()
            };
            let response = member.range(get).await?.into_inner();
            let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
            let found = response.kvs.iter().map(|kv| KeyValue {
                key: text(&kv.key),
                value: text(&kv.value),
                mod_revision: kv.mod_revision,
            });
            build_result(revision(response.header), StepResult::Got(found.collect()))
        }
        Step::Delete(keys) => {
            let delete = pb::DeleteRangeRequest {
                key: bytes(&keys.key),
                ..Default::default()
            };
            let response = member.delete_range(delete).await?.into_inner();
            let deleted = StepResult::Deleted(response.deleted);
            build_result(revision(response.header), deleted)
        }
    })
}

fn put(key: &str, value: &str) -> pb::PutRequest {
    pb::PutRequest {
        key: bytes(key),
        value: bytes(value),
        ..Default::default()
    }
}

async fn compare_and_swap(
    member: &mut KvClient<Channel>,
    operation: &Operation,
) -> Result<OperationResponse, Status> {
    let compares = operation.compares.iter().map(|compare| {
        let CompareCondition::ModRevision(expected) = compare.is else {
            unreachable!("clients compare only mod revisions")
        };
        pb::Compare {
            result: pb::compare::CompareResult::Equal as i32,
            target: pb::compare::CompareTarget::Mod as i32,
            key: bytes(&compare.key),
            target_union: Some(TargetUnion::ModRevision(expected)),
            ..Default::default()
        }
    });
    let puts = operation.success.iter().filter_map(|step| match step {
        Step::Put { key, value } => Some(pb::RequestOp {
            request: Some(request_op::Request::RequestPut(put(key, value))),
        }),
        _ => None,
    });
    let txn = pb::TxnRequest {
        compare: compares.collect(),
        success: puts.collect(),
        failure: Vec::new(),
    };
    let response = member.txn(txn).await?.into_inner();
    let results = response.responses.iter().map(|part| match part.response {
        Some(response_op::Response::ResponsePut(_)) => StepResult::Put,
        // The transaction holds only puts, so record any other response as an impossible result
        // that the checker rejects.
        _ => StepResult::Deleted(-1),
    });
    Ok(OperationResponse {
        ended_ns: 0,
        revision: response.header.map_or(0, |header| header.revision),
        succeeded: response.succeeded,
        results: results.collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn downtime_spanning_two_steps_counts_in_both() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut downtime = DowntimeTracker::new(start);
        downtime.on_write(at(10));
        downtime.on_write(at(40));
        assert_eq!(downtime.take_longest(at(60)), Duration::from_millis(30));
        downtime.on_write(at(100));
        assert_eq!(downtime.take_longest(at(101)), Duration::from_millis(60));
        assert_eq!(downtime.take_longest(at(300)), Duration::from_millis(200));
    }

    #[test]
    fn rejections_are_counted_separately_from_unknown_outcomes() {
        let recorder = HistoryRecorder::new();
        recorder.count_error(Some(&Status::resource_exhausted(
            "etcdserver: mvcc: database space exceeded",
        )));
        recorder.count_error(Some(&Status::unavailable("etcdserver: request timed out")));
        recorder.count_error(Some(&Status::unavailable("connection closed")));
        recorder.count_error(None);
        assert_eq!(recorder.rejected.load(Ordering::Relaxed), 1);
        assert_eq!(recorder.unknown.load(Ordering::Relaxed), 3);
    }
}
