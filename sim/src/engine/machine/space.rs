//! The space thread, and the WAL writer's care for its files.
//!
//! The disk is measured during node steps, so measuring adds no events and consumes no random
//! values.

use quorate_core::files::wal::{self, WalError};
use quorate_core::machine::replica::Work;
use quorate_core::maintenance::space::SpaceMonitor;
use quorate_core::primitives::types::Time;
use quorate_core::protocol::interface::{DiskSpace, Input, MemoryPressure, SpaceCommand};

use super::{Machine, Task};
use crate::runtime::disk::SimDisk;

/// An upper bound on the bytes that an entry counts for, in addition to its payload.
const ENTRY_OVERHEAD_BYTES: u64 = 100;

/// The space thread of a running member.
pub(crate) struct SpaceThread {
    monitor: SpaceMonitor<SimDisk>,
    /// The latest measurement, and the disk's operation count and capacity at that time.
    pub(crate) measured: Option<DiskSpace>,
    disk_version: (u64, Option<u64>),
    /// The pressure that an injected fault has reported to the node.
    pub(crate) memory: MemoryPressure,
    /// The commands that wait for the disk.
    commands: Vec<SpaceCommand>,
    pub(crate) drops_spare: bool,
    is_scheduled: bool,
}

impl SpaceThread {
    pub(super) fn new(disk: &SimDisk, wal: wal::Options) -> Self {
        Self {
            monitor: SpaceMonitor::new(disk.clone(), wal),
            measured: None,
            disk_version: (0, None),
            memory: MemoryPressure::None,
            commands: Vec::new(),
            drops_spare: false,
            is_scheduled: false,
        }
    }
}

impl<S, E> Machine<S, E> {
    pub(super) fn queue_space_command(&mut self, command: SpaceCommand) {
        if command == SpaceCommand::RecordAlarm(true) {
            self.awaits_marker = Some(self.incarnation);
        }
        let thread = &mut self.process_mut().space;
        match command {
            SpaceCommand::Preallocate(is_on) => thread.drops_spare = !is_on,
            SpaceCommand::DeleteOptionalFiles | SpaceCommand::RecordAlarm(_) => {
                thread.commands.push(command);
                thread.commands.dedup();
            }
            // Every step measures. A simulated file is freed when it is deleted, and a simulated
            // download never stalls.
            SpaceCommand::Measure
            | SpaceCommand::DeleteSpools
            | SpaceCommand::ReleaseReplacedFiles(_)
            | SpaceCommand::ReleaseHistory => {}
        }
    }

    /// Reports a memory pressure to the node, if the member is running.
    pub(crate) fn set_memory_pressure(&mut self, now_ns: u64, pressure: MemoryPressure) {
        if let Some(process) = &mut self.process {
            process.space.memory = pressure;
            self.push_input(now_ns, Input::MemoryMeasured(pressure));
        }
    }

    /// Measures the disk, if it has a size and has changed.
    pub(crate) fn measure_disk(&mut self) {
        let version = (self.disk.counts().operations, self.disk.capacity());
        let process = self.process_mut();
        let thread = &mut process.space;
        if version.1.is_some() && std::mem::replace(&mut thread.disk_version, version) != version {
            thread.measured = thread.monitor.measure(process.replica.tail_bytes());
        }
    }

    /// Passes a measurement to the node, if the disk has a size.
    pub(super) fn report_space(&mut self, now: Time) {
        self.measure_disk();
        let process = self.process_mut();
        if let Some(space) = process.space.measured {
            process.node.handle(now, Input::SpaceMeasured(space));
        }
    }

    /// Returns about how much the entries that are not durable yet add to the WAL.
    pub(crate) fn unsynced_wal_bytes(&self) -> u64 {
        self.process().wal_batch_bytes + self.queued_wal_bytes()
    }

    pub(super) fn queued_wal_bytes(&self) -> u64 {
        let entries = self.process().wal_work.iter().flat_map(|work| match work {
            Work::Append(write) => &write.entries[..],
            _ => &[],
        });
        entries
            .map(|it| it.payload().len() as u64 + ENTRY_OVERHEAD_BYTES)
            .sum()
    }

    /// Schedules [`Self::manage_space`] if the node's decisions call for it.
    pub(super) fn wake_space_thread(&mut self, now_ns: u64) {
        let thread = &mut self.process_mut().space;
        let has_spare = thread.measured.is_some_and(|it| it.spare_segment > 0);
        let has_work = !thread.commands.is_empty() || thread.drops_spare && has_spare;
        if has_work && !std::mem::replace(&mut thread.is_scheduled, true) {
            self.schedule_disk_task(now_ns, self.settings.disk.sync_ns, 0, Task::ManageSpace);
        }
    }

    /// Carries out the node's decisions about files. Returns the size of the deleted optional
    /// files.
    pub(crate) fn manage_space(&mut self, now_ns: u64) -> u64 {
        let process = self.process_mut();
        process.space.is_scheduled = false;
        // The server only logs these errors, and the node repeats its commands.
        if process.space.drops_spare {
            let _ = process.replica.drop_spare();
        }
        let mut deleted = 0;
        for command in std::mem::take(&mut process.space.commands) {
            let monitor = &mut self.process_mut().space.monitor;
            let SpaceCommand::RecordAlarm(is_owned) = command else {
                deleted += monitor.delete_optional_files().unwrap_or(0);
                continue;
            };
            if monitor.record_alarm(is_owned).is_ok() {
                self.awaits_marker = None;
                self.push_input(now_ns, Input::AlarmRecorded(is_owned));
            }
        }
        deleted
    }

    /// Reports the files that have been deleted under the running member.
    pub(super) fn find_missing_files(&mut self) -> Result<(), WalError> {
        // Listing the files after each batch would slow every run.
        match self.disk.counts().operations.is_multiple_of(16) {
            true => self.process_mut().replica.find_missing_files(),
            false => Ok(()),
        }
    }
}
