//! The Raft side of snapshots. A leader offers its checkpoint file to followers as a snapshot. A
//! follower resets its log when a snapshot arrives.
//!
//! When a follower needs compacted entries, the leader sends `MsgSnap` with its checkpoint file,
//! and reports the result of the transfer to raft-rs. The follower resets its log, and emits one
//! [`Write`] that installs the file and records the snapshot in the WAL. The follower acknowledges
//! the snapshot once that write is durable.
//!
//! While the write is in progress, raft-rs considers the snapshot unapplied, and would panic if the
//! follower started an election. The follower therefore ignores Raft ticks and `MsgTimeoutNow`
//! during that time.

use quorate_proto::raftpb;
use raft::eraftpb;

use super::{Consensus, convert};
use crate::files::checkpoint::Install;
use crate::primitives::types::{Index, MemberId, WriteNumber};
use crate::protocol::interface::{InFlight, SnapshotRecord, Write};

/// A snapshot that raft-rs has accepted. The node has not yet requested the WAL write that records
/// this snapshot.
#[derive(Debug)]
pub(super) struct AcceptedSnapshot {
    record: SnapshotRecord,
    install: Install,
}

/// A snapshot from the leader that is being installed. `write` is the WAL write that installs the
/// snapshot, and it is not durable yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct RestoringSnapshot {
    index: u64,
    write: WriteNumber,
}

impl Consensus {
    /// Makes the on-disk checkpoint available as a snapshot, and sends it to the followers that are
    /// waiting for a snapshot. Pass `None` while the checkpoint is being replaced.
    pub(crate) fn offer_checkpoint(&mut self, record: Option<&SnapshotRecord>) {
        let checkpoint = record.map(|record| {
            let members = convert::conf_state_in(&record.conf_state);
            convert::snapshot_at(record.index.0, record.term.0, members)
        });
        let is_available = checkpoint.is_some();
        self.raw.mut_store().set_checkpoint(checkpoint);
        if is_available {
            for member in self.raw.mut_store().take_snapshot_wanted() {
                if self.is_leader() && self.raw.raft.prs().get(member).is_some() {
                    self.raw.raft.send_append(member);
                }
            }
        }
    }

    /// Whether a follower needs a newer checkpoint than the current one.
    pub(crate) fn wants_checkpoint(&self) -> bool {
        self.is_leader() && self.raw.store().is_snapshot_wanted()
    }

    /// Whether raft-rs has queued a snapshot message for the current checkpoint.
    pub(crate) fn is_sending_checkpoint(&self) -> bool {
        let is_snapshot = |message: &eraftpb::Message| {
            message.get_msg_type() == eraftpb::MessageType::MsgSnapshot
        };
        self.raw.raft.msgs.iter().any(is_snapshot)
    }

    /// Reports to raft-rs whether a snapshot transfer succeeded.
    pub(crate) fn report_snapshot(&mut self, to: MemberId, done: bool) {
        let status = if done {
            raft::SnapshotStatus::Finish
        } else {
            raft::SnapshotStatus::Failure
        };
        self.raw.report_snapshot(to.0, status);
        self.reseed();
    }

    /// Whether a received snapshot is being installed.
    pub(crate) fn is_restoring(&self) -> bool {
        self.accepted.is_some() || self.restoring.is_some()
    }

    /// Passes a received snapshot to raft-rs. `install` identifies the snapshot file.
    ///
    /// raft-rs ignores the snapshot if this member is already up to date, or if the sender is no
    /// longer the leader. In that case, the result is `Err(install)`, so that the caller can delete
    /// the file.
    pub(crate) fn receive_snapshot(
        &mut self,
        message: raftpb::Message,
        record: SnapshotRecord,
        install: Install,
    ) -> Result<(), Install> {
        assert!(
            !self.is_restoring(),
            "only one snapshot is installed at a time"
        );
        let Ok(message) = convert::message_in(message) else {
            return Err(install);
        };
        // Ignore an error: the sender recovers from a rejected message as it would from a lost
        // message.
        let _ = self.raw.step(message);
        self.reseed();
        if self.raw.raft.raft_log.unstable_snapshot().is_none() {
            return Err(install);
        }
        self.accepted = Some(AcceptedSnapshot { record, install });
        Ok(())
    }

    /// Discards the Raft log, and restarts it at the index and term of the snapshot in `ready`.
    /// Returns that snapshot.
    pub(super) fn restart_log(&mut self, ready: &raft::Ready) -> AcceptedSnapshot {
        let accepted = self.accepted.take().expect("a snapshot was accepted");
        let metadata = ready.snapshot().get_metadata();
        assert_eq!(
            metadata.index, accepted.record.index.0,
            "raft restores the snapshot that was received"
        );
        self.delivery.restart_at(metadata.index);
        let members = metadata.get_conf_state().clone();
        self.raw
            .mut_store()
            .reset_to_snapshot(metadata.index, metadata.term, members);
        accepted
    }

    /// Starts restoring from `snapshot`. Extends `write` so that it installs the snapshot file,
    /// appends the snapshot record to the WAL, and purges the entries that the snapshot covers.
    pub(super) fn begin_restore(&mut self, snapshot: AcceptedSnapshot, write: &mut Write) {
        let index = snapshot.record.index.0;
        assert!(
            write.hard_state.is_some_and(|state| state.commit >= index),
            "the hard state commits the snapshot's index"
        );
        self.restoring = Some(RestoringSnapshot {
            index,
            write: write.number,
        });
        self.retained_from = snapshot.record.index.next();
        write.purge_before = Some(self.retained_from);
        write.install = Some(Box::new(snapshot.install));
        write.snapshot = Some(snapshot.record);
    }

    /// Call this method once all WAL writes up to `number` are durable. If one of those writes
    /// installs a snapshot, the method tells raft-rs that the snapshot is applied.
    pub(super) fn finish_restore(&mut self, number: WriteNumber) {
        if let Some(done) = self.restoring.take_if(|it| it.write <= number) {
            self.raw.advance_apply_to(done.index);
        }
    }

    /// Returns a member's match index, or `None` if the member is unknown or this node is not the
    /// leader.
    pub(crate) fn matched(&self, member: MemberId) -> Option<Index> {
        let progress = self.raw.raft.prs().get(member.0)?;
        self.is_leader().then_some(Index(progress.matched))
    }

    pub(super) fn check_restore(&self, in_flight: &InFlight) {
        assert!(self.accepted.is_none(), "accepted_snapshot_is_written");
        if let Some(restoring) = &self.restoring {
            assert!(
                restoring.write.0 > in_flight.last_durable_write,
                "restore_waits_for_a_write_in_flight"
            );
            assert!(!self.is_leader(), "leader_installs_no_snapshot");
        } else {
            assert!(
                self.raw.raft.raft_log.applied + 1 >= self.raw.store().first(),
                "unapplied_entries_are_in_the_log"
            );
        }
    }
}
