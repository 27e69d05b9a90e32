//! Releases memory before the member rejects writes for lack of it.
//!
//! A value can be evicted only once a closed WAL segment or a checkpoint holds it. Under memory
//! pressure, the node therefore checkpoints, and delays entries if that is not fast enough.

use std::time::Duration;

use crate::machine::node::checkpoints::Checkpoints;
use crate::machine::node::context::Context;
use crate::primitives::types::Time;
use crate::protocol::interface::MemoryPressure;

/// The time that eviction gets after a checkpoint, before the node starts another one.
const EVICTION_TIME: Duration = Duration::from_secs(1);
/// The node stops delaying entries, and has a shortage, once nothing is released for this long.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(3);

/// The node's reaction to the memory pressure that the driver measures.
#[derive(Debug, Default)]
pub(in crate::machine::node) struct MemoryRelief {
    pressure: MemoryPressure,
    /// Whether `pressure` has changed since the last [`Self::update`].
    has_pressure_changed: bool,
    /// When a checkpoint was last seen in progress.
    checkpointed_at: Time,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, Default)]
enum Stage {
    /// The pressure is below critical.
    #[default]
    Normal,
    /// The pressure is critical, and entries wait while memory is being released.
    Releasing {
        /// The smallest size of the value cache during this stage.
        lowest_cached_bytes: usize,
        /// When the cache last reached a new low, or a checkpoint was last making progress.
        progressed_at: Time,
    },
    /// Releasing memory cannot help, or has stopped helping. The member rejects writes.
    Shortage,
}

impl MemoryRelief {
    pub(in crate::machine::node) fn set_pressure(&mut self, pressure: MemoryPressure) {
        if pressure != self.pressure {
            self.pressure = pressure;
            self.has_pressure_changed = true;
        }
    }

    /// Returns whether [`Self::has_shortage`] or [`Self::holds_entries`] may have changed.
    pub(super) fn update(&mut self, cx: &Context, checkpoints: &Checkpoints) -> bool {
        let has_pressure_changed = std::mem::take(&mut self.has_pressure_changed);
        if self.pressure == MemoryPressure::None && !has_pressure_changed {
            return false;
        }
        if checkpoints.is_writing() {
            self.checkpointed_at = cx.now;
        }
        let had_shortage = self.has_shortage();
        self.stage = match self.pressure {
            MemoryPressure::None | MemoryPressure::Releasable => Stage::Normal,
            MemoryPressure::Critical => self.next_critical_stage(cx, checkpoints),
            MemoryPressure::Exhausted => Stage::Shortage,
        };
        has_pressure_changed || self.has_shortage() != had_shortage
    }

    /// Returns the stage that follows the current one while the pressure is critical.
    fn next_critical_stage(&self, cx: &Context, checkpoints: &Checkpoints) -> Stage {
        let cached_bytes = cx.state.store.view().value_usage().cached_bytes();
        let is_checkpointing = checkpoints.is_writing() && !checkpoints.keeps_failing();
        match self.stage {
            Stage::Normal => Stage::Releasing {
                lowest_cached_bytes: cached_bytes,
                progressed_at: cx.now,
            },
            Stage::Releasing {
                lowest_cached_bytes,
                progressed_at,
            } => {
                if cached_bytes < lowest_cached_bytes || is_checkpointing {
                    Stage::Releasing {
                        lowest_cached_bytes: cached_bytes.min(lowest_cached_bytes),
                        progressed_at: cx.now,
                    }
                } else if cx.now.since(progressed_at) >= PROGRESS_TIMEOUT {
                    Stage::Shortage
                } else {
                    self.stage
                }
            }
            Stage::Shortage => Stage::Shortage,
        }
    }

    /// Returns whether to start a checkpoint, so that more values can be evicted.
    pub(super) fn wants_checkpoint(&self, now: Time) -> bool {
        let can_evict = matches!(
            self.pressure,
            MemoryPressure::Releasable | MemoryPressure::Critical
        );
        can_evict && now.since(self.checkpointed_at) >= EVICTION_TIME
    }

    /// Returns whether new entries must wait. In a shortage, the member accepts entries again,
    /// because only entries can delete keys.
    pub(super) fn holds_entries(&self) -> bool {
        self.pressure == MemoryPressure::Critical && !self.has_shortage()
    }

    pub(super) fn has_shortage(&self) -> bool {
        matches!(self.stage, Stage::Shortage)
    }
}
