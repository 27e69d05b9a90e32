//! The command line of `quorate-sim-real`. Each run gets its own process and namespaces.
//!
//! Exit codes: 0 if all runs pass, 1 if a property is violated, and 2 for a usage error or a
//! machine that cannot run the scenarios.

use std::ops::Range;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use clap::{Parser, Subcommand};
use quorate_sim::run::{catch_panics, run_scenario};
use quorate_sim::scenario::{self, Scenario};
use quorate_sim_real::network;
use quorate_sim_real::server::Server;
use quorate_sim_real::world::resolve_scenario;
use serde_json::{Value, json};

use crate::child::{SingleRun, run_child};
use crate::table::{Cell, Row, describe, print};

/// The seeds to try, in order, if the user specifies none. A seed determines a scenario's faults,
/// and not every fault can be injected into real processes. The run uses the first seed that yields
/// only injectable faults.
const CANDIDATE_SEEDS: Range<u64> = 0..20;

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
    /// Run one seed of one scenario in this process, and print the result as JSON.
    #[command(hide = true)]
    One(SingleRun),
}

#[derive(Debug, clap::Args)]
struct Run {
    /// Scenarios to run: files, directories, or names of files in scenarios/.
    #[arg(value_name = "SCENARIO|DIR", required = true)]
    scenarios: Vec<String>,
    /// Seed to run [default: the scenario's own seed, or the first that real processes support].
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// Server binary to test. It must accept etcd's flags. Repeat the flag to compare servers.
    #[arg(long, value_name = "PATH", required = true)]
    binary: Vec<PathBuf>,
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
        let mut scenarios = Vec::new();
        for path in &self.scenarios {
            scenarios.extend(scenario::find(path).map_err(|error| error.to_string())?);
        }
        let servers = self.binary.iter().map(|binary| Server::new(binary, &[]));
        let servers = servers.collect::<Result<Vec<_>, _>>()?;
        let mut rows: Vec<_> = scenarios.iter().map(|it| self.row(it)).collect();
        if rows.iter().any(|row| row.skipped.is_none()) {
            network::check().map_err(|error| {
                format!(
                    "cannot create the network namespaces that real processes need; run as root or enable \
                     unprivileged user namespaces: {error}"
                )
            })?;
        }
        let runs_of_row = |row| (0..servers.len()).map(move |server| (row, server));
        let is_run = |row: &usize| rows[*row].skipped.is_none();
        let runs: Vec<_> = (0..rows.len())
            .filter(is_run)
            .flat_map(runs_of_row)
            .collect();
        catch_panics();
        for (row, scenario) in rows.iter_mut().zip(&scenarios) {
            if row.skipped.is_none() {
                row.cells.push(simulate(scenario, row.seed));
            }
        }
        let started = Instant::now();
        let (next, finished) = (AtomicUsize::new(0), AtomicUsize::new(0));
        let reports = vec![OnceLock::new(); runs.len()];
        std::thread::scope(|scope| {
            for _ in 0..self.jobs {
                scope.spawn(|| {
                    let indexes = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
                    for index in indexes.take_while(|index| *index < runs.len()) {
                        let (row, server) = &runs[index];
                        let (scenario, server) = (&scenarios[*row], &servers[*server]);
                        let report = self.run_on_server(scenario, rows[*row].seed, server);
                        let count = finished.fetch_add(1, Ordering::Relaxed) + 1;
                        print_progress(&report, count, runs.len(), started.elapsed());
                        if self.json {
                            println!("{report}");
                        }
                        reports[index].get_or_init(|| report);
                    }
                });
            }
        });
        for ((row, _), report) in runs.iter().zip(&reports) {
            rows[*row].cells.extend(report.get().map(Cell::from_report));
        }
        let names: Vec<_> = servers.iter().map(|server| &*server.name).collect();
        if self.json {
            for row in rows.iter().filter(|row| row.skipped.is_some()) {
                let line =
                    json!({"scenario": row.name, "verdict": "skipped", "message": row.skipped});
                println!("{line}");
            }
        } else {
            print(&rows, &names);
        }
        let mut cells = rows.iter().flat_map(|row| &row.cells);
        Ok(cells.all(|cell| cell.failure.is_none()))
    }

    /// Chooses the seed with which to run `scenario`. Returns the scenario's row of the results
    /// table, with no results filled in yet.
    fn row(&self, scenario: &Scenario) -> Row {
        let requested = self.seed.or(scenario.seed);
        let seeds = requested.map_or(CANDIDATE_SEEDS, |seed| seed..seed.saturating_add(1));
        let supported = seeds
            .clone()
            .find(|seed| resolve_scenario(scenario, *seed).is_ok());
        let seed = supported.unwrap_or(seeds.start);
        Row {
            name: scenario.name.clone(),
            seed,
            skipped: resolve_scenario(scenario, seed).err(),
            cells: Vec::new(),
        }
    }

    fn run_on_server(&self, scenario: &Scenario, seed: u64, server: &Server) -> Value {
        let directory = format!("{}-{seed}-on-{}", scenario.name, server.name);
        let single_run = SingleRun {
            scenario: scenario.file.clone(),
            seed,
            binary: server.binary.clone(),
            cut: self.cut,
            out: self.out.join(directory),
        };
        let started = Instant::now();
        let mut report = run_child(&single_run);
        report["scenario"] = json!(scenario.name);
        report["seed"] = json!(seed);
        report["server"] = json!(server.name);
        report["seconds"] = json!(started.elapsed().as_secs_f64());
        report
    }
}

/// Runs the scenario with the same seed in the deterministic simulator. The results table shows
/// this outcome next to the outcomes from real server processes.
fn simulate(scenario: &Scenario, seed: u64) -> Cell {
    if let Some(reason) = &scenario.skipped_in_simulation {
        return Cell::skipped(reason);
    }
    let failure = run_scenario(scenario, seed, false).failure;
    let command = format!("quorate-sim repro {seed} {}", scenario.file);
    Cell {
        verdict: failure.as_ref().map_or_else(
            || "passed".to_owned(),
            |failure| format!("FAILED {}", failure.checker),
        ),
        failure: failure.map(|failure| {
            format!(
                "in simulation: {}\n  Reproduce: {command}",
                describe(&failure.checker, &failure.message)
            )
        }),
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
        "{count}/{total} {} on {}: {verdict}, {} requests in {:.1} s ({:.0} s elapsed)",
        text("scenario"),
        text("server"),
        report["calls"],
        report["seconds"].as_f64().unwrap_or_default(),
        elapsed.as_secs_f64(),
    );
}
