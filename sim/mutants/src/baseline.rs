//! Measures the baseline for mutation testing. Each simulator run is executed once with no mutant
//! (injected code change) enabled, to record which mutants would affect that run. Each mutant is
//! later tested only with the runs that it affects, because no other run can detect it.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use serde::Deserialize;
use serde_json::json;
use sha2::{Digest as _, Sha256};

use crate::io::{error_on, write};
use crate::simulator::{ProcessExit, Simulator};

/// The factor by which runs of a scenario file are preferred to random runs when a mutant (an
/// injected code change) is tested. Runs are tried in order of increasing event count. For that
/// ordering, the event count of a scenario run is divided by this factor.
const SCENARIO_WEIGHT: u64 = 6;
/// Each focused suite, and the number of random runs for each of its runs.
const FOCUSED_SUITES: [(&str, u64); 3] = [("repair", 2), ("backup", 8), ("recover", 8)];

/// The results of all simulator runs on the original code, with no mutant (injected code change)
/// enabled. Each mutant is later tested by repeating these runs. The shortest run of each scenario
/// goes first, followed by the remaining runs from shortest to longest.
#[derive(Debug, Default)]
pub(crate) struct Baseline {
    runs: Vec<Run>,
}

/// The result of one simulator run on the original code, with all mutants (small source changes)
/// disabled.
#[derive(Debug, Deserialize)]
struct Run {
    /// The seed, followed by the suite or the scenario file if there is one.
    #[serde(rename = "run")]
    name: String,
    events: u64,
    /// The mutants (deliberate code changes) that would not affect this run. The run reaches the
    /// code that each one changes, but the changed code would always give the same result as the
    /// original.
    same: BTreeSet<u32>,
    /// The mutants (deliberate code changes) that would give a different result than the original
    /// code at some point in this run.
    different: BTreeSet<u32>,
}

/// Returns the names of all simulator runs: `seeds` runs of the random suite, a share of that for
/// each focused suite, and `scenario_seeds` runs of each scenario file. A name is the seed, followed
/// by the focused suite or the scenario's path.
pub(crate) fn runs(root: &Path, seeds: u64, scenario_seeds: u64) -> Result<Vec<String>, String> {
    let directory = root.join("scenarios");
    let entries = fs::read_dir(&directory).map_err(error_on(&directory))?;
    let names = entries.flatten().map(|entry| entry.file_name());
    let mut names: Vec<_> = names
        .filter_map(|name| name.into_string().ok())
        .filter(|name| name.ends_with(".toml"))
        .collect();
    names.sort_unstable();
    let random = (0..seeds).map(|seed| seed.to_string());
    let scenario_runs = (0..scenario_seeds).flat_map(|seed| {
        let names = names.iter();
        names.map(move |name| format!("{seed} scenarios/{name}"))
    });
    let focused = FOCUSED_SUITES.iter().flat_map(|(suite, divisor)| {
        (0..seeds / divisor).map(move |seed| format!("{seed} {suite}"))
    });
    Ok(random.chain(focused).chain(scenario_runs).collect())
}

impl Baseline {
    /// Executes `runs` without mutants, or loads the results from `file` if they were cached for
    /// the same binary and runs.
    pub(crate) fn new(
        simulator: &Simulator,
        runs: &[String],
        jobs: usize,
        file: &Path,
    ) -> Result<Self, String> {
        let binary = fs::read(&simulator.binary).map_err(|error| error.to_string())?;
        let version = Sha256::new_with_prefix(binary).chain_update(runs.join("\n"));
        let version = json!({ "version": version.finalize().to_vec() }).to_string();
        let cached = fs::read_to_string(file).unwrap_or_default();
        let mut lines = cached.lines();
        if lines.next() == Some(&version) {
            let corrupt = |_| format!("{} is corrupt; delete it and run again", file.display());
            let runs: Result<_, _> = lines.map(serde_json::from_str).collect();
            return runs.map(Self::ordered).map_err(corrupt);
        }
        let (sender, receiver) = std::sync::mpsc::channel();
        std::thread::scope(|scope| {
            for job in 0..jobs.min(runs.len()) {
                let sender = sender.clone();
                scope.spawn(move || {
                    let share = runs.iter().skip(job).step_by(jobs).map(|run| &**run);
                    let exit = simulator.run(None, &share.collect::<Vec<_>>(), |line| {
                        let _ = sender.send(Ok(line));
                    });
                    let _ = match exit {
                        Ok(ProcessExit::Done) => Ok(()),
                        other => sender.send(Err(format!(
                            "the simulator stopped during the baseline runs: {other:?}"
                        ))),
                    };
                });
            }
            drop(sender);
            let mut text = version;
            let mut seen = Vec::new();
            for line in receiver {
                let line = line?;
                if line["skipped"] == true {
                    continue;
                }
                if !line["broken"].is_null() {
                    return Err(format!(
                        "a baseline run fails without any mutant; fix that first: {line}"
                    ));
                }
                seen.extend(Run::deserialize(&line));
                text.push('\n');
                text.push_str(&line.to_string());
                if seen.len() % 50 == 0 {
                    eprintln!("{} of {} baseline runs done", seen.len(), runs.len());
                }
            }
            write(file, text)?;
            Ok(Self::ordered(seen))
        })
    }

    fn ordered(mut runs: Vec<Run>) -> Self {
        // Sort shorter runs first. A scenario run is treated as shorter than it is, because it
        // covers more behavior than a random run of the same length.
        let weight = |run: &Run| match run.name.ends_with(".toml") {
            true => run.events / SCENARIO_WEIGHT,
            false => run.events,
        };
        runs.sort_by(|a, b| (weight(a), &a.name).cmp(&(weight(b), &b.name)));
        // For each scenario, move its shortest run to the front of the list. The test of a mutant
        // stops after a fixed number of simulated events. Without this step, the test would never
        // reach a scenario that has only long runs.
        let mut seen = BTreeSet::new();
        let is_first = |run: &Run| {
            let scenario = run.name.split_once(' ');
            scenario.is_some_and(|(_, scenario)| seen.insert(scenario.to_owned()))
        };
        let (mut runs, others): (Vec<_>, Vec<_>) = runs.into_iter().partition(is_first);
        runs.extend(others);
        Self { runs }
    }

    /// Returns whether any run executes the code that `mutant` changes.
    pub(crate) fn is_reached(&self, mutant: u32) -> bool {
        let mut runs = self.runs.iter();
        runs.any(|run| run.same.contains(&mutant) || run.different.contains(&mutant))
    }

    /// Finds the simulator runs that `mutant` (a mutation of the source code) affects. Returns a
    /// pair:
    ///
    /// - The names of the first affected runs, as many as fit in a total of `events_max` events.
    /// - The number of all affected runs, including those that did not fit.
    pub(crate) fn affected_runs(&self, mutant: u32, events_max: u64) -> (Vec<&str>, usize) {
        let affected = self.runs.iter().filter(|it| it.different.contains(&mutant));
        let mut events = 0;
        let in_budget = affected.clone().take_while(|run| {
            events += run.events;
            events <= events_max
        });
        (in_budget.map(|run| &*run.name).collect(), affected.count())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_scenario_is_tried_before_any_is_tried_again() {
        let runs = [
            ("7", 1),
            ("0 a.toml", 20),
            ("1 a.toml", 10),
            ("0 b.toml", 100),
        ]
        .map(|(name, events)| Run {
            name: name.to_owned(),
            events,
            same: BTreeSet::new(),
            different: BTreeSet::from([3]),
        });
        let baseline = Baseline::ordered(runs.into());
        assert_eq!(
            baseline.affected_runs(3, 120),
            (vec!["1 a.toml", "0 b.toml", "7"], 4)
        );
    }
}
