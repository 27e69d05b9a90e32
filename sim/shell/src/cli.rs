//! The command line of `cargo sim-shell`. The exit code is 0 on success, 1 if a correctness
//! property is violated and 2 for invalid usage.
//!
//! Each seed runs in a separate process. Libraries keep state in statics and thread-locals, so runs
//! that shared a process could affect each other.

use std::collections::BTreeMap;
use std::process::{Command, ExitCode, Output};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use clap::{Parser, Subcommand};
use quorate_server::simulated::EXITED;
use quorate_sim::parallel::{parallel_for_each, parallel_map};
use serde_json::{Value, json};

use crate::options::Options;
use crate::run::{Report, run};
use crate::run_list::RunList;
use crate::support;

/// The wall-clock time after which a run is reported as hung.
const WALL_MAX: Duration = Duration::from_secs(300);

/// The time between progress lines.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Parser)]
#[command(
    name = "quorate-sim-shell",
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
        /// Seeds to run, as FIRST..LAST. LAST is excluded.
        #[arg(long, value_parser = seeds)]
        seeds: (u64, u64),
        /// Number of seeds to run in parallel.
        #[arg(long, default_value_t = 1)]
        jobs: usize,
        /// Print one JSON object per seed.
        #[arg(long)]
        json: bool,
    },
    /// Run one seed and print its trace.
    Repro {
        /// Seed to run.
        seed: u64,
        /// A scenario file, or the name of one in scenarios/.
        scenario: Option<String>,
    },
    /// Check determinism: run each seed in two processes and compare the trace hashes.
    CheckDeterminism {
        /// Seeds to run, as FIRST..LAST. LAST is excluded.
        #[arg(long, value_parser = seeds)]
        seeds: (u64, u64),
        /// Number of seeds to run in parallel.
        #[arg(long, default_value_t = 1)]
        jobs: usize,
    },
    /// Run one seed in this process and print its report as JSON.
    #[command(hide = true)]
    One {
        /// Seed to run.
        seed: u64,
        /// A scenario file.
        scenario: Option<String>,
        /// Print the trace.
        #[arg(long)]
        verbose: bool,
    },
}

fn seeds(text: &str) -> Result<(u64, u64), String> {
    let parsed = text.split_once("..").and_then(|(first, last)| {
        let (first, last) = (first.parse().ok()?, last.parse().ok()?);
        (first < last).then_some((first, last))
    });
    parsed.ok_or_else(|| "expected a non-empty range such as 0..100".to_owned())
}

/// Parses the command line, runs the subcommand and returns the exit code.
pub fn main() -> ExitCode {
    match Arguments::parse().command {
        Action::Run {
            scenarios,
            seeds,
            jobs,
            json,
        } => match RunList::find(&scenarios, seeds) {
            Ok(list) => run_all(&list, jobs, json),
            Err(error) => usage_error(&error),
        },
        Action::Repro { seed, scenario } => one(seed, scenario.as_deref(), true),
        Action::One {
            seed,
            scenario,
            verbose,
        } => one(seed, scenario.as_deref(), verbose),
        Action::CheckDeterminism { seeds, jobs } => check_determinism(seeds, jobs),
    }
}

/// Runs one seed in this process and prints its report as JSON.
fn one(seed: u64, scenario: Option<&str>, verbose: bool) -> ExitCode {
    let options = match options_of(seed, scenario) {
        Ok(options) => options,
        Err(error) => return usage_error(&error),
    };
    let skipped = support::skipped(&options.plan, options.safety);
    let panicked = catch_panics();
    if std::env::var_os("RUST_LOG").is_some() {
        // Interleave the servers' log output with the trace.
        madsim::runtime::init_logger();
    }
    // A watchdog thread outside the simulation, which uses real time to catch a run that spins.
    std::thread::spawn(|| {
        std::thread::sleep(WALL_MAX);
        eprintln!("the run exceeded its wall-clock time limit and appears to hang");
        std::process::exit(1);
    });
    // Run on a new thread to make `HashMap` deterministic. `HashMap` fetches its random hasher
    // state once per thread, and a new thread fetches it from madsim's seeded random source.
    let result = std::thread::spawn(move || run(seed, options, verbose)).join();
    let mut line = match &result {
        Ok(report) => describe(seed, report),
        Err(_) => {
            let what = panicked.lock().map(|text| text.clone()).unwrap_or_default();
            json!({"seed": seed, "verdict": "violated", "property": "panic", "detail": what})
        }
    };
    line["faults_skipped"] = json!(skipped);
    println!("{line}");
    let passed = line["verdict"] == "ok";
    if !passed && verbose {
        println!("Reproduce: {}", repro(seed, scenario));
    }
    exit_code(passed)
}

fn exit_code(passed: bool) -> ExitCode {
    ExitCode::from(u8::from(!passed))
}

fn usage_error(error: &str) -> ExitCode {
    eprintln!("{error}");
    ExitCode::from(2)
}

fn options_of(seed: u64, scenario: Option<&str>) -> Result<Options, String> {
    let Some(path) = scenario else {
        return Ok(Options::sample(seed));
    };
    match &quorate_sim::scenario::find(path).map_err(|error| error.to_string())?[..] {
        [scenario] => crate::scenario::options(scenario, seed),
        _ => Err(format!("{path}: expected one scenario")),
    }
}

/// Returns the shell command that reproduces a run.
fn repro(seed: u64, scenario: Option<&str>) -> String {
    let file = scenario.map_or(String::new(), |file| format!(" {file}"));
    format!("cargo sim-shell repro {seed}{file}")
}

/// Installs a panic hook, and returns the string in which the hook saves the first panic message. A
/// simulated server exits by panicking with `EXITED`, so the hook ignores those panics.
fn catch_panics() -> &'static Mutex<String> {
    static FIRST: Mutex<String> = Mutex::new(String::new());
    std::panic::set_hook(Box::new(|panic| {
        let text = panic.to_string();
        if text.contains(EXITED) {
            return;
        }
        eprintln!("{text}");
        if let Ok(mut first) = FIRST.lock()
            && first.is_empty()
        {
            *first = text;
        }
    }));
    &FIRST
}

fn describe(seed: u64, report: &Report) -> Value {
    let violation = report.violation.as_ref();
    let checked = report.facts.iter().filter(|(_, count)| *count > 0);
    let facts: BTreeMap<_, _> = checked.chain(report.own.0.clone()).collect();
    json!({
        "seed": seed,
        "verdict": if violation.is_some() { "violated" } else { "ok" },
        "property": violation.map_or("", |violation| violation.property),
        "detail": violation.map_or("", |violation| violation.detail.as_str()),
        "trace_hash": report.hash.to_string(),
        "events": report.events,
        "sim_seconds": report.simulated.as_secs_f64(),
        "calls": report.calls.0,
        "answered": report.calls.1,
        "watched": report.watched,
        "facts": facts,
        "faults": report.faults,
    })
}

/// Runs the simulation for `seed` in a child process, and returns the child's output. The child is
/// this same binary, started with its hidden `one` subcommand.
fn spawn_one(seed: u64, argument: Option<&str>) -> Output {
    let mut command = Command::new(std::env::current_exe().expect("the binary has a path"));
    command.args(["one", &seed.to_string()]).args(argument);
    command.output().expect("the current binary can be spawned")
}

/// Runs one seed in a child process and returns its JSON report.
fn run_in_child(seed: u64, scenario: Option<&str>) -> Value {
    let start = Instant::now();
    let output = spawn_one(seed, scenario);
    let text = String::from_utf8_lossy(&output.stdout);
    let last = text.lines().last().unwrap_or_default();
    let mut line: Value = serde_json::from_str(last).unwrap_or_else(|_| {
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        json!({"seed": seed, "verdict": "violated", "property": "process", "detail": stderr})
    });
    line["scenario"] = json!(scenario);
    line["wall_seconds"] = json!(start.elapsed().as_secs_f64());
    line
}

/// Statistics accumulated over all runs.
struct Totals {
    start: Instant,
    last_progress: Instant,
    runs: u64,
    /// The reproduction command and the description of each failure.
    failed: Vec<(String, String)>,
    sim_seconds: f64,
    counts: BTreeMap<String, u64>,
    facts: BTreeMap<String, u64>,
    faults: BTreeMap<String, u64>,
    /// The number of planned faults that were not applied, by reason and kind.
    skipped: BTreeMap<String, u64>,
}

impl Totals {
    fn add(&mut self, line: &Value, as_json: bool) {
        self.runs += 1;
        self.sim_seconds += line["sim_seconds"].as_f64().unwrap_or_default();
        for name in ["events", "calls", "answered", "watched"] {
            let count = line[name].as_u64().unwrap_or_default();
            *self.counts.entry(name.to_owned()).or_default() += count;
        }
        for (name, sums) in [
            ("facts", &mut self.facts),
            ("faults", &mut self.faults),
            ("faults_skipped", &mut self.skipped),
        ] {
            for (name, count) in line[name].as_object().into_iter().flatten() {
                *sums.entry(name.clone()).or_default() += count.as_u64().unwrap_or_default();
            }
        }
        if as_json {
            println!("{line}");
        }
        if line["verdict"] != "ok" {
            let seed = line["seed"].as_u64().unwrap_or_default();
            let text = |name: &str| line[name].as_str().unwrap_or_default().to_owned();
            let what = format!("{}: {}", text("property"), text("detail"));
            let command = repro(seed, line["scenario"].as_str());
            eprintln!("seed {seed} failed: {what}\n  Reproduce: {command}");
            self.failed.push((command, what));
        }
        if self.last_progress.elapsed() > PROGRESS_INTERVAL {
            self.last_progress = Instant::now();
            let (runs, failed) = (self.runs, self.failed.len());
            eprintln!("{runs} runs, {failed} failed, {:.2} seeds/s", self.speed());
        }
    }

    fn speed(&self) -> f64 {
        self.runs as f64 / self.start.elapsed().as_secs_f64()
    }

    fn print(&self) {
        println!(
            "{} runs, {} failed, {:.0} simulated seconds in {:.0} s, {:.2} seeds/s",
            self.runs,
            self.failed.len(),
            self.sim_seconds,
            self.start.elapsed().as_secs_f64(),
            self.speed()
        );
        let list = |title: &str, counts: &BTreeMap<String, u64>| {
            let parts = counts.iter().map(|(name, count)| format!("{name} {count}"));
            println!("{title}: {}", parts.collect::<Vec<_>>().join(", "));
        };
        list("counts", &self.counts);
        list("faults", &self.faults);
        self.print_skipped();
        list("checks", &self.facts);
        for (command, what) in &self.failed {
            let short: String = what.chars().take(200).collect();
            println!("FAILED {short}\n  {command}");
        }
    }

    fn print_skipped(&self) {
        let mut by_reason: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (key, count) in &self.skipped {
            let (reason, kind) = key.split_once(": ").expect("a key is `reason: kind`");
            by_reason
                .entry(reason)
                .or_default()
                .push(format!("{kind} {count}"));
        }
        for (reason, kinds) in by_reason {
            println!("faults skipped because {reason}: {}", kinds.join(", "));
        }
    }
}

fn run_all(list: &RunList, jobs: usize, as_json: bool) -> ExitCode {
    let mut totals = Totals {
        start: Instant::now(),
        last_progress: Instant::now(),
        runs: 0,
        failed: Vec::new(),
        sim_seconds: 0.0,
        counts: BTreeMap::new(),
        facts: BTreeMap::new(),
        faults: BTreeMap::new(),
        skipped: BTreeMap::new(),
    };
    let run = |number: usize| {
        let (seed, file) = &list.runs[number];
        run_in_child(*seed, file.as_deref())
    };
    let on_result = |_, line| totals.add(&line, as_json);
    parallel_for_each(jobs.max(1), list.runs.len(), run, on_result);
    if !as_json {
        totals.print();
        list.print_skipped();
    }
    let absent = list.never_injected(&totals.faults);
    for fault in &absent {
        eprintln!("fault {fault} was never injected");
    }
    exit_code(totals.failed.is_empty() && absent.is_empty())
}

fn check_determinism((first, end): (u64, u64), jobs: usize) -> ExitCode {
    let count = end - first;
    let differing = parallel_map(jobs, count, |offset| {
        let seed = first + offset;
        let [one, other] = [(); 2].map(|()| run_in_child(seed, None)["trace_hash"].take());
        (one.is_null() || one != other).then_some(seed)
    });
    let differing: Vec<_> = differing.into_iter().flatten().collect();
    let failed = differing.len();
    println!("{count} seeds run twice, {failed} nondeterministic");
    for seed in differing {
        println!("seed {seed}: {}", first_difference(seed));
    }
    exit_code(failed == 0)
}

/// Runs `seed` twice with its trace printed, and returns the first pair of trace lines that differ.
fn first_difference(seed: u64) -> String {
    let outputs = [(); 2].map(|()| spawn_one(seed, Some("--verbose")).stdout);
    let [one, other] = outputs.each_ref().map(|it| String::from_utf8_lossy(it));
    let mut pairs = one.lines().zip(other.lines());
    match pairs.find(|(one, other)| one != other) {
        Some((one, other)) => format!("{one}\n      versus {other}"),
        None => "the difference did not recur when the seed was traced".to_owned(),
    }
}
