//! `run`: many seeds, every property.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use quorate_sim::cause::Headline;
use quorate_sim::effort;
use quorate_sim::scenario::ScenarioError;

use super::arguments::parse_duration;
use super::failures::{self, Failed};
use super::real::Real;
use super::{RunArguments, causes, findings, say};
use crate::batch::{Batch, Ran};
use crate::report::Report;
use crate::subject::Subject;
use crate::{json, tables};

/// How often progress is shown.
const PROGRESS_EVERY: Duration = Duration::from_secs(5);

/// So many failures leave a report as soon as they are known; the others are listed.
const REPORTS_MAX: usize = 20;

#[derive(Debug, clap::Args)]
pub(super) struct Run {
    #[command(flatten)]
    runs: RunArguments,
    /// Also print the counts per fault, event, property and scenario, and every failing seed.
    #[arg(short, long)]
    verbose: bool,
    /// Directory for failure reports [default: target/quorate-sim, or ./quorate-sim if there is no
    /// target directory].
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Report failures as they are, without minimizing them or analyzing their causes.
    #[arg(long)]
    no_shrink: bool,
    /// Budget for minimizing failures, in approximate CPU time.
    ///
    /// The budget is converted to a number of simulated events, so the result is the same on every
    /// machine. Press Ctrl-C to stop early and keep the results so far.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "90s")]
    shrink_limit: Duration,
    #[command(flatten)]
    real: Real,
}

impl Run {
    pub(super) fn run(&self) -> Result<ExitCode, ScenarioError> {
        let out = self.out.clone().unwrap_or_else(findings::usual_folder);
        if self.real.is_wanted() {
            return Ok(self.real.run(&self.runs, &out));
        }
        let arguments = &self.runs;
        let mut subjects = arguments.subjects()?;
        let reason = |subject: &Subject| {
            let reason = subject.skipped()?;
            Some((subject.name().to_owned(), reason.to_owned()))
        };
        let skipped: Vec<_> = subjects.iter().filter_map(reason).collect();
        subjects.retain(|subject| subject.skipped().is_none());
        let batch = Batch {
            subjects: &subjects,
            seeds: arguments.range(),
            prefers_own_seeds: arguments.seed.is_none() && arguments.seeds.is_none(),
            jobs: arguments.jobs as usize,
            time_limit: arguments.time_limit,
            stops_at_failure: arguments.fail_fast,
        };
        if arguments.hashes {
            batch.run(|ran| print_hash(&subjects, &ran));
            return Ok(ExitCode::SUCCESS);
        }
        let begun = Instant::now();
        let (report, failed) = self.simulate(&batch, &out);
        let elapsed = begun.elapsed();
        if arguments.json {
            report.each_summary(|subject, summary| say(json::of_summary(subject, summary)));
            for (name, reason) in &skipped {
                say(json::of_skipped(name, reason));
            }
            if let Some(events_max) = self.shrink_budget() {
                causes::print_json(&failed, &out, events_max);
            }
        } else if failed.is_empty() {
            report.print_summary(elapsed, &skipped);
            match self.verbose {
                true => print_details(&report, &skipped),
                false => say("Add --verbose for the counts per fault and property."),
            }
            print_last_line(report.rerun_command());
        } else {
            let findings = match self.shrink_budget() {
                Some(events_max) => causes::find(&failed, &out, events_max),
                None => failures::by_property(failed.iter(), &out, "--no-shrink was given"),
            };
            failures::print(&findings, self.verbose);
            report.print_failed(elapsed);
            if self.verbose {
                print_details(&report, &skipped);
            }
            print_last_line(findings.first().map(|it| it.headline.command.clone()));
        }
        Ok(ExitCode::from(u8::from(!report.is_good())))
    }

    /// How many events may be simulated to minimize failures, unless that is turned off.
    fn shrink_budget(&self) -> Option<u64> {
        (!self.no_shrink).then(|| effort::worth(self.shrink_limit))
    }

    /// Runs the batch. Returns its totals and its failures, ordered by subject and seed.
    fn simulate<'a>(&self, batch: &'a Batch<'a>, out: &Path) -> (Report<'a>, Vec<Failed<'a>>) {
        let begun = Instant::now();
        let mut shown = begun;
        let mut report = Report::new(batch);
        let mut failed = BTreeMap::new();
        let mut violated = BTreeSet::new();
        batch.run(|ran| {
            let (subject, seed) = (&batch.subjects[ran.subject], ran.report.seed);
            let mut headline = None;
            if let Some(failure) = ran.report.failure.clone() {
                let is_new = violated.insert(failure.checker.clone());
                let it = Failed {
                    subject,
                    seed,
                    failure,
                };
                if is_new || failed.len() < REPORTS_MAX {
                    headline = Some(report_at_once(out, &it, is_new));
                }
                failed.insert((ran.subject, seed), it);
            }
            if self.runs.json {
                say(json::of_seed(subject, &ran, headline.as_ref()));
            }
            report.add(ran);
            if shown.elapsed() >= PROGRESS_EVERY {
                shown = Instant::now();
                report.show_progress(begun.elapsed());
            }
        });
        (report, failed.into_values().collect())
    }
}

/// Writes a first report, which survives an interrupted batch. The first violation of each
/// property is announced on stderr, because stdout must start with the final report.
fn report_at_once(out: &Path, failed: &Failed<'_>, is_announced: bool) -> Headline {
    let (headline, folder) = findings::leave_first_report(out, failed);
    let seed = failed.subject.describe(failed.seed);
    match folder {
        Ok(folder) if is_announced => eprintln!(
            "{seed} failed: {}; see {}",
            headline.anomaly,
            folder.join(findings::REPORT).display()
        ),
        Ok(_) => {}
        Err(error) => eprintln!("{seed} failed: {}; {error}", headline.anomaly),
    }
    headline
}

fn print_details(report: &Report<'_>, skipped: &[(String, String)]) {
    report.print_gaps(true);
    for (name, reason) in skipped {
        say(format_args!("  {name} was skipped: {reason}"));
    }
    tables::print(report);
}

/// Scripts rely on the last line of a failed run being the bare command that reproduces it.
fn print_last_line(command: Option<String>) {
    if let Some(command) = command {
        say(format_args!("To reproduce:\n{command}"));
    }
}

fn print_hash(subjects: &[Subject], ran: &Ran) {
    let hash = ran.report.hash;
    let hash = hash.map_or_else(|| "panic".to_owned(), |hash| hash.to_string());
    let argument = subjects[ran.subject].argument();
    say(format_args!("{} {hash}{argument}", ran.report.seed));
}
