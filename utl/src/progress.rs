//! How far long work is, on stderr: one line that changes on a terminal, and lines now and then elsewhere.

use std::io::{IsTerminal as _, Write as _, stderr};
use std::time::{Duration, Instant};

/// Work that is shorter says nothing.
const PATIENCE: Duration = Duration::from_secs(2);

/// How often it is told to a file.
const LINE_INTERVAL: Duration = Duration::from_secs(10);

/// How often it is told to a person.
const LOOK_INTERVAL: Duration = Duration::from_millis(200);

/// One piece of work, of which `total` is known.
#[derive(Debug)]
pub(crate) struct Progress {
    what: &'static str,
    unit: Unit,
    done: u64,
    total: u64,
    begun: Instant,
    next: Instant,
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
    pub(crate) fn begin(what: &'static str, unit: Unit, total: u64) -> Self {
        let begun = Instant::now();
        Self {
            what,
            unit,
            done: 0,
            total,
            begun,
            next: begun + PATIENCE,
            is_shown: false,
            is_terminal: stderr().is_terminal(),
        }
    }

    /// So much more is done.
    pub(crate) fn add(&mut self, more: u64) {
        self.done += more;
        let now = Instant::now();
        if now < self.next {
            return;
        }
        let (begin, end, interval) = if self.is_terminal {
            ("\r", "\x1b[K", LOOK_INTERVAL)
        } else {
            ("", "\n", LINE_INTERVAL)
        };
        self.next = now + interval;
        self.is_shown = true;
        let text = self.text(now.duration_since(self.begun));
        // It may be closed.
        let _ = write!(stderr(), "{begin}{text}{end}");
    }

    fn text(&self, passed: Duration) -> String {
        let share = (self.done * 100)
            .checked_div(self.total)
            .map_or(100, |share| share.min(99));
        let (done, total) = match self.unit {
            Unit::Bytes => (self.done >> 20, self.total >> 20),
            Unit::Entries => (self.done, self.total),
        };
        let unit = match self.unit {
            Unit::Bytes => "MiB",
            Unit::Entries => "entries",
        };
        let what = self.what;
        format!(
            "{what}: {share} % ({done} of {total} {unit}), {} s",
            passed.as_secs()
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
    fn a_line_says_how_far_it_is() {
        let mut progress = Progress::begin("reading", Unit::Bytes, 10 << 20);
        progress.done = 5 << 20;
        let passed = Duration::from_secs(7);
        assert_eq!(progress.text(passed), "reading: 50 % (5 of 10 MiB), 7 s");
        progress = Progress::begin("applying", Unit::Entries, 0);
        assert_eq!(
            progress.text(passed),
            "applying: 100 % (0 of 0 entries), 7 s"
        );
    }
}
