//! The space thread: measures the disk for the node, and executes its [`SpaceCommand`] values.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use quorate_core::machine::node::space::plan::SpaceState;
use quorate_core::machine::node::space::{Shortage, SpaceStatus};
use quorate_core::maintenance::space::SpaceMonitor;
use quorate_core::primitives::disk::DiskError;
use quorate_core::protocol::interface::{Input, SpaceCommand};
use quorate_net::peer::Transport;
use tracing::{info, warn};

use crate::host::queue::Queue;
use crate::host::{SharedDisk, Worker};
use crate::state::ServerState;

/// The highest expected write rate. The disk is measured often enough that, even at this rate, the
/// node does not use up its allowance and wait for the next measurement.
const WRITE_BYTES_PER_MS: u64 = 1 << 20;
const INTERVAL_MIN: Duration = Duration::from_millis(50);
const INTERVAL_MAX: Duration = Duration::from_secs(1);

/// The state of the space thread.
#[derive(Debug)]
pub(crate) struct SpaceWorker<D> {
    pub(crate) disk: D,
    pub(crate) monitor: SpaceMonitor<D>,
    pub(crate) state: Arc<ServerState>,
    pub(crate) inbox: Arc<Queue<Input>>,
    pub(crate) transport: Arc<Transport>,
    pub(crate) due: Instant,
}

impl<D: SharedDisk> SpaceWorker<D> {
    pub(crate) fn measure(&mut self) {
        let (shared, mut interval) = (&self.state.vitals.space, INTERVAL_MAX);
        if let Some(mut space) = self.monitor.measure(shared.wal_tail_bytes.load(Relaxed)) {
            space.spools = shared.spools.bytes();
            let allowance = shared.status().allowance_bytes.min(space.free);
            interval = Duration::from_millis(allowance / WRITE_BYTES_PER_MS);
            self.inbox.push(Input::SpaceMeasured(space));
        }
        self.due = Instant::now() + interval.clamp(INTERVAL_MIN, INTERVAL_MAX);
    }

    fn execute(&mut self, command: SpaceCommand) -> Result<(), DiskError> {
        let shared = &self.state.vitals.space;
        match command {
            SpaceCommand::Measure => self.measure(),
            SpaceCommand::Preallocate(is_on) => shared.drops_spare.store(!is_on, Relaxed),
            SpaceCommand::DeleteOptionalFiles => {
                let bytes = self.monitor.delete_optional_files()?;
                warn!(
                    bytes,
                    "disk space is short; deleted the copies of old files"
                );
            }
            SpaceCommand::DeleteSpools => {
                let bytes = shared.spools.revoke_all();
                warn!(
                    bytes,
                    "disk space is short; deleted the snapshots of slow clients"
                );
            }
            SpaceCommand::ReleaseReplacedFiles(index) => {
                self.transport.cancel_snapshots_before(index.0);
                shared.needs_replaced_files.store(true, Relaxed);
                self.disk.probe_free_space();
            }
            SpaceCommand::ReleaseHistory => _ = shared.history_requests.fetch_add(1, Relaxed),
            SpaceCommand::RecordAlarm(is_owned) => {
                self.monitor.record_alarm(is_owned)?;
                self.inbox.push(Input::AlarmRecorded(is_owned));
            }
        }
        Ok(())
    }
}

impl<D: SharedDisk> Worker for SpaceWorker<D> {
    type Item = SpaceCommand;

    fn deadline(&self) -> Option<Instant> {
        Some(self.due)
    }

    fn work(&mut self, commands: &mut Vec<SpaceCommand>) {
        commands.extend((self.due <= Instant::now()).then_some(SpaceCommand::Measure));
        for command in commands.drain(..) {
            if let Err(error) = self.execute(command) {
                warn!(%error, "cannot delete an optional file, or record the cause of an alarm");
            }
        }
    }

    fn on_close(self) {}
}

/// Publishes the node's decisions to the other threads, and logs the changes since `published`.
pub(super) fn publish(status: SpaceStatus, published: &mut SpaceStatus, state: &ServerState) {
    let before = std::mem::replace(published, status);
    if status == before {
        return;
    }
    state.vitals.space.publish(status);
    let has_stopped =
        |it: SpaceStatus| it.state == SpaceState::LastResort && it.allowance_bytes == 0;
    if has_stopped(status) && !has_stopped(before) {
        warn!(
            remedy = "return the volume's space; or stop the writers and restart this member, \
                      which then uses the space that it keeps for a checkpoint",
            "storing no more entries, so deletes and compactions wait too"
        );
    }
    let rejects_writes = status.rejects_writes;
    match status.shortage {
        _ if (status.shortage, rejects_writes) == (before.shortage, before.rejects_writes) => {}
        Some(Shortage::Disk) => warn!(
            "data-bytes" = state.size_bytes(),
            "rejects-writes" = rejects_writes,
            remedy = "delete keys and compact, or enlarge the volume; the member then recovers",
            "the volume is too full for the WAL and the next checkpoint"
        ),
        Some(Shortage::Checkpoints) => warn!(
            "rejects-writes" = rejects_writes,
            remedy = "search this log for \"cannot write a checkpoint\"",
            "checkpoints keep failing or stall, so the WAL cannot be purged"
        ),
        Some(Shortage::Memory) => warn!(
            "rejects-writes" = rejects_writes,
            remedy = "delete keys and compact, or raise the memory limit; writes then resume",
            "memory is near its limit; rejecting writes and raising the NOSPACE alarm"
        ),
        None if before.shortage.is_some() => info!("the shortage has ended; accepting writes"),
        None => {}
    }
}
