//! What a set of runs came to, for people.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use quorate_sim::cause::fault_label;
use quorate_sim::check::{Facts, PROPERTIES};
use quorate_sim::plan::{ALTERED, KINDS, LOST_QUORUM, is_drill};
use quorate_sim::run::SeedReport;
use quorate_sim::scenario::Gathered;

use crate::arguments::SEEDS_OF_SCENARIO;
use crate::batch::{Batch, Ran};
use crate::output::{count, list, number, say};
use crate::subject::Subject;

/// From so many random seeds on, a property without a single fact and a fault that was never injected are failures.
const SEEDS_FOR_FACTS: u64 = 200;

/// The sum over all runs of a batch.
pub(crate) struct Report<'a> {
    batch: &'a Batch<'a>,
    /// One for each subject.
    summaries: Vec<Summary>,
}

/// The sum over the seeds of one subject.
#[derive(Debug, Default)]
pub(crate) struct Summary {
    pub(crate) seeds: u64,
    pub(crate) events: u64,
    pub(crate) simulated_ns: u64,
    pub(crate) wall: Duration,
    /// For how long its runs had a core.
    pub(crate) busy: Duration,
    pub(crate) facts: Facts,
    pub(crate) counts: BTreeMap<&'static str, u64>,
    /// The seeds that failed.
    pub(crate) failures: BTreeSet<u64>,
    /// What was expected of all seeds together and is not so.
    pub(crate) unmet: Vec<String>,
    /// Whether that says nothing, since it is expected of more seeds than these.
    pub(crate) has_few_seeds: bool,
}

impl Summary {
    /// Whether everything held, and was looked at as far as so many seeds can do it.
    pub(crate) fn is_good(&self) -> bool {
        self.failures.is_empty() && (self.unmet.is_empty() || self.has_few_seeds)
    }

    fn add(&mut self, report: SeedReport, wall: Duration, busy: Option<Duration>) {
        self.seeds += 1;
        self.events += report.events;
        self.simulated_ns += report.simulated_ns;
        self.wall += wall;
        self.busy += busy.unwrap_or_default();
        self.facts.add(&report.facts);
        for (kind, count) in report.counts {
            *self.counts.entry(kind).or_default() += count;
        }
        if report.failure.is_some() {
            self.failures.insert(report.seed);
        }
    }

    fn include(&mut self, other: &Self) {
        self.seeds += other.seeds;
        self.events += other.events;
        self.simulated_ns += other.simulated_ns;
        self.busy += other.busy;
        self.facts.add(&other.facts);
        for (kind, count) in &other.counts {
            *self.counts.entry(kind).or_default() += count;
        }
    }

    /// Faults injected, by kind.
    pub(crate) fn faults(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let count = |kind: &&str| self.counts.get(kind).copied().unwrap_or_default();
        let kinds = KINDS.iter().chain([&ALTERED, &LOST_QUORUM]);
        kinds.map(move |kind| (*kind, count(kind)))
    }

    pub(crate) fn facts_total(&self) -> u64 {
        self.facts.iter().map(|(_, count)| count).sum()
    }

    pub(crate) fn faults_total(&self) -> u64 {
        self.faults().map(|(_, count)| count).sum()
    }

    /// The number of injected faults, with the most frequent kinds.
    fn describe_faults(&self) -> String {
        let mut kinds: Vec<_> = self.faults().filter(|(_, count)| *count > 0).collect();
        kinds.sort_by_key(|(_, count)| Reverse(*count));
        let most = kinds.iter().take(3).map(|(kind, _)| fault_label(kind));
        let most = most.collect::<Vec<_>>().join(", ");
        let total = number(self.faults_total());
        match kinds.len() {
            0 => "none".to_owned(),
            1..=3 => format!("{total} ({most})"),
            kinds => format!("{total} ({kinds} kinds; most often {most})"),
        }
    }

    /// What was expected of random runs and is not so.
    fn unmet_at_random(&self) -> Vec<String> {
        if self.seeds < SEEDS_FOR_FACTS {
            return Vec::new();
        }
        let empty = self.facts.iter();
        let empty = empty.filter(|(name, count)| *count == 0 && !is_drill(name));
        let empty = empty.map(|(name, _)| format!("property {name} was never checked"));
        let absent = self.faults();
        let absent = absent.filter(|(kind, count)| *count == 0 && !is_drill(kind));
        let absent = absent.map(|(kind, _)| format!("fault {kind} was never injected"));
        empty.chain(absent).collect()
    }
}

impl<'a> Report<'a> {
    /// The sum over no runs.
    pub(crate) fn new(batch: &'a Batch<'a>) -> Self {
        let summary = |_| Summary {
            facts: Facts::new(),
            ..Summary::default()
        };
        Self {
            batch,
            summaries: batch.subjects.iter().map(summary).collect(),
        }
    }

    /// Adds a run.
    pub(crate) fn add(&mut self, ran: Ran) {
        let seeds = self.batch.seeds_of(ran.subject);
        let seeds = seeds.end - seeds.start;
        let summary = &mut self.summaries[ran.subject];
        summary.add(ran.report, ran.wall, ran.busy);
        if summary.seeds < seeds {
            return;
        }
        // Only all seeds together can be asked for what they should have come to.
        summary.unmet = match &self.batch.subjects[ran.subject] {
            Subject::Drawn => summary.unmet_at_random(),
            Subject::Scenario(scenario) if summary.failures.is_empty() => {
                let expected_of = SEEDS_OF_SCENARIO.end - SEEDS_OF_SCENARIO.start;
                summary.has_few_seeds = seeds < expected_of;
                scenario.expectations.unmet(&Gathered {
                    facts: &summary.facts,
                    counts: &summary.counts,
                })
            }
            _ => Vec::new(),
        };
    }

    /// Whether everything held, and was looked at.
    pub(crate) fn is_good(&self) -> bool {
        self.summaries.iter().all(Summary::is_good)
    }

    /// Each subject with its sum.
    pub(crate) fn each_summary(&self, mut take: impl FnMut(&Subject, &Summary)) {
        for (subject, summary) in self.batch.subjects.iter().zip(&self.summaries) {
            take(subject, summary);
        }
    }

    fn total(&self) -> Summary {
        let mut total = Summary::default();
        self.summaries
            .iter()
            .for_each(|summary| total.include(summary));
        total
    }

    fn failed(&self) -> usize {
        let failed = self.summaries.iter().map(|summary| summary.failures.len());
        failed.sum()
    }

    /// Prints one line of progress on stderr.
    pub(crate) fn show_progress(&self, elapsed: Duration) {
        let total = self.total();
        eprintln!(
            "{} of {} seeds done, {} failed ({:.1} seeds/s)",
            number(total.seeds),
            number(self.batch.len() as u64),
            number(self.failed() as u64),
            total.seeds as f64 / elapsed.as_secs_f64(),
        );
    }

    /// Prints the verdict and the totals of a batch in which no property was violated.
    pub(crate) fn print_summary(&self, elapsed: Duration, skipped: &[(String, String)]) {
        let total = self.total();
        let seeds = count(total.seeds, "seed");
        match self.is_good() {
            true => say(format_args!("PASSED: {seeds}, no property violated")),
            false => say(format_args!(
                "FAILED: no property violated in {seeds}, but these required cases were never tested:"
            )),
        }
        self.print_gaps(false);
        let row = |label: &str, text: String| say(format_args!("  {label:<16} {text}"));
        let events = |name: &str, noun: &str| {
            count(total.counts.get(name).copied().unwrap_or_default(), noun)
        };
        row("Ran:", self.describe_subjects());
        let simulated = total.simulated_ns as f64 / 1e9;
        let time = number(simulated.round() as u64);
        let all_events = count(total.events, "event");
        row(
            "Simulated:",
            format!("{time} s of cluster time, {all_events}"),
        );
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
        let (checks, all) = (number(total.facts_total()), PROPERTIES.len());
        row(
            "Checks:",
            format!("{checks} ({checked} of {all} properties were exercised)"),
        );
        let seconds = elapsed.as_secs_f64();
        let speed = match total.busy.as_secs_f64() {
            busy if busy > 0.0 => format!(", {:.0} simulated s per CPU second", simulated / busy),
            _ => String::new(),
        };
        let rate = total.seeds as f64 / seconds;
        row(
            "Wall time:",
            format!("{seconds:.1} s ({rate:.1} seeds/s{speed})"),
        );
        #[cfg(feature = "museum")]
        if let Some(bug) = quorate_core::museum::present() {
            let id = bug.id;
            let text = format!(
                "{id} was not caught; `quorate-sim museum {id}` runs a longer, targeted search"
            );
            row("Injected bug:", text);
        }
        if !skipped.is_empty() {
            let names: Vec<_> = skipped.iter().map(|(name, _)| name.clone()).collect();
            row(
                "Skipped:",
                format!("{} (cannot be simulated)", list(&names, 3)),
            );
        }
        if let Some(left) = self.not_started() {
            let text = "the time limit was reached; coverage of unfinished ranges was not checked";
            row("Not started:", format!("{}: {text}", count(left, "seed")));
        }
        let lenient = self.summaries.iter().filter(|it| it.has_few_seeds);
        let gaps: usize = lenient.map(|it| it.unmet.len()).sum();
        if gaps > 0 {
            let (gaps, usual) = (count(gaps as u64, "required case"), SEEDS_OF_SCENARIO.end);
            let text = format!("{gaps} (a failure only with {usual} or more seeds per scenario)");
            row("Not covered:", text);
        }
    }

    /// Prints the verdict of a batch in which a property was violated.
    pub(crate) fn print_failed(&self, elapsed: Duration) {
        let left = self
            .not_started()
            .map(|left| format!("; {} not run", number(left)));
        say(format_args!(
            "FAILED: {} of {} (simulated in {:.1} s){}",
            number(self.failed() as u64),
            count(self.total().seeds, "seed"),
            elapsed.as_secs_f64(),
            left.unwrap_or_default(),
        ));
        self.print_gaps(false);
    }

    /// Prints the required cases that no seed reached: those that are tolerated because there
    /// were few seeds, or those that fail the batch.
    pub(crate) fn print_gaps(&self, tolerated: bool) {
        for (place, summary) in self.summaries.iter().enumerate() {
            if summary.has_few_seeds != tolerated {
                continue;
            }
            let name = self.batch.subjects[place].name();
            let Range { start, end } = self.batch.seeds_of(place);
            for gap in &summary.unmet {
                say(format_args!("  {name}, seeds {start}..{end}: {gap}"));
            }
        }
    }

    /// The command that reruns the first subject that missed a required case, if one did.
    pub(crate) fn rerun_command(&self) -> Option<String> {
        let place = self.summaries.iter().position(|it| !it.is_good())?;
        let Range { start, end } = self.batch.seeds_of(place);
        Some(self.batch.subjects[place].command(&format!("run --seeds {start}..{end}")))
    }

    fn not_started(&self) -> Option<u64> {
        Some(self.batch.len() as u64 - self.total().seeds).filter(|left| *left > 0)
    }

    fn describe_subjects(&self) -> String {
        let seeds = |place| match self.batch.seeds_of(place) {
            Range { start, end } if end - start == 1 => format!("seed {start}"),
            Range { start, end } => format!("seeds {start}..{end}"),
        };
        match self.batch.subjects {
            [Subject::Drawn] => format!("random clusters, workloads and faults, {}", seeds(0)),
            [Subject::Standard] => format!("the standard configuration, {}", seeds(0)),
            [one] => format!("scenario {}, {}", one.name(), seeds(0)),
            all => count(all.len() as u64, "scenario"),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_sim::scenario::Scenario;

    use super::*;

    /// Runs in which nothing happened.
    fn uneventful(seeds: u64) -> bool {
        let text = "# Nothing happens.\nformat = 1\nname = \"dull\"\n[[load]]\nkind = \"put\"\nclients = 1\nrate = 1\n[expect]\nsometimes = [\"leader.changed\"]\n";
        let scenario = Scenario::parse("dull.toml", text).expect("a scenario");
        let batch = Batch {
            subjects: &[Subject::Scenario(Box::new(scenario))],
            seeds: 0..seeds,
            prefers_own_seeds: false,
            jobs: 1,
            time_limit: None,
            stops_at_failure: false,
        };
        let mut report = Report::new(&batch);
        for seed in 0..seeds {
            let ran = SeedReport {
                seed,
                hash: None,
                events: 0,
                simulated_ns: 0,
                facts: Facts::new(),
                counts: BTreeMap::new(),
                failure: None,
            };
            report.add(Ran {
                subject: 0,
                report: ran,
                wall: Duration::ZERO,
                busy: None,
            });
        }
        let mut unmet = 0;
        report.each_summary(|_, summary| unmet += summary.unmet.len());
        assert_eq!(unmet, 1, "it is told in any case");
        report.is_good()
    }

    #[test]
    fn what_a_scenario_expects_is_asked_of_as_many_seeds_as_it_usually_has() {
        assert!(uneventful(1));
        assert!(uneventful(19));
        assert!(!uneventful(20));
    }
}
