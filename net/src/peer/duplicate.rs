//! Detects two processes that use the same member ID, which happens when a data directory is
//! copied. Such a duplicate breaks Raft's safety, because neither process knows what the other has
//! voted for or acknowledged.
//!
//! Each process picks a random process ID (not its OS PID) at startup and sends it to its peers.
//! After a normal restart, the old process ID never appears again. If an old process ID does
//! reappear, two processes must be running. The detector only reports the conflict; it does not
//! reject either process.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// The number of earlier process IDs to remember per member. Two or more processes can use the same
/// member ID by mistake, for example after a data directory is copied. This limit should exceed the
/// number of such processes that ever run at once.
const HISTORY_MAX: usize = 8;
/// Minimum time between reports, because duplicate processes reconnect continuously.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Detects two processes that use the same member ID. Each process identifies itself with a random
/// process ID (not its OS PID), and the detector remembers the IDs that it has seen.
#[derive(Debug, Default)]
pub(super) struct DuplicateDetector {
    current: Option<String>,
    /// The IDs of the processes that connected with this member ID before `current` did, oldest
    /// first. A process ID is chosen at random, and is not an OS PID.
    history: VecDeque<String>,
    last_report: Option<Instant>,
}

impl DuplicateDetector {
    /// Records that the process `process_id` has connected with the member ID that this detector
    /// tracks. Returns `true` if the caller should report that two processes use this member ID.
    /// That is the case if both conditions hold:
    ///
    /// - `process_id` had connected before, and a different process connected in between.
    /// - No duplicate was reported recently.
    pub(super) fn observe(&mut self, process_id: &str, now: Instant) -> bool {
        if self.current.as_deref() == Some(process_id) {
            return false;
        }
        let has_reappeared = self.history.iter().any(|past| past == process_id);
        self.history.retain(|past| past != process_id);
        self.history
            .extend(self.current.replace(process_id.to_owned()));
        if self.history.len() > HISTORY_MAX {
            self.history.pop_front();
        }
        let is_report_due = self
            .last_report
            .is_none_or(|last_report| now - last_report >= REPORT_INTERVAL);
        if has_reappeared && is_report_due {
            self.last_report = Some(now);
        }
        has_reappeared && is_report_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_processes_are_distinguished_from_restarts() {
        let mut detector = DuplicateDetector::default();
        let now = Instant::now();
        for process_id in ["a", "a", "b", "b", "c"] {
            assert!(
                !detector.observe(process_id, now),
                "{process_id} is not a duplicate"
            );
        }
        assert!(detector.observe("b", now), "b reappeared after c");
        assert!(!detector.observe("c", now), "reports are rate limited");
        assert!(
            detector.observe("b", now + REPORT_INTERVAL),
            "the report repeats after the interval"
        );
    }

    #[test]
    fn process_history_is_bounded() {
        let mut detector = DuplicateDetector::default();
        for number in 0..100 {
            assert!(!detector.observe(&number.to_string(), Instant::now()));
        }
        assert_eq!(detector.history.len(), HISTORY_MAX);
    }
}
