//! The eviction thread, which runs the core's [`Offloader`] to keep the value cache within its budget.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use quorate_core::files::wal;
use quorate_core::machine::replica::{CacheBudget, Offloader};

use crate::host::priority::ThreadPriority;
use crate::host::{SharedDisk, Worker};
use crate::state::{ServerState, Throttle};

/// How often to look for new WAL segments and checkpoints.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The pause between steps while the cache grows. It bounds how far writes overshoot the budget.
const GROWTH_INTERVAL: Duration = Duration::from_millis(25);
/// The typical size of the values that one step moves.
const STEP_BYTES: u64 = 128 << 10;

/// The state of the eviction thread. Only a timer drives it, so its input queue stays empty.
#[derive(Debug)]
pub(crate) struct EvictionWorker<D> {
    offloader: Offloader<D>,
    throttle: Throttle,
    state: Arc<ServerState>,
    /// `--value-cache-bytes`, if set.
    configured_bytes: Option<usize>,
    /// The size of the cache before the last pause.
    cached_bytes: usize,
    next_step: Instant,
    next_poll: Instant,
}

impl<D: SharedDisk> EvictionWorker<D> {
    pub(crate) fn new(
        state: Arc<ServerState>,
        disk: D,
        wal: wal::Options,
        mut configured_bytes: Option<usize>,
    ) -> Self {
        let mut offloader = Offloader::new(&state.view, disk, wal);
        // Simulated members hold little data.
        if cfg!(madsim) {
            offloader = offloader.eager();
            configured_bytes = configured_bytes.or(Some(256));
        }
        let now = Instant::now();
        Self {
            offloader,
            throttle: Throttle::new(Arc::clone(&state)),
            state,
            configured_bytes,
            cached_bytes: 0,
            next_step: now,
            next_poll: now,
        }
    }
}

impl<D: SharedDisk> Worker for EvictionWorker<D> {
    type Item = Infallible;

    const PRIORITY: ThreadPriority = ThreadPriority::Background;

    fn deadline(&self) -> Option<Instant> {
        Some(self.next_step)
    }

    fn work(&mut self, _: &mut Vec<Infallible>) {
        let (now, memory) = (Instant::now(), &self.state.vitals.memory);
        let budget = budget(
            self.configured_bytes,
            memory.threshold_bytes(),
            memory.cache_space_bytes(),
        );
        self.offloader.set_budget(budget);
        if now >= self.next_poll {
            self.next_poll = now + POLL_INTERVAL;
            let space = &self.state.vitals.space;
            if space.needs_replaced_files.swap(false, Ordering::Relaxed) {
                self.offloader.release_replaced_files();
            }
            if let Some(bytes) = self.offloader.replaced_bytes() {
                space.replaced_bytes.store(bytes, Ordering::Relaxed);
            }
            self.offloader.poll();
            memory.set_cache(budget, self.state.view.value_usage());
        }
        if !self.offloader.step() {
            let cached_bytes = self.state.view.value_usage().cached_bytes();
            self.next_step = match std::mem::replace(&mut self.cached_bytes, cached_bytes) {
                before if before == cached_bytes => self.next_poll,
                _ => Instant::now() + GROWTH_INTERVAL,
            };
        } else if let Some(pause) = self.throttle.pause_after(STEP_BYTES) {
            self.next_step = Instant::now() + pause;
        }
    }

    fn on_close(self) {}
}

/// `threshold_bytes` is the memory usage at which writes are rejected, or 0 without a limit.
/// `space_bytes` is the part of it that nothing else needs.
fn budget(configured_bytes: Option<usize>, threshold_bytes: u64, space_bytes: u64) -> CacheBudget {
    let wanted = configured_bytes.map_or_else(CacheBudget::default, CacheBudget::new);
    let bytes_max = match (threshold_bytes, configured_bytes) {
        (0, _) => u64::MAX,
        // The page cache shares a cgroup's limit.
        (_, None) => space_bytes.min(threshold_bytes / 3),
        (_, Some(_)) => space_bytes,
    };
    wanted.at_most(usize::try_from(bytes_max).unwrap_or(usize::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_budget_follows_the_limit_and_yields_to_other_usage() {
        assert_eq!(budget(None, 0, 0), CacheBudget::default());
        assert_eq!(budget(Some(7), 0, 0).bytes(), 7);
        assert_eq!(budget(None, 900, 800).bytes(), 300);
        assert_eq!(budget(Some(700), 900, 800).bytes(), 700);
        for configured in [None, Some(700)] {
            assert_eq!(budget(configured, 900, 50).bytes(), 50);
        }
    }
}
