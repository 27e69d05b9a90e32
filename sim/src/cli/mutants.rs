//! The hidden `mutants` subcommand, which is the worker process of the mutation testing tool
//! `quorate-mutants`. Each line on stdin names one simulation run: a seed, and optionally a suite or a
//! scenario. The worker prints one line of JSON per run.
//!
//! A mutant is a small change to `quorate-core` that can be enabled at run time. The worker has two
//! modes:
//!
//! - If a mutant is enabled, the worker stops reading input after the first failing run. It then
//!   repeats that run without stopping at the first violation, to list the other properties that
//!   the mutant violates.
//! - If no mutant is enabled, each result lists the mutants that would affect the run.

use std::io::BufRead as _;
use std::process::ExitCode;

use quorate_core::bugs::{Effect, survey};
use quorate_sim::case::options::Suite;
use quorate_sim::engine::check::keep_going;
use quorate_sim::engine::run::run_at_most;
use quorate_sim::scenario::{self, ScenarioError};
use serde_json::json;

use super::arguments::find_one;
use super::case_source::CaseSource;
use super::{CommandResult, emit};

/// A failing run is repeated to look for further violations, and the repeat continues past the
/// first violation. The repeat's event limit is this factor times the number of events in the
/// original run.
const EVENTS_FACTOR: u64 = 4;
/// The lower bound on the event limit when a failing run is repeated. It applies if the failing run
/// was very short.
const EVENTS_MIN: u64 = 50_000;

/// While a mutant (a deliberate code change) is enabled, one in this many runs is executed twice.
/// Both executions must have the same hash of their events, or the run is not deterministic.
const DETERMINISM_CHECK_INTERVAL: u64 = 12;

#[derive(Debug, clap::Args)]
pub(super) struct Mutants {}

impl Mutants {
    pub(super) fn run(&self, has_mutant: bool) -> CommandResult {
        let mut finished = 0;
        for line in std::io::stdin().lock().lines().map_while(Result::ok) {
            let (seed, scenario) = match line.split_once(' ') {
                Some((seed, scenario)) => (seed, Some(scenario)),
                None => (&*line, None),
            };
            let invalid = |_| {
                ScenarioError::for_file(
                    &line,
                    "expected a seed, optionally followed by a suite or scenario",
                )
            };
            let seed = seed.parse().map_err(invalid)?;
            let Some(source) = testable(scenario)? else {
                emit(json!({"run": line, "skipped": true}));
                continue;
            };
            let run_once = || source.run(seed, false);
            let (report, effects) = match has_mutant {
                true => (run_once(), Vec::new()),
                false => survey(run_once),
            };
            let mutants_with = |effect| {
                let found = (0..).zip(&effects).filter(move |(_, it)| **it == effect);
                found.map(|(number, _)| number).collect::<Vec<u32>>()
            };
            finished += 1;
            let mut violated = report.failure.as_ref().map(|it| it.checker.clone());
            let is_repeated =
                has_mutant && violated.is_none() && finished % DETERMINISM_CHECK_INTERVAL == 0;
            if is_repeated && run_once().hash != report.hash {
                violated = Some("determinism".to_owned());
            }
            let failure = report.failure.as_ref();
            emit(json!({
                "run": line,
                "events": report.events,
                "trace_hash": report.hash.map(|hash| hash.to_string()),
                "broken": violated,
                "message": failure.map(|it| &it.message),
                "same": mutants_with(Effect::Same),
                "different": mutants_with(Effect::Different),
            }));
            if violated.as_deref() == Some("determinism") {
                break;
            }
            if has_mutant && failure.is_some() {
                let events_max = (report.events * EVENTS_FACTOR).max(EVENTS_MIN);
                let run_to_end = || run_at_most(source.case(seed), false, events_max);
                let (report, violated) = keep_going::collect_violations(run_to_end);
                let last = report.failure.map(|it| it.checker);
                let all: std::collections::BTreeSet<_> = violated
                    .into_iter()
                    .map(str::to_owned)
                    .chain(last)
                    .collect();
                emit(json!({"run": line, "all_broken": all}));
                break;
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Returns the source of a run, unless the scenario is skipped or compares deployments.
fn testable(path: Option<&str>) -> Result<Option<CaseSource>, ScenarioError> {
    if let Some(suite) = path.and_then(Suite::named) {
        return Ok(Some(CaseSource::Suite(suite)));
    }
    if let Some(path) = path
        && scenario::find(path)?.len() > 1
    {
        return Ok(None);
    }
    Ok(Some(find_one(path)?).filter(|it| it.skipped().is_none()))
}
