//! The Markdown report: the phases of each trial, and the largest size that each server held.

use quorate_etcd_cli::table::Table;

use super::figures::{Outcome, Phase, PhaseFigures};
use super::{chart, verdict};
use crate::benchmarks::output::{Chart, ReportRow};
use crate::stats::{Spread, format_number};

/// A column's title, and its cell for a phase.
type Column = (&'static str, fn(&PhaseFigures) -> String);

const COLUMNS: [Column; 13] = [
    ("seconds", |it| format!("{:.1}", it.seconds)),
    ("writes/s", |it| format!("{:.0}", writes_per_second(it))),
    ("failed", |it| it.traffic.failed_writes.to_string()),
    ("lost", |it| it.traffic.lost_watches.to_string()),
    ("p50 ms", |it| format_number(it.traffic.write_p50_ms)),
    ("p99 ms", |it| format_number(it.traffic.write_p99_ms)),
    ("max ms", |it| format_number(it.traffic.write_max_ms)),
    ("lag p99", |it| format_number(it.traffic.lag_p99_ms)),
    ("lag max", |it| format_number(it.traffic.lag_max_ms)),
    ("cores", |it| {
        format_number(it.member_cpu_seconds / it.seconds)
    }),
    ("client", |it| {
        format_number(it.client_cpu_seconds / it.seconds)
    }),
    ("peak MB", |it| {
        (it.peak_memory_bytes / 1_000_000).to_string()
    }),
    ("disk / payload", |it| {
        let members = it.write_amplification.iter().map(|it| format!("{it:.1}"));
        members.collect::<Vec<_>>().join(", ")
    }),
];

const LEGEND: &str = "\
`failed` counts writes, and `lost` watches. Watch lag is in milliseconds. `cores` is the CPU use of all members, and
`client` that of the Go client. `peak MB` is the anonymous memory of the largest member. `disk / payload` is the bytes
that each member wrote to disk per byte of keys and values.
";

impl ReportRow for Outcome {
    const CHART: Option<Chart<Self>> = Some(chart::draw);

    fn markdown(trials: &[Self]) -> String {
        let sections = trials.iter().map(|trial| {
            let table = Table::new(&trial.phases).left("phase", |it| it.phase.name());
            let table = COLUMNS
                .iter()
                .fold(table, |table, (title, cell)| table.right(title, cell));
            format!(
                "### {}\n\n{}\n{}\n\n",
                title(trial),
                table.markdown(),
                conclusion(trial)
            )
        });
        let sections: String = sections.collect();
        format!("{sections}{LEGEND}\n### Summary\n\n{}", summary(trials))
    }
}

pub(super) fn title(trial: &Outcome) -> String {
    format!(
        "{}, {} nodes, round {}",
        trial.server, trial.nodes, trial.round
    )
}

/// Returns the titles for [`phase_line`].
pub(super) fn phase_header() -> String {
    aligned_line("phase", COLUMNS.map(|(title, _)| title.to_owned()))
}

/// Formats a phase in columns of fixed width, for printing during a trial.
pub(super) fn phase_line(figures: &PhaseFigures) -> String {
    aligned_line(figures.phase.name(), COLUMNS.map(|(_, cell)| cell(figures)))
}

fn aligned_line(phase: &str, cells: [String; COLUMNS.len()]) -> String {
    let cells = cells.iter().zip(COLUMNS);
    let cells = cells.map(|(cell, (title, _))| format!("{cell:>0$}", title.len()));
    format!("{phase:<9} {}", cells.collect::<Vec<_>>().join("  "))
}

pub(super) fn conclusion(trial: &Outcome) -> String {
    let mut lines = vec![match &trial.failure {
        None => "Held.".to_owned(),
        Some(failure) => format!("Not held: {failure}."),
    }];
    lines.extend(
        trial
            .interruption
            .iter()
            .map(|it| format!("The trial ended early: {it}.")),
    );
    lines.extend(trial.omissions.iter().map(|it| format!("Note: {it}.")));
    let cpu_us = verdict::cpu_us_per_write(&[trial]);
    if cpu_us.is_finite() {
        lines.push(format!(
            "The members used {cpu_us:.0} µs of CPU time per write in the steady phases."
        ));
    }
    if let Some(overload) = trial.phases.iter().find(|it| it.phase == Phase::Overload) {
        let recovery = match trial.recovery_seconds {
            Some(seconds) => format!("recovered after {seconds:.0} s"),
            None => "did not recover".to_owned(),
        };
        let rate = writes_per_second(overload);
        lines.push(format!(
            "The cluster completed {rate:.0} writes/s under overload, and {recovery}."
        ));
    }
    lines.join("\n")
}

fn writes_per_second(figures: &PhaseFigures) -> f64 {
    figures.traffic.writes as f64 / figures.seconds
}

fn summary(trials: &[Outcome]) -> String {
    let mut servers = Vec::new();
    for trial in trials {
        if !servers.contains(&trial.server) {
            servers.push(trial.server.clone());
        }
    }
    Table::new(&servers)
        .left("server", String::clone)
        .right("largest size held: median (range)", |server| {
            let sizes = largest_held(trials, server);
            Spread::of(sizes.into_iter().map(|it| it as f64).collect()).text()
        })
        .right("by round", |server| {
            format!("{:?}", largest_held(trials, server))
        })
        .right("smallest size not held", |server| {
            let failed = trials
                .iter()
                .filter(|it| it.server == *server && it.failure.is_some());
            let smallest = failed.map(|it| it.nodes).min();
            smallest.map_or_else(|| "none tried".to_owned(), |it| it.to_string())
        })
        .markdown()
}

/// Returns the largest size that the server held in each round, or 0 if it held none.
fn largest_held(trials: &[Outcome], server: &str) -> Vec<u64> {
    let trials: Vec<_> = trials.iter().filter(|it| it.server == server).collect();
    let rounds = trials.chunk_by(|a, b| a.round == b.round);
    let largest = rounds.map(|round| {
        let held = round.iter().filter(|it| it.failure.is_none());
        held.map(|it| it.nodes).max().unwrap_or(0)
    });
    largest.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_has_the_largest_held_size_of_each_round() {
        let trials = [
            ("a", 1, 100, true),
            ("b", 1, 800, true),
            ("a", 1, 400, false),
            ("a", 1, 200, true),
            ("a", 2, 100, false),
        ];
        let trials = trials.map(|(server, round, nodes, is_held)| Outcome {
            server: server.to_owned(),
            round,
            nodes,
            failure: (!is_held).then(String::new),
            ..Outcome::default()
        });
        assert_eq!(largest_held(&trials, "a"), [200, 0]);
        assert!(summary(&trials).ends_with("| b | 800 | [800] | none tried |\n"));
    }
}
