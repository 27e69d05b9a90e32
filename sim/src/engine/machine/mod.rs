//! A simulated machine: a disk, a clock and the member process that runs on them.
//!
//! This module is the simulator's counterpart of `server/src/driver` and
//! `server/src/lifecycle/bootstrap`, and calls the core in the same way. Each of the server's
//! threads becomes a series of [`Task`]s.
//!
//! A machine has no event queue, network or clients. Its *host* (`world`) provides
//! them: the host queues the tasks that [`Machine::next_scheduled`] returns, calls the method that
//! each task names, and carries out the [`Effect`]s that leave the machine.

mod check;
mod eviction;
mod process;
mod rejoin;
mod repair;
mod requests;
mod snapshots;
mod space;
mod startup;
mod step;
mod storage;
mod variation;

use std::time::Duration;

use quorate_core::files::wal::{self, SegmentRequest};
use quorate_core::maintenance::repair::rejoin::Joiner;
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::PurgeDelay;

use crate::case::options::{DiskOptions, StorageOptions};
use crate::runtime::clock::Clock;
use crate::runtime::disk::{DiskFaults, SimDisk};
use crate::runtime::random::{Purpose, Stream};
use variation::Variation;

pub(crate) use process::Process;
pub(crate) use rejoin::{Boot, JoinStep};
pub(crate) use snapshots::ReceiveError;
pub(crate) use startup::StartupState;
pub(crate) use step::Effect;

/// The maximum latency of a disk operation, not counting a stalled-disk fault. It keeps the random
/// tails from outlasting the faults. A measured run has no such limit.
const DISK_NS_MAX: u64 = 3_000_000_000;

/// A simulated machine that hosts one member. `S` is the host's state for each process, and `E` is
/// the host's type of event inside a process.
pub(crate) struct Machine<S, E> {
    pub(crate) id: MemberId,
    /// The member's 1-based number, as in the name `m1`.
    pub(crate) number: u64,
    pub(crate) settings: Settings,
    variation: Variation,
    pub(crate) disk: SimDisk,
    pub(crate) clock: Clock,
    pub(crate) timing: Stream,
    /// Randomness for the choices that the server leaves to thread timing or to its clients.
    pub(crate) choices: Stream,
    /// Randomness for the delay before an automatic restart.
    pub(crate) restart_stream: Stream,
    /// Incremented whenever the process exits, so that events for an earlier process can be
    /// dropped.
    pub(crate) incarnation: u64,
    pub(crate) process: Option<Process<S>>,
    /// The state that the member recovered from disk at startup. It is held here while the member
    /// compares its KV hash with the hashes of its peers.
    pub(crate) startup: Option<Box<StartupState>>,
    /// The process of a member that has no usable data, and waits for a place in a cluster.
    pub(crate) joiner: Option<Joiner>,
    /// Whether the member's most recent startup failed because its hash differed from a peer's.
    pub(crate) failed_initial_check: bool,
    /// Whether the disk may lack files that the member wrote under its current ID.
    pub(crate) has_lost_files: bool,
    /// Whether the volume has been nearly full ever since damage kept the WAL from being purged.
    pub(crate) has_unpurged_wal: bool,
    /// Whether the member reads values from files, whatever the seed.
    pub(crate) offloads: bool,
    /// Whether the next process starts with other flags than its peers.
    pub(crate) has_other_flags: bool,
    /// The incarnation that has asked for the marker of a NOSPACE alarm, until that is durable.
    pub(crate) awaits_marker: Option<u64>,
    pub(crate) is_paused: bool,
    /// Events that became due while the process was paused.
    deferred: Vec<E>,
    /// Tasks that the host has not queued yet, each with its due time.
    scheduled: Vec<(u64, Task)>,
    /// The factor by which disk latency is multiplied.
    pub(crate) disk_delay_factor: u64,
    /// The time until which a stalled disk blocks all operations.
    pub(crate) stalled_until_ns: u64,
    /// Whether the machine must stay off until all faults heal.
    pub(crate) is_off: bool,
    /// Whether the machine is outside the cluster: permanently gone, or a replacement that has not
    /// been added yet.
    pub(crate) is_lost: bool,
    /// Whether the member joins an existing cluster instead of being an initial member.
    pub(crate) joins: bool,
    /// The number of disk operations that have stalled.
    pub(crate) stalls: u64,
    /// The number of checkpoints written on this machine.
    pub(crate) checkpoints: u64,
    /// The applied index of the last checkpoint written.
    pub(crate) checkpoint_index: u64,
    /// The number of snapshots that this machine has started to store.
    pub(crate) snapshots_received: u64,
    /// The number of snapshots installed on this machine.
    pub(crate) snapshots: u64,
}

/// The settings that all machines of a run share.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) seed: u64,
    /// Whether the process has the server's defaults, and the disk a steady latency.
    pub(crate) is_production: bool,
    pub(crate) is_measured: bool,
    pub(crate) storage: StorageOptions,
    pub(crate) disk: DiskOptions,
    /// The maximum drift of the clock, in parts per million.
    pub(crate) clock_rate_ppm: u64,
    /// The size limit of a watch response.
    pub(crate) watch_response_bytes_max: usize,
    pub(crate) watch_progress_interval: Duration,
    /// The longest pause between two passes of the scrubber.
    pub(crate) scrub_interval: Duration,
}

/// A piece of work that one of the server's threads would do.
#[derive(Debug)]
pub(crate) enum Task {
    /// The node processes its inbox: [`Machine::step`].
    NodeStep,
    /// The WAL writer writes all queued work as one batch: [`Machine::append_wal_batch`].
    AppendWal,
    /// The WAL writer syncs the batch and reports it: [`Machine::finish_wal_batch`].
    FinishWal,
    /// The next WAL segment is preallocated: [`Machine::preallocate_segment`].
    PreallocateSegment(SegmentRequest),
    /// The oldest obsolete WAL segment is deleted: [`Machine::purge_segment`].
    PurgeSegment,
    /// The pending checkpoint is written: [`Machine::write_checkpoint`].
    Checkpoint,
    /// The space thread deletes files or records an alarm: [`Machine::manage_space`].
    ManageSpace,
}

/// The way in which a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    /// Only the process ends. Unsynced writes stay in the page cache.
    Crash,
    /// The machine loses power, and with it some of the unsynced writes.
    PowerLoss,
}

impl<S, E> Machine<S, E> {
    /// Creates a machine with an empty disk. `disk_stream` decides the outcome of disk faults.
    pub(crate) fn new(id: MemberId, number: u64, settings: Settings, disk_stream: Stream) -> Self {
        let seed = settings.seed;
        let faults = DiskFaults {
            torn_ppm: settings.disk.torn_ppm,
            capacity_bytes: None,
        };
        let mut choices = Stream::new(seed, Purpose::Node, number);
        Self {
            id,
            number,
            variation: match settings.is_production {
                true => Variation::SERVER,
                false => Variation::sample(&mut choices),
            },
            disk: SimDisk::new(disk_stream, faults),
            clock: Clock::sample(seed, number, settings.clock_rate_ppm),
            timing: Stream::new(seed, Purpose::DiskTiming, number),
            choices,
            restart_stream: Stream::new(seed, Purpose::Restart, number),
            settings,
            incarnation: 0,
            process: None,
            startup: None,
            joiner: None,
            failed_initial_check: false,
            has_lost_files: false,
            has_unpurged_wal: false,
            offloads: false,
            has_other_flags: false,
            awaits_marker: None,
            is_paused: false,
            deferred: Vec::new(),
            scheduled: Vec::new(),
            disk_delay_factor: 1,
            stalled_until_ns: 0,
            is_off: false,
            is_lost: false,
            joins: false,
            stalls: 0,
            checkpoints: 0,
            checkpoint_index: 0,
            snapshots_received: 0,
            snapshots: 0,
        }
    }

    pub(crate) fn purge_delay(&self) -> PurgeDelay {
        self.variation.purge_delay
    }

    /// Sets the purge delay of the machine's later processes.
    pub(crate) fn set_purge_delay(&mut self, delay: PurgeDelay) {
        self.variation.purge_delay = delay;
    }

    pub(crate) fn is_up(&self) -> bool {
        self.process.is_some()
    }

    /// Returns the machine's process. Panics if the process is not running.
    pub(crate) fn process(&self) -> &Process<S> {
        self.process.as_ref().expect("the member is running")
    }

    pub(crate) fn process_mut(&mut self) -> &mut Process<S> {
        self.process.as_mut().expect("the member is running")
    }

    /// Takes the next new task and its due time. The host must queue all new tasks before it
    /// handles its next event.
    pub(crate) fn next_scheduled(&mut self) -> Option<(u64, Task)> {
        self.scheduled.pop()
    }

    /// Returns `event` if it should run now. The event is dropped if the process `incarnation` has
    /// exited, and deferred if the process is paused.
    pub(crate) fn admit(&mut self, incarnation: u64, event: E) -> Option<E> {
        if self.incarnation != incarnation || !self.is_up() {
            return None;
        }
        if self.is_paused {
            self.deferred.push(event);
            return None;
        }
        Some(event)
    }

    /// Resumes a paused process. Returns the events that became due during the pause.
    pub(crate) fn resume(&mut self) -> Vec<E> {
        self.is_paused = false;
        std::mem::take(&mut self.deferred)
    }

    /// Ends the process, if there is one, and returns the host's state for it. A node that has
    /// stopped by itself closes its WAL first, as the server does at shutdown.
    pub(crate) fn end_process(&mut self, exit: Exit) -> Option<S> {
        let state = self.process.take().map(|process| {
            if process.stop_reason.is_some() {
                // The process exits in any case, and the next start recovers the WAL.
                let _ = process.replica.close();
            }
            process.host
        });
        self.incarnation += 1;
        self.startup = None;
        self.joiner = None;
        self.is_paused = false;
        self.deferred.clear();
        self.scheduled.clear();
        self.disk = match exit == Exit::PowerLoss || self.disk.is_powered_off() {
            true => self.disk.lose_power(),
            false => self.disk.crash(),
        };
        state
    }

    /// Restores all corrupted sectors on the machine's disk.
    pub(crate) fn repair_disk(&mut self) {
        if let Some(process) = &mut self.process {
            process.was_corrupted |= self.disk.is_corrupted();
        }
        self.disk.repair();
    }

    /// Returns whether the member's process could see corrupted data. That is possible if its disk
    /// has lost files or is corrupted now, or was corrupted earlier while this process was running.
    pub(crate) fn may_see_corruption(&self) -> bool {
        let process = self.process.as_ref();
        process.is_some_and(|it| it.was_corrupted)
            || self.has_lost_files
            || self.disk.is_corrupted()
    }

    pub(crate) fn wal_options(&self) -> wal::Options {
        wal::Options {
            segment_bytes: self.settings.storage.segment_bytes,
            ..wal::Options::default()
        }
    }

    /// Schedules `task` for the end of a disk operation that starts at `now_ns`.
    fn schedule_disk_task(&mut self, now_ns: u64, typical_ns: u64, stall_ppm: u32, task: Task) {
        let stalls = self.timing.chance(stall_ppm);
        let delay_factor = match stalls {
            true => self.disk_delay_factor.max(100),
            false => self.disk_delay_factor,
        };
        let latency_ns = match self.settings.is_production {
            true => self
                .timing
                .between(typical_ns * 9 / 10, typical_ns * 11 / 10),
            false => self.timing.with_tail(typical_ns),
        };
        let mut duration_ns = latency_ns.saturating_mul(delay_factor);
        if !self.settings.is_measured {
            duration_ns = duration_ns.min(DISK_NS_MAX);
        }
        let begins_ns = now_ns.max(self.stalled_until_ns);
        self.stalls += u64::from(stalls || begins_ns > now_ns);
        self.scheduled.push((begins_ns + duration_ns, task));
    }
}
