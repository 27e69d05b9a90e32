//! Runs one seed in a process of its own, and passes the result on as JSON.
//!
//! Libraries keep state in statics and thread-locals, so runs that shared a process could affect
//! each other.

use std::collections::BTreeMap;
use std::process::{self, Command};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use quorate_server::simulated::EXITED;
use serde_json::{Value, json};

use crate::features::{self, Features};
use crate::options::Options;
use crate::run::{Output, Report, run};
use crate::{analysis, scenario, support, world};

/// The wall-clock time after which a run is reported as hung.
const WALL_MAX: Duration = Duration::from_secs(300);

/// The arguments that determine a run.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct Case {
    /// Seed to run.
    pub(crate) seed: u64,
    /// A scenario file, or the name of one in scenarios/.
    pub(crate) scenario: Option<String>,
    /// Leave out the planned faults with these numbers.
    #[arg(long, value_delimiter = ',', value_name = "NUMBERS")]
    pub(crate) without: Vec<usize>,
}

impl Case {
    pub(crate) fn arguments(&self) -> Vec<String> {
        let without: Vec<_> = self.without.iter().map(usize::to_string).collect();
        let without = (!without.is_empty()).then(|| format!("--without={}", without.join(",")));
        [Some(self.seed.to_string()), self.scenario.clone(), without]
            .into_iter()
            .flatten()
            .collect()
    }

    /// Starts this binary's hidden `one` subcommand, and returns its output.
    pub(crate) fn spawn(&self, verbose: bool) -> process::Output {
        let mut command = Command::new(std::env::current_exe().expect("the binary has a path"));
        command
            .arg("one")
            .args(self.arguments())
            .args(verbose.then_some("--verbose"));
        command.output().expect("the current binary can be spawned")
    }

    pub(crate) fn run_in_child(&self) -> Value {
        let start = Instant::now();
        let output = self.spawn(false);
        let text = String::from_utf8_lossy(&output.stdout);
        let parsed = serde_json::from_str(text.lines().last().unwrap_or_default());
        let mut result = parsed
            .unwrap_or_else(|_| self.failure("process", &String::from_utf8_lossy(&output.stderr)));
        result["scenario"] = json!(self.scenario);
        result["wall_seconds"] = json!(start.elapsed().as_secs_f64());
        result
    }

    /// Runs the case in this process, which must not run another.
    pub(crate) fn run_here(&self, output: Output) -> Result<Value, String> {
        let (options, mut features) = self.settings()?;
        features.omitted_faults.clone_from(&self.without);
        let skipped = support::skipped(&features.plan, options.safety);
        let planned = features.plan.len();
        let panic = catch_panics();
        if std::env::var_os("RUST_LOG").is_some() {
            // Interleave the servers' log output with the trace.
            madsim::runtime::init_logger();
        }
        // A watchdog thread outside the simulation, which uses real time to catch a run that spins.
        std::thread::spawn(|| {
            std::thread::sleep(WALL_MAX);
            eprintln!("the run exceeded its wall-clock time limit and appears to hang");
            process::exit(1);
        });
        // `HashMap` fetches its random state once per thread, and a new thread fetches it from
        // madsim's seeded source.
        let seed = self.seed;
        let thread = std::thread::Builder::new().stack_size(64 << 20);
        let thread = thread.spawn(move || describe(seed, &run(seed, options, features, output)));
        let result = thread
            .map_err(|error| format!("cannot start a thread: {error}"))?
            .join();
        let mut result =
            result.unwrap_or_else(|_| self.failure("panic", panic.get().map_or("", |it| it)));
        result["faults_skipped"] = json!(skipped);
        result["planned"] = json!(planned);
        Ok(result)
    }

    fn settings(&self) -> Result<(Options, Features), String> {
        let Some(path) = &self.scenario else {
            return Ok(features::sample(self.seed));
        };
        match &quorate_sim::scenario::find(path).map_err(|error| error.to_string())?[..] {
            [scenario] => scenario::translate(scenario, self.seed),
            _ => Err(format!("{path}: expected one scenario")),
        }
    }

    fn failure(&self, property: &str, detail: &str) -> Value {
        json!({"seed": self.seed, "verdict": "violated", "property": property, "detail": detail})
    }
}

/// Installs a panic hook that saves the first message. A simulated server exits by panicking with
/// `EXITED`, so the hook ignores those panics.
fn catch_panics() -> &'static OnceLock<String> {
    static FIRST: OnceLock<String> = OnceLock::new();
    std::panic::set_hook(Box::new(|panic| {
        let text = panic.to_string();
        if !text.contains(EXITED) {
            eprintln!("{text}");
            FIRST.get_or_init(|| text);
        }
    }));
    &FIRST
}

fn describe(seed: u64, report: &Report) -> Value {
    let violation = report.violation.as_ref();
    let mut facts = report.own.0.clone();
    for (property, count) in report.facts.iter().filter(|(_, count)| *count > 0) {
        *facts.entry(property).or_default() += count;
    }
    let (injected, reached): (_, BTreeMap<_, _>) = world::with(|world| {
        world
            .injected
            .retain(|fault| !world.armed.iter().any(|it| it.is_unfired(fault.0)));
        (
            world.injected.clone(),
            world
                .events
                .iter()
                .map(|(name, it)| (*name, it.len()))
                .collect(),
        )
    });
    json!({
        "seed": seed,
        "verdict": if violation.is_some() { "violated" } else { "ok" },
        "property": violation.map_or("", |violation| violation.property()),
        "detail": violation.map_or("", |violation| violation.detail.as_str()),
        "anomaly": violation.and_then(|it| it.diagnosis.symptom.anomaly()),
        "analysis": violation.map(|it| world::with(|world| analysis::analyze(world, it))),
        "trace_hash": report.hash.to_string(),
        "events": report.events,
        "sim_seconds": report.simulated.as_secs_f64(),
        "calls": report.calls.0,
        "answered": report.calls.1,
        "watched": report.watched,
        "facts": facts,
        "faults": report.faults,
        "injected": injected,
        "reached": reached,
    })
}
