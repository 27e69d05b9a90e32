//! Aggregates the results of a batch of runs, checks that the runs covered the required faults and
//! situations, and prints the text summary.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use quorate_sim::case::options::Suite;
use quorate_sim::case::plan::{ALTERED, KINDS, LOST_QUORUM, fault_names, is_recovery_test};
use quorate_sim::engine::check::client::Condition;
use quorate_sim::engine::check::{Facts, PROPERTIES};
use quorate_sim::report::comparison::{Figures, Row};
use quorate_sim::scenario::ObservedCoverage;
use quorate_sim::scenario::coverage::FaultCoverage;
use quorate_sim::search::cause::fault_label;

use super::batch::{Batch, FinishedRun};
use super::case_source::CaseSource;
use super::output::{count, emit, list, number};
use super::rates::Rates;

/// The minimum number of random seeds that a batch must run for its coverage to be checked. The
/// coverage check fails the batch if some property was never checked, or if some kind of fault was
/// never injected.
const COVERAGE_SEEDS_MIN: u64 = 200;

/// The aggregated results of a batch of simulator runs.
pub(crate) struct Report<'a> {
    batch: &'a Batch<'a>,
    /// One summary per scenario or configuration, in the order of `Batch::sources`.
    summaries: Vec<Summary>,
    total: Summary,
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
    /// Whether so few seeds were requested that gaps in coverage are to be expected. If so, the gaps in
    /// `unmet` do not fail the batch.
    has_few_seeds: bool,
    fault_coverage: FaultCoverage,
    /// The longest write outage and the highest share of failed requests in any run.
    write_outage: Option<Duration>,
    failed_share: f64,
    /// The figures of a scenario's runs, without those that a violation has cut short.
    pub(crate) figures: Figures,
    pub(crate) rates: Rates,
    /// Whether the scenario has bounds, which mean nothing unless its load reached its rate.
    needs_rates: bool,
}

impl Summary {
    /// Returns whether every seed passed and no required coverage is missing. Missing coverage is
    /// tolerated if only a few seeds ran.
    pub(crate) fn passed(&self) -> bool {
        let is_covered = self.unmet.is_empty() || self.has_few_seeds;
        self.failures.is_empty() && is_covered && self.missed_rates().is_empty()
    }

    /// Returns the unreached rates that fail the batch.
    pub(crate) fn missed_rates(&self) -> Vec<String> {
        match self.needs_rates {
            true => self.rates.shortfalls(),
            false => Vec::new(),
        }
    }

    fn add(&mut self, finished: &FinishedRun) {
        let report = &finished.report;
        self.seeds += 1;
        self.events += report.events;
        self.simulated_ns += report.simulated_ns;
        self.wall += finished.wall;
        self.cpu_time += finished.cpu_time.unwrap_or_default();
        let seen = &report.availability;
        self.write_outage = self.write_outage.max(seen.write_outage());
        self.failed_share = self.failed_share.max(seen.failed_share().unwrap_or(0.0));
        self.facts.add(&report.facts);
        for (property, count) in report.facts.iter() {
            *self.seeds_checked.entry(property).or_default() += u64::from(count > 0);
        }
        for (kind, count) in &report.counts {
            *self.counts.entry(kind).or_default() += count;
        }
        if report.failure.is_some() {
            self.failures.insert(report.seed);
            self.failed_runs += 1;
        }
    }

    /// Returns the number of client failures that each condition has explained.
    pub(crate) fn explained(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let conditions = Condition::ALL.iter();
        conditions.filter_map(|it| Some((it.name(), *self.counts.get(it.counter())?)))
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
            total: Summary::default(),
        }
    }

    /// Adds a finished run to the totals.
    pub(crate) fn add(&mut self, finished: &FinishedRun) {
        let (summary, report) = (&mut self.summaries[finished.source], &finished.report);
        self.total.add(finished);
        summary.add(finished);
        // A branch has a plan of its own.
        if let Some(scenario) = self.batch.sources[finished.source].scenario()
            && finished.branches.is_empty()
        {
            let names = scenario.fault_names(report.seed);
            summary.fault_coverage.add(names, &report.injected);
            summary.needs_rates = scenario.bounds_requests();
            if report
                .failure
                .as_ref()
                .is_none_or(|it| it.is_missed_bound())
            {
                summary.figures.merge(&Figures::of(&report.availability));
                let requested = scenario.requested_operations(report.seed);
                summary.rates.add(&requested, &report.operations);
            }
        }
    }

    /// Finds the gaps in coverage. Call this after the last run, because any run can close a gap.
    pub(crate) fn finish(&mut self) {
        // A guided search favors some runs, so it need not cover what its seeds would.
        let is_guided = self.batch.is_guided;
        let sources = self.batch.sources.iter().zip(self.batch.runs());
        for ((source, requested), summary) in sources.zip(&mut self.summaries) {
            summary.unmet = match source {
                _ if summary.seeds == 0 => vec!["no seed ran before the search stopped".to_owned()],
                CaseSource::Suite(Suite::Random) if !is_guided => summary.random_coverage_gaps(),
                CaseSource::Scenario(scenario) if summary.failures.is_empty() => {
                    // A time limit that ends the batch early excuses no gap.
                    summary.has_few_seeds = is_guided || requested < FaultCoverage::SEEDS_MIN;
                    let mut others = scenario.expectations.clone();
                    let faults = summary.fault_coverage.gaps();
                    // Do not report a missing fault again by its kind.
                    others.faults.retain(|_| faults.is_empty());
                    let (facts, counts) = (&summary.facts.iter().collect(), &summary.counts);
                    let observed = ObservedCoverage { facts, counts };
                    [faults, others.unmet(&observed)].concat()
                }
                _ => Vec::new(),
            };
        }
    }

    /// Returns whether any seed ran, and [`Summary::passed`] holds for every source.
    pub(crate) fn passed(&self) -> bool {
        self.total.seeds > 0 && self.summaries.iter().all(Summary::passed)
    }

    /// Returns each scenario or configuration of the batch with its summary.
    pub(crate) fn summaries(&self) -> impl Iterator<Item = (&CaseSource, &Summary)> {
        self.batch.sources.iter().zip(&self.summaries)
    }

    /// Returns the rows of the comparison table. There are none unless some scenario is run for
    /// its figures.
    pub(crate) fn comparison(&self) -> Vec<Row> {
        let mut scenarios = self.batch.sources.iter().filter_map(CaseSource::scenario);
        if self.batch.is_guided || !scenarios.any(|it| it.is_measured()) {
            return Vec::new();
        }
        let row = |(source, summary): (&CaseSource, &Summary)| {
            let mut row = Row::new(source.scenario()?);
            row.figures = summary.figures.clone();
            row.result = match (summary.seeds, summary.failed_runs) {
                (0, _) => "not run".to_owned(),
                _ if summary.passed() => "passed".to_owned(),
                (_, 0) => "not covered".to_owned(),
                (seeds, failed) => format!("{failed} of {seeds} failed"),
            };
            Some(row)
        };
        self.summaries().filter_map(row).collect()
    }

    fn unit(&self) -> &str {
        if self.batch.is_guided { "run" } else { "seed" }
    }

    /// Prints the verdict and the totals for a batch of runs that violated no property. The verdict
    /// can still be a failure, if no run exercised one of the cases that the batch is required to
    /// cover.
    pub(crate) fn print_summary(&self, elapsed: Duration, skipped: &[(String, String)]) {
        let total = &self.total;
        let seeds = count(total.seeds, self.unit());
        match self.passed() {
            true => emit(format_args!("PASSED: {seeds}, no property violated")),
            false if total.seeds == 0 => emit("FAILED: no seed ran"),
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
        row(
            "Simulator:",
            quorate_sim::runtime::version::current().to_owned(),
        );
        let simulated = total.simulated_ns as f64 / 1e9;
        let time = number(simulated.round() as u64);
        let all_events = count(total.events, "event");
        let text = format!("{time} s of cluster time, {all_events}");
        row("Simulated:", text);
        let operations = events("client operation", "client operation");
        let writes = events("write acknowledged", "acknowledged write");
        row("Workload:", format!("{operations}, {writes}"));
        if let ([CaseSource::Scenario(_)], Some(outage)) = (self.batch.sources, total.write_outage)
        {
            let failed = 100.0 * total.failed_share;
            let text = format!("a write outage of {outage:.1?}, {failed:.1}% of requests failed");
            row("Worst per seed:", text);
        }
        row("Faults injected:", total.describe_faults());
        let recovery = [
            events("Raft leader elected", "leader election"),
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
        for bug in quorate_core::bugs::injected() {
            let id = bug.id();
            let text = format!(
                "{id} was not caught; `quorate-sim injected-bugs {id}` runs a longer, targeted search"
            );
            row("Injected bug:", text);
        }
        if !skipped.is_empty() {
            let names: Vec<_> = skipped.iter().map(|(name, _)| name.clone()).collect();
            let names = list(&names, 3);
            row("Skipped:", format!("{names} (cannot be simulated)"));
        }
        if let Some(remaining) = self.not_started() {
            let seeds = count(remaining, "seed");
            row(
                "Not started:",
                format!("{seeds}: the time limit was reached"),
            );
        }
        let is_slow = |it: &&Summary| !it.rates.shortfalls().is_empty();
        let slow = self.summaries.iter().filter(is_slow).count() as u64;
        if slow > 0 && self.batch.sources.len() > 1 {
            let text = format!(
                "{} reached under half of a load's rate",
                count(slow, "scenario")
            );
            row("Slow load:", text);
        }
        let lenient = self.summaries.iter().filter(|it| it.has_few_seeds);
        let gaps: usize = lenient.map(|it| it.unmet.len()).sum();
        if gaps > 0 {
            let (gaps, default) = (
                count(gaps as u64, "required case"),
                FaultCoverage::SEEDS_MIN,
            );
            let text = format!("{gaps} (a failure only with {default} or more plain seeds each)");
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
            number(self.total.failed_runs as u64),
            count(self.total.seeds, self.unit()),
            elapsed.as_secs_f64(),
            remaining.unwrap_or_default(),
        ));
        self.print_gaps(false);
    }

    /// Prints the gaps in coverage that fail the batch, and all faults that were never injected.
    /// With `is_rest`, prints the other gaps instead.
    pub(crate) fn print_gaps(&self, is_rest: bool) {
        let mut not_run = Vec::new();
        for (index, (source, summary)) in self.summaries().enumerate() {
            let (name, start) = (source.name(), self.batch.seeds_of(index).start);
            if summary.seeds == 0 {
                not_run.push(name.to_owned());
                continue;
            }
            let (end, faults) = (start + summary.seeds, summary.fault_coverage.gaps());
            let is_minor = |gap| summary.has_few_seeds && !faults.contains(gap);
            let gaps = summary.unmet.iter().filter(|it| is_minor(*it) == is_rest);
            // In a suite of scenarios, a rate that fails nothing is a detail.
            let is_detail = !summary.needs_rates && self.batch.sources.len() > 1;
            let rates = summary.rates.shortfalls();
            let rates = rates.iter().filter(|_| is_detail == is_rest);
            for gap in gaps.chain(rates) {
                emit(format_args!("  {name}, seeds {start}..{end}: {gap}"));
            }
        }
        if !is_rest && !not_run.is_empty() {
            emit(format_args!("  {:<16} {}", "Not run:", list(&not_run, 8)));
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
        let runs = self.batch.runs().into_iter().fold(0, u64::saturating_add);
        Some(runs - self.total.seeds).filter(|remaining| *remaining > 0 && !self.batch.is_guided)
    }

    fn describe_sources(&self) -> String {
        let ran = self.summaries.iter().filter(|it| it.seeds > 0).count();
        if ran == 0 {
            return "nothing".to_owned();
        }
        let start = self.batch.seeds_of(0).start;
        let seeds = match self.summaries[0].seeds {
            _ if self.batch.is_guided => format!("guided search from seed {start}"),
            1 => format!("seed {start}"),
            seeds => format!("seeds {start}..{}", start + seeds),
        };
        match self.batch.sources {
            [CaseSource::Suite(Suite::Random)] => {
                format!("random clusters, workloads and faults, {seeds}")
            }
            [CaseSource::Suite(suite)] => format!("the {} suite, {seeds}", suite.name()),
            [CaseSource::Standard] => format!("the standard configuration, {seeds}"),
            [one] => format!("scenario {}, {seeds}", one.name()),
            all if ran < all.len() => format!("{ran} of {} scenarios", all.len()),
            all => count(all.len() as u64, "scenario"),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_sim::scenario::Scenario;

    use super::*;

    #[test]
    fn a_batch_that_ends_early_must_still_inject_its_faults() {
        let text = "format = 1\nname = 'never'\ntime.safety = '1s'\nload = [{ kind = 'put' }]
            fault = [{ do = 'pause', from = '500ms', p = 0 }]";
        let scenario = Scenario::parse("never.toml", text).unwrap();
        let sources = [CaseSource::Scenario(Box::new(scenario))];
        let passes_after_one_of = |seeds| {
            let batch = Batch {
                sources: &sources,
                seeds: 0..seeds,
                uses_pinned_seeds: false,
                jobs: 1,
                time_limit: None,
                fail_fast: false,
                is_guided: false,
            };
            let mut report = Report::new(&batch);
            report.add(&FinishedRun {
                source: 0,
                branches: Vec::new(),
                report: sources[0].run(0, false),
                wall: Duration::ZERO,
                cpu_time: None,
            });
            report.finish();
            report.passed()
        };
        assert_eq!([1, 1000].map(passes_after_one_of), [true, false]);
    }

    #[test]
    fn every_fault_is_counted_but_no_setting() {
        let summary = Summary {
            counts: [("crash", 1), ("wipe-disk", 2), ("auto-rejoin", 4)].into(),
            ..Summary::default()
        };
        assert_eq!(summary.faults_total(), 3);
    }
}
