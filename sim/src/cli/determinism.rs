//! The determinism check: runs each seed in two processes and compares the trace hashes.

use std::io;
use std::process::{Command, Stdio};

use serde_json::json;

use super::arguments::RunArguments;
use super::case_source::{bug_argument, simulator_command};
use super::output::{count, emit, verdict};
use super::{CommandResult, exit_code};

/// A seed that is not deterministic: running it twice produced two different sequences of events.
struct Difference {
    seed: u64,
    /// The command-line argument that selects the run's configuration, with a leading space: a
    /// scenario file or `--standard`. Empty for a random run.
    argument: String,
    /// The first differing line of the two traces.
    event: String,
}

/// Runs the `check-determinism` subcommand, which runs each seed twice. The exit code is 1 if the
/// two runs of any seed produce different event traces.
pub(crate) fn check(arguments: &RunArguments) -> CommandResult {
    let sources = arguments.sources()?;
    let sources = sources.iter().filter(|source| source.skipped().is_none());
    let seeds = arguments.range();
    let runs = sources.count() as u64 * (seeds.end - seeds.start);
    if runs == 0 {
        return Err("no seed can run, because every scenario is skipped".into());
    }
    let differing = compare(arguments, runs)
        .map_err(|error| format!("cannot run the simulator in a child process: {error}"))?;
    print_result(arguments, runs, &differing);
    Ok(exit_code(differing.is_empty()))
}

/// Runs every seed twice, once in each of two child processes. Returns the seeds for which the two
/// runs have different event hashes.
fn compare(arguments: &RunArguments, runs: u64) -> io::Result<Vec<Difference>> {
    let seeds = arguments.range();
    let seeds = format!("{}..{}", seeds.start, seeds.end);
    let jobs = arguments.jobs.to_string();
    let mut args = vec!["run", "--hashes", "--seeds", &seeds, "--jobs", &jobs];
    args.extend(arguments.scenarios.iter().map(String::as_str));
    if let Some(suite) = arguments.suite {
        args.extend(["--suite", suite.name()]);
    }
    if arguments.standard {
        args.push("--standard");
    }
    let [first, second] = run_twice(&args)?.map(|output| sorted_lines(&output));
    if first.len() as u64 != runs || second.len() as u64 != runs {
        return Err(io::Error::other("the process exited before its last seed"));
    }
    let mut differing = Vec::new();
    for ((run, hash), (_, other)) in first.iter().zip(&second) {
        if hash != other {
            let (argument, seed) = run;
            differing.push(Difference {
                event: first_difference(*seed, argument)?,
                seed: *seed,
                argument: argument.clone(),
            });
        }
    }
    Ok(differing)
}

/// Returns a command that runs this binary with `args`. If a bug is injected in this process, the
/// command injects the same bug.
fn child_command(args: &[&str]) -> io::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(args).args(bug_argument().split_whitespace());
    command.stdout(Stdio::piped());
    Ok(command)
}

/// Runs this binary with `args` in two concurrent processes, and returns the output of each.
fn run_twice(args: &[&str]) -> io::Result<[String; 2]> {
    let mut command = child_command(args)?;
    let (first, second) = (command.spawn()?, command.spawn()?);
    let outputs = [first.wait_with_output()?, second.wait_with_output()?];
    Ok(outputs.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()))
}

/// Parses the output of `run --hashes` into sorted `((argument, seed), hash)` tuples. `argument` is
/// the command-line argument that selected the run's configuration. It is the path of a scenario
/// file, or `--standard` for the benchmark configuration, or empty for a random configuration.
fn sorted_lines(text: &str) -> Vec<((String, u64), String)> {
    let parse = |line: &str| {
        let (seed, rest) = line.split_once(' ')?;
        let hash = rest.split(' ').next()?;
        let argument = rest.strip_prefix(hash)?;
        Some(((argument.to_owned(), seed.parse().ok()?), hash.to_owned()))
    };
    let mut lines: Vec<_> = text.lines().filter_map(parse).collect();
    lines.sort_unstable();
    lines
}

/// Runs `seed` twice, and compares the two traces. A trace has one line per simulation event.
/// Returns the first pair of lines that differ.
fn first_difference(seed: u64, argument: &str) -> io::Result<String> {
    let seed = seed.to_string();
    let mut args = vec!["repro", seed.as_str()];
    args.extend(Some(argument.trim_start()).filter(|argument| !argument.is_empty()));
    let [first, second] = run_twice(&args)?;
    let mut pairs = first.lines().zip(second.lines());
    let differing = pairs.find(|(one, other)| one != other);
    Ok(differing.map_or_else(
        || "the trace hashes differ, but the printed traces are identical".to_owned(),
        |(one, other)| format!("{one} | {other}"),
    ))
}

/// Returns the shell command that repeats the determinism check for this seed.
fn repro_command(difference: &Difference) -> String {
    let Difference { seed, argument, .. } = difference;
    simulator_command(&format!("check-determinism{argument} --seed {seed}"))
}

fn print_result(arguments: &RunArguments, runs: u64, differing: &[Difference]) {
    if arguments.json {
        let differing = differing.iter().map(|difference| {
            json!({
                "scenario": difference.argument.trim_start(),
                "seed": difference.seed,
                "first_difference": difference.event,
                "repro": repro_command(difference),
            })
        });
        let differing = differing.collect::<Vec<_>>();
        emit(json!({"seeds": runs, "differing": differing}).to_string());
        return;
    }
    for difference in differing {
        let (seed, argument, event) = (difference.seed, &difference.argument, &difference.event);
        emit(format_args!(
            "seed {seed}{argument} is NOT deterministic; first difference: {event}"
        ));
        emit(format_args!("  {}", repro_command(difference)));
    }
    let (verdict, seeds) = (verdict(differing.is_empty()), count(runs, "seed"));
    emit(format_args!(
        "{verdict}: ran {seeds} twice, {} with different traces",
        differing.len()
    ));
}

#[cfg(all(test, feature = "museum"))]
mod tests {
    use clap::Parser as _;
    use quorate_core::bugs::{Bug, set_injected};

    use super::*;
    use crate::cli::Arguments;

    #[test]
    fn child_processes_run_with_the_injected_bug() {
        for bug in [Bug::ReadByLease, Bug::OldId] {
            set_injected(bug, true);
            for args in [["run", "--hashes"], ["repro", "7"]] {
                let command = child_command(&args).unwrap();
                let line = std::iter::once(command.get_program()).chain(command.get_args());
                assert_eq!(
                    Arguments::try_parse_from(line).unwrap().injected_bugs,
                    [bug]
                );
            }
            set_injected(bug, false);
        }
        assert_eq!(bug_argument(), "");
    }

    #[test]
    fn the_flag_accepts_every_bug() {
        for &bug in Bug::ALL {
            let parsed =
                Arguments::try_parse_from(["quorate-sim", "run", "--inject-bug", bug.id()]);
            assert_eq!(parsed.unwrap().injected_bugs, [bug]);
        }
    }
}
