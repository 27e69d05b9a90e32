//! The command line of `cargo sim-server`. The exit code is 0 on success, 1 if a correctness
//! property is violated and 2 for invalid usage.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};
use quorate_sim::scenario::coverage::FaultCoverage;
use quorate_sim_search::{Search, parse_duration, parse_seeds};
use serde_json::Value;

use crate::child::Case;
use crate::report::{injected, report, shrink};
use crate::run::Output;
use crate::run_list::RunList;

#[derive(Parser)]
#[command(
    name = "quorate-sim-server",
    about = "Simulate complete Quorate servers, including their async and gRPC code, on madsim"
)]
struct Arguments {
    #[command(subcommand)]
    command: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Run a range of seeds.
    Run {
        /// Scenarios to run: files, directories, or names of files in scenarios/. Without any, the
        /// seed chooses the cluster, workload and faults.
        #[arg(value_name = "SCENARIO|DIR")]
        scenarios: Vec<String>,
        #[command(flatten)]
        limits: Limits,
        /// Spend up to this long, such as 1m, on finding the faults that each failure needs.
        #[arg(long, value_parser = parse_duration, value_name = "TIME")]
        shrink: Option<Duration>,
        /// Print one JSON object per seed.
        #[arg(long)]
        json: bool,
    },
    /// Run one seed and print its trace.
    Repro {
        #[command(flatten)]
        case: Case,
        /// Also print every socket operation and WAL write.
        #[arg(long)]
        io: bool,
    },
    /// Check determinism: run each seed in two processes and compare the trace hashes.
    CheckDeterminism(Limits),
    /// Run one seed in this process and print its report as JSON.
    #[command(hide = true)]
    One {
        #[command(flatten)]
        case: Case,
        /// Print the trace.
        #[arg(long)]
        verbose: bool,
    },
}

#[derive(clap::Args)]
struct Limits {
    /// Seeds to run, as FIRST..LAST. LAST is excluded.
    #[arg(long, value_parser = parse_seeds)]
    seeds: std::ops::Range<u64>,
    /// Number of seeds to run in parallel.
    #[arg(long, default_value_t = 1)]
    jobs: usize,
    /// Start no run after this much time, such as 5m. Scenarios share it equally.
    #[arg(long, value_parser = parse_duration, value_name = "TIME")]
    time_limit: Option<Duration>,
    /// Stop after the first failure.
    #[arg(long)]
    fail_fast: bool,
}

impl Limits {
    fn search(&self) -> Search<'static> {
        Search::new(self.jobs)
            .time_limit(self.time_limit)
            .fail_fast(self.fail_fast)
    }
}

/// Parses the command line, runs the subcommand and returns the exit code.
pub fn main() -> ExitCode {
    let passed = match Arguments::parse().command {
        Action::Run {
            scenarios,
            limits,
            shrink,
            json,
        } => {
            let list = RunList::find(&scenarios, (limits.seeds.start, limits.seeds.end));
            list.map(|list| run_all(&list, &limits, shrink, json))
        }
        Action::Repro { case, io: true }
        | Action::One {
            case,
            verbose: true,
        } => run_one(&case, Output::Io),
        Action::Repro { case, io: false } => run_one(&case, Output::Events),
        Action::One {
            case,
            verbose: false,
        } => run_one(&case, Output::Quiet),
        Action::CheckDeterminism(limits) => Ok(check_determinism(&limits)),
    };
    ExitCode::from(
        passed
            .inspect_err(|error| eprintln!("{error}"))
            .map_or(2, |passed| u8::from(!passed)),
    )
}

fn run_one(case: &Case, output: Output) -> Result<bool, String> {
    let result = case.run_here(output)?;
    println!("{result}");
    let passed = result["verdict"] == "ok";
    if !passed && output != Output::Quiet {
        println!("{}", report(case, &result));
    }
    Ok(passed)
}

fn run_all(list: &RunList, limits: &Limits, shrink_time: Option<Duration>, as_json: bool) -> bool {
    let run = |index: usize, number: u64| {
        let (scenario, seeds) = &list.runs[index];
        let case = Case {
            seed: seeds[number as usize],
            scenario: scenario.as_ref().map(|it| it.file.clone()),
            ..Case::default()
        };
        (case.run_in_child(), case, index)
    };
    let mut counters = Counters::default();
    let mut coverage = BTreeMap::<usize, FaultCoverage>::new();
    let runs = Vec::from_iter(list.runs.iter().map(|it| it.1.len() as u64));
    let totals = limits
        .search()
        .run_each(&runs, run, |(result, case, index)| {
            counters.add(&result);
            if let Some(scenario) = &list.runs[index].0 {
                let numbers = Vec::from_iter(injected(&result).iter().flatten().map(|it| it.0));
                let names = scenario.fault_names(case.seed);
                coverage.entry(index).or_default().add(names, &numbers);
            }
            let has_failed = result["verdict"] != "ok";
            if as_json {
                println!("{result}");
            } else if has_failed {
                let shrunk = shrink_time.map(|limit| shrink(&case, &result, limit));
                println!("{}\n", shrunk.unwrap_or_else(|| report(&case, &result)));
            }
            has_failed
        });
    if !as_json {
        counters.print();
        print!("{}", list.limits());
    }
    let mut absent = list.never_injected(counters.0.entry("faults".to_owned()).or_default());
    absent.retain(|_| totals.runs == runs.iter().sum::<u64>());
    for fault in &absent {
        eprintln!("INCOMPLETE: fault {fault} was never injected; run more seeds");
    }
    let mut is_complete = absent.is_empty();
    for (index, scenario) in list.runs.iter().filter_map(|it| it.0.as_ref()).enumerate() {
        let faults = coverage.get(&index);
        is_complete &= faults.is_some_and(|it| !it.has_failed());
        for gap in faults.map_or(vec!["no seed ran".to_owned()], FaultCoverage::gaps) {
            eprintln!("Not covered: {}: {gap}", scenario.name);
        }
    }
    match totals.passed() && !is_complete {
        _ if as_json => {}
        true => println!("FAILED: no property violated, but required cases were never tested"),
        false => println!("{totals}"),
    }
    totals.passed() && is_complete
}

/// The sums of the runs' counters, by heading and name.
#[derive(Default)]
struct Counters(BTreeMap<String, BTreeMap<String, u64>>);

impl Counters {
    fn add(&mut self, result: &Value) {
        let mut add = |heading: String, name: &str, count: &Value| {
            let sum = self.0.entry(heading).or_default().entry(name.to_owned());
            *sum.or_default() += count.as_f64().unwrap_or_default() as u64;
        };
        for name in ["sim_seconds", "events", "calls", "answered", "watched"] {
            add("counts".to_owned(), name, &result[name]);
        }
        for (field, heading) in [
            ("facts", "checks"),
            ("reached", "reached"),
            ("faults", "faults"),
            ("faults_skipped", "faults skipped because"),
        ] {
            for (name, count) in result[field].as_object().into_iter().flatten() {
                match name.split_once(": ") {
                    Some((reason, name)) => add(format!("{heading} {reason}"), name, count),
                    None => add(heading.to_owned(), name, count),
                }
            }
        }
    }

    fn print(&self) {
        for (heading, counts) in &self.0 {
            let parts: Vec<_> = counts
                .iter()
                .map(|(name, count)| format!("{name} {count}"))
                .collect();
            println!("{heading}: {}", parts.join(", "));
        }
    }
}

fn check_determinism(limits: &Limits) -> bool {
    let run = |offset| {
        let case = Case {
            seed: limits.seeds.start + offset,
            ..Case::default()
        };
        let [one, other] = [(); 2].map(|()| case.run_in_child()["trace_hash"].take());
        (one.is_null() || one != other)
            .then(|| format!("seed {}: {}", case.seed, first_difference(&case)))
    };
    let runs = limits.seeds.end - limits.seeds.start;
    let totals = limits.search().run(runs, run, |difference| {
        difference.inspect(|it| println!("{it}")).is_some()
    });
    println!(
        "{} seeds run twice, {} nondeterministic",
        totals.runs, totals.failed
    );
    totals.passed()
}

/// Runs `case` twice with its trace printed, and returns the first pair of lines that differ.
fn first_difference(case: &Case) -> String {
    let outputs = [(); 2].map(|()| case.spawn(true).stdout);
    let [one, other] = outputs.each_ref().map(|it| String::from_utf8_lossy(it));
    let mut pairs = one.lines().zip(other.lines());
    match pairs.find(|(one, other)| one != other) {
        Some((one, other)) => format!("{one}\n      versus {other}"),
        None => "the difference did not recur when the seed was traced".to_owned(),
    }
}
