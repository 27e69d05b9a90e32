//! Decides when memory is too scarce for writes. This module does no IO.

use std::time::Duration;

use quorate_core::protocol::interface::MemoryPressure;

/// The minimum gap to keep between memory usage and a memory limit. The gap leaves space for
/// requests in flight, the Raft log cache and the buffers for writing a checkpoint.
const HEADROOM_BYTES_MIN: u64 = 48 << 20;

/// The least memory to reserve for each key, because deleting the key adds a tombstone. A short
/// key's tombstone was measured at about 40 bytes.
const TOMBSTONE_BYTES: u64 = 64;

/// The gap that the value cache leaves below the threshold, so that eviction starts well before
/// writes would be rejected. It covers the open WAL segment, whose values cannot be evicted.
const EVICTION_MARGIN_BYTES: u64 = 128 << 20;

/// The data that the store can address if all values have the least favorable size.
const STORE_BYTES_MAX: u64 = 64 << 30;

/// The highest expected rate of memory growth. Memory usage is sampled often enough that, even at
/// this rate, usage cannot pass the threshold for rejecting writes before the next sample is due.
const GROWTH_BYTES_PER_MS: u64 = 1 << 20;
const INTERVAL_MIN: Duration = Duration::from_millis(50);
const INTERVAL_MAX: Duration = Duration::from_secs(1);

/// The number of samples, about two seconds' worth, that the allocator gets to return the memory of
/// evicted values to the kernel.
const RELEASE_SAMPLES: u32 = 40;

/// One memory limit, and the member's usage under it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Sample {
    /// The kind of limit, such as `cgroup` or `RLIMIT_AS`, for log lines.
    pub(super) source: &'static str,
    pub(super) limit_bytes: u64,
    /// The memory that counts toward the limit but does not hold the member's data. For a cgroup
    /// limit, this is the memory of other processes and of tmpfs files. For an rlimit, it is the
    /// memory of the thread stacks.
    pub(super) overhead_bytes: u64,
    pub(super) used_bytes: u64,
    /// The part of `used_bytes` that holds values, which a checkpoint and eviction can release.
    pub(super) cached_bytes: u64,
}

impl Sample {
    /// Treats the store's capacity as one more limit, once half of it is used.
    pub(super) fn of_store(data_bytes: u64) -> Option<Self> {
        (data_bytes > STORE_BYTES_MAX / 2).then_some(Self {
            source: "maximum data size",
            limit_bytes: STORE_BYTES_MAX,
            overhead_bytes: 0,
            used_bytes: data_bytes,
            cached_bytes: 0,
        })
    }

    /// The usage at which writes are rejected. The memory above it is headroom for reads,
    /// checkpoints and requests in flight.
    pub(super) fn threshold_bytes(&self) -> u64 {
        self.capacity_bytes() - self.headroom_bytes()
    }

    /// The memory usage at which writes are always rejected. Between `threshold_bytes` and this
    /// ceiling, writes are allowed only if the stored data has shrunk since the member last
    /// rejected writes.
    fn ceiling_bytes(&self) -> u64 {
        self.threshold_bytes() + self.headroom_bytes() / 4
    }

    fn capacity_bytes(&self) -> u64 {
        self.limit_bytes.saturating_sub(self.overhead_bytes)
    }

    fn headroom_bytes(&self) -> u64 {
        let capacity = self.capacity_bytes();
        (capacity / 4).max(HEADROOM_BYTES_MIN).min(capacity / 2)
    }

    /// Sets aside enough memory to delete `keys` keys. Deleting needs memory, because it adds a
    /// tombstone for each key, and no memory is freed until a later compaction.
    ///
    /// A tombstone holds a copy of its key. `key_bytes` may overestimate their average length, but
    /// the copies cannot need more than is in use already.
    pub(super) fn reserving_tombstones(mut self, keys: u64, key_bytes: u64) -> Self {
        let copies = (keys * key_bytes).min(self.used_bytes);
        self.overhead_bytes += copies.max(keys * TOMBSTONE_BYTES);
        self
    }

    /// Returns the sample that has the fewest bytes left until `threshold_bytes`, where the member
    /// starts to reject writes. Each sample describes the usage under one memory limit. A sample
    /// that is already above its threshold has a negative number of bytes left.
    pub(super) fn tightest(samples: impl IntoIterator<Item = Self>) -> Option<Self> {
        let slack = |it: &Self| i128::from(it.threshold_bytes()) - i128::from(it.used_bytes);
        samples.into_iter().min_by_key(slack)
    }

    /// Returns the memory that is left for the value cache, which now holds `cached_bytes`.
    pub(super) fn cache_space_bytes(&self, cached_bytes: u64) -> u64 {
        let other_bytes = self.used_bytes.saturating_sub(cached_bytes);
        self.threshold_bytes()
            .saturating_sub(other_bytes + EVICTION_MARGIN_BYTES)
    }
}

/// Decides whether to reject writes for lack of memory. The decision uses hysteresis, so that the
/// NOSPACE alarm is not raised and cleared in quick succession.
#[derive(Debug, Default)]
pub(super) struct Policy {
    is_full: bool,
    /// The largest size of the stored data during the most recent period in which writes were
    /// rejected for lack of memory. It is reset to `None` once memory usage falls well below the
    /// threshold for rejecting writes.
    full_data_bytes: Option<u64>,
    pressure: MemoryPressure,
    /// The samples until memory that is still in use no longer counts as recently evicted.
    release_samples: u32,
}

impl Policy {
    /// Decides from a memory usage `sample` whether writes must be rejected, and returns the time
    /// until the next sample is due. `sample` is `None` if there is no memory limit. `data_bytes`
    /// is the size of the data, as counted toward the storage quota.
    pub(super) fn observe(&mut self, sample: Option<Sample>, data_bytes: u64) -> Duration {
        let Some(sample) = sample else {
            *self = Self::default();
            return INTERVAL_MAX;
        };
        let was_full = self.is_full;
        let with_hysteresis = |bytes: u64| if was_full { bytes - bytes / 16 } else { bytes };
        let threshold = sample.threshold_bytes();
        // Memory usage can stay high even after a compaction has shrunk the data. The freed memory
        // is fragmented. Also, the newest tombstones remain until a later revision is compacted,
        // and creating that revision takes a write.
        //
        // So if the data has shrunk since writes were last rejected, allow writes until usage
        // reaches `ceiling_bytes`, which is above the normal threshold.
        let has_shrunk = self
            .full_data_bytes
            .is_some_and(|full| data_bytes < with_hysteresis(full));
        let allowed = match has_shrunk {
            true => sample.ceiling_bytes(),
            false => with_hysteresis(threshold),
        };
        // The values get a minimum share, or every few writes would need a checkpoint.
        let releasable = sample.cached_bytes.saturating_sub(threshold / 16);
        let is_releasable = releasable > 0 && sample.used_bytes >= threshold;
        let is_exhausted = sample.used_bytes.saturating_sub(releasable) >= allowed;
        self.release_samples = match is_releasable && !is_exhausted {
            true => RELEASE_SAMPLES,
            false => self.release_samples.saturating_sub(1),
        };
        self.is_full = is_exhausted && (was_full || self.release_samples == 0);
        self.pressure = if self.is_full {
            MemoryPressure::Exhausted
        } else if is_exhausted || is_releasable && sample.used_bytes >= sample.ceiling_bytes() {
            MemoryPressure::Critical
        } else if is_releasable {
            MemoryPressure::Releasable
        } else {
            MemoryPressure::None
        };
        if self.is_full {
            let before = self.full_data_bytes.filter(|_| was_full);
            self.full_data_bytes = before.max(Some(data_bytes));
        } else if sample.used_bytes < threshold - threshold / 16 {
            self.full_data_bytes = None;
            self.release_samples = 0;
        }
        let slack = threshold.saturating_sub(sample.used_bytes);
        Duration::from_millis(slack / GROWTH_BYTES_PER_MS).clamp(INTERVAL_MIN, INTERVAL_MAX)
    }

    pub(super) fn pressure(&self) -> MemoryPressure {
        self.pressure
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn sample(limit: u64, overhead: u64, used: u64) -> Sample {
        Sample {
            source: "test",
            limit_bytes: limit * MIB,
            overhead_bytes: overhead * MIB,
            used_bytes: used * MIB,
            cached_bytes: 0,
        }
    }

    #[test]
    fn the_threshold_leaves_headroom_under_any_limit() {
        let threshold = |limit, overhead| sample(limit, overhead, 0).threshold_bytes() / MIB;
        assert_eq!(threshold(1000, 0), 750);
        assert_eq!(threshold(1000, 200), 600);
        assert_eq!(threshold(128, 0), 80);
        assert_eq!(threshold(64, 0), 32);
        assert_eq!(threshold(64, 100), 0);
    }

    #[test]
    fn writes_stop_at_the_threshold_and_resume_well_below_it() {
        let mut policy = Policy::default();
        let states = [749, 750, 740, 700, 740, 2000].map(|used| {
            policy.observe(Some(sample(1000, 0, used)), 500);
            policy.is_full
        });
        assert_eq!(states, [false, true, true, false, false, true]);
        policy.observe(None, 500);
        assert!(!policy.is_full, "the limit was lifted");
    }

    #[test]
    fn writes_resume_up_to_a_ceiling_if_the_data_shrinks_but_usage_does_not() {
        let mut policy = Policy::default();
        let mut is_full = |used, data_bytes| {
            policy.observe(Some(sample(1000, 0, used)), data_bytes);
            policy.is_full
        };
        assert!(is_full(760, 500));
        assert!(is_full(760, 490), "too little was freed");
        assert!(!is_full(760, 300));
        assert!(!is_full(770, 499));
        assert!(is_full(770, 500), "the freed space is used up");
        assert!(!is_full(770, 300));
        assert!(is_full(820, 310), "over the ceiling");
        assert!(
            is_full(800, 310),
            "no data was freed since the ceiling was reached"
        );
    }

    #[test]
    fn writes_stop_before_the_store_is_full() {
        let mut policy = Policy::default();
        let states = [1, 47, 48, 40].map(|gibibytes| {
            policy.observe(Sample::of_store(gibibytes << 30), gibibytes << 30);
            policy.is_full
        });
        assert_eq!(states, [false, false, true, false]);
    }

    #[test]
    fn many_small_keys_lower_the_threshold() {
        let threshold = |keys| {
            sample(1000, 0, 0)
                .reserving_tombstones(keys, 0)
                .threshold_bytes()
                / MIB
        };
        assert_eq!([0, 5 << 20].map(threshold), [750, 510]);
    }

    #[test]
    fn long_keys_reserve_their_own_size() {
        let reserved = |key_bytes| {
            sample(1000, 0, 300)
                .reserving_tombstones(MIB, key_bytes)
                .overhead_bytes
                / MIB
        };
        assert_eq!([10, 200, 900].map(reserved), [64, 200, 300]);
    }

    #[test]
    fn sampling_speeds_up_near_the_threshold() {
        let interval = |used| Policy::default().observe(Some(sample(4000, 0, used)), 0);
        assert_eq!(
            [0, 2800, 3000].map(|used| interval(used).as_millis()),
            [1000, 200, 50]
        );
    }

    #[test]
    fn the_tightest_limit_is_not_always_the_lowest() {
        let (low, crowded) = (sample(1000, 0, 100), sample(8000, 7800, 100));
        assert_eq!(Sample::tightest([low, crowded]), Some(crowded));
    }

    #[test]
    fn the_cache_gets_what_other_usage_leaves() {
        let space = |used| sample(1000, 0, used).cache_space_bytes(100 * MIB) / MIB;
        assert_eq!([122, 700, 749].map(space), [600, 22, 0]);
    }

    #[test]
    fn values_that_can_be_evicted_are_released_before_writes_are_rejected() {
        let mut policy = Policy::default();
        let mut observe = |used, cached| {
            let cached_bytes = cached * MIB;
            policy.observe(
                Some(Sample {
                    cached_bytes,
                    ..sample(1000, 0, used)
                }),
                500,
            );
            policy.pressure()
        };
        assert_eq!(observe(700, 200), MemoryPressure::None);
        assert_eq!(observe(760, 200), MemoryPressure::Releasable);
        assert_eq!(observe(820, 200), MemoryPressure::Critical);
        let after_eviction: Vec<_> = (0..100).map(|_| observe(820, 0)).collect();
        assert_eq!(after_eviction[0], MemoryPressure::Critical);
        assert_eq!(after_eviction[99], MemoryPressure::Exhausted);
        assert_eq!(observe(600, 0), MemoryPressure::None);
        assert_eq!(observe(760, 10), MemoryPressure::Exhausted);
    }
}
