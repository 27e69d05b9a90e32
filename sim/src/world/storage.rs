//! What a process does with its disk: the log's writer, its helper that makes segments, and checkpoints.
//!
//! As in the server, the writer takes all that waits, writes it, syncs once and says so. Between any two of these
//! steps, and inside them, the machine may lose its power.

use quorate_core::boundary::Input;
use quorate_core::checkpoint::Job;
use quorate_core::disk::{Disk as _, DiskErrorKind};
use quorate_core::replica::{self, Work};
use quorate_core::types::MemberId;
use quorate_core::wal::{self, SegmentOrder, WalError};

use super::machine::{LogStage, Process};
use super::{Doing, World};
use crate::check::{Violation, durability, purging, show};

impl World {
    pub(super) fn log_options(&self) -> wal::Options {
        wal::Options {
            segment_bytes: self.options.storage.segment_bytes,
            ..wal::Options::default()
        }
    }

    /// The first index of each file of a member's log.
    fn segments(&self, member: MemberId) -> Vec<u64> {
        let names = self.machines[&member]
            .disk
            .list(&self.log_options().directory);
        let mut names = names.unwrap_or_default();
        names.sort_unstable();
        let first = |name: &String| {
            let (_, first) = name.strip_suffix(".wal")?.split_once('-')?;
            u64::from_str_radix(first, 16).ok()
        };
        names.iter().filter_map(first).collect()
    }

    fn process(&mut self, member: MemberId) -> &mut Process {
        let machine = self.machines.get_mut(&member).expect("a member");
        machine.process.as_mut().expect("a running member")
    }

    pub(super) fn want_log_work(&mut self, member: MemberId, work: Work) {
        let process = self.process(member);
        process.log_work.push(work);
        if !std::mem::replace(&mut process.log_is_busy, true) {
            self.log_appends_next(member);
        }
    }

    fn log_appends_next(&mut self, member: MemberId) {
        let done_ns = self.disk_done_ns(member, self.options.disk.write_ns, 0);
        self.in_process(done_ns, member, Doing::Log(LogStage::Append));
    }

    /// When a disk operation of a member is done that begins now.
    fn disk_done_ns(&mut self, member: MemberId, usual_ns: u64, stall_ppm: u32) -> u64 {
        let now_ns = self.now_ns;
        let machine = self.machines.get_mut(&member).expect("a member");
        let (done_ns, stalls) = machine.disk_done_ns(now_ns, usual_ns, stall_ppm);
        if stalls {
            self.count("disk stalled");
        }
        done_ns
    }

    pub(super) fn log_goes_on(
        &mut self,
        member: MemberId,
        stage: LogStage,
    ) -> Result<(), Violation> {
        match stage {
            LogStage::Append => self.log_appends(member),
            LogStage::Finish => self.log_finishes(member),
        }
    }

    fn log_appends(&mut self, member: MemberId) -> Result<(), Violation> {
        let process = self.process(member);
        let mut work = std::mem::take(&mut process.log_work);
        let is_copy = |work: &&Work| matches!(work, Work::Copy { .. });
        process.copies_wanted = work.iter().filter(is_copy).count();
        let appended = process.replica.append(&mut work);
        let batch = process.replica.batch();
        let (installed, must_sync) = (batch.installed.clone(), batch.must_sync);
        for index in installed {
            self.on_installed(member, index);
        }
        if let Err(error) = appended {
            return self.log_failed(member, &error);
        }
        let disk_options = self.options.disk;
        let done_ns = match must_sync {
            true => self.disk_done_ns(member, disk_options.sync_ns, disk_options.stall_ppm),
            false => self.now_ns + 1,
        };
        self.in_process(done_ns, member, Doing::Log(LogStage::Finish));
        Ok(())
    }

    fn log_finishes(&mut self, member: MemberId) -> Result<(), Violation> {
        let replica = &mut self.process(member).replica;
        let mut answers = Vec::new();
        let finished = replica.finish(&mut answers);
        let batch = replica.batch();
        let (must_sync, purge_before) = (batch.must_sync, batch.purge_before);
        let (purged, left) = (batch.purged, batch.left.is_some());
        for answer in answers {
            if let Input::Written(number) = answer {
                self.note("has written", member, number.0);
                if must_sync {
                    self.raft.on_written(member, number);
                }
                if let Some(before) = purge_before {
                    self.images.check_purge(&mut self.facts, member, before.0)?;
                }
            }
            self.give(member, answer);
        }
        if purged > 0 {
            self.count("log purged");
            self.note("purges segments", member, purged as u64);
        }
        if let Err(error) = finished {
            return self.log_failed(member, &error);
        }
        let process = self.process(member);
        let (wanted, copies) = (process.copies_wanted, process.replica.take_copied());
        self.judge_copies(member, wanted, &copies)?;
        if let Some(before) = purge_before {
            let firsts = self.segments(member);
            purging::check_purged(&mut self.facts, member, (before.0, purged), &firsts)?;
        }
        if left && self.machines[&member].disk.is_dark() {
            return self.lose_power(member);
        }
        self.order_segment(member)?;
        let process = self.process(member);
        process.log_is_busy = !process.log_work.is_empty();
        if process.log_is_busy {
            self.log_appends_next(member);
        }
        Ok(())
    }

    fn order_segment(&mut self, member: MemberId) -> Result<(), Violation> {
        if !self.options.storage.prepares_segments {
            return Ok(());
        }
        let sync_ns = self.options.disk.sync_ns;
        if let Some(order) = self.process(member).replica.needs_segment() {
            let is_made = std::mem::replace(&mut self.process(member).makes_segment, true);
            self.facts.expect("contract.output", !is_made, || {
                format!(
                    "{} requested a new WAL segment while the previous one was still being \
                     preallocated",
                    show::member(member)
                )
            })?;
            let done_ns = self.disk_done_ns(member, sync_ns * 4, 0);
            self.in_process(done_ns, member, Doing::Segment(order));
        }
        Ok(())
    }

    /// The helper makes a segment. If it cannot, the log makes its own when it must.
    pub(super) fn make_segment(
        &mut self,
        member: MemberId,
        order: &SegmentOrder,
    ) -> Result<(), Violation> {
        let mut disk = self.machines[&member].disk.clone();
        let made = order.make(&mut disk);
        if disk.is_dark() {
            return self.lose_power(member);
        }
        self.note("makes a segment", member, u64::from(made.is_ok()));
        self.process(member).makes_segment = false;
        if let Ok(file) = made {
            self.count("segment prepared");
            self.process(member).replica.supply_segment(file);
        }
        Ok(())
    }

    pub(super) fn want_checkpoint(&mut self, member: MemberId, job: Box<Job>) {
        let sync_ns = self.options.disk.sync_ns;
        let process = self.process(member);
        assert!(process.checkpoint.is_none(), "one checkpoint at a time");
        process.checkpoint = Some(job);
        let done_ns = self.disk_done_ns(member, sync_ns * 10, 0);
        self.in_process(done_ns, member, Doing::Checkpoint);
    }

    pub(super) fn write_checkpoint(&mut self, member: MemberId) -> Result<(), Violation> {
        let mut disk = self.machines[&member].disk.clone();
        let job = self
            .process(member)
            .checkpoint
            .take()
            .expect("a checkpoint is wanted");
        let index = job.index().0;
        let (written, answer) = replica::write_checkpoint(&mut disk, *job);
        if disk.is_dark() {
            return self.lose_power(member);
        }
        let done = written.is_ok();
        self.count(if done {
            "checkpoint written"
        } else {
            "checkpoint failed"
        });
        let machine = self.machines.get_mut(&member).expect("a member");
        if done {
            machine.checkpoints += 1;
            machine.image_index = index;
            self.images.on_image(member, index);
            self.audit_written_image(member, index)?;
        }
        self.note("writes a checkpoint", member, index);
        self.give(member, answer);
        Ok(())
    }

    /// The log's writer cannot go on. A member whose log fails ends.
    pub(super) fn log_failed(
        &mut self,
        member: MemberId,
        error: &WalError,
    ) -> Result<(), Violation> {
        if self.machines[&member].disk.is_dark() {
            return self.lose_power(member);
        }
        match error {
            // No fault of a disk takes a name away that was there.
            WalError::Disk(error) if error.kind == DiskErrorKind::NotFound => {
                let detail = format!(
                    "{} cannot find one of its own files: {error}",
                    show::member(member)
                );
                Err(Violation::new("contract.output", detail))
            }
            WalError::Disk(_) => self.stop_for_disk(member),
            error if self.machines[&member].may_see_damage() => {
                self.count("stopped by damage");
                self.stop_for_damage(member, &error.to_string());
                Ok(())
            }
            error => Err(Violation::new(
                "durable.recovered",
                format!(
                    "{} hit a WAL error on an undamaged disk: {error}",
                    show::member(member)
                ),
            )),
        }
    }

    /// Reads what is on the platter, as if the power went at this moment.
    pub(super) fn audit_platter(&mut self, member: MemberId) -> Result<(), Violation> {
        let options = self.log_options();
        let disk = &self.machines[&member].disk;
        let shadow = self.raft.shadow(member);
        durability::check_platter(&mut self.facts, member, disk, &options, shadow)
    }
}
