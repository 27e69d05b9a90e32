//! The `shrink` subcommand. It reduces the failing run of a seed to a small scenario that fails in
//! the same way, and analyzes the cause of the failure.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use quorate_sim::search::cause::text;
use quorate_sim::search::shrink::Failing;

use super::arguments::{SeedArguments, cores, parse_duration};
use super::failures::MISSED_BOUND;
use super::limit::{self, Limit};
use super::output::emit_field;
use super::{CommandResult, artifacts, emit};

#[derive(Debug, clap::Args)]
pub(super) struct Shrink {
    #[command(flatten)]
    run: SeedArguments,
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
    /// Time limit for minimizing and analyzing the failure.
    ///
    /// The limit is converted to a number of simulated events, so the result is the same on every
    /// machine that is fast enough. Press Ctrl-C to stop early and keep the smallest run so far.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "60s")]
    time_limit: Duration,
}

impl Shrink {
    pub(super) fn run(&self) -> CommandResult {
        let (source, seed) = self.run.resolve()?;
        let name = source.describe(seed);
        let limit = Limit::new(self.time_limit);
        let shrink_limit = limit.share(if self.output.is_some() { 95 } else { 60 });
        let original = source.run(seed, false);
        let failure = original
            .failure
            .ok_or(format!("nothing to minimize: {name} passes"))?;
        if failure.is_missed_bound() {
            return Err(format!("cannot minimize {name}: {MISSED_BOUND}").into());
        }
        let failing =
            shrink_limit.apply(|budget| Failing::find_within(source.case(seed), &failure, budget));
        let failing = failing.ok_or(format!(
            "cannot minimize {name}: its failure does not recur when the run is \
             written as a scenario"
        ))?;
        let jobs = self.jobs.map_or_else(cores, |jobs| jobs as usize);
        let (start, before) = (Instant::now(), original.events);
        let faults_before = source.case(seed).options.plan.len();
        let smallest = artifacts::shrink(failing, jobs, shrink_limit);
        eprintln!("minimized in {:.1} s", start.elapsed().as_secs_f64());
        let start = Instant::now();
        let directory = artifacts::directory(&artifacts::root(&self.out), &source, seed);
        let unanalyzed = |file: PathBuf| {
            let headline = artifacts::headline_of(&smallest, &file);
            (file, headline, None)
        };
        let written = if let Some(file) = &self.output {
            let stem = file.file_stem().unwrap_or_default().to_string_lossy();
            let written = std::fs::write(file, artifacts::to_scenario(&stem, &smallest));
            written.map(|()| unanalyzed(file.clone()))
        } else if let Some((cause, attribution)) = artifacts::analyze(&smallest, jobs, limit) {
            eprintln!("analyzed in {:.1} s", start.elapsed().as_secs_f64());
            let original = source.repro(seed);
            let saved = artifacts::write_analysis(
                &directory,
                &smallest,
                (&cause, &attribution),
                faults_before,
                &original,
            );
            saved.map(|(file, headline)| (file, headline, Some((cause, attribution))))
        } else {
            artifacts::write_minimized(&directory, &smallest).map(unanalyzed)
        };
        let path = self.output.as_ref().unwrap_or(&directory).display();
        let (file, headline, cause) =
            written.map_err(|error| format!("cannot write {path}: {error}"))?;
        let minimized = artifacts::describe_minimized(&name, before, &smallest);
        limit::report_timeout("--time-limit");
        let (rule, attribution) = (
            text::rule(&smallest.failure),
            cause.as_ref().map(|it| &it.1),
        );
        emit(artifacts::summary(&headline, &source, rule, attribution));
        emit_field("Minimized:", minimized);
        emit_field("Scenario:", file.display());
        if let Some((cause, _)) = cause {
            artifacts::print_paths(&directory);
            let analysis = text::explain(&cause, &smallest, faults_before);
            emit(format_args!("\n{}", analysis.trim_end()));
        }
        emit(format_args!("\nTo reproduce:\n{}", headline.command));
        Ok(ExitCode::SUCCESS)
    }
}
