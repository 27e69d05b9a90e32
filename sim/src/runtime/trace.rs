//! The trace of a run: a rolling 128-bit hash of all events and, optionally, a human-readable line
//! per event.
//!
//! Two runs of the same seed must have the same hash. If the hashes differ, comparing the printed
//! lines shows the first event that differs.

use std::fmt;
use std::io::Write as _;

use quorate_sim_search::output::printable;

use crate::runtime::random::mix;
use crate::runtime::record;

/// The legend and column headings that precede a printed trace.
pub const LEGEND: &str = "\
Trace columns: simulated time, event number, member, event, details.
  step            The member processes the inputs that it has received. Details: its Raft state afterward.
  sends to        A Raft message. `(dropped)` and `(duplicated)` show what the network will do with it.
  request from    A client request. `checker` is the client that tests the cluster after all faults have healed.
  fault starts    The number in the details is that of the fault in the schedule above.
    seconds   event  at   what                    details";

/// Formats the member, event and details columns of a trace line.
pub fn line(member: &str, event: impl fmt::Display, details: impl fmt::Display) -> String {
    // Convert to a `String` first, because most `Display` implementations ignore the column width.
    let event = event.to_string();
    format!("{member:<4} {event:<23} {details}")
}

/// The trace of one run. It keeps a rolling hash of all events, so that two runs can be compared to
/// verify determinism. It can also produce one line of text per event.
#[derive(Debug)]
pub struct Trace {
    hash: u128,
    /// The number of events so far.
    events: u64,
    /// Whether each event is printed to stdout.
    verbose: bool,
    /// Whether each event's line is also saved in the run's [`record::Record`], the in-memory event
    /// log from which reports are built.
    recorded: bool,
}

/// The hash of all events in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceHash(pub u128);

impl fmt::Display for TraceHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl Trace {
    /// Creates an empty trace. A verbose trace prints each event to stdout.
    pub fn new(verbose: bool) -> Self {
        Self {
            hash: 0x6a09_e667_f3bc_c908_b2fb_1366_ea95_7d3e,
            events: 0,
            verbose,
            recorded: record::is_enabled(),
        }
    }

    /// Adds an event to the trace. The hash covers `time_ns`, `fields` and `bytes`, which together
    /// must describe the event completely. `line` formats the event, and is called only if the
    /// trace is printed or saved for a report.
    pub fn event<L: fmt::Display>(
        &mut self,
        time_ns: u64,
        fields: &[u64],
        bytes: &[u8],
        line: impl FnOnce() -> L,
    ) {
        self.events += 1;
        self.absorb(time_ns);
        for &word in fields {
            self.absorb(word);
        }
        self.absorb_bytes(bytes);
        if !self.verbose && !self.recorded {
            return;
        }
        let line = printable(&line().to_string());
        if self.recorded {
            record::add(|record| record.add_line(&line));
        }
        if self.verbose {
            let (seconds, micros) = (time_ns / 1_000_000_000, time_ns / 1000 % 1_000_000);
            // Ignore write errors, so that the run continues if a reader such as `head` closes the
            // pipe.
            let (mut stdout, event) = (std::io::stdout(), self.events);
            let _ = writeln!(stdout, "{seconds:4}.{micros:06} {event:>7}  {line}");
        }
    }

    /// Adds `bytes` to the hash as part of the current event.
    pub fn absorb_bytes(&mut self, bytes: &[u8]) {
        self.absorb(bytes.len() as u64);
        let (words, rest) = bytes.as_chunks::<8>();
        for word in words {
            self.absorb(u64::from_le_bytes(*word));
        }
        if !rest.is_empty() {
            let mut word = [0; 8];
            word[..rest.len()].copy_from_slice(rest);
            self.absorb(u64::from_le_bytes(word));
        }
    }

    /// Returns the hash of all events so far.
    pub fn hash(&self) -> TraceHash {
        TraceHash(self.hash)
    }

    /// Returns the number of events so far.
    pub fn events(&self) -> u64 {
        self.events
    }

    /// Returns whether each event is printed to stdout.
    pub fn is_verbose(&self) -> bool {
        self.verbose
    }

    /// Returns whether each event's line is also saved in the run's [`record::Record`], the
    /// in-memory event log from which reports are built.
    pub(crate) fn is_recorded(&self) -> bool {
        self.recorded
    }

    fn absorb(&mut self, word: u64) {
        const PRIME: u128 = 0x0000_0000_0100_0000_0000_0000_0000_013b;
        let mixed = (self.hash ^ u128::from(mix(word))).wrapping_mul(PRIME);
        self.hash = mixed ^ (mixed >> 67);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(events: &[(u64, &[u8])]) -> TraceHash {
        let mut trace = Trace::new(false);
        for (time, bytes) in events {
            trace.event(*time, &[1], bytes, || "");
        }
        trace.hash()
    }

    #[test]
    fn hash_depends_on_order_time_and_content() {
        let base = hash(&[(1, b"a"), (1, b"b")]);
        assert_eq!(base, hash(&[(1, b"a"), (1, b"b")]));
        assert_ne!(base, hash(&[(1, b"b"), (1, b"a")]));
        assert_ne!(base, hash(&[(1, b"a"), (2, b"b")]));
        assert_ne!(base, hash(&[(1, b"a"), (1, b"b\0")]));
        assert_ne!(base, hash(&[(1, b"ab")]));
    }
}
