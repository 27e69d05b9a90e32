//! The retry policy for S3 requests: capped exponential backoff with jitter.
//!
//! The policy only computes delays. The caller supplies the elapsed time and the random number, and
//! does the sleeping.

use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub(super) struct RetryPolicy {
    /// The maximum number of attempts, including the first.
    pub(super) attempts_max: u32,
    pub(super) backoff_first: Duration,
    pub(super) backoff_max: Duration,
    /// The time limit for starting a retry, measured from the first attempt. It bounds the total
    /// time when each attempt is slow, for example because it times out. Time in which an upload
    /// makes progress does not count, and an attempt counts for at most one response timeout.
    pub(super) elapsed_max: Duration,
}

impl Default for RetryPolicy {
    /// Returns a policy that backs off for 8 to 16 seconds in total: long enough to outlast a burst
    /// of throttling, and short enough to report a wrong endpoint promptly.
    fn default() -> Self {
        Self {
            attempts_max: 9,
            backoff_first: Duration::from_millis(100),
            backoff_max: Duration::from_secs(5),
            elapsed_max: Duration::from_secs(120),
        }
    }
}

impl RetryPolicy {
    /// Returns the delay before the next attempt, or `None` to give up. `failures` is the number of
    /// transient failures so far. `jitter` must be a uniformly random number in `0.0..=1.0`.
    ///
    /// The delay is between 50% and 100% of the exponential backoff. The lower bound keeps the
    /// attempts from being used up too quickly.
    pub(super) fn backoff(
        &self,
        failures: u32,
        elapsed: Duration,
        jitter: f64,
    ) -> Option<Duration> {
        let factor = 2_u32.saturating_pow(failures.saturating_sub(1));
        let ceiling = self.backoff_first.saturating_mul(factor);
        let half = ceiling.min(self.backoff_max) / 2;
        let delay = half + half.mul_f64(jitter);
        (failures < self.attempts_max && elapsed + delay <= self.elapsed_max).then_some(delay)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delays_ms(jitter: f64) -> Vec<u128> {
        let policy = RetryPolicy::default();
        let delays = (1..).map_while(|failures| policy.backoff(failures, Duration::ZERO, jitter));
        delays.map(|delay| delay.as_millis()).collect()
    }

    #[test]
    fn delays_double_up_to_the_cap_and_jitter_varies_half_of_each() {
        assert_eq!(delays_ms(1.0), [100, 200, 400, 800, 1600, 3200, 5000, 5000]);
        assert_eq!(delays_ms(0.0), [50, 100, 200, 400, 800, 1600, 2500, 2500]);
    }

    #[test]
    fn only_the_deadline_limits_unlimited_attempts() {
        let policy = RetryPolicy {
            attempts_max: u32::MAX,
            ..RetryPolicy::default()
        };
        let backoff = |elapsed| policy.backoff(1000, Duration::from_secs(elapsed), 1.0);
        assert_eq!(backoff(115), Some(policy.backoff_max));
        assert_eq!(backoff(116), None);
    }
}
