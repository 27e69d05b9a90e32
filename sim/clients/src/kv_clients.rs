//! Key-value workload. Each client issues random puts, deletes, transactions, reads and
//! compactions, one at a time, through the client library.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_core::store::request::check_range_stream;
use quorate_net::client::Client;
use quorate_proto::etcdserverpb as pb;
use quorate_sim::engine::clients::workload::generator::{
    Generator, KeySpace, get_key, get_range, numbered_key, put_key,
};
use tokio::time::sleep;

use crate::history::{CallResponse, Outcome, Request};
use crate::recorder::HistoryRecorder;
use crate::requests;
use crate::workload::{ClientWorkload, RequestMix};

/// Delay before a client's next request after a failed one.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The number of distinct keys that [`run_black_box_client`] uses. Few keys make conflicts
/// frequent.
const BLACK_BOX_KEYS: u64 = 8;
/// The prefix of the registers, which get only requests that the black-box checker can verify.
pub(crate) const REGISTERS: &str = "key-";
/// The keys for all other requests. They sort last, so open-ended deletes hit no other workload.
pub(crate) const KEY_SPACE: KeySpace = ("~key-", "\0");
/// Outside the simulator, the server can be etcd.
const MAY_BE_ETCD: bool = !cfg!(madsim);

struct KvClient<'w> {
    recorder: &'w HistoryRecorder,
    client: Client,
    kv: Generator,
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
    let (keys, bytes_max) = (workload.keys, workload.value_bytes_max);
    let kv = Generator::new(rng, KEY_SPACE, keys, bytes_max);
    let mut caller = KvClient::new(&recorder, number, client, kv);
    while recorder.is_running() {
        caller.think(mix.think).await;
        let mut request = requests::sample(&mut caller.kv, mix);
        if caller.kv.stream.chance(300_000) || (MAY_BE_ETCD && !requests::suits_etcd(&request)) {
            request = caller.on_register(request, keys, bytes_max).await;
        }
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
    let kv = Generator::new(recorder.stream(number), KEY_SPACE, 1, 1);
    let mut caller = KvClient::new(&recorder, number, recorder.connect_to(&urls), kv);
    let mix = RequestMix {
        delete: 5,
        range: 40,
        ..RequestMix::balanced(think)
    };
    while recorder.is_running() && !stop.load(Ordering::Relaxed) {
        caller.think(think).await;
        let request = requests::sample(&mut caller.kv, mix);
        let request = caller.on_register(request, BLACK_BOX_KEYS, 1).await;
        caller.call(request).await;
    }
}

/// Sends a request through `client`, and records the call under the client ID `number`.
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
            Request::Grant(grant) => client.lease_grant(grant).await.map(CallResponse::Grant),
            Request::Revoke(revoke) => client.lease_revoke(revoke).await.map(CallResponse::Revoke),
            Request::KeepAlive(id) => {
                Ok(CallResponse::KeepAlive(client.lease_renew(id).await?.ttl))
            }
            Request::Lock(it) => client.lock(it.name, it.lease).await.map(CallResponse::Lock),
            Request::Unlock(it) => client.unlock(it.key).await.map(CallResponse::Unlock),
        }
    };
    recorder.record(number, request.clone(), future).await
}

impl<'w> KvClient<'w> {
    fn new(recorder: &'w HistoryRecorder, number: u64, client: Client, mut kv: Generator) -> Self {
        kv.request_id.0 = number;
        Self {
            recorder,
            client,
            kv,
        }
    }

    async fn think(&mut self, mean: Duration) {
        let delay = self.kv.stream.with_tail(mean.as_nanos() as u64);
        sleep(Duration::from_nanos(delay)).await;
    }

    /// Sends and records a request, and backs off if it fails.
    async fn call(&mut self, request: Request) {
        let (number, client) = (self.kv.request_id.0, &self.client);
        let streams = !MAY_BE_ETCD && self.kv.stream.chance(300_000);
        let outcome = match &request {
            Request::Range(it) if streams && check_range_stream(it).is_ok() => {
                let read =
                    async { Ok(CallResponse::Range(client.range_stream(it.clone()).await?)) };
                self.recorder.record(number, request.clone(), read).await
            }
            _ => send(self.recorder, number, client, request.clone()).await,
        };
        requests::observe(&mut self.kv, &request, &outcome);
        if !matches!(outcome, Outcome::Answered(_)) {
            sleep(RETRY_DELAY).await;
        }
    }

    /// Reduces `request` to a request of the same kind on one of `keys` registers.
    async fn on_register(&mut self, request: Request, keys: u64, bytes_max: u64) -> Request {
        let key = numbered_key(REGISTERS, self.kv.stream.below(keys));
        let padding = "-".repeat(self.kv.stream.below(bytes_max) as usize);
        let mut put = put_key(key.clone(), self.kv.tag() + &padding, 0);
        put.prev_kv = self.kv.stream.chance(300_000);
        match request {
            Request::Put(_) => Request::Put(put),
            Request::Delete(mut delete) => {
                if !delete.range_end.is_empty() {
                    delete.range_end = numbered_key(REGISTERS, 5);
                }
                Request::Delete(pb::DeleteRangeRequest { key, ..delete })
            }
            Request::Txn(_) if !request.is_read() => {
                self.call(Request::Range(get_key(key))).await;
                Request::Txn(self.kv.compare_and_swap(put))
            }
            Request::Compact(compaction) if compaction.revision != 0 => request,
            _ if self.kv.stream.below(3) == 0 => Request::Range(get_range("k".into(), "l".into())),
            _ => Request::Range(get_key(key)),
        }
    }
}
