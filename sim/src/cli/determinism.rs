//! The determinism check: runs each seed in two processes and compares the trace hashes.

use std::io;
use std::process::{Command, ExitCode, Stdio};

use quorate_sim::scenario::ScenarioError;
use serde_json::json;

use crate::cli::arguments::RunArguments;
use crate::cli::output::{count, emit};

/// A seed whose two runs produced different traces.
struct Difference {
    seed: u64,
    /// The scenario file or `--standard`, with a leading space. Empty for a random run.
    argument: String,
    /// The first differing line of the two traces.
    event: String,
}

/// Runs `check-determinism`. The exit code is 1 if the traces of any seed differ.
pub(crate) fn check(arguments: &RunArguments) -> Result<ExitCode, ScenarioError> {
    let sources = arguments.sources()?;
    let sources = sources.iter().filter(|source| source.skipped().is_none());
    let seeds = arguments.range();
    let runs = sources.count() as u64 * (seeds.end - seeds.start);
    Ok(match compare(arguments, runs) {
        Ok(differing) => {
            print_result(arguments, runs, &differing);
            ExitCode::from(u8::from(!differing.is_empty()))
        }
        Err(error) => {
            eprintln!("cannot run the simulator in a child process: {error}");
            ExitCode::from(2)
        }
    })
}

/// Runs all seeds in two child processes, and returns the seeds whose trace hashes differ.
fn compare(arguments: &RunArguments, runs: u64) -> io::Result<Vec<Difference>> {
    let seeds = arguments.range();
    let seeds = format!("{}..{}", seeds.start, seeds.end);
    let jobs = arguments.jobs.to_string();
    let mut args = vec!["run", "--hashes", "--seeds", &seeds, "--jobs", &jobs];
    args.extend(arguments.scenarios.iter().map(String::as_str));
    if arguments.standard {
        args.push("--standard");
    }
    let first = start(&args)?;
    let second = start(&args)?;
    let (first, second) = (first.wait_with_output()?, second.wait_with_output()?);
    let (first, second) = (sorted_lines(&first.stdout), sorted_lines(&second.stdout));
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

fn start(args: &[&str]) -> io::Result<std::process::Child> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(args).stdout(Stdio::piped()).spawn()
}

/// Parses the output of `run --hashes` into sorted `((scenario argument, seed), hash)` tuples.
fn sorted_lines(output: &[u8]) -> Vec<((String, u64), String)> {
    let text = String::from_utf8_lossy(output);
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

/// Runs `seed` twice with tracing, and returns the first pair of lines that differ.
fn first_difference(seed: u64, argument: &str) -> io::Result<String> {
    let seed = seed.to_string();
    let mut args = vec!["repro", seed.as_str()];
    args.extend(Some(argument.trim_start()).filter(|argument| !argument.is_empty()));
    let first = start(&args)?.wait_with_output()?.stdout;
    let second = start(&args)?.wait_with_output()?.stdout;
    let (first, second) = (
        String::from_utf8_lossy(&first),
        String::from_utf8_lossy(&second),
    );
    let differing = first
        .lines()
        .zip(second.lines())
        .find(|(one, other)| one != other);
    Ok(differing.map_or_else(
        || "the trace hashes differ, but the printed traces are identical".to_owned(),
        |(one, other)| format!("{one} | {other}"),
    ))
}

/// Returns the shell command that repeats the determinism check for this seed.
fn repro_command(difference: &Difference) -> String {
    let Difference { seed, argument, .. } = difference;
    format!("cargo run --release -p quorate-sim -- check-determinism{argument} --seed {seed}")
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
        let Difference {
            seed,
            argument,
            event,
        } = difference;
        emit(format_args!(
            "seed {seed}{argument} is NOT deterministic; first difference: {event}"
        ));
        emit(format_args!("  {}", repro_command(difference)));
    }
    let verdict = if differing.is_empty() {
        "PASSED"
    } else {
        "FAILED"
    };
    emit(format_args!(
        "{verdict}: ran {} twice, {} with different traces",
        count(runs, "seed"),
        differing.len()
    ));
}
