//! The command line of `quorate-sim-real`. Each run gets its own process and namespaces.
//!
//! Exit codes: 0 if all runs pass, 1 if a property is violated or a bound is missed, and 2 for a
//! usage error or a machine that cannot run the scenarios.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use clap::{Parser, Subcommand};
use quorate_sim::engine::run::{catch_panics, missed_bound, run_at_most};
use quorate_sim::report::comparison::Figures;
use quorate_sim::scenario::coverage::FaultCoverage;
use quorate_sim_real::server::Server;
use quorate_sim_real::world::{check_upgrade, omissions};
use serde_json::{Value, json};

use crate::calibration::Calibrate;
use crate::child::{ChildResult, SingleRun, check_namespaces, checks_bounds, run_all};
use crate::comparison::Comparison;
use crate::source::Source;
use crate::table::{Cell, Row, describe, print};

/// The seeds to try, in order, if the user specifies none. A seed determines a scenario's faults,
/// and not every fault can be injected into real processes. The run uses the first seed that yields
/// only injectable faults.
const CANDIDATE_SEEDS: Range<u64> = 0..20;
/// The default seeds without a scenario. There are few, because each runs in real time.
const RANDOM_SEEDS: Range<u64> = 0..5;

#[derive(Debug, Parser)]
#[command(
    name = "quorate-sim-real",
    version,
    about = "Run the simulator's scenarios against real server processes in network namespaces"
)]
struct Arguments {
    #[command(subcommand)]
    command: CliCommand,
}

#[derive(Debug, Subcommand)]
enum CliCommand {
    /// Run scenarios both in simulation and against real processes, and print a table of results.
    Run(Run),
    /// Compare the simulator's figures with real processes and etcd's Go client, for every fault
    /// that the production base accepts.
    Calibrate(Calibrate),
    /// Run one seed of one scenario in this process, and print the result as JSON.
    #[command(hide = true)]
    One(SingleRun),
}

#[derive(Debug, clap::Args)]
struct Run {
    /// Scenarios to run: files, directories, or names of files in scenarios/.
    ///
    /// Without a scenario, each seed runs the simulator's random cluster, workload and faults,
    /// except for the parts that real processes cannot reproduce.
    #[arg(value_name = "SCENARIO|DIR")]
    scenarios: Vec<String>,
    /// Seed to run [default: the scenario's own seed, or the first that real processes support].
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// Run the seeds from A up to but not including B [default without a scenario: 0..5].
    #[arg(long, value_name = "A..B", value_parser = parse_seeds, conflicts_with = "seed")]
    seeds: Option<Range<u64>>,
    /// Server binary to test. It must accept etcd's flags. Repeat the flag to compare servers.
    #[arg(long, value_name = "PATH", required = true)]
    binary: Vec<PathBuf>,
    /// Start the members on this older Quorate binary, and do a rolling upgrade and a rollback
    /// during the faults. The faults repeat until the rollback is complete.
    #[arg(long, value_name = "PATH")]
    upgrade_from: Option<PathBuf>,
    /// Send the [[traffic]] through this build of e2e/bench/go-client, and not through a model of
    /// etcd's Go client.
    #[arg(long, value_name = "PATH")]
    go_client: Option<PathBuf>,
    /// Stop the workload and faults after this many seconds.
    #[arg(long, value_name = "SECONDS")]
    cut: Option<u64>,
    /// Number of parallel runs.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=64))]
    jobs: u64,
    /// Directory for the HTML reports, client histories and server logs.
    #[arg(long, value_name = "DIR", default_value = "quorate-sim")]
    out: PathBuf,
    /// Print one JSON object per run instead of the table.
    #[arg(long)]
    json: bool,
}

pub(crate) fn main() -> ExitCode {
    let result = match Arguments::parse().command {
        CliCommand::Run(run) => run.run(),
        CliCommand::Calibrate(calibrate) => calibrate.run(),
        CliCommand::One(single_run) => single_run.run(),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(2)
        }
    }
}

impl Run {
    fn run(&self) -> Result<bool, String> {
        let sources = Source::find_all(&self.scenarios)?;
        let servers = self.binary.iter().map(|binary| Server::new(binary, &[]));
        let servers = servers.collect::<Result<Vec<_>, _>>()?;
        if let Some(old_binary) = &self.upgrade_from {
            check_differs(old_binary, &servers)?;
        }
        for source in &sources {
            let warnings = source
                .scenario()
                .map(|it| it.warnings(self.seeds(source), checks_bounds(it, self.cut)));
            let length = source.scenario().and_then(|it| it.length_warning());
            warnings
                .iter()
                .flatten()
                .chain(&length)
                .for_each(|it| eprintln!("{it}"));
        }
        let cases: Vec<_> = sources
            .iter()
            .flat_map(|source| self.seeds(source).map(move |seed| (source, seed)))
            .collect();
        let mut rows: Vec<_> = cases
            .iter()
            .map(|(source, seed)| self.row(source, *seed))
            .collect();
        if rows.iter().any(|row| row.skipped.is_none()) {
            check_namespaces()?;
        } else if let (Some(_), Some(row)) = (&self.upgrade_from, rows.first()) {
            let (name, seed) = (&row.name, row.seed);
            let reason = row.skipped.as_deref().unwrap_or_default();
            return Err(format!(
                "no run can test the upgrade; choose another scenario or seed ({name}, seed {seed}: {reason})"
            ));
        }
        let runs_of_row = |row| (0..servers.len()).map(move |server| (row, server));
        let is_run = |row: &usize| rows[*row].skipped.is_none();
        let runs: Vec<_> = (0..rows.len())
            .filter(is_run)
            .flat_map(runs_of_row)
            .collect();
        catch_panics();
        for (row, (source, seed)) in rows.iter_mut().zip(&cases) {
            if row.skipped.is_none() {
                row.cells.push(simulate(source, *seed, self.cut));
            }
        }
        let (started, finished) = (Instant::now(), AtomicUsize::new(0));
        let single_run =
            |(row, server): &(usize, usize)| self.single_run(cases[*row], &servers[*server]);
        let single_runs = Vec::from_iter(runs.iter().map(single_run));
        let results = run_all(&single_runs, self.jobs, |index, report| {
            let (row, server) = (&rows[runs[index].0], &servers[runs[index].1]);
            report["scenario"] = json!(row.name);
            report["omitted"] = json!(row.omitted);
            report["seed"] = json!(row.seed);
            report["server"] = json!(server.name);
            let count = finished.fetch_add(1, Ordering::Relaxed) + 1;
            print_progress(report, count, runs.len(), started.elapsed());
            if self.json {
                println!("{report}");
            }
        });
        let mut coverage = BTreeMap::<_, FaultCoverage>::new();
        for ((row, server), ChildResult { report, figures }) in runs.iter().zip(results) {
            rows[*row].cells.push(Cell::from_report(&report, figures));
            let (source, seed) = cases[*row];
            if let Some(scenario) = source.scenario() {
                let faults = coverage.entry((source.file(), *server)).or_default();
                faults.add(scenario.fault_names(seed), &injected(&report));
            }
        }
        let names: Vec<_> = servers.iter().map(|server| &*server.name).collect();
        // `--cut` shortens only the real runs, so their figures would not be comparable.
        let comparison = match self.cut {
            Some(_) => None,
            None => compare(&rows, &cases, &names).write(&self.out)?,
        };
        if self.json {
            for row in rows.iter().filter(|row| row.skipped.is_some()) {
                let line = json!({"scenario": row.name, "seed": row.seed, "verdict": "skipped", "message": row.skipped});
                println!("{line}");
            }
        } else {
            print(&rows, &names);
            comparison.iter().for_each(|it| println!("\n{it}"));
        }
        for ((file, server), faults) in &coverage {
            let label = if faults.has_failed() {
                "FAILED"
            } else {
                "Not covered"
            };
            for gap in faults.gaps() {
                eprintln!("{label}: {file} on {}: {gap}", names[*server]);
            }
        }
        if runs.is_empty() {
            eprintln!("FAILED: no seed ran");
        }
        let is_covered = !runs.is_empty() && !coverage.values().any(FaultCoverage::has_failed);
        let mut cells = rows.iter().flat_map(|row| &row.cells);
        Ok(is_covered && cells.all(|cell| cell.failure.is_none()))
    }

    /// Chooses the seeds with which to run `source`.
    fn seeds(&self, source: &Source) -> RangeInclusive<u64> {
        let seeds = match (&self.seeds, self.seed, source) {
            (Some(seeds), ..) => seeds.clone(),
            (None, Some(seed), _) => return seed..=seed,
            (None, None, Source::Random) => RANDOM_SEEDS,
            (None, None, Source::Scenario(scenario)) => {
                let is_supported = |seed: &u64| self.check_supported(source, *seed).is_ok();
                let seed = scenario
                    .seed
                    .or_else(|| CANDIDATE_SEEDS.into_iter().find(is_supported));
                let seed = seed.unwrap_or(CANDIDATE_SEEDS.start);
                return seed..=seed;
            }
        };
        seeds.start..=seeds.end - 1
    }

    /// Fails with the reason if this seed of `source` must be skipped.
    fn check_supported(&self, source: &Source, seed: u64) -> Result<(), String> {
        let scenario = source.resolve(seed)?;
        match self.upgrade_from {
            Some(_) => check_upgrade(&scenario),
            None => Ok(()),
        }
    }

    /// Returns a row of the results table, with no results filled in yet.
    fn row(&self, source: &Source, seed: u64) -> Row {
        Row {
            name: source.name().to_owned(),
            seed,
            skipped: self.check_supported(source, seed).err(),
            omitted: omissions(&source.case(seed)),
            cells: Vec::new(),
        }
    }

    fn single_run(&self, (source, seed): (&Source, u64), server: &Server) -> SingleRun {
        let suffix = self.upgrade_from.as_ref().map_or("", |_| "-upgrade");
        let directory = format!("{}-{seed}-on-{}{suffix}", source.name(), server.name);
        SingleRun {
            scenario: source.file().to_owned(),
            seed,
            binary: server.binary.clone(),
            cut: self.cut,
            upgrade_from: self.upgrade_from.clone(),
            go_client: self.go_client.clone(),
            out: self.out.join(directory),
        }
    }
}

/// Sums the figures of the rows, each of which belongs to one of `cases`.
fn compare(rows: &[Row], cases: &[(&Source, u64)], servers: &[&str]) -> Comparison {
    let mut comparison = Comparison::default();
    for (row, (source, _)) in rows.iter().zip(cases) {
        let columns = ["simulated"].iter().chain(servers).copied().enumerate();
        for (cell, column) in row.cells.iter().zip(columns) {
            if let (Some(scenario), Some(figures)) = (source.scenario(), &cell.figures) {
                comparison.add(scenario, column, figures, cell.failure.is_some());
            }
        }
    }
    comparison
}

/// Returns the plan indexes of the faults that a run has injected.
fn injected(report: &Value) -> Vec<usize> {
    serde_json::from_value(report["injected"].clone()).unwrap_or_default()
}

/// Fails if a server is a copy of `old_binary`, because the upgrade would test only one version.
fn check_differs(old_binary: &Path, servers: &[Server]) -> Result<(), String> {
    let read = |path: &Path| {
        std::fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))
    };
    let old = read(old_binary)?;
    for server in servers {
        if read(&server.binary)? == old {
            let (old, new) = (old_binary.display(), server.binary.display());
            return Err(format!(
                "{old} and {new} are identical; give --upgrade-from a different version"
            ));
        }
    }
    Ok(())
}

fn parse_seeds(text: &str) -> Result<Range<u64>, String> {
    let bounds = text.split_once("..");
    let seeds = bounds.and_then(|(first, end)| Some(first.parse().ok()?..end.parse().ok()?));
    let seeds = seeds.filter(|seeds: &Range<u64>| !seeds.is_empty());
    seeds.ok_or_else(|| "expected A..B with B greater than A, such as 0..5".to_owned())
}

/// Runs the same seed in the deterministic simulator. The results table shows this outcome next to
/// the outcomes from real server processes.
fn simulate(source: &Source, seed: u64, cut: Option<u64>) -> Cell {
    if let Some(reason) = source
        .scenario()
        .and_then(|it| it.skipped_in_simulation.as_ref())
    {
        return Cell::skipped(reason);
    }
    let case = source.case(seed);
    let has_traffic = !case.options.deployment.traffic.is_empty();
    let report = run_at_most(case, false, u64::MAX);
    let command = match report.failure {
        Some(_) => format!("Reproduce: quorate-sim repro {seed}{}", source.argument()),
        None => format!("Debug: quorate-sim debug {seed}{}", source.argument()),
    };
    let missed = || {
        missed_bound(
            source.scenario().filter(|it| checks_bounds(it, cut))?,
            &report.availability,
        )
    };
    let failure = report.failure.clone().or_else(missed);
    Cell {
        verdict: failure.as_ref().map_or_else(
            || "passed".to_owned(),
            |failure| format!("FAILED {}", failure.checker),
        ),
        failure: failure.map(|failure| {
            format!(
                "in simulation: {}\n  {command}",
                describe(&failure.checker, failure.anomaly(), &failure.message)
            )
        }),
        notes: Vec::new(),
        figures: has_traffic.then(|| Figures::of(&report.availability)),
    }
}

/// Prints a progress line for a finished run to stderr.
fn print_progress(report: &Value, count: usize, total: usize, elapsed: Duration) {
    let text = |name: &str| report[name].as_str().unwrap_or_default().to_owned();
    let verdict = match text("verdict").as_str() {
        "pass" => "passed".to_owned(),
        _ => format!("FAILED {}", text("checker")),
    };
    eprintln!(
        "{count}/{total} {}, seed {}, on {}: {verdict}, {} requests in {:.1} s ({:.0} s elapsed)",
        text("scenario"),
        report["seed"],
        text("server"),
        report["calls"],
        report["seconds"].as_f64().unwrap_or_default(),
        elapsed.as_secs_f64(),
    );
}
