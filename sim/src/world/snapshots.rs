//! Simulates the two ways in which a member sends a full copy of its data: snapshot transfers and
//! backups.
//!
//! In a snapshot transfer, a Raft snapshot message travels together with the sender's checkpoint
//! (its `db` file). As in the real server, the receiver first stores the file durably, next to its
//! own checkpoint, and then passes the message to its Raft node. The sender then learns whether the
//! transfer succeeded.
//!
//! A backup is a slow download of a point-in-time view of the store. The simulator encodes that
//! view only at the end of the download. The result must still match the state that the committed
//! Raft log produces at the backup's index, despite any writes and compactions during the download.
//! If the member's process exits during the download, the client receives nothing.

use bytes::Bytes;
use quorate_core::boundary::Input;
use quorate_core::checkpoint::{CheckpointError, SharedJob};
use quorate_core::replica::{self, Work};
use quorate_core::types::{Index, MemberId, Revision};
use quorate_proto::raftpb::Message;

use super::World;
use super::event::{Event, ProcessEvent};
use crate::check::{Violation, show};
use crate::initial_members::name;
use crate::network::Delivery;
use crate::random::mix;
use crate::trace::line;

/// Each of the following two faults affects a snapshot transfer with a probability of 1 in
/// `SNAPSHOTS_PER_ANOMALY`:
///
/// - An extra copy of the snapshot's Raft message arrives first, without the snapshot file.
/// - The index in the Raft message does not match the snapshot file.
const SNAPSHOTS_PER_ANOMALY: u64 = 12;
/// The typical time that a client takes to download a backup.
const DOWNLOAD_NS: u64 = 100_000_000;
/// After a simulated backup takes its snapshot, it also copies the WAL entries that follow the
/// snapshot. This is the size limit for those entries, in bytes.
const COPY_BYTES: u64 = 4_096;

/// A snapshot in flight.
#[derive(Debug)]
pub(crate) struct SnapshotTransfer {
    message: Message,
    snapshot_file: Bytes,
    /// Whether the sender's disk had corrupted sectors when the file was read.
    may_be_corrupted: bool,
    /// The simulated network's delivery of the Raft snapshot message, including its arrival time.
    /// The snapshot file arrives together with that message, or not at all.
    delivery: Delivery,
}

impl World {
    pub(super) fn send_snapshot(
        &mut self,
        from: MemberId,
        to: MemberId,
        mut message: Message,
    ) -> Result<(), Violation> {
        let facts = &mut self.checks.facts;
        self.checks.raft.on_send(facts, from, &message)?;
        self.checks.check_snapshot_membership(from, &message)?;
        let mut disk = self.machines[&from].disk.clone();
        let snapshot_file = replica::snapshot_to_send(&mut disk, &mut message);
        if disk.is_powered_off() {
            return self.lose_power(from);
        }
        let before = self.network.counts();
        let delivery = self.network.send(self.now_ns, from, to, &message).first;
        self.recorder
            .sent((from, to), &message, &self.network, before);
        let (Ok(snapshot_file), Some(delivery)) = (snapshot_file, delivery) else {
            self.push_input(from, Input::SnapshotSent { to, done: false });
            return Ok(());
        };
        self.count("snapshot sent");
        let (index, bytes) = (snapshot_index(&message).0, snapshot_file.len() as u64);
        let words = [8, from.0, to.0, index, bytes];
        self.recorder.trace(&words, &[], || {
            let details = format!("snapshot at index {index}, {bytes} bytes");
            line(&name(from), format_args!("sends to {}", name(to)), details)
        });
        let at_ns = delivery.at_ns;
        let transfer = SnapshotTransfer {
            message,
            snapshot_file,
            may_be_corrupted: disk.is_corrupted(),
            delivery,
        };
        self.schedule(at_ns, Event::Snapshot(Box::new(transfer)));
        Ok(())
    }

    pub(super) fn on_snapshot(&mut self, transfer: SnapshotTransfer) -> Result<(), Violation> {
        let SnapshotTransfer {
            mut message,
            snapshot_file,
            may_be_corrupted,
            delivery,
        } = transfer;
        let (from, to) = (delivery.from, delivery.to);
        self.recorder
            .member_event("is sent a snapshot", to, snapshot_index(&message).0);
        if self.arrive(delivery).is_none() {
            self.push_input(from, Input::SnapshotSent { to, done: false });
            return Ok(());
        }
        match mix(self.setup.seed ^ self.machines[&to].snapshots_received) % SNAPSHOTS_PER_ANOMALY {
            // Inject an invalid snapshot message, which the node must not install. Case 0 delivers
            // an extra copy of the message without its file. Case 1 changes the message's index so
            // that it does not match the file.
            0 => {
                let message = message.clone();
                self.push_input(to, Input::Receive { from, message });
            }
            1 => {
                self.count("snapshot of something else");
                if let Some(snapshot) = &mut message.snapshot {
                    snapshot.metadata.index += 1;
                }
            }
            _ => {}
        }
        let stored = self.machines[&to].store_snapshot(snapshot_index(&message), &snapshot_file);
        if self.machines[&to].disk.is_powered_off() {
            self.push_input(from, Input::SnapshotSent { to, done: false });
            return self.lose_power(to);
        }
        let lease = self.setup.lease_config();
        let mut disk = self.machines[&to].disk.clone();
        let read = stored
            .ok()
            .map(|arrived| replica::load_received_snapshot(&mut disk, arrived, lease));
        let done = matches!(read, Some(Ok(_)));
        self.push_input(from, Input::SnapshotSent { to, done });
        match read {
            None => Ok(()),
            Some(Ok(loaded)) => {
                self.count("snapshot received");
                if self.checks.corruption.is_altered(from) {
                    self.count("snapshot of altered data");
                    self.checks.corruption.alter(to);
                }
                if !may_be_corrupted {
                    self.checks
                        .check_snapshot_contents(to, loaded.index().0, snapshot_file)?;
                }
                let received = Input::SnapshotReceived {
                    from,
                    message,
                    image: loaded,
                };
                self.push_input(to, received);
                Ok(())
            }
            Some(Err(error)) => {
                if may_be_corrupted || disk.is_corrupted() {
                    self.count("damaged snapshot refused");
                    return Ok(());
                }
                let (from, to) = (show::member(from), show::member(to));
                let detail = format!("{from} sent a snapshot that {to} cannot read: {error}");
                Err(Violation::new("contract.output", detail))
            }
        }
    }

    /// Updates the checkers and counters after the WAL writer has installed a received snapshot as
    /// the member's checkpoint.
    pub(super) fn on_snapshot_installed(&mut self, member: MemberId, index: Index) {
        self.count("snapshot installed");
        if self.healing.is_injecting_faults() && self.faults.has_injected_failure() {
            self.checks.coverage.mark("run with snapshots under faults");
        }
        self.checks.checkpoints.on_checkpoint(member, index.0);
        let machine = &mut self.machines[&member];
        machine.snapshots += 1;
        let is_watched = !machine.process().streams.is_empty();
        if machine.snapshots > 1 {
            self.count("snapshot installed again");
        }
        if is_watched {
            self.count("watch over a snapshot");
        }
        self.recorder
            .member_event("installs a snapshot", member, index.0);
    }

    /// Starts a client's backup download and schedules its completion.
    pub(super) fn begin_backup(&mut self, member: MemberId, job: SharedJob) {
        self.count("backup begun");
        let download_ns = self.workload.backup_stream.with_tail(DOWNLOAD_NS);
        let event = ProcessEvent::Backup(job, self.compact_revision(member));
        self.schedule_in_process(self.now_ns + download_ns, member, event);
    }

    /// Completes a backup download and verifies the snapshot's size and contents.
    pub(super) fn end_backup(
        &mut self,
        member: MemberId,
        job: &SharedJob,
        compacted: Revision,
    ) -> Result<(), Violation> {
        let index = job.index().0;
        let (snapshot, bytes) = match stream_snapshot(job) {
            Ok(sent) => sent,
            Err(CheckpointError::Superseded) => {
                // The member installed a snapshot from the leader, which aborts the backup.
                self.count("backup ended by a snapshot");
                return Ok(());
            }
            Err(error) => {
                let detail = format!(
                    "a backup from {} failed before it was complete, at index {index}: {error}",
                    show::member(member)
                );
                return Err(Violation::new("snapshot.content", detail));
            }
        };
        let sent = snapshot.len() as u64;
        self.checks.expect("snapshot.content", sent == bytes, || {
            format!(
                "a backup from {} has the wrong size at index {index}: {sent} bytes were sent, \
                 but {bytes} were announced",
                show::member(member)
            )
        })?;
        self.count("backup taken");
        // Like the server, also copy the WAL entries that follow the snapshot.
        let copy = Work::Copy {
            first: job.index().next(),
            last: Index(u64::MAX),
            bytes_max: COPY_BYTES,
        };
        self.queue_wal_work(member, copy);
        if self.compact_revision(member) > compacted {
            self.count("compacted under a backup");
        }
        self.recorder.member_event("backup", member, index);
        if !self.setup.is_bootstrapped_at(index) {
            return Ok(());
        }
        self.checks.check_snapshot_contents(member, index, snapshot)
    }

    fn compact_revision(&self, member: MemberId) -> Revision {
        let node = &self.machines.process(member).node;
        node.view().compact_revision()
    }
}

fn snapshot_index(message: &Message) -> Index {
    let snapshot = message.snapshot.as_ref();
    Index(snapshot.map_or(0, |snapshot| snapshot.metadata.index))
}

/// Encodes the state captured in `job` as a snapshot. Returns the encoded bytes, and the size that
/// `stream_header` computed for the snapshot in advance.
pub(super) fn stream_snapshot(job: &SharedJob) -> Result<(Bytes, u64), CheckpointError> {
    let header = job.stream_header()?;
    let mut snapshot = Vec::new();
    job.stream(&header, |bytes| {
        snapshot.extend_from_slice(bytes);
        Ok(())
    })?;
    Ok((snapshot.into(), header.bytes))
}
