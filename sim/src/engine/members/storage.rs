//! Runs the tasks of a member's disk threads, checks their results, and handles disk failures.

use quorate_core::files::checkpoint;
use quorate_core::files::wal::{SegmentRequest, WalError};
use quorate_core::primitives::disk::DiskErrorKind;
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::Input;

use super::volumes::lacked_space;
use crate::engine::check::outcome::{Checked, violation};
use crate::engine::check::symptoms::Symptom;
use crate::engine::check::{purging, show};
use crate::engine::faults::bit_rot::reachable_stores;
use crate::engine::world::World;
use crate::engine::world::machine::Machine;
use crate::engine::world::trace_event::MemberEvent;
use crate::runtime::record::notes::Note;

impl World {
    pub(crate) fn append_wal_batch(&mut self, member: MemberId) -> Checked {
        match self.cx.drive(member, Machine::reserve_wal_space) {
            Ok(true) => {}
            Ok(false) => {
                self.cx.count("WAL waited for space");
                return Ok(());
            }
            Err(error) => return self.on_wal_error(member, &error),
        }
        let appended = self.cx.drive(member, Machine::append_wal_batch);
        let batch = self.cx.machines.process(member).replica.batch();
        for index in batch.installed.clone() {
            self.on_snapshot_installed(member, index);
        }
        appended.or_else(|error| self.on_wal_error(member, &error))
    }

    pub(crate) fn finish_wal_batch(&mut self, member: MemberId) -> Checked {
        let cx = &mut self.cx;
        let (completions, finished) = cx.drive(member, Machine::finish_wal_batch);
        let batch = cx.machines.process(member).replica.batch();
        let (must_sync, purge_before, purged) = (batch.must_sync, batch.purge_before, batch.purged);
        for completion in completions {
            if let Input::Written(number) = completion {
                cx.recorder
                    .member_event(member, MemberEvent::CompletesWrites(number.0));
                if must_sync {
                    cx.checks.raft.on_written(member, number);
                }
                if let Some(before) = purge_before {
                    let facts = &mut cx.checks.facts;
                    cx.checks.checkpoints.check_purge(facts, member, before.0)?;
                }
            }
            cx.push_input(member, completion);
        }
        if purged > 0 {
            cx.count("WAL segments purged");
            cx.recorder
                .note(Note::PurgesSegments, member, purged as u64);
        }
        if let Err(error) = finished {
            return self.on_wal_error(member, &error);
        }
        let process = cx.machines.process_mut(member);
        let (requested, copies) = (process.wal_copies_requested, process.replica.take_copied());
        cx.checks.check_wal_copies(member, requested, &copies)?;
        if let Some(before) = purge_before {
            let firsts = cx.machines[&member].segment_first_indexes();
            purging::check_purged(&mut cx.checks.facts, member, (before.0, purged), &firsts)?;
        }
        // Deleting a discarded snapshot can lose power without failing the batch.
        if cx.machines[&member].disk.is_powered_off() {
            return self.lose_power(member);
        }
        Ok(())
    }

    pub(crate) fn purge_segment(&mut self, member: MemberId) -> Checked {
        self.cx.count("segment deleted in the background");
        let purged = self.cx.drive(member, Machine::purge_segment);
        purged.or_else(|error| self.on_wal_error(member, &error))
    }

    pub(crate) fn preallocate_segment(
        &mut self,
        member: MemberId,
        request: &SegmentRequest,
    ) -> Checked {
        let is_made = self.cx.machines[&member].preallocate_segment(request);
        if self.cx.machines[&member].disk.is_powered_off() {
            return self.lose_power(member);
        }
        self.cx
            .recorder
            .note(Note::PreallocatesSegment, member, u64::from(is_made));
        if is_made {
            self.cx.count("WAL segment preallocated");
        }
        Ok(())
    }

    pub(crate) fn write_checkpoint(&mut self, member: MemberId) -> Checked {
        let peers = reachable_stores(&self.cx, member);
        let machine = &mut self.cx.machines[&member];
        let refusals = machine.disk.counts().full;
        let checkpointed = machine.write_checkpoint(&peers);
        if machine.disk.is_powered_off() {
            return self.lose_power(member);
        }
        if lacked_space(&machine.disk, refusals) {
            let detail = format!("a checkpoint of {} did not fit", show::member(member));
            return violation("space.shortage", detail);
        }
        let index = checkpointed.index.0;
        if checkpointed.is_written {
            machine.checkpoints += 1;
            machine.checkpoint_index = index;
            self.cx.checks.on_checkpoint(member, &machine.disk, index)?;
            if !machine.process().node.damage().is_empty() {
                self.cx.count("disk repaired");
            }
            self.cx.count("checkpoint written");
        } else {
            self.cx.count("checkpoint failed");
        }
        self.cx.recorder.note(Note::WritesCheckpoint, member, index);
        self.cx.push_input(member, checkpointed.completion);
        for (to, message) in checkpointed.snapshots {
            if self.cx.machines.is_running(member) {
                self.send_snapshot(member, to, message)?;
            }
        }
        Ok(())
    }

    pub(crate) fn manage_space(&mut self, member: MemberId) -> Checked {
        if self.cx.drive(member, Machine::manage_space) > 0 {
            self.cx.count("optional files deleted");
        }
        match self.cx.machines[&member].disk.is_powered_off() {
            true => self.lose_power(member),
            false => Ok(()),
        }
    }

    /// Handles a WAL error. If an injected fault explains the error, the simulated member exits.
    /// Otherwise the error indicates a bug, and is returned as a property violation.
    pub(crate) fn on_wal_error(&mut self, member: MemberId, error: &WalError) -> Checked {
        if self.cx.machines[&member].disk.is_powered_off() {
            return self.lose_power(member);
        }
        match error {
            // No injected disk fault removes an existing file, so this is a bug in the member.
            WalError::Disk(error) if error.kind == DiskErrorKind::NotFound => {
                let member = show::member(member);
                let detail = format!("{member} cannot find one of its own files: {error}");
                match error.path.starts_with(checkpoint::DIRECTORY) {
                    true => violation(Symptom::MissingSnapshotFile, detail),
                    false => violation(Symptom::MissingWalFile, detail),
                }
            }
            WalError::Disk(error) if error.kind == DiskErrorKind::Full => {
                let detail = format!("{} exited on a full disk: {error}", show::member(member));
                violation("space.exit", detail)
            }
            WalError::Disk(_) => self.exit_on_disk_error(member),
            // Only a read can run into damage, and the member must repair that without exiting.
            error => {
                let member = show::member(member);
                let detail = format!("{member} exited on a WAL error: {error}");
                violation(Symptom::ExitOnWalError, detail)
            }
        }
    }
}
