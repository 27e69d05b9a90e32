//! The disk that a simulated server uses: a `SimDisk` whose mutating operations block the calling
//! thread. An operation takes effect at the end of its latency.

use std::time::Duration;

use bytes::Bytes;
use quorate_core::files::checkpoint;
use quorate_core::primitives::disk::{Content, Disk, DiskError, DiskErrorKind, DiskFile};
use quorate_sim::engine::check::client::{Condition, Scope};
use quorate_sim::runtime::disk::{SimDisk, SimFile};

use crate::{durability, sys, threads, world};

const SLOW_OPERATION: Duration = Duration::from_millis(200);
const STALL_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A disk or a file of `machine`.
#[derive(Clone, Debug)]
pub(crate) struct Timed<T> {
    machine: usize,
    inner: T,
    /// Whether this is an unfinished checkpoint or snapshot, whose errors a member must survive.
    is_temporary: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    Write,
    Sync,
    /// A rename or a removal, which is safe only if the right syncs precede it.
    Unlink,
}

type Result<T> = std::result::Result<T, DiskError>;

impl<T> Timed<T> {
    pub(crate) fn new(machine: usize, inner: T) -> Self {
        Self {
            machine,
            inner,
            is_temporary: false,
        }
    }

    fn execute<R>(&mut self, kind: Operation, run: impl FnOnce(&mut T) -> Result<R>) -> Result<R> {
        let machine = self.machine;
        if !sys::can_suspend() {
            // The caller is a destructor of a killed process.
            return run(&mut self.inner);
        }
        // A rejoin writes under a lock that other tasks of the main thread take. madsim would keep
        // running those tasks, and deadlock.
        let blocks = world::with(|it| !it.features.auto_rejoin || it.members[machine].has_node);
        if blocks {
            threads::block(latency(machine, kind));
            wait_while_stalled(machine);
        }
        if self.is_temporary && kind == Operation::Sync && fail_sync_sometimes(machine) {
            return run(&mut self.inner);
        }
        let result = run(&mut self.inner);
        match &result {
            Ok(_) if kind == Operation::Unlink => durability::rehearse_sometimes(machine, "unlink"),
            Err(error) if error.kind != DiskErrorKind::NotFound => {
                // A thread never sees the result of the operation during which power failed.
                if blocks {
                    wait_while_stalled(machine);
                }
                world::with(|world| world.members[machine].may_exit = true);
            }
            _ => {}
        }
        result
    }
}

/// Returns whether the next sync was chosen to fail.
fn fail_sync_sometimes(machine: usize) -> bool {
    world::with(|world| {
        let ppm = world.features.checkpoint_failure_ppm;
        let fails = ppm > 0 && world.members[machine].has_node && world.work.chance(ppm);
        if fails {
            world.disks[machine].fail_next_sync();
            world.count_fault("failed-checkpoint-sync");
            world.members[machine].failed_checkpoints += 1;
            // The next checkpoints are then verified, in case the member ignores the error.
            world.occasions.remove("checkpoint");
        }
        fails
    })
}

fn latency(machine: usize, kind: Operation) -> Duration {
    world::with(|world| {
        let sync = world.options.sync * world.disk_factor[machine];
        let mean = if kind == Operation::Sync {
            sync
        } else {
            sync / 8
        };
        let mut latency = Duration::from_nanos(world.work.with_tail(mean.as_nanos() as u64 + 1));
        let stalls = kind == Operation::Sync && world.work.chance(world.features.sync_stall_ppm);
        latency *= if stalls { 100 } else { 1 };
        // An operation keeps its latency after its fault has ended.
        if stalls || world.disk_factor[machine] > 1 {
            world.hold(Condition::SlowDisk, Scope::Member(machine as u64), latency);
        }
        let member = &mut world.members[machine];
        member.was_slowed |= member.stalls > 0 || latency > SLOW_OPERATION;
        latency
    })
}

fn wait_while_stalled(machine: usize) {
    while world::with(|it| it.members[machine].stalls > 0 || it.disks[machine].is_powered_off()) {
        threads::block(STALL_POLL_INTERVAL);
    }
}

impl Disk for Timed<SimDisk> {
    type File = Timed<SimFile>;

    fn list(&self, directory: &str) -> Result<Vec<String>> {
        self.inner.list(directory)
    }

    fn free_bytes(&self, directory: &str) -> Option<u64> {
        world::with(|it| it.features.volume_bytes).and(self.inner.free_bytes(directory))
    }

    fn file_bytes(&self, path: &str) -> Option<u64> {
        self.inner.file_bytes(path)
    }

    fn make_directory(&mut self, directory: &str) -> Result<()> {
        self.execute(Operation::Write, |disk| disk.make_directory(directory))
    }

    fn create(&mut self, path: &str, length: u64) -> Result<Self::File> {
        let file = self.execute(Operation::Write, |disk| disk.create(path, length))?;
        Ok(Timed {
            is_temporary: path
                .strip_prefix(checkpoint::DIRECTORY)
                .is_some_and(|it| it == "/db.tmp" || it.starts_with("/tmp")),
            ..Timed::new(self.machine, file)
        })
    }

    fn open(&mut self, path: &str) -> Result<Self::File> {
        self.inner
            .open(path)
            .map(|file| Timed::new(self.machine, file))
    }

    fn read_uncached(&mut self, path: &str, offset: u64, length: usize) -> Result<Bytes> {
        self.inner.read_uncached(path, offset, length)
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<()> {
        self.execute(Operation::Unlink, |disk| disk.rename(from, to))
    }

    fn remove(&mut self, path: &str) -> Result<()> {
        self.execute(Operation::Unlink, |disk| disk.remove(path))
    }

    fn sync_directory(&mut self, directory: &str) -> Result<()> {
        self.execute(Operation::Sync, |disk| disk.sync_directory(directory))
    }
}

impl DiskFile for Timed<SimFile> {
    fn length(&self) -> u64 {
        self.inner.length()
    }

    fn read(&self) -> Result<Bytes> {
        self.inner.read()
    }

    fn content(&self) -> Result<Content> {
        self.inner.content()
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> Result<()> {
        self.execute(Operation::Write, |file| file.write_at(offset, bytes))
    }

    fn truncate(&mut self, length: u64) -> Result<()> {
        self.execute(Operation::Write, |file| file.truncate(length))
    }

    fn sync(&mut self) -> Result<()> {
        self.execute(Operation::Sync, DiskFile::sync)
    }
}
