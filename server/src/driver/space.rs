//! The space thread: measures the disk for the node, and deletes optional files when space is
//! short.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_core::internal::interface::Input;
use quorate_core::internal::{Shortage, SpaceMonitor, SpaceStatus};
use tracing::{info, warn};

use crate::host::queue::Queue;
use crate::host::{SharedDisk, Worker};
use crate::state::ServerState;

/// The highest expected write rate. The disk is measured often enough that, even at this rate, the
/// node does not use up its allowance and wait for the next measurement.
const WRITE_BYTES_PER_MS: u64 = 1 << 20;
const INTERVAL_MIN: Duration = Duration::from_millis(50);
const INTERVAL_MAX: Duration = Duration::from_secs(1);

/// The state of the space thread. An item in its queue makes it act at once.
#[derive(Debug)]
pub(crate) struct SpaceWorker<D> {
    monitor: SpaceMonitor<D>,
    state: Arc<ServerState>,
    inbox: Arc<Queue<Input>>,
    due: Instant,
    /// Whether the last deletion or marker write failed. Only the first failure is logged.
    is_failing: bool,
}

impl<D: SharedDisk> SpaceWorker<D> {
    /// Takes the first measurement, so that the node has it before its first request.
    pub(crate) fn new(
        monitor: SpaceMonitor<D>,
        state: Arc<ServerState>,
        inbox: Arc<Queue<Input>>,
    ) -> Self {
        let worker = Self {
            monitor,
            state,
            inbox,
            due: Instant::now() + INTERVAL_MIN,
            is_failing: false,
        };
        worker.measure();
        worker
    }

    /// Returns whether the disk reports its free space.
    fn measure(&self) -> bool {
        let shared = &self.state.vitals.space;
        let Some(mut space) = self.monitor.measure(shared.wal_tail_bytes()) else {
            return false;
        };
        space.optional += shared.spools.bytes();
        self.inbox.push(Input::SpaceMeasured(space));
        true
    }
}

impl<D: SharedDisk> Worker for SpaceWorker<D> {
    type Item = ();

    fn deadline(&self) -> Option<Instant> {
        Some(self.due)
    }

    fn work(&mut self, wakeups: &mut Vec<()>) {
        wakeups.clear();
        let shared = &self.state.vitals.space;
        let status = shared.status();
        if status.is_short && shared.spools.revoke_all() {
            warn!(
                "disk space is short; canceled the snapshots that were buffered for slow clients"
            );
        }
        let was_recorded = self.monitor.owns_alarm();
        let executed = self.monitor.execute(&status);
        if self.monitor.owns_alarm() != was_recorded {
            self.inbox.push(Input::AlarmRecorded(!was_recorded));
        }
        match &executed {
            Ok(0) => {}
            Ok(bytes) => warn!(
                bytes,
                "disk space is short; deleted the copies from before a rejoin and of torn WAL segments"
            ),
            Err(_) if self.is_failing => {}
            Err(error) => {
                warn!(%error, "cannot delete an optional file, or record the cause of an alarm")
            }
        }
        self.is_failing = executed.is_err();
        let interval = match self.measure() {
            true => Duration::from_millis(status.allowance_bytes / WRITE_BYTES_PER_MS),
            false => INTERVAL_MAX,
        };
        self.due = Instant::now() + interval.clamp(INTERVAL_MIN, INTERVAL_MAX);
    }

    fn on_close(mut self) {
        // If this fails, the alarm may wait for an operator after the next start.
        let _ = self.monitor.execute(&self.state.vitals.space.status());
    }
}

/// Publishes the node's decisions to the other threads, and logs the changes since `published`.
pub(super) fn publish(status: SpaceStatus, published: &mut SpaceStatus, state: &ServerState) {
    let before = std::mem::replace(published, status);
    if status == before {
        return;
    }
    state.vitals.space.publish(status);
    if (status.owns_alarm, status.is_short) != (before.owns_alarm, before.is_short) {
        state.space_wakeups.push(());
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
            "checkpoints keep failing, so the WAL cannot be purged"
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
