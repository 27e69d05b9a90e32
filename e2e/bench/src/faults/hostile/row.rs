//! Aggregates and formats the results of the abuse test, which sends several kinds of hostile
//! traffic (attacks) to a member.

use std::fmt;

use super::attacks::ConnectionCounts;
use super::victims::Measurement;
use crate::stats::median;

/// A slowdown factor. The final summary counts the attacks that raised the p99 latency of
/// well-behaved clients by more than this factor.
const SLOWDOWN_MAX: f64 = 2.0;
/// The p99 latency that an attack may add: half of its default duration. Starved requests would not
/// fail, because the attack ends before they time out.
const ADDED_LATENCY_MAX_MS: f64 = 1_000.0;
/// The memory that an attack may add: 128 MiB of unread requests for each of eight connections.
const ADDED_MEMORY_MAX_BYTES: u64 = 1 << 30;

/// The results of running an attack once. `baseline` is measured just before the attack, and
/// `attacked` during it.
pub(super) struct Round {
    pub(super) counts: ConnectionCounts,
    pub(super) baseline: Measurement,
    pub(super) attacked: Measurement,
    /// The server's memory in bytes: before the attack, at its peak, and just after the attack.
    pub(super) memory: [u64; 3],
}

/// One row of the results table, which combines all repetitions of one attack. It holds the median
/// of their p99 latencies, the sum of their connection and request counts, and the maximum of their
/// memory usage.
#[derive(Default)]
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
            calls: rounds.iter().map(|round| round.attacked.calls()).sum(),
            memory: [0, 1, 2].map(|at| peak(at).unwrap_or(0)),
        }
    }

    /// Returns the reason why this row fails the test, if it does.
    pub(super) fn violation(&self) -> Option<String> {
        let reason = if self.counts.opened == 0 {
            "the attacker opened no connection"
        } else if self.failed > 0 {
            "requests of well-behaved clients failed"
        } else if self.attacked_ms > self.baseline_ms + ADDED_LATENCY_MAX_MS {
            "well-behaved clients were starved"
        } else if self.memory[1] > self.memory[0] + ADDED_MEMORY_MAX_BYTES {
            "the member's memory grew beyond its bound"
        } else {
            return None;
        };
        Some(format!("{}: {reason}", self.attack))
    }

    /// Returns the p99 latency during the attack, divided by the baseline p99 latency.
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

/// Formats the summary of all attacks on one server.
pub(super) fn summary(server: &str, rows: &[Row]) -> String {
    let slowdowns = rows.iter().map(Row::slowdown);
    format!(
        "{server}: p99 latency rose more than {SLOWDOWN_MAX}x in {} of {} attacks (worst: {:.1}x); \
         p99 without an attack: {:.1} ms",
        slowdowns.clone().filter(|it| *it > SLOWDOWN_MAX).count(),
        rows.len(),
        slowdowns.fold(0.0, f64::max),
        median(rows.iter().map(|row| row.baseline_ms))
    )
}

#[test]
fn each_exceeded_bound_is_a_violation() {
    let fails = |change: fn(&mut Row)| {
        let mut row = Row::default();
        row.counts.opened = 1;
        change(&mut row);
        row.violation().is_some()
    };
    assert!(!fails(|row| row.attacked_ms = 999.0));
    assert!(fails(|row| row.attacked_ms = 1_001.0));
    assert!(fails(|row| row.counts.opened = 0));
    assert!(fails(|row| row.failed = 1));
    assert!(fails(|row| row.memory[1] = 2 << 30));
}
