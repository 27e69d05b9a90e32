//! Latency histograms, percentiles and medians.

use std::iter::Sum;
use std::time::Duration;

use hdrhistogram::Histogram;

/// A histogram of latencies from a microsecond to a minute.
pub(crate) struct Latencies(Histogram<u64>);

impl Latencies {
    pub(crate) fn new() -> Self {
        Self(Histogram::new_with_bounds(1, 60_000_000, 3).expect("the bounds are valid"))
    }

    pub(crate) fn record(&mut self, latency: Duration) {
        self.0
            .saturating_record((latency.as_micros() as u64).max(1));
    }

    pub(crate) fn count(&self) -> u64 {
        self.0.len()
    }

    pub(crate) fn quantile_us(&self, quantile: f64) -> u64 {
        self.0.value_at_quantile(quantile)
    }

    pub(crate) fn quantile_ms(&self, quantile: f64) -> f64 {
        self.quantile_us(quantile) as f64 / 1000.0
    }
}

impl Sum for Latencies {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        parts.fold(Self::new(), |sum, part| Self(sum.0 + part.0))
    }
}

/// The median, minimum and maximum of one measurement across all rounds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Spread {
    median: f64,
    least: f64,
    most: f64,
}

impl Spread {
    pub(crate) fn of(mut rounds: Vec<f64>) -> Self {
        rounds.sort_by(f64::total_cmp);
        Self {
            median: rounds[rounds.len() / 2],
            least: rounds[0],
            most: rounds[rounds.len() - 1],
        }
    }

    pub(crate) fn text(self) -> String {
        let [median, least, most] = [self.median, self.least, self.most].map(format_number);
        match least == most {
            true => median,
            false => format!("{median} ({least} to {most})"),
        }
    }
}

/// Formats a value with about three significant digits.
pub(crate) fn format_number(value: f64) -> String {
    match value.abs() {
        100.0.. => format!("{value:.0}"),
        10.0.. => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

/// Returns the median, or 0 if there are no values.
pub(crate) fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut values: Vec<_> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(0.0)
}

/// Returns the nearest-rank `quantile` (0 to 1) of `times` in milliseconds, or 0 if `times` is
/// empty.
pub(crate) fn quantile_ms(times: impl IntoIterator<Item = Duration>, quantile: f64) -> f64 {
    let mut times: Vec<_> = times.into_iter().collect();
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
        assert_eq!(quantile_ms([ms(7)], 0.01), 7.0);
        assert_eq!(quantile_ms(std::iter::empty(), 0.99), 0.0);
    }
}
