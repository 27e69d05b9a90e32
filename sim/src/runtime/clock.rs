//! Simulated monotonic and wall clocks, with drift, suspension and jumps.
//!
//! The monotonic clock starts at a random value and runs slightly fast or slow. Its rate can
//! change, and it stops while the machine is suspended, but it never goes backward. The wall clock
//! can jump in either direction, so no replicated state or guarantee may depend on it.
//!
//! "True time" is the simulator's global virtual time, passed in as `now_ns`.

use std::ops::RangeInclusive;

use quorate_core::primitives::types::Time;

use crate::runtime::random::{Purpose, Stream};

/// The reading of an accurate wall clock at the start of a run.
const START_UNIX_MS: u64 = 1_700_000_000_000;
/// The maximum error of a wall clock at the start of a run.
const WALL_OFFSET_MS_MAX: u64 = 600_000;

/// The monotonic clock and the wall clock of one machine.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    /// `true_ns` and `local_ns` form a reference point. At simulation time `true_ns`, the monotonic
    /// clock showed `local_ns`. The clock has advanced at `rate` since then.
    true_ns: u64,
    local_ns: u64,
    /// Nanoseconds that the monotonic clock advances per million nanoseconds of simulation time.
    rate: u64,
    is_frozen: bool,
    /// The wall clock's current error. A positive value means that the clock is ahead.
    wall_offset_ms: i64,
    /// The value of `wall_offset_ms` at the start of the run.
    initial_wall_offset_ms: i64,
}

impl Clock {
    /// Creates the monotonic clock and the wall clock of machine `node`, with random offsets and a
    /// random drift. The drift is at most `rate_ppm_max` parts per million.
    pub fn sample(seed: u64, node: u64, rate_ppm_max: u64) -> Self {
        let mut stream = Stream::new(seed, Purpose::Clock, node);
        let local_ns = stream.below(1 << 50);
        let rate = 1_000_000 - rate_ppm_max + stream.between(0, 2 * rate_ppm_max);
        let wall = stream.between(0, 2 * WALL_OFFSET_MS_MAX) as i64;
        let wall_offset_ms = wall - WALL_OFFSET_MS_MAX as i64;
        Self {
            true_ns: 0,
            local_ns,
            rate,
            is_frozen: false,
            wall_offset_ms,
            initial_wall_offset_ms: wall_offset_ms,
        }
    }

    /// Returns the monotonic clock's reading at simulation time `now_ns`.
    pub fn read(&self, now_ns: u64) -> Time {
        if self.is_frozen {
            return Time(self.local_ns);
        }
        let elapsed_ns = now_ns - self.true_ns;
        // The product fits in 64 bits in typical runs. Use 128-bit arithmetic only on overflow.
        let local_ns = match elapsed_ns.checked_mul(self.rate) {
            Some(scaled) => scaled / 1_000_000,
            None => (u128::from(elapsed_ns) * u128::from(self.rate) / 1_000_000) as u64,
        };
        Time(self.local_ns + local_ns)
    }

    /// Returns the earliest simulation time at which this machine's monotonic clock reads `time`,
    /// assuming that the clock's rate does not change. Returns `None` if the clock never reaches
    /// `time`.
    pub fn when(&self, time: Time) -> Option<u64> {
        if time == Time::NEVER || self.is_frozen {
            return None;
        }
        let local_ns = time.0.saturating_sub(self.local_ns);
        let elapsed_ns = match local_ns.checked_mul(1_000_000) {
            Some(scaled) => scaled.div_ceil(self.rate),
            None => {
                let scaled = u128::from(local_ns) * 1_000_000;
                u64::try_from(scaled.div_ceil(u128::from(self.rate))).ok()?
            }
        };
        Some(self.true_ns + elapsed_ns)
    }

    /// Sets the monotonic clock's rate from `now_ns` on. A rate of 1,000,000 means no drift.
    pub(crate) fn set_rate(&mut self, now_ns: u64, rate: u64) {
        assert!(
            rate > 0,
            "the rate must be positive; use `freeze` to stop a clock"
        );
        self.rebase(now_ns);
        self.rate = rate;
    }

    /// Returns the monotonic clock's rate. A rate of 1,000,000 means no drift.
    pub fn rate(&self) -> u64 {
        self.rate
    }

    /// Returns whether the clock runs at one of the `rates`. It stays frozen across a restart.
    pub(crate) fn runs_within(&self, rates: RangeInclusive<u64>) -> bool {
        !self.is_frozen && rates.contains(&self.rate)
    }

    /// Stops the monotonic clock, as when the machine is suspended.
    pub fn freeze(&mut self, now_ns: u64) {
        self.rebase(now_ns);
        self.is_frozen = true;
    }

    /// Restarts a frozen monotonic clock from the reading at which it stopped.
    pub(crate) fn thaw(&mut self, now_ns: u64) {
        if self.is_frozen {
            self.true_ns = now_ns;
            self.is_frozen = false;
        }
    }

    /// Moves the wall clock forward, or backward if `by_ms` is negative.
    pub(crate) fn jump_wall(&mut self, by_ms: i64) {
        self.wall_offset_ms += by_ms;
    }

    /// Resets the wall clock to the time that it showed at the start of the run. This simulates
    /// rebooting a machine that has no battery-backed clock.
    pub(crate) fn reset_wall(&mut self, now_ns: u64) {
        self.wall_offset_ms = self.initial_wall_offset_ms - (now_ns / 1_000_000) as i64;
    }

    /// Returns the wall clock's reading, in milliseconds since the Unix epoch.
    pub fn unix_ms(&self, now_ns: u64) -> u64 {
        (START_UNIX_MS + now_ns / 1_000_000).saturating_add_signed(self.wall_offset_ms)
    }

    fn rebase(&mut self, now_ns: u64) {
        self.local_ns = self.read(now_ns).0;
        self.true_ns = now_ns;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn when_returns_the_first_instant_at_the_deadline() {
        for node in 0..50 {
            let clock = Clock::sample(1, node, 50_000);
            for delay in [1, 7, 1_000_003, 10_000_000_000] {
                let deadline = Time(clock.read(1_000_000).0 + delay);
                let when = clock.when(deadline).unwrap();
                assert!(clock.read(when) >= deadline);
                assert!(clock.read(when - 1) < deadline);
            }
        }
        assert_eq!(Clock::sample(1, 1, 0).when(Time::NEVER), None);
    }

    #[test]
    fn frozen_clock_resumes_from_the_same_reading() {
        let mut clock = Clock::sample(1, 1, 0);
        let frozen_at = clock.read(1000);
        clock.freeze(1000);
        assert_eq!(clock.read(5000), frozen_at);
        assert_eq!(clock.when(Time(frozen_at.0 + 1)), None);
        clock.thaw(6000);
        assert_eq!(clock.read(6007), Time(frozen_at.0 + 7));
        assert_eq!(clock.when(Time(frozen_at.0 + 7)), Some(6007));
    }

    #[test]
    fn rate_change_keeps_the_clock_monotonic() {
        let mut clock = Clock::sample(3, 1, 0);
        let before = clock.read(1_000_000);
        clock.set_rate(1_000_000, 500_000);
        assert_eq!(clock.read(1_000_000), before);
        assert_eq!(clock.read(3_000_000), Time(before.0 + 1_000_000));
    }

    #[test]
    fn only_the_wall_clock_jumps() {
        let mut clock = Clock::sample(3, 1, 0);
        let (monotonic, wall) = (clock.read(5), clock.unix_ms(5));
        clock.jump_wall(-3_600_000);
        assert_eq!(clock.read(5), monotonic);
        assert_eq!(clock.unix_ms(5), wall - 3_600_000);
        let later_ns = 77_000_000_000;
        clock.reset_wall(later_ns);
        assert_eq!(clock.unix_ms(later_ns), wall);
    }
}
