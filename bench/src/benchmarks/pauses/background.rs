//! Background work for the `pauses` benchmark. Each kind processes the whole store.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::ValueEnum;
use prost::Message;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;

use crate::benchmarks::memory::objects::Objects;
use crate::cluster::{Cluster, free_ports};
use crate::http2::{Connection, EventKind};
use crate::scheduling::lower_priority;

/// The timeout for one kind of background work.
const TIMEOUT: Duration = Duration::from_secs(600);
/// The duration of the measurement without background work.
const IDLE_DURATION: Duration = Duration::from_secs(3);
/// The target size of a transaction, just below the `http2` client's message size limit.
const TXN_BYTES: usize = 30_000;
/// The servers' default limit on operations per transaction.
const TXN_PUTS_MAX: usize = 128;
/// The number of concurrent transactions while the store is loaded.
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
}

/// A running server, with the settings needed to start another member.
pub(super) struct ServerUnderTest<'a> {
    pub(super) binary: &'a Path,
    pub(super) directory: &'a Path,
    pub(super) flags: &'a [String],
    pub(super) address: String,
    pub(super) cluster: Cluster,
}

impl ServerUnderTest<'_> {
    pub(super) fn wait_until_ready(&mut self) -> Result<(), String> {
        let started = Instant::now();
        while let Err(error) = revision(&self.address, false) {
            if let Some((_, log)) = self.cluster.exited_member() {
                return Err(format!("the server exited:\n{log}"));
            }
            if started.elapsed() > Duration::from_secs(60) {
                return Err(format!("{error} (gave up after a minute)"));
            }
            thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    /// Loads the store in batched transactions. Every key is written twice, so half of the data is
    /// history.
    pub(super) fn fill(&self, gigabytes: f64, value_bytes: usize) -> Result<(), String> {
        let keys = (gigabytes * 1e9 / 2.0 / value_bytes as f64) as usize;
        let puts_per_txn = (TXN_BYTES / (value_bytes + 64)).clamp(1, TXN_PUTS_MAX);
        let values: Vec<_> = (0..VALUE_POOL_SIZE)
            .map(|pod| value(pod, value_bytes))
            .collect();
        let mut connection = Connection::open(&self.address, false).map_err(error_text)?;
        let method = connection.method("/etcdserverpb.KV/Txn", &[]);
        let mut events = Vec::new();
        let (mut open, mut succeeded) = (0, 0);
        let txns = 2 * keys.div_ceil(puts_per_txn);
        for txn in 0..txns {
            let first = txn % (txns / 2) * puts_per_txn;
            let puts = (first..keys.min(first + puts_per_txn)).map(|key| {
                let mut value = values[(key + txn) % VALUE_POOL_SIZE].clone();
                value[..8].copy_from_slice(&key.to_be_bytes());
                let put = pb::PutRequest {
                    key: format!("/registry/pods/{key:012}").into(),
                    value: value.into(),
                    ..Default::default()
                };
                let request = Some(Request::RequestPut(put));
                pb::RequestOp { request }
            });
            let request = pb::TxnRequest {
                success: puts.collect(),
                ..Default::default()
            };
            connection.call(&method, |out| encode(&request, out));
            open += 1;
            while open == TXNS_IN_FLIGHT || open > 0 && txn + 1 == txns {
                connection.exchange(None, &mut events).map_err(error_text)?;
                for event in events.drain(..) {
                    match event.kind {
                        EventKind::Message(_) => succeeded += 1,
                        EventKind::End => open -= 1,
                    }
                }
            }
        }
        match succeeded >= txns {
            true => Ok(()),
            false => Err(format!("{} transactions were rejected", txns - succeeded)),
        }
    }

    pub(super) fn run(&mut self, work: BackgroundWork) -> Result<(), String> {
        let address = &self.address;
        match work {
            BackgroundWork::Rest => {
                thread::sleep(IDLE_DURATION);
                Ok(())
            }
            BackgroundWork::List => {
                let all = pb::RangeRequest {
                    key: Bytes::from_static(b"\0"),
                    range_end: Bytes::from_static(b"\0"),
                    ..Default::default()
                };
                call_and_discard(address, "KV/RangeStream", &all)
            }
            BackgroundWork::HashKv => {
                call_and_discard(address, "Maintenance/HashKV", &pb::HashKvRequest::default())
            }
            BackgroundWork::Hash => {
                call_and_discard(address, "Maintenance/Hash", &pb::HashRequest {})
            }
            BackgroundWork::Defragment => {
                call_and_discard(address, "Maintenance/Defragment", &pb::DefragmentRequest {})
            }
            BackgroundWork::Backup => {
                call_and_discard(address, "Maintenance/Snapshot", &pb::SnapshotRequest {})
            }
            BackgroundWork::Join => self.join(),
            BackgroundWork::Compact => {
                let compaction = pb::CompactionRequest {
                    revision: revision(address, false)?,
                    physical: true,
                };
                call_and_discard(address, "KV/Compact", &compaction)
            }
        }
    }

    /// Adds a learner, waits until it reaches the current revision, and removes it from the
    /// cluster.
    fn join(&mut self) -> Result<(), String> {
        let revision_now = revision(&self.address, false)?;
        let peer_url = format!("http://127.0.0.1:{}", free_ports(1)?[0]);
        let add = pb::MemberAddRequest {
            peer_urls: vec![peer_url.clone()],
            is_learner: true,
        };
        let added: pb::MemberAddResponse = unary(&self.address, "Cluster/MemberAdd", &add)?;
        let directory = self.directory.join("joining");
        std::fs::create_dir_all(&directory).map_err(error_text)?;
        let cluster = &mut self.cluster;
        let index = cluster.add_member(self.binary, &directory, &peer_url, self.flags)?;
        // The learner stands for another machine, so it runs at low priority and does not take CPU
        // time from the measured member.
        let start = || lower_priority().and_then(|()| cluster.start(index));
        thread::scope(|scope| {
            scope
                .spawn(start)
                .join()
                .expect("the starting thread does not panic")
        })?;
        let url = cluster.client_urls().remove(index);
        let started = Instant::now();
        // Learners serve only serializable reads.
        while revision(url.trim_start_matches("http://"), true).unwrap_or(0) < revision_now {
            if let Some((_, log)) = cluster.exited_member() {
                return Err(format!("a member exited:\n{log}"));
            }
            if started.elapsed() > TIMEOUT {
                return Err("timed out waiting for the new member to catch up".into());
            }
            thread::sleep(Duration::from_millis(50));
        }
        let id = added.member.unwrap_or_default().id;
        let remove = pb::MemberRemoveRequest { id };
        call_and_discard(&self.address, "Cluster/MemberRemove", &remove)
    }

    /// Kills the learner and deletes its data, if one was added. Call this between measurements.
    pub(super) fn clean(&mut self) -> Result<(), String> {
        if self.cluster.size() > 1 {
            self.cluster.remove_last_member();
            std::fs::remove_dir_all(self.directory.join("joining")).map_err(error_text)?;
        }
        Ok(())
    }
}

fn value(pod: usize, bytes: usize) -> Vec<u8> {
    let mut value = OBJECTS.pod(pod as u64, 0).1;
    value.resize(bytes, b'v');
    value
}

fn revision(address: &str, serializable: bool) -> Result<i64, String> {
    let get = pb::RangeRequest {
        key: Bytes::from_static(b"a"),
        serializable,
        ..Default::default()
    };
    let last_message: pb::RangeResponse = unary(address, "KV/Range", &get)?;
    Ok(last_message.header.unwrap_or_default().revision)
}

/// Sends a request, then reads and discards the response.
fn call_and_discard(address: &str, method: &str, request: &impl Message) -> Result<(), String> {
    last_message(address, method, request, false).map(drop)
}

fn unary<Response: Message + Default>(
    address: &str,
    method: &str,
    request: &impl Message,
) -> Result<Response, String> {
    let message = last_message(address, method, request, true)?;
    Response::decode(message).map_err(|error| format!("{method}: {error}"))
}

/// Sends a request and returns the last response message, which is empty unless `keeps_messages` is
/// set.
fn last_message(
    address: &str,
    method: &str,
    request: &impl Message,
    keeps_messages: bool,
) -> Result<Bytes, String> {
    let fail = |error: std::io::Error| format!("{method}: {error}");
    let mut connection = Connection::open(address, keeps_messages).map_err(fail)?;
    let path = connection.method(&format!("/etcdserverpb.{method}"), &[]);
    let stream = connection.call(&path, |out| encode(request, out));
    let end = Instant::now() + TIMEOUT;
    let (mut events, mut last) = (Vec::new(), None);
    while Instant::now() < end {
        connection.exchange(Some(end), &mut events).map_err(fail)?;
        for event in events.drain(..).filter(|event| event.stream == stream) {
            match event.kind {
                EventKind::Message(message) => last = Some(message),
                EventKind::End => {
                    return last.ok_or_else(|| format!("{method}: the request was rejected"));
                }
            }
        }
    }
    Err(format!("{method}: no response for {} s", TIMEOUT.as_secs()))
}

fn encode(request: &impl Message, out: &mut Vec<u8>) {
    request
        .encode(out)
        .expect("encoding into a Vec cannot fail");
}

fn error_text(error: std::io::Error) -> String {
    error.to_string()
}
