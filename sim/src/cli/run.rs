//! `run`: many seeds, every property.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use quorate_sim::effort;
use quorate_sim::scenario::ScenarioError;

use super::arguments::parse_duration;
use super::real::Real;
use super::{RunArguments, causes, findings, say};
use crate::batch::{Batch, Ran};
use crate::json;
use crate::report::Report;
use crate::subject::Subject;

/// How often progress is shown.
const PROGRESS_EVERY: Duration = Duration::from_secs(5);

/// So many failures leave a report as soon as they are known; the others are listed.
const REPORTS_MAX: usize = 20;

#[derive(Debug, clap::Args)]
pub(super) struct Run {
    #[command(flatten)]
    runs: RunArguments,
    /// Keep what failures leave in a folder here [default: target/quorate-sim, or quorate-sim without a target folder].
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Do not make failing runs small, and do not look for their causes.
    #[arg(long)]
    no_shrink: bool,
    /// Once failures are grouped, look into them for as long as one core takes to simulate this time's worth of events, about: what is found is the
    /// same on every machine. Ctrl-C ends it with what was found so far.
    #[arg(long, value_name = "D", value_parser = parse_duration, default_value = "90s")]
    shrink_limit: Duration,
    #[command(flatten)]
    real: Real,
}

impl Run {
    pub(super) fn run(&self) -> Result<ExitCode, ScenarioError> {
        if self.real.is_wanted() {
            let out = self.out.clone().unwrap_or_else(findings::usual_folder);
            return Ok(self.real.run(&self.runs, &out));
        }
        let out = self.out.clone().unwrap_or_else(findings::usual_folder);
        let events_max = (!self.no_shrink).then(|| effort::worth(self.shrink_limit));
        run(&self.runs, &out, events_max)
    }
}

/// Runs everything. Failures are looked into with so many events, if at all.
fn run(
    arguments: &RunArguments,
    out: &Path,
    events_max: Option<u64>,
) -> Result<ExitCode, ScenarioError> {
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
    let mut report = Report::new(&batch);
    let mut shown = Instant::now();
    let mut failures: Vec<(usize, u64)> = Vec::new();
    batch.run(|ran| {
        let subject = &subjects[ran.subject];
        if arguments.json {
            say(json::of_seed(subject, &ran));
        } else {
            report.show_failure(subject, &ran.report);
        }
        if ran.report.failure.is_some() {
            let seed = ran.report.seed;
            failures.push((ran.subject, seed));
            if failures.len() <= REPORTS_MAX {
                report_at_once(out, subject, seed, arguments.json);
            }
        }
        report.add(ran);
        if shown.elapsed() >= PROGRESS_EVERY {
            shown = Instant::now();
            report.show_progress(begun.elapsed());
        }
    });
    if arguments.json {
        report.each_summary(|subject, summary| say(json::of_summary(subject, summary)));
        for (name, reason) in &skipped {
            say(json::of_skipped(name, reason));
        }
    } else {
        report.print(begun.elapsed());
        for (name, reason) in &skipped {
            say(format_args!("{name} was skipped: {reason}"));
        }
        report.print_verdict();
    }
    failures.sort_unstable();
    if let Some(events_max) = events_max.filter(|_| !failures.is_empty()) {
        let failures = failures
            .iter()
            .map(|(place, seed)| (&subjects[*place], *seed));
        causes::find(
            &failures.collect::<Vec<_>>(),
            out,
            events_max,
            arguments.json,
        );
    }
    Ok(ExitCode::from(u8::from(!report.is_good())))
}

/// The first report, and the command as the last line for as long as nothing else is known.
fn report_at_once(out: &Path, subject: &Subject, seed: u64, is_json: bool) {
    let folder = findings::folder(out, subject, seed);
    match findings::leave_first_report(&folder, subject, seed) {
        Ok(file) if !is_json => {
            say(format_args!("  see {}", file.display()));
            say(subject.repro(seed));
        }
        Ok(_) => {}
        Err(error) => eprintln!("cannot write into {}: {error}", folder.display()),
    }
}

fn print_hash(subjects: &[Subject], ran: &Ran) {
    let hash = ran.report.hash;
    let hash = hash.map_or_else(|| "panic".to_owned(), |hash| hash.to_string());
    let argument = subjects[ran.subject].argument();
    say(format_args!("{} {hash}{argument}", ran.report.seed));
}
