//! How far long work is, on stderr: one line that changes on a terminal, and lines now and then elsewhere.

use std::io::{IsTerminal as _, Write as _, stderr};
use std::time::{Duration, Instant};

/// Work that is shorter says nothing.
const INITIAL_DELAY: Duration = Duration::from_secs(2);

/// How often it is told to a file.
const LINE_INTERVAL: Duration = Duration::from_secs(10);

/// How often it is told to a person.
const TERMINAL_INTERVAL: Duration = Duration::from_millis(200);

/// One piece of work, of which `total` is known.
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

/// What is counted.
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

    /// So much more is done.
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
        // It may be closed.
        let _ = write!(stderr(), "{prefix}{text}{suffix}");
    }

    fn text(&self, elapsed: Duration) -> String {
        let percent = (self.done * 100)
            .checked_div(self.total)
            .map_or(100, |percent| percent.min(99));
        let (done, total) = match self.unit {
            Unit::Bytes => (self.done >> 20, self.total >> 20),
            Unit::Entries => (self.done, self.total),
        };
        let unit = match self.unit {
            Unit::Bytes => "MiB",
            Unit::Entries => "entries",
        };
        let label = self.label;
        format!(
            "{label}: {percent} % ({done} of {total} {unit}), {} s",
            elapsed.as_secs()
        )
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
        let elapsed = Duration::from_secs(7);
        assert_eq!(progress.text(elapsed), "reading: 50 % (5 of 10 MiB), 7 s");
        progress = Progress::begin("applying", Unit::Entries, 0);
        assert_eq!(
            progress.text(elapsed),
            "applying: 100 % (0 of 0 entries), 7 s"
        );
    }
}
