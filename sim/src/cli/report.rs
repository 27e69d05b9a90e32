//! Aggregates the results of a batch of runs, checks that the runs covered the required faults and
//! situations, and prints the text summary.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use quorate_sim::check::{Facts, PROPERTIES};
use quorate_sim::internal::cause::fault_label;
use quorate_sim::internal::options::Suite;
use quorate_sim::internal::plan::{ALTERED, KINDS, LOST_QUORUM, fault_names, is_recovery_test};
use quorate_sim::internal::run::SeedReport;
use quorate_sim::scenario::ObservedCoverage;

use super::arguments::SCENARIO_SEEDS;
use super::batch::{Batch, FinishedRun};
use super::case_source::CaseSource;
use super::output::{count, emit, list, number};

/// The minimum number of random seeds that a batch must run for its coverage to be checked. The
/// coverage check fails the batch if some property was never checked, or if some kind of fault was
/// never injected.
const COVERAGE_SEEDS_MIN: u64 = 200;

/// The aggregated results of a batch of simulator runs.
pub(crate) struct Report<'a> {
    batch: &'a Batch<'a>,
    /// One summary per scenario or configuration, in the order of `Batch::sources`.
    summaries: Vec<Summary>,
}

/// The totals over all seeds that ran with one configuration. The configuration comes from a
/// scenario file, is chosen randomly for each seed, or is the fixed benchmark configuration
/// (`--standard`).
#[derive(Debug, Default)]
pub(crate) struct Summary {
    pub(crate) seeds: u64,
    pub(crate) events: u64,
    pub(crate) simulated_ns: u64,
    pub(crate) wall: Duration,
    /// The total CPU time of the runs.
    pub(crate) cpu_time: Duration,
    pub(crate) facts: Facts,
    /// The number of seeds that checked each property at least once.
    pub(crate) seeds_checked: BTreeMap<&'static str, u64>,
    pub(crate) counts: BTreeMap<&'static str, u64>,
    /// The seeds that failed.
    pub(crate) failures: BTreeSet<u64>,
    /// The number of runs that failed. Branches share their seed.
    failed_runs: usize,
    /// The gaps in coverage. Each string describes a fault, check or situation that at least one
    /// run had to reach, but that no run reached.
    pub(crate) unmet: Vec<String>,
    /// Whether so few seeds ran that gaps in coverage are to be expected. If so, the gaps in
    /// `unmet` do not fail the batch.
    pub(crate) has_few_seeds: bool,
}

impl Summary {
    /// Returns whether every seed passed and no required coverage is missing. Missing coverage is
    /// tolerated if only a few seeds ran.
    pub(crate) fn passed(&self) -> bool {
        self.failures.is_empty() && (self.unmet.is_empty() || self.has_few_seeds)
    }

    fn add(&mut self, report: SeedReport, wall: Duration, cpu_time: Option<Duration>) {
        self.seeds += 1;
        self.events += report.events;
        self.simulated_ns += report.simulated_ns;
        self.wall += wall;
        self.cpu_time += cpu_time.unwrap_or_default();
        self.facts.add(&report.facts);
        for (property, count) in report.facts.iter() {
            *self.seeds_checked.entry(property).or_default() += u64::from(count > 0);
        }
        for (kind, count) in report.counts {
            *self.counts.entry(kind).or_default() += count;
        }
        if report.failure.is_some() {
            self.failures.insert(report.seed);
            self.failed_runs += 1;
        }
    }

    fn merge(&mut self, other: &Self) {
        self.seeds += other.seeds;
        self.events += other.events;
        self.simulated_ns += other.simulated_ns;
        self.cpu_time += other.cpu_time;
        self.facts.add(&other.facts);
        for (kind, count) in &other.counts {
            *self.counts.entry(kind).or_default() += count;
        }
    }

    /// Returns the number of injected faults of each kind. The usual kinds of a random run are
    /// listed even if none was injected.
    pub(crate) fn faults(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let count = |kind: &&str| self.counts.get(kind).copied().unwrap_or_default();
        let is_usual = |kind| KINDS.contains(&kind) || [ALTERED, LOST_QUORUM].contains(&kind);
        let faults = fault_names().map(move |kind| (kind, count(&kind)));
        faults.filter(move |(kind, count)| *count > 0 || is_usual(*kind))
    }

    pub(crate) fn checks_total(&self) -> u64 {
        self.facts.iter().map(|(_, count)| count).sum()
    }

    pub(crate) fn faults_total(&self) -> u64 {
        self.faults().map(|(_, count)| count).sum()
    }

    /// Formats the number of injected faults and the most frequent kinds.
    fn describe_faults(&self) -> String {
        let mut kinds: Vec<_> = self.faults().filter(|(_, count)| *count > 0).collect();
        kinds.sort_by_key(|(_, count)| Reverse(*count));
        let top = kinds.iter().take(3).map(|(kind, _)| fault_label(kind));
        let top = top.collect::<Vec<_>>().join(", ");
        let total = number(self.faults_total());
        match kinds.len() {
            0 => "none".to_owned(),
            1..=3 => format!("{total} ({top})"),
            kinds => format!("{total} ({kinds} kinds; most often {top})"),
        }
    }

    /// Lists the properties that the random runs never checked and the faults that they never
    /// injected.
    fn random_coverage_gaps(&self) -> Vec<String> {
        if self.seeds < COVERAGE_SEEDS_MIN {
            return Vec::new();
        }
        let unchecked = self.facts.iter();
        let unchecked = unchecked.filter(|(name, count)| *count == 0 && !is_recovery_test(name));
        let unchecked = unchecked.map(|(name, _)| format!("property {name} was never checked"));
        let absent = self.faults();
        let absent = absent.filter(|(kind, count)| *count == 0 && !is_recovery_test(kind));
        let absent = absent.map(|(kind, _)| format!("fault {kind} was never injected"));
        unchecked.chain(absent).collect()
    }
}

impl<'a> Report<'a> {
    /// Creates an empty report for `batch`.
    pub(crate) fn new(batch: &'a Batch<'a>) -> Self {
        let summary = |_| Summary::default();
        Self {
            batch,
            summaries: batch.sources.iter().map(summary).collect(),
        }
    }

    /// Adds a finished run to the totals.
    pub(crate) fn add(&mut self, finished: FinishedRun) {
        let seeds = self.batch.seeds_of(finished.source);
        let seeds = seeds.end - seeds.start;
        let summary = &mut self.summaries[finished.source];
        summary.add(finished.report, finished.wall, finished.cpu_time);
        // A guided search favors some runs, so it need not cover what its seeds would.
        if summary.seeds < seeds || self.batch.is_guided {
            return;
        }
        // A required fault or situation counts as covered if it occurs with at least one seed.
        // Missing coverage can therefore be determined only now, after the last seed has run.
        summary.unmet = match &self.batch.sources[finished.source] {
            CaseSource::Suite(Suite::Random) => summary.random_coverage_gaps(),
            CaseSource::Scenario(scenario) if summary.failures.is_empty() => {
                let seeds_min = SCENARIO_SEEDS.end - SCENARIO_SEEDS.start;
                summary.has_few_seeds = seeds < seeds_min;
                scenario.expectations.unmet(&ObservedCoverage {
                    facts: &summary.facts,
                    counts: &summary.counts,
                })
            }
            _ => Vec::new(),
        };
    }

    /// Returns whether [`Summary::passed`] holds for every scenario or configuration in the batch.
    pub(crate) fn passed(&self) -> bool {
        self.summaries.iter().all(Summary::passed)
    }

    /// Returns each scenario or configuration of the batch with its summary.
    pub(crate) fn summaries(&self) -> impl Iterator<Item = (&CaseSource, &Summary)> {
        self.batch.sources.iter().zip(&self.summaries)
    }

    fn unit(&self) -> &str {
        if self.batch.is_guided { "run" } else { "seed" }
    }

    fn total(&self) -> Summary {
        let mut total = Summary::default();
        for summary in &self.summaries {
            total.merge(summary);
        }
        total
    }

    fn failed(&self) -> usize {
        let failed = self.summaries.iter().map(|summary| summary.failed_runs);
        failed.sum()
    }

    /// Prints the verdict and the totals for a batch of runs that violated no property. The verdict
    /// can still be a failure, if no run exercised one of the cases that the batch is required to
    /// cover.
    pub(crate) fn print_summary(&self, elapsed: Duration, skipped: &[(String, String)]) {
        let total = self.total();
        let seeds = count(total.seeds, self.unit());
        match self.passed() {
            true => emit(format_args!("PASSED: {seeds}, no property violated")),
            false => emit(format_args!(
                "FAILED: no property violated in {seeds}, but these required cases were never tested:"
            )),
        }
        self.print_gaps(false);
        let row = |label: &str, text: String| emit(format_args!("  {label:<16} {text}"));
        let events = |name: &str, noun: &str| {
            count(total.counts.get(name).copied().unwrap_or_default(), noun)
        };
        row("Ran:", self.describe_sources());
        row("Simulator:", quorate_sim::version::current().to_owned());
        let simulated = total.simulated_ns as f64 / 1e9;
        let time = number(simulated.round() as u64);
        let all_events = count(total.events, "event");
        let text = format!("{time} s of cluster time, {all_events}");
        row("Simulated:", text);
        let operations = events("operation", "client operation");
        let writes = events("write acknowledged", "acknowledged write");
        row("Workload:", format!("{operations}, {writes}"));
        row("Faults injected:", total.describe_faults());
        let recovery = [
            events("leader elected", "leader election"),
            events("restart", "restart"),
            events("snapshot installed", "snapshot install"),
        ];
        row("Cluster events:", recovery.join(", "));
        let checked = total.facts.iter().filter(|(_, count)| *count > 0).count();
        let (checks, all) = (number(total.checks_total()), PROPERTIES.len());
        let text = format!("{checks} ({checked} of {all} properties were exercised)");
        row("Checks:", text);
        let seconds = elapsed.as_secs_f64();
        let speed = match total.cpu_time.as_secs_f64() {
            cpu_time if cpu_time > 0.0 => {
                format!(", {:.0} simulated s per CPU second", simulated / cpu_time)
            }
            _ => String::new(),
        };
        let rate = total.seeds as f64 / seconds;
        let text = format!("{seconds:.1} s ({rate:.1} seeds/s{speed})");
        row("Wall time:", text);
        #[cfg(feature = "museum")]
        if let Some(bug) = quorate_core::museum::active_bug() {
            let id = bug.id;
            let text = format!(
                "{id} was not caught; `quorate-sim museum {id}` runs a longer, targeted search"
            );
            row("Injected bug:", text);
        }
        if !skipped.is_empty() {
            let names: Vec<_> = skipped.iter().map(|(name, _)| name.clone()).collect();
            let names = list(&names, 3);
            row("Skipped:", format!("{names} (cannot be simulated)"));
        }
        if let Some(remaining) = self.not_started() {
            let text = "the time limit was reached; coverage of unfinished ranges was not checked";
            let seeds = count(remaining, "seed");
            row("Not started:", format!("{seeds}: {text}"));
        }
        let lenient = self.summaries.iter().filter(|it| it.has_few_seeds);
        let gaps: usize = lenient.map(|it| it.unmet.len()).sum();
        if gaps > 0 {
            let (gaps, default) = (count(gaps as u64, "required case"), SCENARIO_SEEDS.end);
            let text = format!("{gaps} (a failure only with {default} or more seeds per scenario)");
            row("Not covered:", text);
        }
    }

    /// Prints the verdict of a batch in which a property was violated.
    pub(crate) fn print_failed(&self, elapsed: Duration) {
        let remaining = self
            .not_started()
            .map(|remaining| format!("; {} not run", number(remaining)));
        emit(format_args!(
            "FAILED: {} of {} (simulated in {:.1} s){}",
            number(self.failed() as u64),
            count(self.total().seeds, self.unit()),
            elapsed.as_secs_f64(),
            remaining.unwrap_or_default(),
        ));
        self.print_gaps(false);
    }

    /// Prints the coverage gaps. A gap is a fault or situation that had to occur in at least one
    /// run, but never did. A gap is tolerated if too few seeds were run, and is an error otherwise.
    /// `tolerated` selects which of these two kinds to print.
    pub(crate) fn print_gaps(&self, tolerated: bool) {
        for (index, summary) in self.summaries.iter().enumerate() {
            if summary.has_few_seeds != tolerated {
                continue;
            }
            let name = self.batch.sources[index].name();
            let Range { start, end } = self.batch.seeds_of(index);
            for gap in &summary.unmet {
                emit(format_args!("  {name}, seeds {start}..{end}: {gap}"));
            }
        }
    }

    /// Returns the shell command that reruns the first scenario or configuration that did not pass,
    /// if any.
    pub(crate) fn rerun_command(&self) -> Option<String> {
        let index = self.summaries.iter().position(|it| !it.passed())?;
        let Range { start, end } = self.batch.seeds_of(index);
        Some(self.batch.sources[index].command(&format!("run --seeds {start}..{end}")))
    }

    fn not_started(&self) -> Option<u64> {
        Some(self.batch.len() as u64 - self.total().seeds)
            .filter(|remaining| *remaining > 0 && !self.batch.is_guided)
    }

    fn describe_sources(&self) -> String {
        let seeds = |index| match self.batch.seeds_of(index) {
            Range { start, .. } if self.batch.is_guided => {
                format!("guided search from seed {start}")
            }
            Range { start, end } if end - start == 1 => format!("seed {start}"),
            Range { start, end } => format!("seeds {start}..{end}"),
        };
        match self.batch.sources {
            [CaseSource::Suite(Suite::Random)] => {
                format!("random clusters, workloads and faults, {}", seeds(0))
            }
            [CaseSource::Suite(suite)] => format!("the {} suite, {}", suite.name(), seeds(0)),
            [CaseSource::Standard] => format!("the standard configuration, {}", seeds(0)),
            [one] => format!("scenario {}, {}", one.name(), seeds(0)),
            all => count(all.len() as u64, "scenario"),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_sim::scenario::Scenario;

    use super::*;

    /// Runs a scenario with `seeds` different seeds, and returns whether the batch of runs passes.
    /// The scenario requires a leader change in at least one run, but never causes one.
    fn passes_without_coverage(seeds: u64) -> bool {
        let text = "# Nothing happens.\nformat = 1\nname = \"dull\"\n[[load]]\nkind = \"put\"\nclients = 1\nrate = 1\n[expect]\nsometimes = [\"leader.changed\"]\n";
        let scenario = Scenario::parse("dull.toml", text).unwrap();
        let batch = Batch {
            sources: &[CaseSource::Scenario(Box::new(scenario))],
            seeds: 0..seeds,
            uses_pinned_seeds: false,
            jobs: 1,
            time_limit: None,
            fail_fast: false,
            is_guided: false,
        };
        let mut report = Report::new(&batch);
        for seed in 0..seeds {
            let finished = SeedReport {
                seed,
                hash: None,
                events: 0,
                simulated_ns: 0,
                facts: Facts::new(),
                counts: BTreeMap::new(),
                failure: None,
            };
            report.add(FinishedRun {
                source: 0,
                branches: Vec::new(),
                report: finished,
                wall: Duration::ZERO,
                cpu_time: None,
            });
        }
        // The scenario requires a leader change, but no run had one. The summary lists that
        // requirement as unmet for any number of seeds. An unmet requirement fails the batch only
        // if enough seeds ran.
        assert_eq!(report.summaries[0].unmet.len(), 1);
        report.passed()
    }

    #[test]
    fn every_fault_is_counted_but_no_setting() {
        let summary = Summary {
            counts: [("crash", 1), ("wipe-disk", 2), ("auto-rejoin", 4)].into(),
            ..Summary::default()
        };
        assert_eq!(summary.faults_total(), 3);
    }

    #[test]
    fn coverage_is_enforced_only_from_the_default_seed_count() {
        assert!(passes_without_coverage(1));
        assert!(passes_without_coverage(19));
        assert!(!passes_without_coverage(20));
    }
}
