//! Summarizes the runs as a table and a chart, and checks the claims about them.

use std::fmt::{self, Write as _};
use std::path::Path;
use std::time::Duration;

use serde::Serialize;

use quorate_etcd_cli::table::Table;

use super::preset::Preset;
use crate::benchmarks::claims::Claim;
use crate::benchmarks::output::{Chart, ChartResult, ReportRow};
use crate::stats::median;

pub(super) const OURS: &str = "Quorate";
pub(super) const ETCD: &str = "etcd";
const LATENCY_MAX: Duration = Duration::from_millis(100);

/// The faults that Quorate claims to work around.
const CLAIMED_FAULTS: [Preset; 3] = [
    Preset::LeaderDiskHung,
    Preset::FollowerDiskHung,
    Preset::OneLinkCut,
];

/// The outcome of one request. Times are measured from the start of the fault.
pub(super) struct Sample {
    pub(super) is_put: bool,
    pub(super) due: Duration,
    pub(super) finished: Duration,
    /// The Raft term of the response, or `None` if the request failed.
    pub(super) term: Option<u64>,
}

/// The result of one run.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Figures {
    requests: u64,
    failed: u64,
    /// The requests that failed or exceeded [`LATENCY_MAX`].
    bad: u64,
    /// The longest time without an acknowledged put.
    write_gap_ms: u64,
    /// The increase of the Raft term, which is an upper bound on the number of leader changes.
    pub(super) new_terms: u64,
}

impl Figures {
    pub(super) fn new(samples: &[Sample], duration: Duration, first_term: u64) -> Self {
        let count = |test: fn(&&Sample) -> bool| samples.iter().filter(test).count() as u64;
        let puts = samples.iter().filter(|it| it.is_put && it.term.is_some());
        let mut times: Vec<_> = puts.map(|it| it.finished.min(duration)).collect();
        times.extend([Duration::ZERO, duration]);
        times.sort();
        let gap = times.windows(2).map(|pair| pair[1] - pair[0]).max();
        let terms = samples.iter().filter_map(|it| it.term);
        Self {
            requests: samples.len() as u64,
            failed: count(|it| it.term.is_none()),
            bad: count(|it| it.term.is_none() || it.finished > it.due + LATENCY_MAX),
            write_gap_ms: gap.unwrap_or_default().as_millis() as u64,
            new_terms: terms.fold(first_term, u64::max) - first_term,
        }
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "{} failed and {} bad of {}, write gap {} ms, term +{}",
            self.failed, self.bad, self.requests, self.write_gap_ms, self.new_terms
        )
    }
}

/// All runs of one server under one fault. The rows of a fault are adjacent.
#[derive(Serialize)]
pub(super) struct Row {
    pub(super) fault: &'static str,
    pub(super) server: &'static str,
    pub(super) runs: Vec<Figures>,
}

impl Row {
    fn median(&self, figure: fn(&Figures) -> u64) -> f64 {
        median(self.runs.iter().map(|run| figure(run) as f64))
    }
}

impl ReportRow for Row {
    const CHART: Option<Chart<Self>> = Some(chart);

    /// Formats one line per fault, with three columns for each server.
    fn markdown(rows: &[Self]) -> String {
        let faults: Vec<&[Row]> = rows.chunk_by(|a, b| a.fault == b.fault).collect();
        let mut table = Table::new(&faults).left("Fault", |rows| rows[0].fault);
        for (index, Row { server, .. }) in faults[0].iter().enumerate() {
            table = table
                .right(&format!("{server}: failed / bad"), |rows| {
                    let failed = rows[index].median(|it| it.failed);
                    let bad = rows[index].median(|it| it.bad);
                    format!("{failed} / {bad}")
                })
                .right("Write gap, ms", |rows| {
                    rows[index].median(|it| it.write_gap_ms)
                })
                .right("New terms", |rows| rows[index].median(|it| it.new_terms));
        }
        format!(
            "{}\nA bad request failed or took over {LATENCY_MAX:?}. Figures are medians.\n",
            table.markdown()
        )
    }
}

/// Checks that each of the [`CLAIMED_FAULTS`] fails less than half as many requests as on etcd.
///
/// A hung disk normally fails none. A cut link fails requests for a few seconds, but on etcd for
/// the whole run, so a longer run widens the margin.
pub(super) fn claims(rows: &[Row]) -> Vec<Claim> {
    let mut claims = Vec::new();
    for fault in CLAIMED_FAULTS.map(Preset::title) {
        let failed = |server| {
            let row = rows
                .iter()
                .find(|it| it.fault == fault && it.server == server)?;
            Some(row.median(|it| it.failed))
        };
        if let (Some(ours), Some(etcd)) = (failed(OURS), failed(ETCD)) {
            claims.push(Claim {
                text: format!(
                    "{fault}: failed requests must be below half of etcd's: Quorate {ours}, \
                     etcd {etcd}"
                ),
                holds: ours < etcd / 2.0,
            });
        }
    }
    claims
}

/// Draws the share of bad requests.
fn chart(rows: &[Row], path: &Path) -> ChartResult {
    let bars = rows.iter().map(|row| {
        let share = row.median(|it| it.bad) / row.median(|it| it.requests);
        Bar {
            group: row.fault,
            server: row.server,
            share,
            label: format!("{:.1} %", 100.0 * share),
        }
    });
    let title = "Requests that fail or take over 100 ms after a fault (lower is better)";
    draw_bars(title, &bars.collect::<Vec<_>>(), path)
}

/// One horizontal bar. The bars of a group are adjacent.
pub(super) struct Bar<'a> {
    pub(super) group: &'a str,
    pub(super) server: &'static str,
    /// The length, from 0 to 1.
    pub(super) share: f64,
    pub(super) label: String,
}

pub(super) fn draw_bars(title: &str, bars: &[Bar<'_>], path: &Path) -> ChartResult {
    const BAR_LEFT: f64 = 240.0;
    const BAR_WIDTH_MAX: f64 = 370.0;
    let (mut body, mut y) = (String::new(), 34);
    for group in bars.chunk_by(|a, b| a.group == b.group) {
        let (middle, name) = (y + 7 * group.len() + 4, group[0].group);
        writeln!(body, r#"<text x="12" y="{middle}">{name}</text>"#)?;
        for bar @ Bar { server, label, .. } in group {
            let width = (bar.share * BAR_WIDTH_MAX).round().max(1.0);
            let color = if *server == OURS {
                "#2563eb"
            } else {
                "#9ca3af"
            };
            let (x, baseline) = (BAR_LEFT + width + 6.0, y + 10);
            writeln!(
                body,
                r#"<rect x="{BAR_LEFT}" y="{y}" width="{width}" height="12" fill="{color}"/>
<text x="{x}" y="{baseline}" font-size="11">{server}: {label}</text>"#
            )?;
            y += 14;
        }
        y += 8;
    }
    let svg = format!(
        r##"<svg xmlns="http://www.w3.org/2000/svg" width="720" height="{y}" viewBox="0 0 720 {y}"
 font-family="sans-serif" font-size="13" fill="#1f2328">
<rect width="720" height="{y}" rx="6" fill="#fff"/>
<text x="12" y="20" fill="#59636e">{title}</text>
{body}</svg>
"##
    );
    Ok(std::fs::write(path, svg)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(fault: Preset, ours_failed: u64, etcd_failed: u64) -> [Row; 2] {
        [(OURS, ours_failed), (ETCD, etcd_failed)].map(|(server, failed)| Row {
            fault: fault.title(),
            server,
            runs: vec![Figures {
                requests: 1600,
                failed,
                bad: failed,
                write_gap_ms: 0,
                new_terms: 0,
            }],
        })
    }

    #[test]
    fn claim_fails_at_half_of_the_failed_requests_on_etcd() {
        let holds = |ours, etcd| claims(&rows(Preset::OneLinkCut, ours, etcd))[0].holds;
        assert!(holds(198, 534));
        assert!(!holds(267, 534));
        assert!(!holds(0, 0), "the fault had no effect");
    }

    #[test]
    fn frozen_leader_has_no_claim() {
        assert!(claims(&rows(Preset::LeaderFrozen, 534, 621)).is_empty());
    }

    #[test]
    fn table_has_one_line_per_fault() {
        let text = Row::markdown(&rows(Preset::LeaderKilled, 0, 119));
        let expected = "| Leader killed | 0 / 0 | 0 | 0 | 119 / 119 | 0 | 0 |";
        assert_eq!(text.lines().nth(2), Some(expected));
    }

    #[test]
    fn only_acknowledged_puts_end_a_write_gap() {
        let samples = [
            (true, 0, 100, Some(2)),
            (true, 300, 301, None),
            (false, 500, 501, Some(2)),
            (true, 900, 4000, Some(3)),
        ]
        .map(|(is_put, due, finished, term)| Sample {
            is_put,
            due: Duration::from_millis(due),
            finished: Duration::from_millis(finished),
            term,
        });
        let figures = Figures::new(&samples, Duration::from_secs(1), 2);
        assert_eq!(
            figures.to_string(),
            "1 failed and 2 bad of 4, write gap 900 ms, term +1"
        );
    }
}
