//! The `crash-points` subcommand: tests crash recovery by cutting power at each disk operation in
//! turn.

use std::process::ExitCode;
use std::time::Instant;

use quorate_sim::search::crash_points::SWEEPS;

use super::case_source::simulator_command;
use super::output::verdict;
use super::{emit, exit_code};

#[derive(Debug, clap::Args)]
pub(super) struct CrashPoints {
    /// Test only every Nth crash point.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    every: u64,
    /// Number of parallel runs.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=256))]
    jobs: u64,
}

impl CrashPoints {
    pub(super) fn run(&self) -> ExitCode {
        let start = Instant::now();
        let mut results = Vec::new();
        for sweep in SWEEPS {
            eprintln!("testing: {}", sweep.name);
            results.push(sweep.run(self.every, self.jobs));
        }
        let command = simulator_command(&format!("crash-points --every {}", self.every));
        let headline = results.iter().find_map(|swept| swept.headline(&command));
        if let Some(headline) = &headline {
            emit(format_args!("{headline}\n"));
        }
        results.iter().for_each(emit);
        let (passed, seconds) = (headline.is_none(), start.elapsed().as_secs_f64());
        emit(format_args!("{} in {seconds:.1} s", verdict(passed)));
        exit_code(passed)
    }
}
