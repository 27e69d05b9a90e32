//! Aggregates and formats the results of attacks.

use std::fmt;

use super::attacks::ConnectionCounts;
use super::victims::Latencies;

/// The summary counts attacks that raise the well-behaved clients' p99 latency by more than this
/// factor.
const SLOWDOWN_MAX: f64 = 2.0;

/// The results of one round of an attack.
pub(super) struct Round {
    pub(super) counts: ConnectionCounts,
    pub(super) baseline: Latencies,
    pub(super) attacked: Latencies,
    /// The server's memory in bytes: before the attack, at its peak, and just after the attack.
    pub(super) memory: [u64; 3],
}

/// The results of all rounds of one attack: median p99 latencies, total counts, and maximum memory.
pub(super) struct Row {
    attack: &'static str,
    counts: ConnectionCounts,
    baseline_ms: f64,
    attacked_ms: f64,
    failed: u64,
    calls: u64,
    memory: [u64; 3],
}

impl Row {
    pub(super) const HEADER: &str = "  server   attack                                connections   closed   \
                                    p99 ms idle/attack  ratio   failed/total   MB before/peak/after";

    pub(super) fn new(attack: &'static str, rounds: &[Round]) -> Self {
        let mut counts = ConnectionCounts::default();
        for round in rounds {
            counts += round.counts;
        }
        let peak = |at: usize| rounds.iter().map(|round| round.memory[at]).max();
        Self {
            attack,
            counts,
            baseline_ms: median(rounds.iter().map(|round| round.baseline.p99_ms())),
            attacked_ms: median(rounds.iter().map(|round| round.attacked.p99_ms())),
            failed: rounds.iter().map(|round| round.attacked.failed).sum(),
            calls: rounds.iter().map(|round| round.attacked.calls).sum(),
            memory: [0, 1, 2].map(|at| peak(at).unwrap_or(0)),
        }
    }

    /// Returns the ratio of p99 latency under attack to p99 latency without it.
    fn slowdown(&self) -> f64 {
        self.attacked_ms / self.baseline_ms
    }
}

impl fmt::Display for Row {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [before, peak, after] = self.memory.map(|bytes| bytes >> 20);
        write!(
            out,
            "{:<38} {:>10} {:>8}   {:>8.1} {:>8.1} {:>7.1}   {:>5}/{:<6}   {before:>6} {peak:>6} {after:>6}",
            self.attack,
            self.counts.opened,
            self.counts.closed,
            self.baseline_ms,
            self.attacked_ms,
            self.slowdown(),
            self.failed,
            self.calls,
        )
    }
}

/// The summary of all attacks on one server.
pub(super) struct Summary {
    server: String,
    attacks: usize,
    over_limit: usize,
    baseline_ms: f64,
    worst_slowdown: f64,
}

impl Summary {
    pub(super) fn new(server: &str, rows: &[Row]) -> Self {
        Self {
            server: server.to_owned(),
            attacks: rows.len(),
            over_limit: rows
                .iter()
                .filter(|row| row.slowdown() > SLOWDOWN_MAX)
                .count(),
            baseline_ms: median(rows.iter().map(|row| row.baseline_ms)),
            worst_slowdown: rows.iter().map(Row::slowdown).fold(0.0, f64::max),
        }
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "{}: p99 latency rose more than {SLOWDOWN_MAX}x in {} of {} attacks (worst: {:.1}x); p99 without an \
             attack: {:.1} ms",
            self.server, self.over_limit, self.attacks, self.worst_slowdown, self.baseline_ms
        )
    }
}

/// Returns the median, or 0 if there are no values.
fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<_> = values.collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(0.0)
}
