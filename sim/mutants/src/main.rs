//! Mutation testing for the simulator: applies small changes (mutants) to `quorate-core`, one at a
//! time, and reports the mutants that no simulated run detects.
//!
//! Each step has its own module:
//!
//! 1. `find` lists the possible mutants in `core/src`.
//! 2. `copy` inserts a sample of the mutants into one copy of the source, and builds the
//!    simulator.
//! 3. `baseline` executes each simulation run with no mutant enabled, and notes which mutants
//!    would affect that run.
//! 4. `tester` enables one mutant at a time, and repeats the affected runs until a run fails.
//!
//! Compiling `quorate-core` once per mutant would take hours. All sampled mutants are therefore
//! compiled into one binary, a technique known as mutant schemata. A number selects the enabled
//! mutant at run time, which costs one comparison.
#![forbid(unsafe_code)]

mod baseline;
mod copy;
mod equivalent;
mod exclusions;
mod find;
mod io;
mod results;
mod sample;
mod side_effects;
mod simulator;
mod table;
mod tester;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;

use baseline::Baseline;
use copy::SourceCopy;
use equivalent::Equivalent;
use find::Mutant;
use io::emit;
use results::{Outcome, Results};
use sample::Sample;
use simulator::Simulator;
use table::Tested;
use tester::MutantTester;

/// Mutation testing for the simulator. Makes hundreds of small changes to Quorate's core, one at a
/// time, and reports the changes that the simulator fails to detect.
#[derive(Debug, Parser)]
#[command(name = "quorate-mutants", version)]
struct Arguments {
    /// Seed from which the sample of mutants is drawn.
    #[arg(long, value_name = "SEED", default_value_t = 1)]
    sample: u64,
    /// Number of mutants to sample.
    #[arg(long, value_name = "N", default_value_t = 200)]
    count: usize,
    /// Number of random seeds to search.
    #[arg(long, value_name = "N", default_value_t = 400, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// Number of seeds to search per scenario.
    #[arg(long, value_name = "N", default_value_t = 2)]
    scenario_seeds: u64,
    /// Give up on a mutant after this many million simulated events.
    #[arg(long, value_name = "N", default_value_t = 3)]
    events: u64,
    /// Number of parallel processes [default: one per CPU core].
    #[arg(long, value_name = "N")]
    jobs: Option<usize>,
    /// Test only mutants whose location ends with TEXT (`consensus/mod.rs:480`) or contains it
    /// (`wal/`). Can be repeated.
    #[arg(long, value_name = "TEXT")]
    only: Vec<String>,
    /// List the mutants without running them.
    #[arg(long)]
    list: bool,
    /// Print the results of earlier runs without running anything.
    #[arg(long)]
    known: bool,
    /// Reuse the last build of the simulator, even if the source has changed.
    #[arg(long)]
    built: bool,
    /// Also retest the mutants that earlier runs killed.
    #[arg(long)]
    again: bool,
    /// Root directory of the Quorate workspace.
    #[arg(long, value_name = "DIR", default_value = ".")]
    root: PathBuf,
}

/// The tool fails if it kills a lower percentage. A fresh sample has equivalent mutants that are not
/// listed, so this is the share in `testing.md`, less three standard deviations of a sample of 200.
const KILLED_PERCENT_MIN: usize = 50;

/// The root of the workspace, for the unit tests that check this tool's lists of paths and names
/// against `core/src`.
#[cfg(test)]
const WORKSPACE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match run(&arguments) {
        Ok(passed) => ExitCode::from(u8::from(!passed)),
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(2)
        }
    }
}

fn run(arguments: &Arguments) -> Result<bool, String> {
    let all = find::all(&arguments.root)?;
    let possible = all.len();
    let equivalent = Equivalent::read(&arguments.root, &all)?;
    let sample = Sample::new(all, arguments.sample, arguments.count);
    let copy = SourceCopy::new(&arguments.root)?;
    let mut mutants = copy.draw(&sample);
    if arguments.list {
        mutants.iter().for_each(emit);
        let count = mutants.len();
        emit(format_args!("{count} of {possible} possible mutants"));
        return Ok(true);
    }
    let mut results = Results::open(&copy.directory.join("results.jsonl"))?;
    if !arguments.known {
        mutants = match arguments.built {
            true => copy.last_build(&sample)?,
            false => copy.build(&sample)?,
        };
        let should_test = |mutant: &&Mutant| {
            let is_killed = results.get(&mutant.name()).is_some_and(Outcome::is_killed);
            (arguments.again || !is_killed) && arguments.is_selected(&mutant.location())
        };
        let selected: Vec<_> = mutants.iter().filter(should_test).collect();
        test_mutants(arguments, &copy, &selected, &mut results)?;
    }
    let tested = mutants.iter().filter_map(|mutant| {
        let name = mutant.name();
        Some(Tested {
            mutant,
            outcome: results.get(&name)?,
            equivalence: equivalent.reason(&name),
        })
    });
    let tested: Vec<_> = tested.collect();
    table::print(&tested);
    table::check_equivalence(&tested)?;
    let killed = tested.iter().filter(|it| it.outcome.is_killed()).count();
    Ok(killed > 0 && killed * 100 >= tested.len() * KILLED_PERCENT_MIN)
}

fn test_mutants(
    arguments: &Arguments,
    copy: &SourceCopy,
    selected: &[&Mutant],
    results: &mut Results,
) -> Result<(), String> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let jobs = arguments.jobs.unwrap_or(cores).max(1);
    let root = arguments.root.clone();
    let runs = baseline::runs(&root, arguments.seeds, arguments.scenario_seeds)?;
    let binary = copy.binary_path();
    let simulator = Simulator { binary, root };
    let cache = copy.directory.join("survey.jsonl");
    let tester = MutantTester {
        simulator: &simulator,
        baseline: &Baseline::new(&simulator, &runs, jobs, &cache)?,
        events_max: arguments.events * 1_000_000,
        jobs,
    };
    let mut finished = 0;
    tester.run(selected, |mutant, outcome| {
        finished += 1;
        eprintln!("{finished}/{} {mutant}: {outcome}", selected.len());
        results.add(mutant.name(), outcome)
    })
}

impl Arguments {
    /// Returns whether `--only` selects the mutant at `location` (`file:line`).
    fn is_selected(&self, location: &str) -> bool {
        let matches = |text: &String| match text.contains(':') {
            true => location.ends_with(&**text),
            false => location.contains(&**text),
        };
        self.only.is_empty() || self.only.iter().any(matches)
    }
}
