//! Conformance testing: replays the model's paths on real nodes, and compares the two after every
//! step. The nodes run in the harness of `core/tests/node`.

#[expect(dead_code, reason = "the core's tests use the rest")]
#[path = "../../../../core/tests/node/client.rs"]
mod client;
#[expect(dead_code, reason = "the core's tests use the rest")]
#[path = "../../../../core/tests/node/cluster.rs"]
mod cluster;
#[path = "../../../../core/tests/node/joiner.rs"]
mod joiner;
mod mapping;
mod nodes;

use std::collections::BTreeMap;
use std::fmt::Debug;

use quorate_core::bugs::{Bug, set_injected};
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use stateright::Model as _;

use crate::search::{self, SAFEGUARDS};
use crate::spec::{Action, Event, Safeguard, Spec, State};
use nodes::Nodes;

pub(crate) const RANDOM_PATHS: u64 = 5_000;
const STEPS_PER_PATH: usize = 100;
/// Random paths combine more faults than a complete search can.
const RANDOM_BOUNDS: &str = "writes=2 reads=1 campaigns=3 crashes=3 checkpoints=3";

pub(crate) fn run(random_paths: u64) -> Result<(), String> {
    for bug in Bug::LEFT_TO_MODEL {
        if !SAFEGUARDS.iter().any(|row| bug_without(row.0) == *bug) {
            return Err(format!(
                "no safeguard replays the injected bug {}",
                bug.id()
            ));
        }
    }
    for row @ (safeguard, _, bounds) in SAFEGUARDS {
        let (spec, path) = (search::spec(bounds)?, search::counterexample(row)?);
        let (start, actions) = (path.clone().into_states().remove(0), path.into_actions());
        // The intact model follows the counterexample for as long as it can.
        let follow = || {
            let mut actions = actions.iter().copied();
            replay(&spec, &start, |_, enabled| {
                actions.next().filter(|it| enabled.contains(it))
            })
        };
        follow()?;
        let bug = bug_without(*safeguard);
        set_injected(bug, true);
        let Err(error) = follow() else {
            return Err(format!("the replay misses the injected bug {}", bug.id()));
        };
        set_injected(bug, false);
        let summary = error.lines().next().unwrap_or_default();
        println!("without {safeguard:?} ({}): {summary}", bug.id());
    }
    let mut counts = BTreeMap::<String, u64>::new();
    for seed in 0..random_paths {
        for (_, event) in random_path(seed).map_err(|it| format!("path {seed}: {it}"))? {
            *counts.entry(kind(event)).or_default() += 1;
        }
    }
    let steps: u64 = counts.values().sum();
    println!("the code matches the model on {random_paths} paths with {steps} steps: {counts:?}");
    Ok(())
}

/// Returns the injected bug that removes `safeguard` from the code.
fn bug_without(safeguard: Safeguard) -> Bug {
    match safeguard {
        Safeguard::DurableVote => Bug::VoteUnsynced,
        Safeguard::ResponseAfterSync => Bug::AnswerBeforeSync,
        Safeguard::CommitAfterEntries => Bug::EarlyCommitRecord,
        Safeguard::ReadQuorum => Bug::ReadByLease,
        Safeguard::ApplyAfterCommit => Bug::UncommittedApply,
        Safeguard::CheckpointAfterWal => Bug::EarlyCheckpoint,
        Safeguard::ReceiptIsNoAck => Bug::EarlyAcknowledgment,
        Safeguard::TermFence => Bug::DuplicatedProposal,
        Safeguard::RetryAfterApply => Bug::EarlyRetry,
        Safeguard::NoRetryAfterSnapshot => Bug::RetryAfterSnapshot,
        Safeguard::NewId => Bug::OldId,
    }
}

fn random_path(seed: u64) -> Result<Vec<Action>, String> {
    let mut spec = search::spec(RANDOM_BOUNDS)?;
    spec.bounds.slow_disks = (seed % 4) as u8;
    spec.bounds.etcd_members = u8::from(seed.is_multiple_of(3));
    spec.bounds.lost_disks = u8::from(seed.is_multiple_of(5));
    let (mut random, starts) = (SmallRng::seed_from_u64(seed), spec.init_states());
    let start = starts
        .choose(&mut random)
        .expect("there is an initial state");
    // Snapshots and early applies need a member or a disk that lags behind.
    let mut speeds = || [(); 4].map(|()| *[0.05, 1.0, 1.0].choose(&mut random).unwrap_or(&1.0));
    let (links, disks) = (speeds(), speeds());
    let mut steps = 0..STEPS_PER_PATH;
    replay(&spec, start, |state, enabled| {
        let weight = |action @ &(id, event): &Action| match event {
            Event::Receive(_) if spec.step(state, *action) == *state => 0.02,
            Event::Receive(_) => 10.0 * links[usize::from(id)],
            Event::Sync => 10.0 * disks[usize::from(id)],
            Event::Campaign | Event::Crash | Event::LoseDisk | Event::Read => 0.3,
            Event::Put(_) | Event::StartCheckpoint | Event::TornCrash => 1.0,
            _ => 5.0,
        };
        steps.next()?;
        enabled.choose_weighted(&mut random, weight).ok().copied()
    })
}

/// Runs the model and real nodes in lockstep, while `choose` picks one of the enabled actions.
fn replay(
    spec: &Spec,
    start: &State,
    mut choose: impl FnMut(&State, &[Action]) -> Option<Action>,
) -> Result<Vec<Action>, String> {
    let (mut state, mut nodes, mut path) = (start.clone(), Nodes::new(start), Vec::new());
    loop {
        let mut enabled = Vec::new();
        spec.actions(&state, &mut enabled);
        let Some(action) = choose(&state, &enabled) else {
            return Ok(path);
        };
        path.push(action);
        let mut next = spec.step(&state, action);
        check_model(spec, &state, action, &next)
            .and_then(|()| nodes.step(spec, action, &mut next))
            .map_err(|it| format!("step {}: {it}{}", path.len(), search::describe(&path)))?;
        state = next;
    }
}

fn check_model(spec: &Spec, state: &State, action: Action, next: &State) -> Result<(), String> {
    if let Event::Receive(message) = action.1
        && spec.is_obsolete(&state.members, &message)
        && state.members != next.members
    {
        return Err("a message that a search would drop has an effect".to_owned());
    }
    let violated = spec
        .properties
        .iter()
        .find(|it| !(it.condition)(spec, next));
    violated.map_or(Ok(()), |it| Err(it.name.to_owned()))
}

fn same<T: Debug + PartialEq>(what: &str, code: T, model: T) -> Result<(), String> {
    if code == model {
        return Ok(());
    }
    Err(format!(
        "mismatch in {what}\n  code:  {code:?}\n  model: {model:?}"
    ))
}

fn kind(event: Event) -> String {
    let text = match event {
        Event::Receive(message) => format!("{:?}", message.body),
        Event::Reconfigure(change) => format!("{change:?}"),
        _ => format!("{event:?}"),
    };
    text.chars().take_while(|it| *it != '(').collect()
}

/// The harness calls these for volume sizes and damaged values, which the model does not have.
impl cluster::Cluster {
    fn measure_space(&self, _: u64) {
        assert!(self.volumes.is_empty());
    }

    fn fetch_values(&self, _: u64) {
        assert!(self.value_queries.is_empty());
    }
}
