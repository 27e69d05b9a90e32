//! The `shrink` subcommand: minimizes a failing seed to a small scenario with the same failure, and
//! analyzes its cause.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use quorate_sim::budget;
use quorate_sim::cause::{Cause, text};
use quorate_sim::scenario::ScenarioError;

use super::arguments::{cores, find_one, parse_duration};
use super::{artifacts, emit, interrupt};
use crate::cli::case_source::CaseSource;

#[derive(Debug, clap::Args)]
pub(super) struct Shrink {
    /// The seed to run.
    seed: u64,
    /// Scenario file, or the name of one in scenarios/ [default: a random configuration].
    scenario: Option<String>,
    /// Use the same configuration as `run --standard`.
    #[arg(long, conflicts_with = "scenario")]
    standard: bool,
    /// Write only the minimized scenario to this file, and skip the cause analysis.
    #[arg(short, long, value_name = "FILE", conflicts_with = "out")]
    output: Option<PathBuf>,
    /// Directory for the scenario, the regression test and the reports [default:
    /// target/quorate-sim, or ./quorate-sim if there is no target directory].
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Number of parallel runs [default: one per CPU].
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=256))]
    jobs: Option<u64>,
    /// Budget for minimizing, in approximate CPU time.
    ///
    /// The budget is converted to a number of simulated events, so the result is the same on every
    /// machine. Press Ctrl-C to stop early and keep the smallest run so far.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "60s")]
    time_limit: Duration,
}

impl Shrink {
    pub(super) fn run(&self) -> Result<ExitCode, ScenarioError> {
        let source = match self.standard {
            true => CaseSource::Standard,
            false => find_one(self.scenario.as_deref())?,
        };
        let Some(failing) = artifacts::reproduce(&source, self.seed) else {
            eprintln!(
                "nothing to minimize: {} passes, or its failure does not recur when the run is written as a scenario",
                source.describe(self.seed)
            );
            return Ok(ExitCode::from(2));
        };
        let jobs = self.jobs.map_or_else(cores, |jobs| jobs as usize);
        let (start, before) = (Instant::now(), failing.events);
        let faults_before = failing.case.options.plan.len();
        let small = artifacts::shrink(failing, jobs, budget::events_in(self.time_limit));
        eprintln!("minimized in {:.1} s", start.elapsed().as_secs_f64());
        let directory = self.directory(&source);
        let unanalyzed = |file: PathBuf| {
            let headline = artifacts::headline_of(&small, &file);
            (file, headline, None)
        };
        let written = if let Some(file) = &self.output {
            let stem = file.file_stem().unwrap_or_default().to_string_lossy();
            let written = std::fs::write(file, artifacts::to_scenario(&stem, &small));
            written.map(|()| unanalyzed(file.clone()))
        } else if interrupt::is_requested() {
            artifacts::write_minimized(&directory, &small).map(unanalyzed)
        } else {
            let start = Instant::now();
            let cause = Cause::find(&small, jobs);
            eprintln!("analyzed in {:.1} s", start.elapsed().as_secs_f64());
            let original = source.repro(self.seed);
            let saved =
                artifacts::write_analysis(&directory, &small, &cause, faults_before, &original);
            saved.map(|(file, headline)| (file, headline, Some(cause)))
        };
        let (file, headline, cause) = match written {
            Ok(written) => written,
            Err(error) => {
                let path = self.output.as_ref().unwrap_or(&directory);
                eprintln!("cannot write {}: {error}", path.display());
                return Ok(ExitCode::from(2));
            }
        };
        let minimized = artifacts::describe_minimized(&source.describe(self.seed), before, &small);
        emit(format_args!("{headline}\n"));
        emit(format_args!(
            "Property:      {}",
            text::rule(&small.failure)
        ));
        emit(format_args!("Minimized:     {minimized}"));
        emit(format_args!("Scenario:      {}", file.display()));
        if let Some(cause) = cause {
            artifacts::print_paths(&directory);
            let analysis = text::explain(&cause, &small, faults_before);
            emit(format_args!("\n{}", analysis.trim_end()));
        }
        emit(format_args!("\nTo reproduce:\n{}", headline.command));
        Ok(ExitCode::SUCCESS)
    }

    fn directory(&self, source: &CaseSource) -> PathBuf {
        let out = self
            .out
            .clone()
            .unwrap_or_else(artifacts::default_directory);
        artifacts::directory(&out, source, self.seed)
    }
}
