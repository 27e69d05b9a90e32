//! Parses the command line and dispatches to the subcommands, each of which has its own module.
//!
//! The exit code is:
//!
//! - 0 if all checks pass.
//! - 1 if a seed fails, or if a required fault or situation did not occur in any run.
//! - 2 if the command could not be run.

#[cfg(feature = "museum")]
mod accuracy;
mod arguments;
mod artifacts;
mod batch;
#[cfg(feature = "museum")]
mod bugs;
mod case_source;
mod causes;
mod chaos;
mod crash_points;
mod debug;
mod determinism;
mod explain;
mod failures;
mod help;
mod history;
mod interrupt;
mod json;
mod judge;
mod limit;
mod list;
#[cfg(feature = "museum")]
mod mutants;
mod page;
mod rates;
mod real;
mod report;
mod repro;
mod run;
mod shrink;
mod tables;
mod watchdog;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use quorate_sim::case::options::Suite;
use quorate_sim::engine::run::catch_panics;
use quorate_sim_search::output::{self, emit};

use arguments::RunArguments;

/// The exit code of a subcommand, or the reason why it could not run.
type CommandResult = Result<ExitCode, Box<dyn std::error::Error>>;

#[derive(Debug, Parser)]
#[command(
    name = "quorate-sim",
    version,
    about = "Deterministic simulator that tests Quorate clusters under injected faults",
    after_help = "Without a subcommand, the arguments are those of `run`. `quorate-sim help COMMAND` lists the options of another command.\n\n\
        Exit codes: 0 if all checks pass, 1 if a seed fails or a required case was never tested, \
        2 if the command could not be run."
)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    run: run::Run,
    /// The simulator build that found the failure; a warning is printed if this build differs.
    #[arg(long, global = true, value_name = "VERSION", help_heading = help::MAINTAINERS)]
    found_with: Option<String>,
    /// Let the analysis of a failure overrun its time limit, so that the result is the same on every
    /// machine.
    #[arg(long, global = true, help_heading = help::MAINTAINERS)]
    no_deadline: bool,
    /// Inject a known bug, such as B07 or old-id, to see how the simulator catches it.
    #[cfg(feature = "museum")]
    #[arg(long = "inject-bug", global = true, value_name = "BUG", value_parser = bugs::parse_bug, help_heading = help::MAINTAINERS)]
    injected_bugs: Vec<quorate_core::bugs::Bug>,
    /// Enable a mutant (only in a build made by quorate-mutants).
    #[cfg(feature = "museum")]
    #[arg(long, global = true, hide = true, value_name = "N")]
    mutant: Option<u32>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Simulate scenario files or random seeds, and check every property (the default command).
    Run(run::Run),
    /// Run any program that uses etcd against a real cluster under faults, and check its behavior.
    #[command(disable_help_flag = true)]
    Chaos {
        #[arg(allow_hyphen_values = true, trailing_var_arg = true, hide = true)]
        arguments: Vec<OsString>,
    },
    /// Check whether a recorded client history is linearizable.
    Judge(judge::Judge),
    /// Export a client history for `judge`, Porcupine or Elle.
    History(history::History),
    /// Rerun one seed and print its event trace.
    Repro(repro::Repro),
    /// Rerun one seed and write an interactive HTML report.
    #[command(visible_alias = "report")]
    Page(page::Page),
    /// Step forward and backward through one seed in a time-travel debugger.
    ///
    /// Commands are read from the terminal or a pipe. Type `help` for a list.
    Debug(debug::Debug),
    /// Minimize a failing seed, analyze its cause, and write a regression test.
    Shrink(shrink::Shrink),
    /// Print the cluster settings, workload and fault schedule of one seed.
    Explain(explain::Explain),
    /// List scenarios with a one-line description of each.
    List(list::List),
    /// Run each seed in two processes and check that the traces are identical.
    CheckDeterminism(RunArguments),
    /// Test crash recovery by cutting power at every disk operation of a fixed workload.
    ///
    /// The workload has at least 200 client operations and is rerun once per crash point. A last
    /// set of runs corrupts a disk sector on two of three members.
    CrashPoints(crash_points::CrashPoints),
    /// Simulate automatic backups, retention and restore against a faulty object store.
    Backup(run::Run),
    /// Simulate `quorateutl recover` against members that return errors, and the offline tools.
    Recover(run::Run),
    /// Simulate members that repair damaged files, and rejoin after losing their data.
    Repair(run::Run),
    /// Inject known bugs one at a time and measure how quickly each is found.
    #[cfg(feature = "museum")]
    InjectedBugs(bugs::InjectedBugs),
    /// Run seeds on behalf of quorate-mutants, the mutation testing tool.
    #[cfg(feature = "museum")]
    #[command(hide = true)]
    Mutants(mutants::Mutants),
}

/// Returns exit code 0 if all checks passed, and 1 otherwise.
fn exit_code(passed: bool) -> ExitCode {
    ExitCode::from(u8::from(!passed))
}

/// Parses the command line, runs the subcommand and returns the exit code.
pub(crate) fn main() -> ExitCode {
    let matches = help::with_two_lists(Arguments::command()).get_matches();
    let arguments = Arguments::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    #[cfg(feature = "museum")]
    bugs::inject(&arguments.injected_bugs);
    #[cfg(feature = "museum")]
    if let Some(number) = arguments.mutant {
        quorate_core::bugs::enable_mutant(number);
    }
    if let Some(warning) = arguments
        .found_with
        .as_deref()
        .and_then(quorate_sim::runtime::version::mismatch)
    {
        eprintln!("{warning}");
    }
    if arguments.no_deadline {
        limit::ignore_clock();
    }
    catch_panics();
    watchdog::start();
    let result = match arguments.command {
        None => arguments.run.run(),
        Some(Command::Run(run)) => run.run(),
        Some(Command::Chaos { arguments }) => chaos::run(arguments),
        Some(Command::Judge(judge)) => judge.run(),
        Some(Command::History(history)) => history.run(),
        Some(Command::Repro(repro)) => repro.run(),
        Some(Command::Page(page)) => page.run(),
        Some(Command::Debug(debug)) => debug.run(),
        Some(Command::Shrink(shrink)) => shrink.run(),
        Some(Command::Explain(explain)) => explain.run(),
        Some(Command::List(list)) => list.run(),
        Some(Command::CheckDeterminism(run)) => determinism::check(&run),
        Some(Command::CrashPoints(points)) => Ok(points.run()),
        Some(Command::Backup(run)) => run.run_suite(Suite::Backup),
        Some(Command::Recover(run)) => run.run_suite(Suite::Recover),
        Some(Command::Repair(run)) => run.run_suite(Suite::Repair),
        #[cfg(feature = "museum")]
        Some(Command::InjectedBugs(command)) => command.run(),
        #[cfg(feature = "museum")]
        Some(Command::Mutants(mutants)) => mutants.run(arguments.mutant.is_some()),
    };
    result.unwrap_or_else(|error| {
        eprintln!("{error}");
        ExitCode::from(2)
    })
}
