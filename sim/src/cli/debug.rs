//! The `debug` subcommand: the command prompt of the time-travel debugger.

use std::io::{IsTerminal as _, Write as _, stdin, stdout};
use std::process::ExitCode;

use quorate_sim::report::debug::Session;

use super::arguments::SeedArguments;
use super::case_source::CaseSource;
use super::{CommandResult, emit};

#[derive(Debug, clap::Args)]
pub(super) struct Debug {
    #[command(flatten)]
    run: SeedArguments,
}

impl Debug {
    /// Executes commands from stdin until `quit` or end of input. If stdin is not a terminal, an
    /// invalid command exits with code 2.
    pub(super) fn run(&self) -> CommandResult {
        let (source, seed) = self.run.resolve()?;
        source.warn(seed..=seed, true);
        let mut session = match &source {
            CaseSource::Scenario(scenario) => Session::start_scenario(scenario, seed),
            _ => Session::start(source.case(seed)),
        };
        let verdict = match &session.report().failure {
            Some(failure) => format!(
                "failed: {} ({}). Type `why` for the evidence",
                failure.anomaly(),
                failure.checker
            ),
            None => "passed".to_owned(),
        };
        emit(format_args!("{} {verdict}.", source.describe(seed)));
        emit("Type `help` for a list of commands.");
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
                    return Err(format!("cannot read a command from stdin: {error}").into());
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
                    Err(error) => return Err(error.into()),
                },
            }
        }
    }
}
