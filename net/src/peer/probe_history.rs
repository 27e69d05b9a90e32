//! Summarizes the recent probes of one peer. A single probe can fail by chance, so it takes several
//! to tell a broken link from a lossy one.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_core::primitives::types::MemberId;

/// The number of probes in a minute.
const WINDOW: usize = 15;

/// A probe is late if it takes this much longer than the fastest one in the window. Linux
/// retransmits a lost packet after 200 ms at the earliest.
const LATENESS_MIN: Duration = Duration::from_millis(180);

/// The results of the probes of one peer in the last minute.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ProbeSummary {
    /// The probed peer.
    pub member: MemberId,
    /// The number of consecutive probes that could not use a new connection, or reached another
    /// server on one.
    pub connect_failures: u64,
    /// The cause of the last of those failures.
    pub connect_error: Option<String>,
    /// The number of probes that were late or timed out, excluding an outage and those before it.
    pub late: u64,
    /// The minimum number of seconds by which the peer's clock is ahead, or negative if it is
    /// behind. `None` if the last probe failed.
    pub clock_offset_seconds: Option<f64>,
}

impl ProbeSummary {
    /// This many consecutive failures are an outage, and not packet loss.
    pub const OUTAGE_FAILURES: u64 = 3;
}

#[derive(Debug, Default)]
pub(super) struct ProbeHistory {
    /// The duration of each probe, newest first. `None` is a failure that took no time.
    durations: VecDeque<Option<Duration>>,
    connect_failures: u64,
    connect_error: Option<String>,
    clock_offset_seconds: Option<f64>,
}

impl ProbeHistory {
    /// `connect_error` is the reason why the probe's new connection failed, if it did.
    pub(super) fn record(
        &mut self,
        duration: Duration,
        connect_error: Option<String>,
        clock_offset_seconds: Option<f64>,
    ) {
        // A refusal, as from a peer that restarts, says nothing about lost packets.
        let is_refused = connect_error.is_some() && duration < LATENESS_MIN;
        self.durations.truncate(WINDOW - 1);
        self.durations.push_front((!is_refused).then_some(duration));
        self.connect_failures = match connect_error {
            None => 0,
            Some(_) => self.connect_failures + 1,
        };
        self.connect_error = connect_error;
        self.clock_offset_seconds = clock_offset_seconds;
        if self.connect_failures >= ProbeSummary::OUTAGE_FAILURES {
            self.durations.clear();
        }
    }

    pub(super) fn summary(&self, member: MemberId) -> ProbeSummary {
        let fastest = self.durations.iter().flatten().min();
        let limit = fastest.copied().unwrap_or_default() + LATENESS_MIN;
        let is_late = |duration: &&Option<Duration>| duration.is_some_and(|it| it >= limit);
        ProbeSummary {
            member,
            connect_failures: self.connect_failures,
            connect_error: self.connect_error.clone(),
            late: self.durations.iter().filter(is_late).count() as u64,
            clock_offset_seconds: self.clock_offset_seconds,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REFUSED: u64 = 0;
    const FAILED: u64 = 4000;

    /// Returns the late probes and the consecutive failures after probes of these milliseconds.
    fn counts(probes: &[u64]) -> (u64, u64) {
        let mut history = ProbeHistory::default();
        for &milliseconds in probes {
            let has_failed = [REFUSED, FAILED].contains(&milliseconds);
            let error = has_failed.then(|| "failed".to_owned());
            history.record(Duration::from_millis(milliseconds), error, None);
        }
        let summary = history.summary(MemberId(1));
        (summary.late, summary.connect_failures)
    }

    #[test]
    fn retransmissions_are_late_but_a_long_distance_is_not() {
        assert_eq!(counts(&[1, 205, 2, FAILED, 1003]), (3, 0));
        assert_eq!(counts(&[600, 640, 700, 610]), (0, 0));
    }

    #[test]
    fn a_late_probe_counts_for_a_minute() {
        let followed_by = |fast| counts(&[vec![300], vec![1; fast]].concat()).0;
        assert_eq!([WINDOW - 1, WINDOW].map(followed_by), [1, 0]);
    }

    #[test]
    fn short_restarts_are_not_packet_loss() {
        assert_eq!(counts(&[1, REFUSED, REFUSED, 1, REFUSED, REFUSED]), (0, 2));
    }

    #[test]
    fn an_outage_is_not_packet_loss() {
        assert_eq!(counts(&[1, FAILED, FAILED, FAILED, FAILED]), (0, 4));
        assert_eq!(counts(&[1, FAILED, FAILED, FAILED, FAILED, 1]), (0, 0));
    }
}
