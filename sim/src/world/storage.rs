//! Simulates a member's disk threads: the WAL writer, segment preallocation and checkpointing.
//!
//! As in the server, the WAL writer uses group commit: it writes all queued work, syncs once and
//! reports completion. The machine can lose power between or during any of these steps.

use quorate_core::boundary::Input;
use quorate_core::checkpoint::Job;
use quorate_core::disk::DiskErrorKind;
use quorate_core::replica::{self, Work};
use quorate_core::types::MemberId;
use quorate_core::wal::{SegmentRequest, WalError};

use super::World;
use super::event::{ProcessEvent, WalStage};
use crate::check::{Violation, purging, show};

impl World {
    pub(super) fn queue_wal_work(&mut self, member: MemberId, work: Work) {
        let process = self.machines.process_mut(member);
        process.wal_work.push(work);
        if !std::mem::replace(&mut process.wal_is_busy, true) {
            self.schedule_wal_append(member);
        }
    }

    fn schedule_wal_append(&mut self, member: MemberId) {
        let done_ns = self.disk_done_ns(member, self.setup.options.disk.write_ns, 0);
        self.schedule_in_process(done_ns, member, ProcessEvent::Wal(WalStage::Append));
    }

    /// Samples the completion time of a disk operation that the member starts now.
    fn disk_done_ns(&mut self, member: MemberId, typical_ns: u64, stall_ppm: u32) -> u64 {
        let machine = &mut self.machines[&member];
        let (done_ns, stalls) = machine.disk_done_ns(self.now_ns, typical_ns, stall_ppm);
        if stalls {
            self.count("disk stalled");
        }
        done_ns
    }

    pub(super) fn run_wal_stage(
        &mut self,
        member: MemberId,
        stage: WalStage,
    ) -> Result<(), Violation> {
        match stage {
            WalStage::Append => self.append_wal_batch(member),
            WalStage::Finish => self.finish_wal_batch(member),
        }
    }

    fn append_wal_batch(&mut self, member: MemberId) -> Result<(), Violation> {
        let process = self.machines.process_mut(member);
        let mut work = std::mem::take(&mut process.wal_work);
        let is_copy = |work: &&Work| matches!(work, Work::Copy { .. });
        process.wal_copies_requested = work.iter().filter(is_copy).count();
        let appended = process.replica.append(&mut work);
        let batch = process.replica.batch();
        let (installed, must_sync) = (batch.installed.clone(), batch.must_sync);
        for index in installed {
            self.on_snapshot_installed(member, index);
        }
        if let Err(error) = appended {
            return self.on_wal_error(member, &error);
        }
        let disk_options = self.setup.options.disk;
        let done_ns = match must_sync {
            true => self.disk_done_ns(member, disk_options.sync_ns, disk_options.stall_ppm),
            false => self.now_ns + 1,
        };
        self.schedule_in_process(done_ns, member, ProcessEvent::Wal(WalStage::Finish));
        Ok(())
    }

    fn finish_wal_batch(&mut self, member: MemberId) -> Result<(), Violation> {
        let replica = &mut self.machines.process_mut(member).replica;
        let mut completions = Vec::new();
        let finished = replica.finish(&mut completions);
        let batch = replica.batch();
        let (must_sync, purge_before) = (batch.must_sync, batch.purge_before);
        let (purged, left) = (batch.purged, batch.left.is_some());
        for completion in completions {
            if let Input::Written(number) = completion {
                self.recorder.member_event("has written", member, number.0);
                if must_sync {
                    self.checks.raft.on_written(member, number);
                }
                if let Some(before) = purge_before {
                    let facts = &mut self.checks.facts;
                    self.checks
                        .checkpoints
                        .check_purge(facts, member, before.0)?;
                }
            }
            self.push_input(member, completion);
        }
        if purged > 0 {
            self.count("log purged");
            self.recorder
                .member_event("purges segments", member, purged as u64);
        }
        if let Err(error) = finished {
            return self.on_wal_error(member, &error);
        }
        let process = self.machines.process_mut(member);
        let (requested, copies) = (process.wal_copies_requested, process.replica.take_copied());
        self.checks.check_wal_copies(member, requested, &copies)?;
        if let Some(before) = purge_before {
            let directory = self.setup.wal_options().directory;
            let firsts = self.machines[&member].segment_first_indexes(&directory);
            purging::check_purged(&mut self.checks.facts, member, (before.0, purged), &firsts)?;
        }
        if left && self.machines[&member].disk.is_powered_off() {
            return self.lose_power(member);
        }
        self.schedule_preallocation(member)?;
        let process = self.machines.process_mut(member);
        process.wal_is_busy = !process.wal_work.is_empty();
        if process.wal_is_busy {
            self.schedule_wal_append(member);
        }
        Ok(())
    }

    fn schedule_preallocation(&mut self, member: MemberId) -> Result<(), Violation> {
        if !self.setup.options.storage.prepares_segments {
            return Ok(());
        }
        let sync_ns = self.setup.options.disk.sync_ns;
        let process = self.machines.process_mut(member);
        if let Some(request) = process.replica.needs_segment() {
            let is_idle = !std::mem::replace(&mut process.is_preallocating, true);
            self.checks.expect("contract.output", is_idle, || {
                format!(
                    "{} requested a new WAL segment while the previous one was still being \
                     preallocated",
                    show::member(member)
                )
            })?;
            let done_ns = self.disk_done_ns(member, sync_ns * 4, 0);
            self.schedule_in_process(done_ns, member, ProcessEvent::PreallocateSegment(request));
        }
        Ok(())
    }

    /// Preallocates the next WAL segment. If preallocation fails, the WAL creates the segment
    /// later, on demand.
    pub(super) fn preallocate_segment(
        &mut self,
        member: MemberId,
        request: &SegmentRequest,
    ) -> Result<(), Violation> {
        let mut disk = self.machines[&member].disk.clone();
        let made = request.make(&mut disk);
        if disk.is_powered_off() {
            return self.lose_power(member);
        }
        self.recorder
            .member_event("makes a segment", member, u64::from(made.is_ok()));
        self.machines.process_mut(member).is_preallocating = false;
        if let Ok(file) = made {
            self.count("segment prepared");
            self.machines
                .process_mut(member)
                .replica
                .supply_segment(file);
        }
        Ok(())
    }

    pub(super) fn schedule_checkpoint(&mut self, member: MemberId, job: Box<Job>) {
        let sync_ns = self.setup.options.disk.sync_ns;
        let process = self.machines.process_mut(member);
        let earlier = process.checkpoint.replace(job);
        assert!(earlier.is_none(), "only one checkpoint may be in progress");
        let done_ns = self.disk_done_ns(member, sync_ns * 10, 0);
        self.schedule_in_process(done_ns, member, ProcessEvent::Checkpoint);
    }

    pub(super) fn write_checkpoint(&mut self, member: MemberId) -> Result<(), Violation> {
        let mut disk = self.machines[&member].disk.clone();
        let job = self.machines.process_mut(member).checkpoint.take();
        let job = job.expect("a checkpoint job is pending");
        let index = job.index().0;
        let (written, completion) = replica::write_checkpoint(&mut disk, *job);
        if disk.is_powered_off() {
            return self.lose_power(member);
        }
        if written.is_ok() {
            self.count("checkpoint written");
            let machine = &mut self.machines[&member];
            machine.checkpoints += 1;
            machine.checkpoint_index = index;
            self.checks.on_checkpoint(member, &disk, index)?;
        } else {
            self.count("checkpoint failed");
        }
        self.recorder
            .member_event("writes a checkpoint", member, index);
        self.push_input(member, completion);
        Ok(())
    }

    /// Handles a WAL error. If an injected fault explains the error, the simulated member exits.
    /// Otherwise the error indicates a bug, and is returned as a property violation.
    pub(super) fn on_wal_error(
        &mut self,
        member: MemberId,
        error: &WalError,
    ) -> Result<(), Violation> {
        if self.machines[&member].disk.is_powered_off() {
            return self.lose_power(member);
        }
        match error {
            // No injected disk fault removes an existing file, so this is a bug in the member.
            WalError::Disk(error) if error.kind == DiskErrorKind::NotFound => {
                let member = show::member(member);
                let detail = format!("{member} cannot find one of its own files: {error}");
                Err(Violation::new("contract.output", detail))
            }
            WalError::Disk(_) => self.exit_on_disk_error(member),
            error if self.machines[&member].may_see_corruption() => {
                self.count("stopped by damage");
                self.exit_on_corruption(member, &error.to_string());
                Ok(())
            }
            error => {
                let member = show::member(member);
                let detail = format!("{member} hit a WAL error on an undamaged disk: {error}");
                Err(Violation::new("durable.recovered", detail))
            }
        }
    }
}
