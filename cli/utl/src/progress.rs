//! Reports the progress of long operations on stderr. A terminal gets a progress bar that is updated
//! in place; other outputs get periodic lines.

use std::io::{IsTerminal as _, Write as _, stderr};
use std::time::{Duration, Instant};

use quorate_core::maintenance::offline::RestoreObserver;

/// Operations that finish within this time print no progress.
const INITIAL_DELAY: Duration = Duration::from_secs(2);

/// The interval between progress lines when stderr is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(10);

/// The interval between updates when stderr is a terminal.
const TERMINAL_INTERVAL: Duration = Duration::from_millis(200);

/// The width of the bar, which keeps the longest line within 80 columns.
const BAR_COLUMNS: usize = 14;

/// A progress indicator for an operation whose total size is known.
#[derive(Debug)]
pub(crate) struct Progress {
    label: &'static str,
    unit: Unit,
    done: u64,
    total: u64,
    started: Instant,
    next_report: Instant,
    is_shown: bool,
    is_terminal: bool,
}

/// The unit in which progress is counted.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Unit {
    Bytes,
    Entries,
}

impl Progress {
    pub(crate) fn begin(label: &'static str, unit: Unit, total: u64) -> Self {
        let started = Instant::now();
        Self {
            label,
            unit,
            done: 0,
            total,
            started,
            next_report: started + INITIAL_DELAY,
            is_shown: false,
            is_terminal: stderr().is_terminal(),
        }
    }

    /// Advances the progress by `amount`, and prints it if an update is due.
    pub(crate) fn add(&mut self, amount: u64) {
        self.done += amount;
        let now = Instant::now();
        if now < self.next_report {
            return;
        }
        let (prefix, suffix, interval) = if self.is_terminal {
            ("\r", "\x1b[K", TERMINAL_INTERVAL)
        } else {
            ("", "\n", LINE_INTERVAL)
        };
        self.next_report = now + interval;
        self.is_shown = true;
        let text = self.text(now.duration_since(self.started));
        // Ignore errors, because stderr may be closed.
        let _ = write!(stderr(), "{prefix}{text}{suffix}");
    }

    fn text(&self, elapsed: Duration) -> String {
        let percent = (self.done * 100)
            .checked_div(self.total)
            .map_or(100, |percent| percent.min(99));
        let (done, total, unit) = match self.unit {
            Unit::Bytes => (self.done >> 20, self.total >> 20, "MiB"),
            Unit::Entries => (self.done, self.total, "entries"),
        };
        let label = self.label;
        let bar = match self.is_terminal {
            true => {
                let filled = "#".repeat(percent as usize * BAR_COLUMNS / 100);
                format!("[{filled:BAR_COLUMNS$}] ")
            }
            false => String::new(),
        };
        format!(
            "{label}: {bar}{percent} % ({done} of {total} {unit}), {} s",
            elapsed.as_secs()
        )
    }
}

impl RestoreObserver for Progress {
    fn on_read(&mut self, bytes: usize) {
        self.add(bytes as u64);
    }

    fn may_end(&mut self) -> bool {
        true
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.is_shown && self.is_terminal {
            let _ = write!(stderr(), "\r\x1b[K");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_shows_percentage_and_elapsed_time() {
        let mut progress = Progress::begin("reading", Unit::Bytes, 10 << 20);
        progress.done = 5 << 20;
        progress.is_terminal = false;
        let elapsed = Duration::from_secs(7);
        assert_eq!(progress.text(elapsed), "reading: 50 % (5 of 10 MiB), 7 s");
        progress.is_terminal = true;
        assert_eq!(
            progress.text(elapsed),
            "reading: [#######       ] 50 % (5 of 10 MiB), 7 s"
        );
        progress = Progress::begin("applying", Unit::Entries, 0);
        progress.is_terminal = false;
        assert_eq!(
            progress.text(elapsed),
            "applying: 100 % (0 of 0 entries), 7 s"
        );
    }
}
