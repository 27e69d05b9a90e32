//! Checks the data that members write to disk: WALs, checkpoints, snapshots and backups.
//!
//! The `inspect_` methods are too slow to call in a normal run, so such a run often fails long
//! after the state first became incorrect. Failure analysis calls these methods to find the first
//! event that left the state incorrect. Calling them does not change the course of the run.

use bytes::Bytes;
use quorate_core::files::checkpoint::DATABASE;
use quorate_core::machine::replica::Copied;
use quorate_core::primitives::types::MemberId;
use quorate_proto::raftpb::Message;

use super::Checkers;
use crate::engine::check::outcome::{Diagnose, violation};
use crate::engine::check::snapshot::{self, CheckpointChecker};
use crate::engine::check::symptoms::Symptom;
use crate::engine::check::{
    Checked, Facts, Violation, configuration, durability, exemptions, show,
};
use crate::engine::world::machine::{Machine, Process};
use crate::runtime::disk::SimDisk;

/// The fraction of restarts after which the durable WAL is verified, in parts per million.
const AUDIT_DURABLE_PPM: u32 = 150_000;
/// The fraction of checkpoints that are read back and verified, in parts per million.
const AUDIT_CHECKPOINT_PPM: u32 = 200_000;

impl Checkers {
    /// Records the index of the checkpoint from which a member has started. On a random fraction of
    /// starts, also checks that the member's WAL would survive a power loss.
    pub(crate) fn on_start(&mut self, machine: &Machine) -> Checked {
        let Process { member, node, .. } = machine.process();
        self.checkpoints.on_checkpoint(*member, node.applied().0);
        if node.applied().0 > 0 {
            self.unaudited.insert(*member);
        }
        if self.audit_stream.chance(AUDIT_DURABLE_PPM) {
            self.audit_durable_wal(machine)?;
        }
        Ok(())
    }

    /// Checks that the member's WAL would keep all synced entries if power were lost now.
    pub(crate) fn audit_durable_wal(&mut self, machine: &Machine) -> Checked {
        let (member, disk) = (machine.id, &machine.disk);
        if self
            .coverage
            .exempts(machine.has_lost_files, exemptions::DAMAGED_DATA)
        {
            return Ok(());
        }
        let options = self.setup.wal_options();
        let shadow = self.raft.shadow(member);
        durability::check_power_loss(&mut self.facts, member, disk, &options, shadow)
    }

    /// Checks the ranges of Raft entries that the member read from its WAL in order to back them
    /// up. `copies` must hold exactly `requested` ranges, and each range must match the member's
    /// Raft log.
    pub(crate) fn check_wal_copies(
        &mut self,
        member: MemberId,
        requested: usize,
        copies: &[Copied],
    ) -> Checked {
        let made = copies.len();
        self.facts
            .check(Symptom::WrongCopyCount, made == requested, || {
                let member = show::member(member);
                format!("{member} made {made} copies of its WAL, but {requested} were requested")
            })?;
        let shadow = self.raft.shadow(member);
        let mut copies = copies.iter();
        copies.try_for_each(|it| durability::check_copy(&mut self.facts, member, it, shadow))
    }

    /// Checks that the member has synced the entries of the checkpoint that it starts to write. A
    /// member may apply entries earlier, but its recovery needs them in the WAL.
    pub(crate) fn check_checkpoint_follows_wal(&mut self, member: MemberId, index: u64) -> Checked {
        let shadow = self.raft.shadow(member);
        // An initial member can recreate the bootstrap entries from its flags.
        let is_synced = index <= self.setup.options.members
            || shadow.durable.term(index) == shadow.memory.term(index);
        self.facts
            .check(Symptom::CheckpointAheadOfWal, is_synced, || {
                let member = show::member(member);
                format!(
                    "{member} started a checkpoint ahead of its WAL: entry {index} is not synced"
                )
            })
    }

    /// Records that a member has written a checkpoint. A randomly chosen fraction of checkpoints is
    /// also read back and verified.
    pub(crate) fn on_checkpoint(
        &mut self,
        member: MemberId,
        disk: &SimDisk,
        index: u64,
    ) -> Checked {
        self.checkpoints.on_checkpoint(member, index);
        if !self.checkpoint_audit_stream.chance(AUDIT_CHECKPOINT_PPM) || disk.is_corrupted() {
            return Ok(());
        }
        match disk.read_file(DATABASE) {
            Some(bytes) => self.check_snapshot_contents(member, index, bytes),
            None => Ok(()),
        }
    }

    /// Checks that a checkpoint, snapshot or backup holds the state that results from applying the
    /// committed Raft log up to `index`. Skips the check if injected corruption has altered the
    /// member's data.
    pub(crate) fn check_snapshot_contents(
        &mut self,
        member: MemberId,
        index: u64,
        bytes: Bytes,
    ) -> Checked {
        if self.exempts_altered(member) {
            return Ok(());
        }
        self.count("checkpoint contents verified");
        let known = (&self.ledger, &self.raft.history);
        self.snapshots
            .check_file(&mut self.facts, known, member, index, bytes)
    }

    /// Checks that a snapshot message carries the membership at the snapshot's index, even if the
    /// membership has changed since.
    pub(crate) fn check_snapshot_membership(
        &mut self,
        from: MemberId,
        message: &Message,
    ) -> Checked {
        let metadata = message.snapshot.as_ref().map(|it| &it.metadata);
        let Some(metadata) = metadata.filter(|it| self.setup.is_bootstrapped_at(it.index)) else {
            return Ok(());
        };
        let (index, found) = (metadata.index, &metadata.conf_state);
        let expected = self.raft.history.at(index);
        configuration::check(&mut self.facts, from, index, found, expected)
            .shows(Symptom::WrongSnapshotMembership)
            .map_err(|it| it.with_summary("a snapshot was sent with the wrong membership"))
    }

    /// Checks the WAL of `member` on `disk`. Every write that the member has reported as complete
    /// must be in the WAL, and must be able to survive a power loss.
    pub(crate) fn inspect_wal(&self, member: MemberId, disk: &SimDisk) -> Checked {
        let (facts, shadow) = (&mut Facts::new(), self.raft.shadow(member));
        self.raft.check_written(facts, member)?;
        durability::check_power_loss(facts, member, disk, &self.setup.wal_options(), shadow)
            .map_err(|it| it.with_summary("a power loss now would lose synced data"))
    }

    /// Checks the checkpoint (`db` file) that would be on the member's disk after a power loss. The
    /// file must be valid. It must also be at least as new, by Raft index, as the last checkpoint
    /// that the member reported.
    pub(crate) fn inspect_checkpoint(&self, member: MemberId, machine: &Machine) -> Checked {
        let disk = &machine.disk;
        let checkpoint = disk.durable_copy_of(DATABASE).read_file(DATABASE);
        let loaded = checkpoint.clone().map(snapshot::load).transpose();
        let loaded = loaded.map_err(|error| {
            let detail = format!(
                "{} would have no valid checkpoint after a power loss: {error}",
                show::member(member)
            );
            Violation::new("durable.platter", detail)
        })?;
        let found = loaded.as_ref().map_or(0, |(it, _)| it.consistent_index.0);
        let expected = self.checkpoints.index_of(member);
        let is_durable = checkpoint == disk.read_file(DATABASE);
        let has_process = machine.process.is_some();
        if found < expected && !(is_durable && has_process) {
            let detail = format!(
                "{} would revert to an older checkpoint after a power loss: it relies on index \
                 {expected}, but the durable checkpoint is at index {found}",
                show::member(member)
            );
            return violation("durable.platter", detail);
        }
        // For a running member, the checkpoint must be at the index that the member reported. For a
        // stopped member, use the index in the file: the member may have renamed a newer checkpoint
        // into place, and then exited before it could report the new index.
        let index = if has_process { expected } else { found };
        let Some(loaded) = loaded.filter(|_| is_durable) else {
            return Ok(());
        };
        let known = (&self.ledger, &self.raft.history);
        let facts = &mut Facts::new();
        CheckpointChecker::default().check_written(facts, known, member, index, loaded)
    }
}
