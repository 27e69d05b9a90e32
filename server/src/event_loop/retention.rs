//! Bounds the history that slow watches retain. A watch that keeps falling behind would otherwise
//! hold the history of all keys, up to the quota.

use std::sync::atomic::Ordering::Relaxed;

use tracing::warn;

use crate::state::ServerState;

/// The data may grow by this much while compactions wait, or by a quarter if that is more.
const GROWTH_BYTES_MIN: u64 = 128 << 20;

/// The growth of the data while compactions wait for one event loop's watches.
#[derive(Debug, Default)]
pub(super) struct Retention {
    /// The size of the data when the wait began.
    initial_bytes: Option<u64>,
}

impl Retention {
    /// Records that a compaction waits, and returns the revision up to which it must not.
    pub(super) fn needed_history(&mut self, state: &ServerState) -> i64 {
        let replaced_bytes = state.vitals.space.replaced_bytes.load(Relaxed);
        if !self.is_excessive(state.size_bytes(), replaced_bytes) {
            return state.needed_history();
        }
        warn!(
            "the data or its files have grown too much while a compaction waited for slow watchers"
        );
        self.initial_bytes = None;
        i64::MAX
    }

    /// History that does not fit in the value cache keeps deleted files, whose `replaced_bytes` can
    /// far exceed that history. The volume is sized for one extra copy of the data.
    fn is_excessive(&mut self, size_bytes: u64, replaced_bytes: u64) -> bool {
        let initial = *self.initial_bytes.get_or_insert(size_bytes);
        let has_grown = size_bytes.saturating_sub(initial) > GROWTH_BYTES_MIN.max(initial / 4);
        has_grown || replaced_bytes > size_bytes + GROWTH_BYTES_MIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_allowed_growth_depends_on_the_size_at_the_first_wait() {
        for (initial, growth) in [(1 << 20, 128 << 20), (4 << 30, 1 << 30)] {
            let mut retention = Retention::default();
            let sizes = [initial, initial / 2, initial + growth, initial + growth + 1];
            let excessive = sizes.map(|size| retention.is_excessive(size, 0));
            assert_eq!(excessive, [false, false, false, true]);
        }
    }
}
