//! Releases memory before the member rejects writes for lack of it.
//!
//! A value can be evicted only once a closed WAL segment or a checkpoint holds it. Under memory
//! pressure, the node therefore checkpoints, and delays entries if that is not fast enough.

use std::time::Duration;

use crate::interface::MemoryPressure;
use crate::node::checkpoints::Checkpoints;
use crate::node::context::Context;
use crate::types::Time;

/// The time that eviction gets after a checkpoint, before the node starts another one.
const EVICTION_TIME: Duration = Duration::from_secs(1);
/// The node stops delaying entries, and is full, once nothing has been released for this long.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(in crate::node) struct MemoryRelief {
    pressure: MemoryPressure,
    has_changed: bool,
    /// When a checkpoint was last seen in progress.
    checkpointed_at: Time,
    /// While the pressure is critical: the smallest size of the cache, and when that or a
    /// checkpoint last showed progress.
    progress: Option<(usize, Time)>,
    is_full: bool,
}

impl MemoryRelief {
    pub(in crate::node) fn set_pressure(&mut self, pressure: MemoryPressure) {
        self.has_changed |= std::mem::replace(&mut self.pressure, pressure) != pressure;
    }

    /// Returns whether [`Self::is_full`] or [`Self::holds_entries`] may have changed.
    pub(super) fn update(&mut self, cx: &Context, checkpoints: &Checkpoints) -> bool {
        if self.pressure == MemoryPressure::None && !self.has_changed {
            return false;
        }
        if checkpoints.is_writing() {
            self.checkpointed_at = cx.now;
        }
        let was_full = self.is_full;
        if self.pressure == MemoryPressure::Critical {
            let cached = cx.state.store.view().value_usage().cached_bytes();
            let (lowest, at) = self.progress.get_or_insert((cached, cx.now));
            if cached < *lowest || checkpoints.is_writing() && !checkpoints.keeps_failing() {
                (*lowest, *at) = (cached.min(*lowest), cx.now);
            }
            self.is_full |= cx.now.since(*at) >= PROGRESS_TIMEOUT;
        } else {
            (self.progress, self.is_full) = (None, self.pressure == MemoryPressure::Exhausted);
        }
        std::mem::take(&mut self.has_changed) || self.is_full != was_full
    }

    pub(super) fn wants_checkpoint(&self, now: Time) -> bool {
        matches!(
            self.pressure,
            MemoryPressure::Releasable | MemoryPressure::Critical
        ) && now.since(self.checkpointed_at) >= EVICTION_TIME
    }

    /// A full member accepts entries again, because only those can delete keys.
    pub(super) fn holds_entries(&self) -> bool {
        self.pressure == MemoryPressure::Critical && !self.is_full
    }

    pub(super) fn is_full(&self) -> bool {
        self.is_full
    }
}
