//! Simulates the two ways in which a member sends a full copy of its data: snapshot transfers and
//! backups.
//!
//! In a snapshot transfer, a Raft snapshot message travels together with the sender's checkpoint
//! (its `db` file). As in the real server, the receiver first stores the file durably, next to its
//! own checkpoint, and then passes the message to its Raft node. The sender then learns whether the
//! transfer succeeded.
//!
//! A backup is a slow download of a point-in-time view of the store. The simulator computes the
//! size at the start of the download, and encodes the view only at the end.
//! The result must still match the state that the committed
//! Raft log produces at the backup's index, despite any writes and compactions during the download.
//! If the member's process exits during the download, the client receives nothing.

use bytes::Bytes;
use quorate_core::files::checkpoint::{
    self, CheckpointError, Contents, DATABASE, SharedJob, StreamHeader,
};
use quorate_core::machine::replica::Work;
use quorate_core::primitives::disk::Disk as _;
use quorate_core::primitives::types::{Index, MemberId, Revision, Term};
use quorate_core::protocol::interface::Input;
use quorate_proto::raftpb::Message;

use crate::engine::check::outcome::{Checked, violation};
use crate::engine::check::show;
use crate::engine::check::symptoms::Symptom;
use crate::engine::machine::ReceiveError;
use crate::engine::world::event::{Event, ProcessEvent};
use crate::engine::world::trace_event::MemberEvent;
use crate::engine::world::{Context, World};
use crate::runtime::network::Delivery;
use crate::runtime::random::mix;
use crate::runtime::record::notes::Note;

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
/// The fraction of backups whose data is also hashed, in parts per million.
const DATA_HASH_PPM: u32 = 250_000;

/// A snapshot in flight.
#[derive(Debug)]
pub(crate) struct SnapshotTransfer {
    message: Message,
    snapshot_file: Bytes,
    /// The simulated network's delivery of the Raft snapshot message, including its arrival time.
    /// The snapshot file arrives together with that message, or not at all.
    pub(crate) delivery: Delivery,
}

/// A backup that a client is downloading.
#[derive(Debug)]
pub(crate) struct Download {
    job: SharedJob,
    /// The result of the first pass over the data, which runs when the download starts.
    header: Result<StreamHeader, CheckpointError>,
    /// The member's compact revision when the download started.
    compacted: Revision,
}

impl World {
    pub(crate) fn send_snapshot(
        &mut self,
        from: MemberId,
        to: MemberId,
        mut message: Message,
    ) -> Checked {
        let cx = &mut self.cx;
        let snapshot_file = cx.machines[&from].open_snapshot(&mut message);
        if cx.machines[&from].disk.is_powered_off() {
            return self.lose_power(from);
        }
        let Ok(snapshot_file) = snapshot_file else {
            cx.count("damaged snapshot rejected");
            cx.push_input(from, Input::SnapshotSent { to, done: false });
            return Ok(());
        };
        let before = cx.network.counts();
        let delivery = cx.network.send(cx.now_ns, from, to, &message).first;
        cx.recorder.sent((from, to), &message, &cx.network, before);
        let Some(delivery) = delivery else {
            cx.on_undelivered(from, to);
            cx.push_input(from, Input::SnapshotSent { to, done: false });
            return Ok(());
        };
        cx.count("snapshot sent");
        let (index, bytes) = (snapshot_index(&message).0, snapshot_file.len() as u64);
        cx.recorder
            .member_event(from, MemberEvent::SendsSnapshot { to, index, bytes });
        let at_ns = delivery.at_ns;
        let transfer = SnapshotTransfer {
            message,
            snapshot_file,
            delivery,
        };
        cx.schedule(at_ns, Event::Snapshot(Box::new(transfer)));
        Ok(())
    }

    pub(crate) fn on_snapshot(&mut self, transfer: SnapshotTransfer) -> Checked {
        let SnapshotTransfer {
            mut message,
            snapshot_file,
            delivery,
        } = transfer;
        let (from, to) = (delivery.from, delivery.to);
        self.cx
            .recorder
            .note(Note::ReceivesSnapshot, to, snapshot_index(&message).0);
        if self.arrive(delivery).is_none() {
            self.cx
                .push_input(from, Input::SnapshotSent { to, done: false });
            if self.cx.machines.is_running(to) {
                self.cx.machines[&to].receive_partial_snapshot(&message, &snapshot_file);
                if self.cx.machines[&to].disk.is_powered_off() {
                    return self.lose_power(to);
                }
            }
            return Ok(());
        }
        let cx = &mut self.cx;
        match mix(cx.setup.seed ^ cx.machines[&to].snapshots_received) % SNAPSHOTS_PER_ANOMALY {
            // Inject an invalid snapshot message, which the node must not install. Case 0 delivers
            // an extra copy of the message without its file. Case 1 changes the message's index so
            // that it does not match the file.
            0 => {
                let message = message.clone();
                cx.push_input(to, Input::Receive { from, message });
            }
            1 => {
                cx.count("snapshot with mismatched metadata");
                if let Some(snapshot) = &mut message.snapshot {
                    snapshot.metadata.index += 1;
                }
            }
            _ => {}
        }
        let received = cx.machines[&to].receive_snapshot(from, message, &snapshot_file);
        if cx.machines[&to].disk.is_powered_off() {
            cx.push_input(from, Input::SnapshotSent { to, done: false });
            return self.lose_power(to);
        }
        let done = received.is_ok();
        cx.push_input(from, Input::SnapshotSent { to, done });
        match received {
            Err(ReceiveError::NotStored) => Ok(()),
            Ok((index, received)) => {
                cx.count("snapshot received");
                if cx.checks.corruption.is_altered(from) {
                    cx.count("snapshot of altered data");
                    cx.checks.corruption.alter(to);
                }
                cx.checks
                    .check_snapshot_contents(to, index.0, snapshot_file)?;
                cx.push_input(to, received);
                Ok(())
            }
            Err(ReceiveError::Invalid(error)) => {
                // The sender has verified the file, so only the receiver's disk can be at fault.
                if cx.machines[&to].disk.is_corrupted() {
                    cx.count("damaged snapshot rejected");
                    return Ok(());
                }
                let (from, to) = (show::member(from), show::member(to));
                let detail = format!("{from} sent a snapshot that {to} cannot read: {error}");
                violation(Symptom::UnreadableSnapshot, detail)
            }
        }
    }

    /// Updates the checkers and counters after the WAL writer has installed a received snapshot as
    /// the member's checkpoint.
    pub(crate) fn on_snapshot_installed(&mut self, member: MemberId, index: Index) {
        let cx = &mut self.cx;
        cx.count("snapshot installed");
        if cx.is_injecting_faults && self.faults.has_injected_failure() {
            cx.checks
                .coverage
                .mark("run with a snapshot install during faults");
        }
        cx.checks.checkpoints.on_checkpoint(member, index.0);
        let machine = &cx.machines[&member];
        let is_watched = !machine.process().streams.is_empty();
        if machine.snapshots > 1 {
            cx.count("snapshot installed again");
        }
        if is_watched {
            cx.count("snapshot installed on a member with watches");
        }
        cx.recorder.note(Note::InstallsSnapshot, member, index.0);
    }

    /// Starts a client's backup download and schedules its completion.
    pub(crate) fn begin_backup(&mut self, member: MemberId, job: SharedJob) {
        self.cx.count("backup started");
        let download_ns = self.workload.backup_stream.with_tail(DOWNLOAD_NS);
        let event = ProcessEvent::Backup(Box::new(Download {
            header: job.stream_header(drop),
            job,
            compacted: compact_revision(&self.cx, member),
        }));
        self.cx
            .schedule_in_process(self.cx.now_ns + download_ns, member, event);
    }
}

/// Completes a backup download and verifies the snapshot's size and contents.
pub(crate) fn end_backup(cx: &mut Context, member: MemberId, download: &Download) -> Checked {
    let Download {
        job,
        header,
        compacted,
    } = download;
    let index = job.index().0;
    let (snapshot, bytes) = match header.clone().and_then(|it| stream_body(job, &it)) {
        Ok(sent) => sent,
        Err(CheckpointError::Superseded) => {
            // The member installed a snapshot from the leader, which aborts the backup.
            cx.count("backup aborted by a snapshot install");
            return Ok(());
        }
        Err(CheckpointError::Disk(error))
            if error.operation == "read" && cx.machines.has_bit_rot(member) =>
        {
            return Ok(());
        }
        Err(error) => {
            let detail = format!(
                "a backup from {} failed before it was complete, at index {index}: {error}",
                show::member(member)
            );
            return violation(Symptom::FailedDownload, detail);
        }
    };
    let (found, expected) = (job.revision().0, cx.checks.ledger.revisions_at(index));
    let is_right = expected.is_none_or(|it| it.0 == found) || cx.checks.exempts_altered(member);
    cx.checks.expect("snapshot.content", is_right, || {
        format!("a backup at index {index} reports the wrong revision {found}")
    })?;
    let sent = snapshot.len() as u64;
    cx.checks
        .expect(Symptom::WrongDownloadSize, sent == bytes, || {
            format!(
                "a backup from {} has the wrong size at index {index}: {sent} bytes were sent, \
             but {bytes} were announced",
                show::member(member)
            )
        })?;
    cx.count("backup completed");
    // Like the server, also copy the WAL entries that follow the snapshot.
    let copy = Work::Copy {
        first: job.index().next(),
        last: Index(u64::MAX),
        bytes_max: COPY_BYTES,
    };
    cx.drive(member, |it, now_ns| it.queue_wal_work(now_ns, copy));
    if compact_revision(cx, member) > *compacted {
        cx.count("compaction during a backup");
    }
    cx.recorder.note(Note::ServesBackup, member, index);
    if !cx.setup.is_bootstrapped_at(index) {
        return Ok(());
    }
    cx.checks
        .check_snapshot_contents(member, index, snapshot.clone())?;
    if cx.machines[&member].choices.chance(DATA_HASH_PPM) {
        check_data_hash(cx, member, job, snapshot)?;
    }
    Ok(())
}

/// Checks the result of `Maintenance.Hash`. It must depend only on the data in `snapshot`, which
/// `job` produced, and not on the member's position in the log.
fn check_data_hash(
    cx: &mut Context,
    member: MemberId,
    job: &SharedJob,
    snapshot: Bytes,
) -> Checked {
    let loaded = checkpoint::load(snapshot).expect("a backup is readable");
    let contents = Contents {
        consistent_index: Index(0),
        term: Term(0),
        storage_version: None,
        ..loaded.contents
    };
    let rows = loaded.rows.map(|row| row.expect("a backup is readable"));
    let mut scratch = cx.machines[&member].disk.durable_copy_of(DATABASE);
    let written = scratch.create("hash", 0);
    let written = written.and_then(|file| checkpoint::write_database(file, &contents, rows));
    let expected = written.expect("a copy of a disk has no faults").1.hash;
    let found = job.data_hash();
    cx.checks
        .expect(Symptom::WrongDataHash, found == Ok(expected), || {
            let member = show::member(member);
            format!("{member} computed the wrong data hash: {found:?}, expected {expected}")
        })
}

fn compact_revision(cx: &Context, member: MemberId) -> Revision {
    let node = &cx.machines.process(member).node;
    node.view().compact_revision()
}

fn snapshot_index(message: &Message) -> Index {
    let snapshot = message.snapshot.as_ref();
    Index(snapshot.map_or(0, |snapshot| snapshot.metadata.index))
}

/// Encodes the state captured in `job` as a snapshot. Returns the encoded bytes, and the size that
/// `stream_header` computed for the snapshot in advance.
pub(crate) fn stream_snapshot(job: &SharedJob) -> Result<(Bytes, u64), CheckpointError> {
    stream_body(job, &job.stream_header(drop)?)
}

fn stream_body(job: &SharedJob, header: &StreamHeader) -> Result<(Bytes, u64), CheckpointError> {
    let mut snapshot = Vec::new();
    job.stream(header, |bytes| {
        snapshot.extend_from_slice(bytes);
        Ok(())
    })?;
    Ok((snapshot.into(), header.bytes))
}
