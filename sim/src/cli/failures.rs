//! Prints the failures that the `run` subcommand found: one short block per cause, however many
//! seeds share that cause.

use std::path::{Path, PathBuf};

use quorate_sim::engine::run::Failure;
use quorate_sim::runtime::budget::Budget;
use quorate_sim::runtime::record::Record;
use quorate_sim::search::cause::{Attribution, Headline, text};

use super::artifacts::InitialReport;
use super::case_source::CaseSource;
use super::output::{count, emit_field, list};
use super::{artifacts, emit};

/// The maximum number of distinct failure causes that get a full report. Each further cause gets
/// one line, so that the first report does not scroll off the screen.
const FULL_REPORTS_MAX: usize = 3;
/// The maximum number of failing seeds listed per cause without `--verbose`.
const SEEDS_LISTED_MAX: usize = 8;

/// The reason why a run that missed a bound is not minimized.
pub(super) const MISSED_BOUND: &str = "a bound in [expect] applies only to the whole scenario";

/// A seed that failed.
pub(super) struct Failed {
    pub(super) source: CaseSource,
    pub(super) seed: u64,
    pub(super) failure: Failure,
    pub(super) events: u64,
    /// The report that was written as soon as the seed failed, if any.
    pub(super) report: Option<InitialReport>,
}

impl Failed {
    /// Replays the run to find the phase and the modules that caused its failure.
    pub(super) fn attribute(&self, budget: Budget<'_>) -> Option<Attribution> {
        if self.failure.is_missed_bound() {
            return None;
        }
        Attribution::find_within(&self.source.case(self.seed), budget)
    }

    pub(super) fn write_report(
        &self,
        out: &Path,
        attribution: Option<Attribution>,
    ) -> InitialReport {
        artifacts::write_initial_report(out, (&self.source, self.seed), &self.failure, attribution)
    }

    /// Returns the best report that is possible without running the seed again.
    pub(super) fn report_without_rerun(&self, attribution: Option<Attribution>) -> InitialReport {
        let mut report = self.report.clone().unwrap_or_else(|| {
            let command = self.source.repro_of(self.seed, &self.failure);
            InitialReport {
                headline: Headline::new(&self.failure, &Record::default(), command),
                attribution: None,
                directory: Err("not written, because the analysis was stopped".to_owned()),
            }
        });
        if let Some(attribution) = attribution {
            report.headline = report.headline.with_attribution(&attribution);
            report.attribution = Some(attribution);
        }
        report
    }

    fn is_attributed(&self) -> bool {
        self.report.iter().any(|it| it.attribution.is_some())
    }
}

/// A group of failed runs that share one report, because they have the same cause or violate the
/// same property.
pub(super) struct Finding<'a> {
    pub(super) headline: Headline,
    /// The evidence for the headline's "Where to look" line, if the run was replayed.
    pub(super) attribution: Option<Attribution>,
    /// The violated property as a sentence.
    pub(super) rule: &'static str,
    /// The text of the report's "Minimized:" line. It says how much the failing run was shrunk, or
    /// why the run was not shrunk.
    pub(super) minimized: String,
    /// The directory that contains the reports, or the error from writing them.
    pub(super) directory: Result<PathBuf, String>,
    pub(super) seeds: Vec<&'a Failed>,
}

impl<'a> Finding<'a> {
    /// Creates a `Finding` for `seeds`, a group of failing runs that share one report. Writes the
    /// report files for the first run as it is, without first reducing it to a minimal failing
    /// case. `reason` tells the user why that step was skipped. The run is not replayed once
    /// `budget` is stopped.
    pub(super) fn unanalyzed(
        seeds: Vec<&'a Failed>,
        attribution: Option<Attribution>,
        out: &Path,
        reason: &str,
        budget: Budget<'_>,
    ) -> Self {
        let mut first = seeds[0];
        let attribution = attribution.or_else(|| {
            let find = || first.attribute(budget);
            (!first.is_attributed()).then(find).flatten()
        });
        if attribution.is_none() {
            first = seeds.iter().find(|it| it.is_attributed()).unwrap_or(&first);
        }
        let report = match first.is_attributed() || budget.is_stopped() {
            true => first.report_without_rerun(attribution),
            false => first.write_report(out, attribution),
        };
        Self {
            headline: report.headline,
            attribution: report.attribution,
            rule: text::rule(&first.failure),
            minimized: match first.failure.is_missed_bound() {
                true => format!("no ({MISSED_BOUND})"),
                false => format!("no ({reason})"),
            },
            directory: report.directory,
            seeds,
        }
    }

    fn print(&self, is_verbose: bool) {
        let (source, attribution) = (&self.seeds[0].source, self.attribution.as_ref());
        emit(artifacts::summary(
            &self.headline,
            source,
            self.rule,
            attribution,
        ));
        emit_field("Failing seeds:", self.list_seeds(is_verbose));
        emit_field("Minimized:", &self.minimized);
        match &self.directory {
            Ok(directory) => artifacts::print_paths(directory),
            Err(error) => emit_field("Full report:", error),
        }
        emit("");
    }

    fn list_seeds(&self, is_verbose: bool) -> String {
        let mut seeds = self.seeds.clone();
        seeds.sort_by_key(|it| (it.source.name(), it.seed));
        let mut previous = None;
        let names = seeds.iter().map(|it| {
            let scenario = it.source.scenario().map(|it| &it.name);
            let seed = match it.source.branches() {
                Some(_) => format!("{} (branch)", it.seed),
                None => it.seed.to_string(),
            };
            match scenario.filter(|name| previous.replace(*name) != Some(*name)) {
                Some(name) => format!("{name} seed {seed}"),
                None => seed,
            }
        });
        let max = if is_verbose {
            usize::MAX
        } else {
            SEEDS_LISTED_MAX
        };
        list(&names.collect::<Vec<_>>(), max)
    }
}

/// Groups the failures by violated property and returns one [`Finding`] per group, the largest
/// group first. This function does not minimize the failing runs. `reason` is the text that tells
/// the user why minimization was skipped.
pub(super) fn by_property<'a>(
    failures: impl Iterator<Item = &'a Failed>,
    out: &Path,
    reason: &str,
    budget: Budget<'_>,
) -> Vec<Finding<'a>> {
    let mut groups: Vec<Vec<&Failed>> = Vec::new();
    for failed in failures {
        let is_same = |other: &Failed| other.failure.checker == failed.failure.checker;
        match groups.iter_mut().find(|group| is_same(group[0])) {
            Some(group) => group.push(failed),
            None => groups.push(vec![failed]),
        }
    }
    groups.sort_by_key(|group| std::cmp::Reverse(group.len()));
    let finding = |seeds| Finding::unanalyzed(seeds, None, out, reason, budget);
    groups.into_iter().map(finding).collect()
}

/// Prints a report for each group of failures in `findings`. Unless `is_verbose` is set, only the
/// first `FULL_REPORTS_MAX` groups get a full report, and the others get one line each.
pub(super) fn print(findings: &[Finding<'_>], is_verbose: bool) {
    let full = match is_verbose {
        true => findings.len(),
        false => findings.len().min(FULL_REPORTS_MAX),
    };
    let (full, others) = findings.split_at(full);
    for finding in full {
        finding.print(is_verbose);
    }
    if others.is_empty() {
        return;
    }
    emit("Other failures (--verbose prints them in full):");
    for finding in others {
        let seeds = count(finding.seeds.len() as u64, "seed");
        let report = match &finding.directory {
            Ok(directory) => directory.join(artifacts::REPORT).display().to_string(),
            Err(_) => finding.headline.command.clone(),
        };
        let anomaly = &finding.headline.anomaly;
        let modules = finding.attribution.iter().flat_map(|it| &it.modules);
        let modules = match modules.map(|it| it.name()).collect::<Vec<_>>() {
            names if names.is_empty() => "module unknown".to_owned(),
            names => format!("in {}", names.join(" or ")),
        };
        emit(format_args!("  {anomaly}, {modules}, {seeds}: {report}"));
    }
    emit("");
}
