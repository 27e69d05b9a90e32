//! What attacks did to a server, and how it is printed.

use std::fmt;

use super::attacks::Tally;
use super::victims::Latencies;

/// The calls of well-behaved clients may take so many times as long during an attack.
const SLOWER_MAX: f64 = 2.0;

/// One attack, once.
pub(super) struct Round {
    pub(super) tally: Tally,
    pub(super) rest: Latencies,
    pub(super) attacked: Latencies,
    /// Before, at most, and a moment after the attack, in bytes.
    pub(super) memory: [u64; 3],
}

/// All rounds of one attack: medians, and the most memory.
pub(super) struct Row {
    attack: &'static str,
    tally: Tally,
    rest_ms: f64,
    attacked_ms: f64,
    failed: u64,
    calls: u64,
    memory: [u64; 3],
}

impl Row {
    pub(super) const TITLE: &str = "  server   attack                                connections   closed   \
                                    p99 ms idle/attack  ratio   failed/total   MB before/peak/after";

    pub(super) fn new(attack: &'static str, rounds: &[Round]) -> Self {
        let mut tally = Tally::default();
        for round in rounds {
            tally += round.tally;
        }
        let most = |at: usize| rounds.iter().map(|round| round.memory[at]).max();
        Self {
            attack,
            tally,
            rest_ms: median(rounds.iter().map(|round| round.rest.p99_ms())),
            attacked_ms: median(rounds.iter().map(|round| round.attacked.p99_ms())),
            failed: rounds.iter().map(|round| round.attacked.failed).sum(),
            calls: rounds.iter().map(|round| round.attacked.calls).sum(),
            memory: [0, 1, 2].map(|at| most(at).unwrap_or(0)),
        }
    }

    /// How many times as long calls take.
    fn slower(&self) -> f64 {
        self.attacked_ms / self.rest_ms
    }
}

impl fmt::Display for Row {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [before, most, after] = self.memory.map(|bytes| bytes >> 20);
        write!(
            out,
            "{:<38} {:>10} {:>8}   {:>8.1} {:>8.1} {:>7.1}   {:>5}/{:<6}   {before:>6} {most:>6} {after:>6}",
            self.attack,
            self.tally.made,
            self.tally.closed,
            self.rest_ms,
            self.attacked_ms,
            self.slower(),
            self.failed,
            self.calls,
        )
    }
}

/// All attacks on one server.
pub(super) struct Summary {
    server: String,
    attacks: usize,
    over: usize,
    rest_ms: f64,
    slowest: f64,
}

impl Summary {
    pub(super) fn new(server: &str, rows: &[Row]) -> Self {
        Self {
            server: server.to_owned(),
            attacks: rows.len(),
            over: rows.iter().filter(|row| row.slower() > SLOWER_MAX).count(),
            rest_ms: median(rows.iter().map(|row| row.rest_ms)),
            slowest: rows.iter().map(Row::slower).fold(0.0, f64::max),
        }
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "{}: p99 latency rose more than {SLOWER_MAX}x in {} of {} attacks (worst: {:.1}x); p99 without an \
             attack: {:.1} ms",
            self.server, self.over, self.attacks, self.slowest, self.rest_ms
        )
    }
}

/// Zero of nothing.
fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<_> = values.collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(0.0)
}
