//! Decides when a stream that requires a leader has been without one for too long.

use std::time::Duration;

/// The state of one stream. The driver calls [`Self::check`] one election timeout after the stream
/// has opened, and again after each delay that it returns.
#[derive(Clone, Copy, Debug)]
pub struct LeaderWatch {
    election: Duration,
    early_elections: u64,
    misses: u32,
}

impl LeaderWatch {
    /// A stream ends when this many checks in a row have found no leader, as in etcd.
    pub const ELECTIONS: u32 = 3;

    /// Starts to watch, given the member's current count of early elections.
    pub fn new(election: Duration, early_elections: u64) -> Self {
        Self {
            election,
            early_elections,
            misses: 0,
        }
    }

    /// Returns the delay until the next check, or `None` if the stream must end.
    pub fn check(&mut self, has_leader: bool, early_elections: u64) -> Option<Duration> {
        let before = std::mem::replace(&mut self.early_elections, early_elections);
        if has_leader {
            self.misses = 0;
            return Some(self.election);
        }
        self.misses += 1;
        if self.misses == 1 && before != early_elections {
            // etcd keeps a dead leader for one to two election timeouts.
            return Some(self.election + self.election * 3 / 2);
        }
        (self.misses < Self::ELECTIONS).then_some(self.election)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the delays in milliseconds, for checks that each find a leader or not.
    fn delays<const N: usize>(checks: [(bool, u64); N]) -> [Option<u128>; N] {
        let mut watch = LeaderWatch::new(Duration::from_secs(1), 0);
        checks.map(|(has_leader, early)| Some(watch.check(has_leader, early)?.as_millis()))
    }

    #[test]
    fn a_stream_ends_after_three_checks_in_a_row_without_a_leader() {
        let (found, missed) = ((true, 0), (false, 0));
        let seen = delays([missed, missed, found, missed, missed, missed]);
        assert_eq!(seen[..5], [Some(1000); 5]);
        assert_eq!(seen[5], None);
    }

    #[test]
    fn an_early_election_does_not_end_a_stream_sooner_than_on_etcd() {
        assert_eq!(delays([(false, 1); 3]), [Some(2500), Some(1000), None]);
    }
}
