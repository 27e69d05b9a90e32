//! A real node that follows a scripted leader. No run lasts a tick, so it never campaigns.

use std::num::NonZeroUsize;
use std::time::Duration;

use bytes::Bytes;
use quorate_core::files::checkpoint::{Job, MemberRecord, SnapshotFileWriter};
use quorate_core::files::wal;
use quorate_core::machine::node::{Node, Recovered};
use quorate_core::machine::replica::{self, Opened, Replica, Work};
use quorate_core::primitives::types::{ClusterId, Index, MemberId, Ticket, Time};
use quorate_core::protocol::interface::{Config, Input, Output, Request};
use quorate_core::store::lease;
use quorate_core::testing::TestDisk;
use quorate_proto::raftpb::{Message, MessageType};

use super::script::{BOOTSTRAP_INDEX, Script, TERM};

const LEADER: MemberId = MemberId(1);
const MEMBER: MemberId = MemberId(2);
const CLUSTER: ClusterId = ClusterId(1);
const TICK: Duration = Duration::from_secs(3600);
/// The clock advances only during a compaction, by enough to end the pause after each of its steps.
const COMPACTION_STEP: Duration = Duration::from_millis(20);

pub(super) struct Follower {
    pub(super) node: Node,
    pub(super) disk: TestDisk,
    replica: Replica<TestDisk>,
    /// The index of the last entry that the node has received.
    received: usize,
    now: Time,
}

/// The outputs of one flush that concern other threads.
#[derive(Default)]
pub(super) struct Flushed {
    pub(super) checkpoint: Option<Box<Job>>,
    pub(super) store_advanced: bool,
    /// Whether the node needs another flush.
    pub(super) has_work: bool,
}

/// A leader's checkpoint, and the Raft message that accompanies it.
pub(super) struct Snapshot(Message, Bytes);

/// Segments are small, because only a closed segment can back values.
pub(super) fn wal_options() -> wal::Options {
    wal::Options {
        segment_bytes: 4 << 10,
        ..wal::Options::default()
    }
}

impl Follower {
    pub(super) fn new(rows_per_flush: NonZeroUsize) -> Self {
        let disk = TestDisk::default();
        let Ok(Opened::Empty(empty)) = replica::open(disk.clone(), wal_options()) else {
            panic!("the disk is empty")
        };
        let metadata = wal::Metadata {
            member: MEMBER,
            cluster: CLUSTER,
        };
        let members = [LEADER, MEMBER].map(|id| MemberRecord {
            id,
            peer_urls: vec![format!("http://m{}:2380", id.0)],
            ..MemberRecord::default()
        });
        let recovered = Recovered::fresh(&members, lease::Config::default());
        let config = Config {
            rows_per_flush,
            tick: TICK,
            ..Config::minimal(MEMBER, CLUSTER)
        };
        let mut follower = Self {
            node: Node::new(config, recovered, Time(0)),
            replica: empty.begin(metadata).expect("the disk has no faults"),
            disk,
            received: BOOTSTRAP_INDEX,
            now: Time(0),
        };
        while follower.flush().has_work {}
        follower
    }

    pub(super) fn handle(&mut self, input: Input) {
        self.node.handle(self.now, input);
    }

    /// Receives and commits the script's entries up to index `last`.
    pub(super) fn append(&mut self, script: &Script, last: usize) {
        let previous = std::mem::replace(&mut self.received, last);
        let message = Message {
            index: previous as u64,
            log_term: if previous == BOOTSTRAP_INDEX { 1 } else { TERM },
            entries: script.entries(previous, last),
            commit: last as u64,
            ..message(MessageType::MsgApp)
        };
        self.handle(Input::Receive {
            from: LEADER,
            message,
        });
    }

    pub(super) fn request_checkpoint(&mut self) {
        let (ticket, request) = (Ticket(self.received as u64), Request::Checkpoint);
        self.handle(Input::Request { ticket, request });
    }

    /// Applies the script up to index `last`, and returns the result as a snapshot.
    pub(super) fn snapshot_at(&mut self, script: &Script, last: usize) -> Snapshot {
        self.append(script, last);
        while self.flush().has_work {}
        self.request_checkpoint();
        let job = self.flush().checkpoint.expect("a checkpoint was requested");
        let (written, input) = replica::run_checkpoint(&mut self.disk, *job);
        written.expect("the disk has no faults");
        self.handle(input);
        let mut message = message(MessageType::MsgSnap);
        let metadata = &mut message.snapshot.get_or_insert_default().metadata;
        metadata.index = last as u64;
        metadata.term = TERM;
        metadata.conf_state = self.node.conf_state();
        let file = replica::snapshot_to_send(&mut self.disk, &mut message);
        Snapshot(message, file.expect("the checkpoint exists"))
    }

    /// Receives a snapshot that covers the entries up to index `last`.
    pub(super) fn receive(&mut self, Snapshot(message, bytes): Snapshot, last: usize) {
        self.received = last;
        let stored = SnapshotFileWriter::begin(self.disk.clone(), Index(last as u64), 0);
        let stored = stored.and_then(|mut file| file.write(&bytes).and_then(|()| file.finish()));
        let stored = stored.expect("the disk has no faults");
        let image =
            replica::load_received_snapshot(&mut self.disk, stored, lease::Config::default());
        let (from, image) = (LEADER, image.expect("the snapshot is intact"));
        self.handle(Input::SnapshotReceived {
            from,
            message,
            snapshot: image,
        });
    }

    /// Flushes the node once, and performs its WAL writes.
    pub(super) fn flush(&mut self) -> Flushed {
        if self.node.counts().is_compacting {
            self.now = self.now.after(COMPACTION_STEP);
            self.handle(Input::Wake);
        }
        let (mut outputs, mut work, mut flushed) = (Vec::new(), Vec::new(), Flushed::default());
        self.node.flush(&mut outputs);
        for output in outputs {
            match output {
                Output::Write(write) => work.push(Work::Append(write)),
                Output::Checkpoint(job) => flushed.checkpoint = Some(job),
                Output::StoreAdvanced => flushed.store_advanced = true,
                Output::Stop(_) | Output::Discard(_) => panic!("unexpected output: {output:?}"),
                _ => {}
            }
        }
        flushed.has_work = !work.is_empty() || self.node.has_apply_backlog();
        let mut results = Vec::new();
        let written = self.replica.append(&mut work);
        let written = written.and_then(|()| self.replica.finish_batch(&mut results));
        written.expect("the disk has no faults");
        results.into_iter().for_each(|input| self.handle(input));
        flushed
    }
}

fn message(kind: MessageType) -> Message {
    Message {
        r#type: kind as i32,
        from: LEADER.0,
        to: MEMBER.0,
        term: TERM,
        ..Message::default()
    }
}
