//! Runs the model checker: complete searches of the specification, and one search for a
//! counterexample without each safeguard.

use std::time::Instant;

use stateright::{Checker as _, HasDiscoveries, Model as _};

use crate::spec::properties::*;
use crate::spec::{Action, Bounds, Safeguard, Spec, State};

/// The bounds of each complete search, and a situation that shows that they are wide enough. One
/// search with all bounds at their maximum would not finish.
#[rustfmt::skip]
pub(crate) const SEARCHES: &[(&str, Property)] = &[
    ("slow-disks=1 writes=1 campaigns=1 crashes=1 checkpoints=1",  SNAPSHOT),
    ("slow-disks=3 writes=1 campaigns=1 crashes=1",                EARLY_APPLY),
    ("slow-disks=1 writes=2 campaigns=1",                          RETRY),
    ("slow-disks=1 writes=1 campaigns=2",                          RETRY),
    ("writes=1 campaigns=2 crashes=1",                             RETRY),
    ("slow-disks=1 writes=1 reads=1 campaigns=1",                  READ),
    ("slow-disks=1 etcd-members=1 writes=1 campaigns=1 crashes=1", EARLY_APPLY),
    ("slow-disks=1 campaigns=1 crashes=1 lost-disks=1",            REJOIN),
    ("writes=1 campaigns=1 lost-disks=1",                          REJOIN),
];

/// Each safeguard, the invariant that fails without it, and bounds within which it does.
#[rustfmt::skip]
pub(crate) const SAFEGUARDS: &[(Safeguard, Property, &str)] = {
    use Safeguard::*;
    &[
        (DurableVote,          ONE_LEADER,    "campaigns=2 crashes=1"),
        (ResponseAfterSync,    NO_LOST_WRITE, "slow-disks=1 writes=1 campaigns=1 crashes=1"),
        (CommitAfterEntries,   AGREEMENT,     "slow-disks=1 writes=1 campaigns=1 crashes=1 checkpoints=1"),
        (ReadQuorum,           FRESH_READ,    "writes=1 reads=1 campaigns=1"),
        (ApplyAfterCommit,     NO_LOST_WRITE, "slow-disks=1 writes=1 campaigns=1"),
        (CheckpointAfterWal,   RESTARTABLE,   "slow-disks=1 campaigns=1 checkpoints=1"),
        (ReceiptIsNoAck,       NO_LOST_WRITE, "slow-disks=1 writes=1 campaigns=1 crashes=1"),
        (TermFence,            AT_MOST_ONCE,  "writes=1 campaigns=1"),
        (RetryAfterApply,      AT_MOST_ONCE,  "writes=1 campaigns=1"),
        (NoRetryAfterSnapshot, AT_MOST_ONCE,  "writes=1 campaigns=1 checkpoints=1"),
        (NewId,                NO_LOST_WRITE, "writes=1 campaigns=1 lost-disks=1"),
    ]
};

pub(crate) type Path = stateright::Path<State, Action>;

/// Returns the specification for bounds such as `writes=1 crashes=1`. Omitted bounds are zero.
pub(crate) fn spec(text: &str) -> Result<Spec, String> {
    let mut bounds = Bounds::default();
    for word in text.split_whitespace() {
        let invalid = || format!("invalid bound {word:?}; run `cargo model` to list the bounds");
        let (name, value) = word.split_once('=').ok_or_else(invalid)?;
        let (bound, max) = match name {
            "slow-disks" => (&mut bounds.slow_disks, 3),
            "etcd-members" => (&mut bounds.etcd_members, 1),
            "writes" => (&mut bounds.writes, 2),
            "reads" => (&mut bounds.reads, 1),
            "campaigns" => (&mut bounds.campaigns, 3),
            "crashes" => (&mut bounds.crashes, 3),
            "checkpoints" => (&mut bounds.checkpoints, 3),
            "lost-disks" => (&mut bounds.lost_disks, 1),
            _ => return Err(invalid()),
        };
        *bound = value
            .parse()
            .ok()
            .filter(|it| *it <= max)
            .ok_or_else(invalid)?;
    }
    Ok(Spec {
        bounds,
        without: None,
        properties: INVARIANTS.to_vec(),
    })
}

/// Visits every state within `bounds`. There is no limit on depth or time, so a search that
/// succeeds is complete.
pub(crate) fn exhaust(bounds: &str, situation: Option<&Property>) -> Result<(), String> {
    let (mut spec, start) = (spec(bounds)?, Instant::now());
    spec.properties.extend(situation.cloned());
    let checker = spec.checker().finish_when(HasDiscoveries::AnyFailures);
    let checker = checker.spawn_dfs().join();
    let mut found = checker.discoveries();
    for Property { name, .. } in INVARIANTS {
        if let Some(path) = found.remove(name) {
            return Err(format!(
                "{name} with {bounds}:{}",
                describe(&path.into_actions())
            ));
        }
    }
    if let Some(missed) = situation.filter(|it| !found.contains_key(it.name)) {
        return Err(format!(
            "the search with {bounds} never reaches {}",
            missed.name
        ));
    }
    let (states, seconds) = (checker.unique_state_count(), start.elapsed().as_secs_f64());
    println!("complete: {states:>9} states in {seconds:>5.1} s with {bounds}");
    Ok(())
}

/// Returns a shortest path that violates the invariant of a row of [`SAFEGUARDS`].
pub(crate) fn counterexample(row: &(Safeguard, Property, &str)) -> Result<Path, String> {
    let (safeguard, invariant, bounds) = row;
    let mut spec = spec(bounds)?;
    spec.without = Some(*safeguard);
    spec.properties = vec![invariant.clone()];
    let path = spec.checker().spawn_bfs().join().discovery(invariant.name);
    path.ok_or_else(|| format!("the model has no counterexample without {safeguard:?}"))
}

pub(crate) fn describe(actions: &[Action]) -> String {
    let line = |(id, event): &Action| format!("\n    member {id}: {event:?}");
    actions.iter().map(line).collect()
}
