//! The `debug` subcommand: the command prompt of the time-travel debugger.

use std::io::{IsTerminal as _, Write as _, stdin, stdout};
use std::process::ExitCode;

use quorate_sim::debug::Session;
use quorate_sim::scenario::ScenarioError;

use super::arguments::find_one;
use super::emit;
use crate::cli::case_source::CaseSource;

#[derive(Debug, clap::Args)]
pub(super) struct Debug {
    /// The seed to run.
    seed: u64,
    /// Scenario file, or the name of one in scenarios/ [default: a random configuration].
    scenario: Option<String>,
    /// Use the same configuration as `run --standard`.
    #[arg(long, conflicts_with = "scenario")]
    standard: bool,
}

impl Debug {
    /// Executes commands from stdin until `quit` or end of input. If stdin is not a terminal, an
    /// invalid command exits with code 2.
    pub(super) fn run(&self) -> Result<ExitCode, ScenarioError> {
        let source = match self.standard {
            true => CaseSource::Standard,
            false => find_one(self.scenario.as_deref())?,
        };
        let mut session = Session::new(source.case(self.seed));
        let verdict = match &session.report().failure {
            Some(failure) => format!(
                "failed: {} ({}). Type `why` for the evidence",
                failure.anomaly(),
                failure.checker
            ),
            None => "passed".to_owned(),
        };
        emit(format_args!(
            "{} {verdict}.\nType `help` for a list of commands.",
            source.describe(self.seed)
        ));
        let is_interactive = stdin().is_terminal();
        loop {
            if is_interactive {
                let _ = write!(stdout(), "> ").and_then(|()| stdout().flush());
            }
            let mut line = String::new();
            match stdin().read_line(&mut line) {
                Ok(0) => return Ok(ExitCode::SUCCESS),
                Ok(_) => {}
                Err(error) => {
                    eprintln!("cannot read a command from stdin: {error}");
                    return Ok(ExitCode::from(2));
                }
            }
            let line = line.trim();
            if !is_interactive && !line.is_empty() {
                emit(format_args!("> {line}"));
            }
            match line {
                "" => {}
                "quit" | "exit" | "q" => return Ok(ExitCode::SUCCESS),
                line => match session.execute(line) {
                    Ok(response) => emit(response),
                    Err(error) if is_interactive => emit(error),
                    Err(error) => {
                        eprintln!("{error}");
                        return Ok(ExitCode::from(2));
                    }
                },
            }
        }
    }
}
