//! A member's disk threads: the WAL writer, segment preallocation and purging, and checkpointing.
//!
//! As in the server, the WAL writer uses group commit: it writes all queued work, syncs once and
//! reports completion. The machine can lose power between or during any of these tasks, so the host
//! must check `SimDisk::is_powered_off` after each.

use quorate_core::files::checkpoint::Job;
use quorate_core::files::wal::{Purge, SegmentRequest, WalError};
use quorate_core::machine::replica::{Work, run_repairing_checkpoint};
use quorate_core::primitives::disk::Disk as _;
use quorate_core::primitives::repair::ValueId;
use quorate_core::primitives::types::{Index, MemberId};
use quorate_core::protocol::interface::Input;
use quorate_core::store::mvcc::View;
use quorate_proto::raftpb::Message;

use super::{Machine, Task};

/// How often the WAL writer tries again on a full disk.
const SPACE_RETRY_NS: u64 = 100_000_000;

/// The result of [`Machine::write_checkpoint`].
pub(crate) struct Checkpointed {
    pub(crate) index: Index,
    pub(crate) is_written: bool,
    /// The input that the host must pass to the node.
    pub(crate) completion: Input,
    /// The snapshot messages that waited for the checkpoint. The host must now send them, as for
    /// `Effect::SendSnapshot`.
    pub(crate) snapshots: Vec<(MemberId, Message)>,
}

impl<S, E> Machine<S, E> {
    pub(crate) fn queue_wal_work(&mut self, now_ns: u64, work: Work) {
        let process = self.process_mut();
        process.wal_work.push(work);
        if !std::mem::replace(&mut process.wal_is_busy, true) {
            self.schedule_disk_task(now_ns, self.settings.disk.write_ns, 0, Task::AppendWal);
        }
    }

    /// Returns whether the WAL has space for the queued work. If not, schedules another attempt.
    pub(crate) fn reserve_wal_space(&mut self, now_ns: u64) -> Result<bool, WalError> {
        let process = self.process_mut();
        let has_space = process.replica.reserve(&process.wal_work)?;
        if !has_space {
            self.scheduled
                .push((now_ns + SPACE_RETRY_NS, Task::AppendWal));
        }
        Ok(has_space)
    }

    /// Writes the queued work to the WAL. `Replica::batch` then describes the batch, even after an
    /// error.
    pub(crate) fn append_wal_batch(&mut self, now_ns: u64) -> Result<(), WalError> {
        self.process_mut().wal_batch_bytes = self.queued_wal_bytes();
        let process = self.process_mut();
        let is_copy = |work: &&Work| matches!(work, Work::Copy { .. });
        process.wal_copies_requested = process.wal_work.iter().filter(is_copy).count();
        let appended = process.replica.append(&mut process.wal_work);
        let batch = process.replica.batch();
        let (installed, must_sync) = (batch.installed.len(), batch.must_sync);
        self.snapshots += installed as u64;
        appended?;
        let disk = self.settings.disk;
        match must_sync {
            true => self.schedule_disk_task(now_ns, disk.sync_ns, disk.stall_ppm, Task::FinishWal),
            false => self.scheduled.push((now_ns + 1, Task::FinishWal)),
        }
        Ok(())
    }

    /// Syncs the batch. Returns the completions, which the host must pass to the node even if a
    /// later part of the batch failed.
    pub(crate) fn finish_wal_batch(&mut self, now_ns: u64) -> (Vec<Input>, Result<(), WalError>) {
        let mut completions = Vec::new();
        let process = self.process_mut();
        process.wal_batch_bytes = 0;
        let finished = process.replica.finish_batch(&mut completions);
        let finished = finished.and_then(|()| self.find_missing_files());
        let process = self.process_mut();
        let damage = process.replica.take_damage();
        process.damage_search.found.extend(damage);
        if finished.is_ok() {
            self.queue_purge(now_ns);
            self.request_segment(now_ns);
            let process = self.process_mut();
            process.wal_is_busy = !process.wal_work.is_empty();
            if process.wal_is_busy {
                self.schedule_disk_task(now_ns, self.settings.disk.write_ns, 0, Task::AppendWal);
            }
        }
        (completions, finished)
    }

    fn queue_purge(&mut self, now_ns: u64) {
        let process = self.process_mut();
        let purge = process.replica.take_purge();
        if let Some(purge) = purge.filter(|purge| purge.remaining() > 0) {
            process.purges.push_back(purge);
            if process.purges.len() == 1 {
                self.schedule_purge(now_ns);
            }
        }
    }

    fn schedule_purge(&mut self, now_ns: u64) {
        let typical_ns = self.settings.disk.sync_ns * 4;
        self.schedule_disk_task(now_ns, typical_ns, 0, Task::PurgeSegment);
    }

    /// Deletes the oldest obsolete WAL segment.
    pub(crate) fn purge_segment(&mut self, now_ns: u64) -> Result<(), WalError> {
        let process = self.process.as_mut().expect("the member is running");
        let purge = process.purges.front_mut().expect("a purge is pending");
        purge.step(&mut self.disk)?;
        if purge.remaining() == 0 {
            process.purges.pop_front();
        }
        if !process.purges.is_empty() {
            self.schedule_purge(now_ns);
        }
        Ok(())
    }

    /// Returns the first Raft index of each WAL segment that remains once the pending purges are
    /// done, in order.
    pub(crate) fn segment_first_indexes(&self) -> Vec<u64> {
        let names = self.disk.list(&self.wal_options().directory);
        let mut names = names.unwrap_or_default();
        names.sort_unstable();
        let first = |name: &String| {
            let (_, first) = name.strip_suffix(".wal")?.split_once('-')?;
            u64::from_str_radix(first, 16).ok()
        };
        let obsolete = self.process().purges.iter().map(Purge::remaining).sum();
        names.iter().filter_map(first).skip(obsolete).collect()
    }

    fn request_segment(&mut self, now_ns: u64) {
        if !self.settings.storage.prepares_segments || self.process().space.drops_spare {
            return;
        }
        let process = self.process_mut();
        if let Some(request) = process.replica.needs_segment() {
            let is_busy = std::mem::replace(&mut process.is_preallocating, true);
            assert!(!is_busy, "only one WAL segment may be requested at a time");
            let typical_ns = self.settings.disk.sync_ns * 4;
            self.schedule_disk_task(now_ns, typical_ns, 0, Task::PreallocateSegment(request));
        }
    }

    /// Preallocates the next WAL segment, and returns whether that succeeded. After a failure, the
    /// WAL creates the segment on demand.
    pub(crate) fn preallocate_segment(&mut self, request: &SegmentRequest) -> bool {
        let made = match self.process().replica.has_large_syncs() {
            true => request.make_unfilled(&mut self.disk),
            false => request.make(&mut self.disk),
        };
        let (process, is_made) = (self.process_mut(), made.is_ok());
        process.is_preallocating = false;
        match made {
            Ok(file) => process.replica.supply_segment(file),
            Err(_) => process.replica.on_segment_failed(),
        }
        is_made
    }

    pub(super) fn queue_checkpoint(&mut self, now_ns: u64, job: Box<Job>) {
        let earlier = self.process_mut().checkpoint.replace(job);
        assert!(earlier.is_none(), "only one checkpoint may be in progress");
        self.schedule_disk_task(now_ns, self.settings.disk.sync_ns * 10, 0, Task::Checkpoint);
    }

    /// Writes the pending checkpoint, and fetches any damaged values from the stores of `peers`.
    pub(crate) fn write_checkpoint(&mut self, peers: &[View]) -> Checkpointed {
        let process = self.process_mut();
        let job = process.checkpoint.take().expect("a checkpoint is pending");
        let (index, snapshots) = (job.index(), std::mem::take(&mut process.queued_snapshots));
        let mut wanted = None;
        let fetch = |ids: &[ValueId]| {
            // The checkpoint waits for the first value, and only reads the others ahead.
            wanted = ids.first().copied();
            let copies = |id: &ValueId| Vec::from_iter(peers.iter().map(|it| it.copy_value(*id)));
            ids.iter().flat_map(copies).collect()
        };
        let (written, completion) = run_repairing_checkpoint(&mut self.disk, *job, fetch);
        if written.is_err() && wanted.is_some() {
            self.process_mut().damage_search.last_wanted = wanted;
        }
        Checkpointed {
            completion,
            index,
            is_written: written.is_ok(),
            snapshots,
        }
    }
}
