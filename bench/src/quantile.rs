//! Latency percentiles.

use std::time::Duration;

/// Returns the nearest-rank `quantile` (0 to 1) of `times` in milliseconds, or 0 if `times` is
/// empty.
pub(crate) fn quantile_ms(times: impl Iterator<Item = Duration>, quantile: f64) -> f64 {
    let mut times: Vec<_> = times.collect();
    times.sort_unstable();
    let rank = (times.len() as f64 * quantile).ceil() as usize;
    let time = times.get(rank.saturating_sub(1));
    time.map_or(0.0, |time| time.as_secs_f64() * 1000.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantile_uses_the_nearest_rank() {
        let ms = Duration::from_millis;
        let hundred = || (1..=100).rev().map(ms);
        assert_eq!(quantile_ms(hundred(), 0.99), 99.0);
        assert_eq!(quantile_ms(hundred(), 0.999), 100.0);
        assert_eq!(quantile_ms(hundred(), 0.5), 50.0);
        assert_eq!(quantile_ms([ms(7)].into_iter(), 0.01), 7.0);
        assert_eq!(quantile_ms(std::iter::empty(), 0.99), 0.0);
    }
}
