//! The `backup`, `recover` and `repair` subcommands, and the share of the first two that `run` also
//! simulates.

use std::collections::BTreeMap;
use std::ops::Range;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

#[cfg(feature = "museum")]
use quorate_backup::museum::{self, Bug};
#[cfg(feature = "museum")]
use quorate_core::museum::rejoin::{self, RejoinBug};
use quorate_sim::disaster::{Finding, Report, Simulation};
use quorate_sim::parallel::parallel_for_each;
use serde_json::json;

use super::arguments::{parse_duration, parse_seeds};
use super::case_source::cargo_run;
use super::output::{ProgressTimer, count, emit_field, list, number, verdict};
use super::{emit, exit_code};

/// `run` adds one seed of each simulation to every this many of its own. Together they cost about a
/// tenth of its CPU time.
const BACKUP_EVERY: u64 = 16;
const RECOVER_EVERY: u64 = 4;
/// Seeds are handed to the threads in batches of this size, so that a run with a time limit can be
/// given a huge range.
const BATCH_SEEDS: u64 = 1024;
const LISTED_SEEDS_MAX: usize = 20;

#[derive(Debug, clap::Args)]
pub(super) struct Disaster {
    /// Run only this seed.
    #[arg(long, value_name = "N", conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Run the seeds from A up to but not including B.
    #[arg(long, value_name = "A..B", value_parser = parse_seeds, default_value = "0..200")]
    seeds: Range<u64>,
    /// Print JSON Lines instead of text.
    #[arg(long)]
    json: bool,
    /// Number of seeds to run in parallel.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=256))]
    jobs: u64,
    /// Do not start new seeds after this much time, such as 90s or 10m.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    time_limit: Option<Duration>,
    /// Stop after the first failure.
    #[arg(long)]
    fail_fast: bool,
    /// Print every event of the seed.
    #[arg(long, requires = "seed", conflicts_with = "json")]
    trace: bool,
    /// Also print the counts per fault and check.
    #[arg(short, long)]
    verbose: bool,
    /// Inject a known backup or rejoin bug, to see how the simulator catches it.
    #[cfg(feature = "museum")]
    #[arg(long, value_parser = bug_names())]
    bug: Option<String>,
}

/// A seed of one of the simulations that has finished.
pub(crate) struct Outcome {
    simulation: Simulation,
    seed: u64,
    report: Report,
    /// The command that reproduces the run.
    command: String,
}

/// The results of all finished seeds.
#[derive(Default)]
pub(super) struct Totals {
    seeds: BTreeMap<Simulation, u64>,
    counts: BTreeMap<&'static str, u64>,
    failed: BTreeMap<(Simulation, u64), Outcome>,
}

impl Disaster {
    pub(super) fn run(&self, simulation: Simulation) -> ExitCode {
        let start = Instant::now();
        let (mut totals, mut progress) = (Totals::default(), ProgressTimer::start());
        self.for_each(simulation, |outcome| {
            if self.json {
                emit(outcome.json_line());
            }
            totals.add(outcome);
            if progress.is_due() {
                eprintln!("{} run, {} failed", totals.describe(), totals.failed.len());
            }
        });
        let seconds = start.elapsed().as_secs_f64();
        if self.json {
            emit(json!({
                "simulation": simulation.name(),
                "summary": true,
                "verdict": if totals.passed() { "pass" } else { "fail" },
                "seeds": totals.seeds.get(&simulation).unwrap_or(&0),
                "failed": totals.failed.keys().map(|it| it.1).collect::<Vec<_>>(),
                "wall_seconds": seconds,
                "counts": totals.counts,
            }));
        } else {
            for (name, count) in totals.counts.iter().filter(|_| self.verbose) {
                emit(format_args!("{:>10}  {name}", number(*count)));
            }
            match totals.passed() {
                true => emit(format_args!(
                    "PASSED: {} in {seconds:.1} s",
                    totals.describe()
                )),
                false => totals.print_failures(),
            }
        }
        exit_code(totals.passed())
    }

    fn for_each(&self, simulation: Simulation, mut on_outcome: impl FnMut(Outcome)) {
        let single = self.seed.map(|seed| seed..seed.saturating_add(1));
        let seeds = single.unwrap_or_else(|| self.seeds.clone());
        let (start, has_failed) = (Instant::now(), AtomicBool::new(false));
        let is_over = || {
            let is_late = self.time_limit.is_some_and(|it| start.elapsed() >= it);
            is_late || (self.fail_fast && has_failed.load(Ordering::Relaxed))
        };
        let batches = seeds.clone().step_by(BATCH_SEEDS as usize);
        for first in batches.take_while(|_| !is_over()) {
            let run_one = |offset: usize| {
                let outcome =
                    (!is_over()).then(|| self.run_one(simulation, first + offset as u64))?;
                has_failed.fetch_or(outcome.is_failure(), Ordering::Relaxed);
                Some(outcome)
            };
            let length = BATCH_SEEDS.min(seeds.end - first) as usize;
            parallel_for_each(self.jobs as usize, length, run_one, |_, outcome| {
                outcome.into_iter().for_each(&mut on_outcome);
            });
        }
    }

    fn run_one(&self, simulation: Simulation, seed: u64) -> Outcome {
        #[cfg(feature = "museum")]
        if let Some(name) = &self.bug {
            museum::inject(Bug::ALL.iter().find(|it| it.0 == name).map(|it| it.1));
            rejoin::inject(RejoinBug::ALL.iter().find(|it| it.0 == name).map(|it| it.1));
            let mut outcome = Outcome::run(simulation, seed, self.trace);
            outcome.command += &format!(" --bug {name}");
            return outcome;
        }
        Outcome::run(simulation, seed, self.trace)
    }
}

#[cfg(feature = "museum")]
fn bug_names() -> Vec<&'static str> {
    let rejoin = RejoinBug::ALL.iter().map(|it| it.0);
    Bug::ALL.iter().map(|it| it.0).chain(rejoin).collect()
}

impl Outcome {
    /// Runs the seed that accompanies the random seed `seed` of `run`, if there is one. Consecutive
    /// ranges of `run` get consecutive ranges here.
    pub(super) fn accompanying(seed: u64) -> Option<Self> {
        // The remainders differ, so that no seed gets both.
        match (seed % BACKUP_EVERY, seed % RECOVER_EVERY) {
            (15, _) => Some(Self::run(Simulation::Backup, seed / BACKUP_EVERY, false)),
            (_, 2) => Some(Self::run(Simulation::Recover, seed / RECOVER_EVERY, false)),
            _ => None,
        }
    }

    fn run(simulation: Simulation, seed: u64, is_verbose: bool) -> Self {
        Self {
            simulation,
            seed,
            report: simulation.run(seed, is_verbose),
            command: cargo_run(&format!("{} --seed {seed} --trace", simulation.name())),
        }
    }

    pub(super) fn is_failure(&self) -> bool {
        self.report.finding.is_some()
    }

    /// Returns the lines that start a failure report, as in `run`.
    fn headline(&self, finding: &Finding) -> [(&'static str, String); 4] {
        [
            ("Anomaly:", finding.anomaly.to_owned()),
            ("Evidence:", finding.evidence.clone()),
            ("Where to look:", finding.component.to_owned()),
            ("Reproduce:", self.command.clone()),
        ]
    }

    /// Returns a line with the fields that `ci/summary.sh` reads from the lines of `run`.
    fn json_line(&self) -> serde_json::Value {
        let finding = self.report.finding.as_ref();
        let line = |(label, text)| format!("{label:<14} {text}");
        json!({
            "simulation": self.simulation.name(),
            "seed": self.seed,
            "verdict": if finding.is_none() { "pass" } else { "fail" },
            "checker": finding.map(|it| it.anomaly),
            "message": finding.map(|it| &it.evidence),
            "component": finding.map(|it| it.component),
            "headline": finding.map(|it| self.headline(it).map(line).join("\n")),
            "trace_hash": self.report.hash.to_string(),
            "counts": self.report.counts,
            "repro": finding.map(|_| &self.command),
        })
    }
}

impl Totals {
    /// Adds a seed that accompanied one of `run`, and announces a failure at once.
    pub(super) fn add_accompanying(&mut self, outcome: Outcome, is_json: bool) {
        match &outcome.report.finding {
            Some(_) if is_json => emit(outcome.json_line()),
            Some(finding) if self.passed() => {
                let (name, seed) = (outcome.simulation.name(), outcome.seed);
                eprintln!(
                    "{name} seed {seed} failed: {}; run {}",
                    finding.anomaly, outcome.command
                );
            }
            _ => {}
        }
        self.add(outcome);
    }

    fn add(&mut self, outcome: Outcome) {
        *self.seeds.entry(outcome.simulation).or_default() += 1;
        for (name, count) in &outcome.report.counts {
            *self.counts.entry(name).or_default() += count;
        }
        if outcome.is_failure() {
            let key = (outcome.simulation, outcome.seed);
            self.failed.insert(key, outcome);
        }
    }

    pub(super) fn passed(&self) -> bool {
        self.failed.is_empty()
    }

    /// Prints a row of the summary of `run`, unless no seed accompanied it.
    pub(super) fn print_row(&self) {
        if !self.seeds.is_empty() {
            let (label, seeds) = ("Also passed:", self.describe());
            emit(format_args!(
                "  {label:<16} {seeds} (the `backup` and `recover` commands run more)"
            ));
        }
    }

    /// Prints the first failure of each anomaly. As in `run`, the last line is a command that
    /// reproduces a failure.
    pub(super) fn print_failures(&self) {
        let mut groups = BTreeMap::<_, (&Outcome, &Finding, Vec<String>)>::new();
        for outcome in self.failed.values() {
            let Some(finding) = &outcome.report.finding else {
                continue;
            };
            let group = groups.entry((outcome.simulation, finding.anomaly, finding.component));
            let (.., seeds) = group.or_insert((outcome, finding, Vec::new()));
            seeds.push(outcome.seed.to_string());
        }
        for (outcome, finding, seeds) in groups.values() {
            for (label, text) in outcome.headline(finding) {
                emit_field(label, text);
            }
            emit_field("Seeds:", list(seeds, LISTED_SEEDS_MAX));
            emit(format_args!("Last events of seed {}:", outcome.seed));
            outcome.report.recent_events.iter().for_each(emit);
            emit("");
        }
        let (failed, seeds) = (self.failed.len(), self.describe());
        emit(format_args!("{}: {failed} of {seeds}", verdict(false)));
        if let Some(first) = self.failed.values().next() {
            emit(format_args!("To reproduce:\n{}", first.command));
        }
    }

    /// Returns a text such as "2 backup seeds and 1 recover seed".
    fn describe(&self) -> String {
        let seeds = self.seeds.iter();
        let seeds =
            seeds.map(|(simulation, seeds)| count(*seeds, &format!("{} seed", simulation.name())));
        seeds.collect::<Vec<_>>().join(" and ")
    }
}
