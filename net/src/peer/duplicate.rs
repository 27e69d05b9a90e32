//! Which processes say that they are one member: a data directory that was copied makes two of it.
//!
//! Each start of a process draws a number, which it shows to its peers. A process that was restarted shows a new one,
//! and the old one is never seen again. Where an old one comes back after a new one, both processes live. Raft cannot
//! survive that: what one of them has promised the other does not know. Nothing is decided here about which is right.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// Processes that are remembered; a member is not copied more often at a time.
const HISTORY_MAX: usize = 8;
/// Both dial again and again: so often is it worth a line.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// The processes that have claimed to be one member.
#[derive(Debug, Default)]
pub(super) struct DuplicateDetector {
    current: Option<String>,
    /// Those before, the last one at the end.
    history: VecDeque<String>,
    last_report: Option<Instant>,
}

impl DuplicateDetector {
    /// A process claims to be the member. Whether that is to be reported: another one has claimed it since this one did.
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
                "{process} was started once"
            );
        }
        assert!(detector.observe("b", now), "c has not replaced it");
        assert!(!detector.observe("c", now), "that is known");
        assert!(detector.observe("b", now + REPORT_INTERVAL), "it goes on");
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
