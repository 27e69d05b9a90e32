//! Detects two processes that use the same member ID, which happens when a data directory is
//! copied.
//!
//! Each process picks a random ID at startup and sends it to its peers. After a restart, the old ID
//! never appears again, so an old ID that reappears means that two processes are running. This
//! breaks Raft's safety, because neither process knows what the other has voted for or
//! acknowledged. The detector only reports the conflict; it does not choose a process.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// Number of earlier process IDs to remember. More simultaneous copies of one member are not
/// expected.
const HISTORY_MAX: usize = 8;
/// Minimum time between reports, because duplicate processes reconnect continuously.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Tracks the process IDs that have connected as one member.
#[derive(Debug, Default)]
pub(super) struct DuplicateDetector {
    current: Option<String>,
    /// Earlier process IDs, oldest first.
    history: VecDeque<String>,
    last_report: Option<Instant>,
}

impl DuplicateDetector {
    /// Records that `process` connected as this member. Returns whether to report a duplicate: the
    /// process has reappeared after another one replaced it, and no report was made recently.
    pub(super) fn observe(&mut self, process: &str, now: Instant) -> bool {
        if self.current.as_deref() == Some(process) {
            return false;
        }
        let has_reappeared = self.history.iter().any(|past| past == process);
        self.history.retain(|past| past != process);
        self.history
            .extend(self.current.replace(process.to_owned()));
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
        for process in ["a", "a", "b", "b", "c"] {
            assert!(
                !detector.observe(process, now),
                "{process} is not a duplicate"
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
