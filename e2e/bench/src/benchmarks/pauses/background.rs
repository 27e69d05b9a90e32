//! Background work for the `pauses` benchmark. Each kind processes the whole store.

use std::thread;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use prost::Message;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_testkit::requests;

use crate::benchmarks::memory::objects::Objects;
use crate::error::Context as _;
use crate::http2::Connection;
use crate::server::Server;

/// The timeout for each RPC that runs as background work, such as a defragmentation or a backup.
const TIMEOUT: Duration = Duration::from_secs(600);
/// The duration of the measurement without background work.
const IDLE_DURATION: Duration = Duration::from_secs(3);
/// The target size of the transactions that fill the store.
const TXN_BYTES: usize = 30_000;
/// The servers' default limit on operations per transaction.
const TXN_PUTS_MAX: usize = 128;
/// The number of concurrent transactions while the store is being filled.
const TXNS_IN_FLIGHT: usize = 16;
/// The number of prebuilt values. Generating a value for each put would cost more than sending it.
const VALUE_POOL_SIZE: usize = 64;
const OBJECTS: Objects = Objects { seed: 1 };

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum BackgroundWork {
    /// No background work.
    Rest,
    /// Stream all keys.
    List,
    /// Hash all keys and their history (HashKV).
    HashKv,
    /// Hash the database file. Quorate writes a checkpoint to do this.
    Hash,
    /// Defragment. Quorate writes a checkpoint to do this.
    Defragment,
    /// Download a snapshot.
    Backup,
    /// Add a learner with an empty data directory.
    Join,
    /// Compact all history.
    Compact,
}

impl BackgroundWork {
    /// Returns the kinds of work listed in `only`, or all kinds if it is empty.
    pub(super) fn selected(only: &[Self]) -> impl Iterator<Item = Self> {
        let all = Self::value_variants().iter().copied();
        all.filter(move |work| only.is_empty() || only.contains(work))
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Rest => "none",
            Self::List => "list all keys",
            Self::HashKv => "HashKV",
            Self::Hash => "hash the database",
            Self::Defragment => "defragment",
            Self::Backup => "backup",
            Self::Join => "add a learner",
            Self::Compact => "compact",
        }
    }

    /// Runs this background work on `server`. If the work adds a learner, returns that learner.
    /// Dropping the learner deletes its data, so the caller should keep it until the measurement
    /// has ended.
    pub(super) fn run(self, server: &Server) -> Result<Option<Server>, String> {
        match self {
            Self::Rest => thread::sleep(IDLE_DURATION),
            Self::List => call(server, "KV/RangeStream", &requests::range("\0", "\0"))?,
            Self::HashKv => call(server, "Maintenance/HashKV", &pb::HashKvRequest::default())?,
            Self::Hash => call(server, "Maintenance/Hash", &pb::HashRequest {})?,
            Self::Defragment => call(server, "Maintenance/Defragment", &pb::DefragmentRequest {})?,
            Self::Backup => call(server, "Maintenance/Snapshot", &pb::SnapshotRequest {})?,
            Self::Join => return join(server).map(Some),
            Self::Compact => {
                let compaction = requests::physical_compaction(server.revision()?);
                call(server, "KV/Compact", &compaction)?;
            }
        }
        Ok(None)
    }
}

/// Fills the store with transactions of many puts each. Every key is written twice, so half of the
/// data is history.
pub(super) fn fill(server: &Server, gigabytes: f64, value_bytes: usize) -> Result<(), String> {
    let keys = (gigabytes * 1e9 / 2.0 / value_bytes as f64) as usize;
    let puts_per_txn = (TXN_BYTES / (value_bytes + 64)).clamp(1, TXN_PUTS_MAX);
    let values: [_; VALUE_POOL_SIZE] = std::array::from_fn(|pod| value(pod, value_bytes));
    let txns = 2 * keys.div_ceil(puts_per_txn);
    let request = |txn: usize| {
        let first = txn % (txns / 2) * puts_per_txn;
        let puts = (first..keys.min(first + puts_per_txn)).map(|key| {
            let mut value = values[(key + txn) % VALUE_POOL_SIZE].clone();
            value[..8].copy_from_slice(&key.to_be_bytes());
            Request::RequestPut(requests::put(&format!("/registry/pods/{key:012}"), value))
        });
        requests::txn(puts)
    };
    let mut connection = Connection::open(&server.address, false)?;
    connection.call_each("KV/Txn", txns, TXNS_IN_FLIGHT, request)?;
    Ok(())
}

/// Adds a learner, waits until it reaches the current revision, and removes it from the cluster.
fn join(server: &Server) -> Result<Server, String> {
    let revision = server.revision()?;
    let (mut learner, id) = server.start_learner(&[])?;
    learner.wait_for_revision(revision)?;
    server.remove_member(id)?;
    Ok(learner)
}

fn value(pod: usize, bytes: usize) -> Vec<u8> {
    let mut value = OBJECTS.pod(pod as u64, 0).1;
    value.resize(bytes, b'v');
    value
}

/// Sends a request, then reads and discards the response.
fn call(server: &Server, name: &str, request: &impl Message) -> Result<(), String> {
    let mut connection = Connection::open(&server.address, false)?;
    let method = connection.method(name, &[]);
    let stream = connection.call(&method, request);
    let deadline = Some(Instant::now() + TIMEOUT);
    connection
        .wait_for(stream, deadline)
        .map(drop)
        .context(name)
}
