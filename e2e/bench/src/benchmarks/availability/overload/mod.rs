//! Measures what a bystander sees while a noisy client overloads the leader, with or without a
//! faulty member.
//!
//! The members run on loopback, because the virtual switch would be the first thing to overload.

mod noise;
mod trial;

use std::path::Path;

use clap::ValueEnum as _;
use serde::Serialize;

pub(super) use self::noise::Overload;
use self::trial::Figures;
use quorate_etcd_cli::table::Table;

use super::Options;
use super::cluster::Setup;
use super::preset::Preset;
use super::report::{Bar, OURS, draw_bars};
use crate::benchmarks::claims::{Claim, print_verdicts};
use crate::benchmarks::output::{Chart, ChartResult, ReportRow, write_report};
use crate::benchmarks::threads::in_parallel;
use crate::error::Context as _;
use crate::stats::median;

/// The bystander's deadline, which is the highest possible latency.
const LATENCY_MAX_MS: f64 = 5_000.0;

/// All runs of one server under one overload and fault.
#[derive(Serialize)]
struct Row {
    #[serde(skip)]
    overload: Overload,
    case: String,
    server: &'static str,
    runs: Vec<Figures>,
}

impl Row {
    fn median(&self, figure: fn(&Figures) -> f64) -> f64 {
        median(self.runs.iter().map(figure))
    }

    fn p99_text(&self) -> String {
        let latencies = || self.runs.iter().map(|it| it.p99_ms);
        let lowest = latencies().fold(f64::INFINITY, f64::min);
        let highest = latencies().fold(0.0, f64::max);
        format!("{:.0} ({lowest:.0}–{highest:.0})", median(latencies()))
    }

    fn lost_leases(&self) -> usize {
        self.runs.iter().filter(|it| !it.is_lease_kept).count()
    }
}

pub(super) fn run(
    options: &Options,
    overloads: &[Overload],
    faults: &[Preset],
) -> Result<bool, String> {
    if let Some(fault) = faults.iter().find(|it| !it.works_on_loopback()) {
        let name = fault.to_possible_value().expect("no fault is hidden");
        return Err(format!(
            "--overload cannot inject {}; select a process or disk fault with --only",
            name.get_name()
        ));
    }
    if options.check && faults != [Preset::None] {
        return Err("--check has no claim about an overload during a fault; remove --only".into());
    }
    let overloads = match overloads {
        [] => Overload::value_variants(),
        selected => selected,
    };
    let mut rows = Vec::new();
    for (&fault, &overload) in faults
        .iter()
        .flat_map(|it| std::iter::repeat(it).zip(overloads))
    {
        // Each run starts a runtime, which this thread already has.
        let measured = in_parallel([()], |()| measure(options, overload, fault))?;
        rows.extend(measured.into_iter().flatten());
    }
    write_report(&options.output, "overload", &rows)?;
    if options.check {
        return print_verdicts(&claims(&rows));
    }
    Ok(true)
}

/// Runs one case on each server in turn, round after round.
fn measure(options: &Options, overload: Overload, fault: Preset) -> Result<Vec<Row>, String> {
    let case = match fault {
        Preset::None => overload.title().to_owned(),
        _ => format!("{}; {}", overload.title(), fault.title()),
    };
    let servers = options.servers();
    let row = |&(server, _)| Row {
        overload,
        case: case.clone(),
        server,
        runs: Vec::new(),
    };
    let mut rows: Vec<_> = servers.iter().map(row).collect();
    for _ in 0..options.rounds.unwrap_or(5) {
        for (row, &(server, binary)) in rows.iter_mut().zip(&servers) {
            let setup = Setup {
                options,
                binary,
                hosts: &[],
                fault,
                has_auth: overload == Overload::Logins,
                client_ca: None,
                flags: &flags(overload, server),
            };
            let figures = setup
                .run(async |cluster, config| trial::run(&setup, overload, cluster, config).await);
            let figures = figures.context(format_args!("{case}, {server}"))?;
            println!("{case}, {server}: {figures:?}");
            row.runs.push(figures);
        }
    }
    Ok(rows)
}

fn flags(overload: Overload, server: &str) -> Vec<String> {
    let mut flags = vec![
        "--max-txn-ops=1000".to_owned(),
        "--bcrypt-cost=10".to_owned(),
    ];
    if overload == Overload::Quota {
        flags.push("--quota-backend-bytes=50000000".to_owned());
        flags.extend(
            (server == OURS).then(|| format!("--prefix-quota-bytes={}=25000000", noise::PREFIX)),
        );
    }
    flags
}

/// Checks that the bystander loses nothing on Quorate, and that its p99 latency is below half of
/// etcd's. `rows` alternates between Quorate and etcd.
fn claims(rows: &[Row]) -> Vec<Claim> {
    let mut claims = Vec::new();
    for [ours, etcd] in rows.as_chunks().0 {
        let case = &ours.case;
        let failed: u64 = ours.runs.iter().map(|it| it.failed).sum();
        let lost = ours.lost_leases();
        claims.push(Claim {
            text: format!(
                "{case}: other clients must lose nothing: {failed} failed requests, {lost} lost \
                 leases"
            ),
            holds: failed == 0 && lost == 0,
        });
        if has_wide_latency_margin(ours.overload) {
            let ours_ms = ours.median(|it| it.p99_ms);
            let etcd_ms = etcd.median(|it| it.p99_ms);
            claims.push(Claim {
                text: format!(
                    "{case}: p99 latency must be below half of etcd's: Quorate {ours_ms:.0} ms, \
                     etcd {etcd_ms:.0} ms"
                ),
                holds: ours_ms < etcd_ms / 2.0,
            });
        }
    }
    claims
}

/// Returns whether etcd's p99 latency is normally over 20 times Quorate's. Under the other
/// overloads it is only 3 times as high, and one slow fsync could reverse the order.
fn has_wide_latency_margin(overload: Overload) -> bool {
    !matches!(overload, Overload::Lists | Overload::Quota)
}

impl ReportRow for Row {
    const CHART: Option<Chart<Self>> = Some(chart);

    fn markdown(rows: &[Self]) -> String {
        let table = Table::new(rows)
            .left("Overload", |row| &row.case)
            .left("Server", |row| row.server)
            .right("p99, ms", Row::p99_text)
            .right("Failed", |row| row.median(|it| it.failed as f64))
            .right("Lease lost", |row| {
                format!("{} of {}", row.lost_leases(), row.runs.len())
            })
            .right("Late expiry, s", |row| {
                format!("{:.1}", row.median(|it| it.expiry_delay_s))
            })
            .right("New terms", |row| row.median(|it| it.new_terms as f64))
            .right("Peak memory, MB", |row| {
                format!("{:.0}", row.median(|it| it.peak_bytes as f64 / 1e6))
            })
            .right("Noisy calls", |row| row.median(|it| it.noisy_calls as f64));
        table.markdown() + "\nFigures are medians. Parentheses give the lowest and highest run.\n"
    }
}

fn chart(rows: &[Row], path: &Path) -> ChartResult {
    let bars = rows.iter().map(|row| {
        let (p99_ms, failed) = (
            row.median(|it| it.p99_ms),
            row.median(|it| it.failed as f64),
        );
        Bar {
            group: &row.case,
            server: row.server,
            // This leaves room for the longer labels.
            share: 0.75 * (p99_ms / LATENCY_MAX_MS).min(1.0),
            label: match failed > 0.0 {
                true => format!("{p99_ms:.0} ms, {failed:.0} failed"),
                false => format!("{p99_ms:.0} ms"),
            },
        }
    });
    let title = "p99 latency of other clients while one client overloads the leader";
    draw_bars(title, &bars.collect::<Vec<_>>(), path)
}

#[cfg(test)]
mod tests {
    use super::super::report::ETCD;
    use super::*;

    fn figures(p99_ms: f64) -> Figures {
        Figures {
            p99_ms,
            failed: 0,
            is_lease_kept: true,
            expiry_delay_s: 0.25,
            new_terms: 0,
            peak_bytes: 7_000_000,
            noisy_calls: 9,
        }
    }

    fn row(overload: Overload, server: &'static str, runs: &[Figures]) -> Row {
        Row {
            overload,
            case: overload.title().to_owned(),
            server,
            runs: runs.to_vec(),
        }
    }

    fn passes(overload: Overload, ours: Figures) -> bool {
        let rows = [
            row(overload, OURS, &[ours]),
            row(overload, ETCD, &[figures(500.0)]),
        ];
        claims(&rows).iter().all(|claim| claim.holds)
    }

    #[test]
    fn claim_fails_on_a_failed_request_or_a_lost_lease() {
        let good = figures(20.0);
        let failed_request = Figures { failed: 1, ..good };
        let lost_lease = Figures {
            is_lease_kept: false,
            ..good
        };
        assert!(passes(Overload::Quota, good));
        assert!(!passes(Overload::Quota, failed_request));
        assert!(!passes(Overload::Quota, lost_lease));
    }

    #[test]
    fn claim_fails_at_half_the_latency_of_etcd_unless_the_margin_is_narrow() {
        assert!(passes(Overload::Watches, figures(249.0)));
        assert!(!passes(Overload::Watches, figures(250.0)));
        assert!(passes(Overload::Quota, figures(500.0)));
    }

    #[test]
    fn the_table_has_medians_and_counts_every_lost_lease() {
        let mut runs = [900.0, 10.0, 20.0].map(figures);
        runs[0].is_lease_kept = false;
        let table = Row::markdown(&[row(Overload::Lists, OURS, &runs)]);
        let expected = "| Large lists | Quorate | 20 (10–900) | 0 | 1 of 3 | 0.2 | 0 | 7 | 9 |";
        assert_eq!(table.lines().nth(2), Some(expected));
    }
}
