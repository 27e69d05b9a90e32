//! The `run` subcommand: simulates a range of seeds, checks every property and reports the
//! failures.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use quorate_sim::case::options::Suite;
use quorate_sim::report::comparison;
use quorate_sim::runtime::budget::Budget;
use quorate_sim_search::junit::{self, Status, TestCase};
use quorate_sim_search::output::write_file;

use super::arguments::parse_duration;
use super::artifacts::InitialReport;
use super::batch::{Batch, FinishedRun};
use super::case_source::CaseSource;
use super::failures::{self, Failed};
use super::help::MAINTAINERS;
use super::real::Real;
use super::report::Report;
use super::{CommandResult, RunArguments, artifacts, causes, emit, exit_code, json, tables};

/// The first `REPORTS_MAX` failures each get a report file as soon as they occur. A later failure
/// gets one only if it is the first violation of its property. All other failures are only listed.
const REPORTS_MAX: usize = 20;
/// More runs than any time limit allows.
const OPEN_ENDED_RUNS: u64 = 1_000_000_000;

#[derive(Debug, clap::Args)]
pub(super) struct Run {
    #[command(flatten)]
    runs: RunArguments,
    /// Search with feedback: pick unusual seeds, and branch from the runs that reach rare states.
    ///
    /// --seeds then sets the number of runs and seeds the search. With only --time-limit, the
    /// search of a suite or of one scenario lasts that long.
    #[arg(long, conflicts_with_all = ["seed", "real", "hashes"], help_heading = MAINTAINERS)]
    guided: bool,
    /// Also print the counts per fault, event, property and scenario, and every failing seed.
    #[arg(short, long)]
    verbose: bool,
    /// Print every event of the seed, as `repro` does.
    #[arg(long, requires = "seed", conflicts_with_all = ["json", "scenarios"], help_heading = MAINTAINERS)]
    trace: bool,
    /// Directory for reports [default: target/quorate-sim, or ./quorate-sim if there is no
    /// target directory].
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Write the results to this file as JUnit XML, with one test case per scenario.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["real", "trace", "hashes"])]
    junit: Option<PathBuf>,
    /// Report failures as they are, without minimizing them or finding the faults that they need.
    #[arg(long, help_heading = MAINTAINERS)]
    no_shrink: bool,
    /// Time limit for all work after the search: grouping, minimizing and analyzing failures.
    ///
    /// The limit is converted to a number of simulated events, so the result is the same on every
    /// machine that is fast enough. Press Ctrl-C to stop early and keep the results so far.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "90s", help_heading = MAINTAINERS)]
    shrink_limit: Duration,
    #[command(flatten)]
    real: Real,
}

impl Run {
    /// Runs a command that is short for `run --suite`.
    pub(super) fn run_suite(mut self, suite: Suite) -> CommandResult {
        let runs = &mut self.runs;
        if runs.suite.replace(suite).is_some()
            || runs.standard
            || !runs.scenarios.is_empty()
            || self.real.is_enabled()
        {
            return Err(format!(
                "`{}` simulates only its own suite; use `run` instead",
                suite.name()
            )
            .into());
        }
        self.run()
    }

    pub(super) fn run(&self) -> CommandResult {
        let out = artifacts::root(&self.out);
        if self.real.is_enabled() {
            return self.real.run(&self.runs, &out);
        }
        let arguments = &self.runs;
        // An error must not leave the results of an earlier run in place.
        if let Some(path) = self.junit.as_deref().filter(|it| it.is_file()) {
            write_file(path, "")?;
        }
        let mut sources = arguments.sources()?;
        if self.trace {
            return Ok(super::repro::reproduce(
                arguments.range().start,
                &sources[0],
                false,
            ));
        }
        let reason = |source: &CaseSource| {
            let reason = source.skipped()?;
            Some((source.name().to_owned(), reason.to_owned()))
        };
        let skipped: Vec<_> = sources.iter().filter_map(reason).collect();
        sources.retain(|source| source.skipped().is_none());
        let is_open_ended = self.guided
            && arguments.time_limit.is_some()
            && arguments.seeds.is_none()
            && sources.len() == 1;
        let batch = Batch {
            sources: &sources,
            seeds: if is_open_ended {
                0..OPEN_ENDED_RUNS
            } else {
                arguments.range()
            },
            is_guided: self.guided,
            uses_pinned_seeds: arguments.seed.is_none()
                && arguments.seeds.is_none()
                && !self.guided,
            jobs: arguments.jobs as usize,
            time_limit: arguments.time_limit,
            fail_fast: arguments.fail_fast,
        };
        if arguments.hashes {
            batch.run(|finished| print_hash(&sources, &finished));
            return Ok(ExitCode::SUCCESS);
        }
        for (index, source) in sources.iter().enumerate() {
            source.warn(batch.seeds_of(index), !self.guided);
            if let Some(warning) = source.scenario().and_then(|it| it.length_warning()) {
                eprintln!("{warning}");
            }
        }
        let start = Instant::now();
        let (report, failed) = self.simulate(&batch, &out);
        let elapsed = start.elapsed();
        // Written now in case the analysis is killed. An error must not suppress the other reports.
        let write = |path: &Path| write_file(path, &junit_xml(&report, &failed, &skipped));
        let written = self.junit.as_deref().map_or(Ok(()), write);
        let rows = report.comparison();
        // Nobody asked for these files, so an error does not change the verdict.
        let files = (!rows.is_empty()).then(|| comparison::write(&out, &rows));
        let files = files.map(|it| it.unwrap_or_else(|error| format!("warning: {error}")));
        let print_comparison = || {
            if let Some(files) = &files {
                emit(format_args!("{}\n{files}\n", comparison::text(&rows)));
            }
        };
        if arguments.json {
            for (source, summary) in report.summaries() {
                emit(json::summary_line(source, summary));
            }
            for (name, reason) in &skipped {
                emit(json::skipped_line(name, reason));
            }
            if let Some(time) = self.shrink_budget() {
                causes::print_json(&failed, &out, time);
            }
        } else if failed.is_empty() {
            print_comparison();
            report.print_summary(elapsed, &skipped);
            match self.verbose {
                true => print_details(&report, &skipped),
                false => emit("Add --verbose for the counts per fault and property."),
            }
            print_last_line(report.rerun_command());
        } else {
            let findings = match self.shrink_budget() {
                Some(time) => causes::find(&failed, &out, time),
                None => {
                    let reason = "--no-shrink was given";
                    failures::by_property(failed.iter(), &out, reason, Budget::UNLIMITED)
                }
            };
            failures::print(&findings, self.verbose);
            print_comparison();
            report.print_failed(elapsed);
            if self.verbose {
                print_details(&report, &skipped);
            }
            print_last_line(findings.first().map(|it| it.headline.command.clone()));
        }
        written?;
        Ok(exit_code(report.passed()))
    }

    /// Returns the time limit for analyzing failures, or `None` if `--no-shrink` is set.
    fn shrink_budget(&self) -> Option<Duration> {
        (!self.no_shrink).then_some(self.shrink_limit)
    }

    /// Runs the batch. Returns its totals and its failures, ordered by scenario and then by seed.
    fn simulate<'a>(&self, batch: &'a Batch<'a>, out: &Path) -> (Report<'a>, Vec<Failed>) {
        let mut report = Report::new(batch);
        let mut failed = BTreeMap::new();
        let mut violated = BTreeSet::new();
        batch.run(|finished| {
            let source = &batch.sources[finished.source].with_branches(&finished.branches);
            let seed = finished.report.seed;
            let mut initial = None;
            if let Some(failure) = finished.report.failure.clone() {
                let is_new = violated.insert(failure.checker.clone());
                let mut it = Failed {
                    source: source.clone(),
                    seed,
                    failure,
                    events: finished.report.events,
                    report: None,
                };
                if is_new || failed.len() < REPORTS_MAX {
                    initial = Some(report_immediately(out, &it, is_new));
                    it.report = initial.clone();
                }
                failed.insert((finished.source, seed, source.branches()), it);
            }
            if self.runs.json {
                emit(json::seed_line(source, &finished, initial.as_ref()));
            }
            report.add(&finished);
        });
        report.finish();
        (report, failed.into_values().collect())
    }
}

/// Writes the report files for one failed seed right away, so that they exist even if the remaining
/// seeds are interrupted. If `is_announced` is true, also prints a one-line notice. The notice goes
/// to stderr, because nothing may precede the final report on stdout.
fn report_immediately(out: &Path, failed: &Failed, is_announced: bool) -> InitialReport {
    let attribution = is_announced.then(|| failed.attribute(Budget::UNLIMITED));
    let report = failed.write_report(out, attribution.flatten());
    let (headline, directory) = (&report.headline, &report.directory);
    let seed = failed.source.describe(failed.seed);
    match directory {
        Ok(directory) if is_announced => eprintln!(
            "{seed} failed: {}; see {}",
            headline.anomaly,
            directory.join(artifacts::REPORT).display()
        ),
        Ok(_) => {}
        Err(error) => eprintln!("{seed} failed: {}; {error}", headline.anomaly),
    }
    report
}

fn junit_xml(report: &Report<'_>, failed: &[Failed], skipped: &[(String, String)]) -> String {
    let ran = report.summaries().map(|(source, summary)| {
        let is_own = |it: &&Failed| it.source.argument() == source.argument();
        let failed = Vec::from_iter(failed.iter().filter(is_own));
        let gaps = [summary.unmet.clone(), summary.missed_rates()].concat();
        let (seeds, gaps) = (summary.seeds, gaps.join("; "));
        let mut text = format!("{} of {seeds} seeds failed\n{gaps}", failed.len());
        for it in failed.iter().take(REPORTS_MAX) {
            text += &format!("\n{}\n", it.report_without_rerun(None).headline);
        }
        TestCase {
            name: source.name().to_owned(),
            time: summary.wall,
            status: match seeds {
                0 => Status::Skipped,
                _ if summary.passed() => Status::Passed,
                _ => Status::Failed,
            },
            message: failed
                .first()
                .map_or(gaps, |it| it.failure.anomaly().into()),
            text,
        }
    });
    let skipped = skipped.iter().cloned().map(|(name, message)| TestCase {
        name,
        time: Duration::ZERO,
        status: Status::Skipped,
        message,
        text: String::new(),
    });
    junit::format("run", &Vec::from_iter(ran.chain(skipped)))
}

fn print_details(report: &Report<'_>, skipped: &[(String, String)]) {
    report.print_gaps(true);
    for (name, reason) in skipped {
        emit(format_args!("  {name} was skipped: {reason}"));
    }
    tables::print(report);
}

/// Prints the command that reproduces a failure, unless `command` is `None`. Scripts expect the
/// last line of the output to contain this command and nothing else.
fn print_last_line(command: Option<String>) {
    if let Some(command) = command {
        emit(format_args!("To reproduce:\n{command}"));
    }
}

fn print_hash(sources: &[CaseSource], finished: &FinishedRun) {
    let hash = finished.report.hash;
    let hash = hash.map_or_else(|| "panic".to_owned(), |hash| hash.to_string());
    let argument = sources[finished.source].argument();
    emit(format_args!("{} {hash}{argument}", finished.report.seed));
}
