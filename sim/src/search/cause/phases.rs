//! Checks a node's state after each phase of one simulation step, to find the phase that damaged
//! it.
//!
//! A run's reference model learns of newly committed entries only after the step. The probe
//! therefore uses the model of an earlier, complete replay of the same run.

use std::cell::RefCell;
use std::rc::Rc;

use quorate_core::machine::node::{Node, Phase, PhaseStart};
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::Output;
use quorate_proto::raftpb::{Entry, EntryType};
use quorate_proto::{decode, etcdserverpb as pb};

use super::damage::{Damage, Part};
use crate::engine::check::auth::is_auth_error;
use crate::engine::run::start_panic_capture;
use crate::engine::world::World;

thread_local! {
    /// The node's observer is a plain function, so its state lives here.
    static PROBE: RefCell<Option<Probe>> = const { RefCell::new(None) };
}

struct Probe {
    finished: Rc<World>,
    /// The members whose memory must match the reference model.
    comparable: Vec<MemberId>,
    /// The store's revision when the latest phase started.
    revision: i64,
    phases: Vec<ObservedPhase>,
}

/// One phase of a node's work, and its effect.
#[derive(Debug)]
pub(super) struct ObservedPhase {
    pub(super) member: MemberId,
    pub(super) phase: Phase,
    /// The entry that the phase applied.
    pub(super) entry: Option<AppliedEntry>,
    applied_before: u64,
    /// The damage that the node's state already had when the phase started.
    damage_before: Option<Damage>,
}

/// A comparison of how a node and the reference model applied an entry.
#[derive(Debug)]
pub(super) struct AppliedEntry {
    pub(super) index: u64,
    pub(super) kind: EntryKind,
    /// The reason for which the node or the model rejected the request, if any.
    pub(super) rejection: Option<Rejection>,
    /// Whether the node spread the request over several steps.
    pub(super) is_split: bool,
    has_wrong_response: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EntryKind {
    Kv,
    Compaction,
    Lease,
    Auth,
    Alarm,
    Membership,
    /// A member's attributes or the cluster's version.
    Cluster,
    Empty,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rejection {
    Permission,
    /// The request had no effect on a member that builds no response, so it may have been denied.
    PossiblyPermission,
    Lease,
    Quota,
}

/// The phases of one simulation step, in order. Empty if no node ran in the step.
#[derive(Debug, Default)]
pub(super) struct Phases(Vec<ObservedPhase>);

/// Starts observing the nodes of `world` on this thread, until [`end`] is called. `finished` is the
/// same run at a later step.
pub(super) fn begin(world: &mut World, finished: &Rc<World>) {
    let mut comparable = world.members();
    comparable.retain(|member| world.must_match_model(*member));
    PROBE.set(Some(Probe {
        finished: Rc::clone(finished),
        comparable,
        revision: 0,
        phases: Vec::new(),
    }));
    world.observe_nodes(|node, start| {
        PROBE.with_borrow_mut(|probe| probe.iter_mut().for_each(|it| it.observe(node, &start)));
        // The checks catch their own panics, which ends the capture for the enclosing run.
        start_panic_capture(true);
    });
}

pub(super) fn end() -> Phases {
    Phases(PROBE.take().map(|it| it.phases).unwrap_or_default())
}

impl Phases {
    /// Returns the phase in which the step was cut short by a panic, if any.
    pub(super) fn interrupted(&self) -> Option<&ObservedPhase> {
        self.0.last().filter(|it| it.phase != Phase::Idle)
    }

    /// Returns the damage that the node was left with, and the phase that caused it. Damage that a
    /// later phase repairs is ignored, because it is only an intermediate state.
    pub(super) fn damaging(&self) -> Option<(&ObservedPhase, &Damage)> {
        let last = self.0.last()?.damage_before.as_ref()?;
        // These parts may be inconsistent in the middle of a step.
        let is_transient = |part| matches!(part, Part::Configuration | Part::Invariant(_));
        if is_transient(last.part) && self.interrupted().is_some() {
            return None;
        }
        // Damage to one part can spread to another, so any lasting damage counts.
        let is_damaged = |it: &ObservedPhase| {
            let part = it.damage_before.as_ref().map(|damage| damage.part);
            part.is_some_and(|part| part == last.part || !is_transient(part))
        };
        let culprit = self.0.iter().rposition(|it| !is_damaged(it))?;
        let damage = self.0[culprit + 1].damage_before.as_ref()?;
        Some((&self.0[culprit], damage))
    }

    /// Returns the last phase that applied an entry of this kind or installed a snapshot.
    pub(super) fn last_to_change(&self, kind: EntryKind) -> Option<&ObservedPhase> {
        let pairs = self.0.windows(2).rev();
        let advanced = pairs.filter(|pair| pair[0].applied_before != pair[1].applied_before);
        let mut phases = advanced.map(|pair| &pair[0]);
        phases.find(|it| it.entry.as_ref().is_none_or(|entry| entry.kind == kind))
    }

    /// Returns the first phase that applied an entry and responded differently from the model.
    pub(super) fn with_wrong_response(&self) -> Option<&ObservedPhase> {
        let is_wrong = |it: &&ObservedPhase| it.entry.iter().any(|it| it.has_wrong_response);
        self.0.iter().find(is_wrong)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Probe {
    fn observe(&mut self, node: &Node, start: &PhaseStart<'_>) {
        let is_comparable = self.comparable.contains(&start.member);
        if is_comparable {
            self.compare_last_entry(node, start.outputs);
        }
        let reference = self.finished.reference();
        let damage = || Damage::of_node(start.member, node, reference);
        let damage_before = is_comparable.then(damage).flatten();
        if let Some(entry) = &start.entry
            && reference.ledger.get(entry.index).map(|it| &it.entry) != Some(entry)
        {
            // The model has not applied this entry, so it proves nothing about the apply code.
            self.comparable.clear();
        }
        self.revision = node.view().revision().0;
        self.phases.push(ObservedPhase {
            member: start.member,
            phase: start.phase,
            entry: start.entry.as_ref().map(|entry| AppliedEntry {
                index: entry.index,
                kind: EntryKind::of(entry),
                rejection: None,
                is_split: node.is_mid_request(),
                has_wrong_response: false,
            }),
            applied_before: node.applied().0,
            damage_before,
        });
    }

    /// If the previous phase applied a request, compares its outcome with the model's.
    fn compare_last_entry(&mut self, node: &Node, outputs: &[Output]) {
        let Some(entry) = self.phases.last_mut().and_then(|it| it.entry.as_mut()) else {
            return;
        };
        entry.is_split |= node.is_mid_request();
        let committed = self.finished.reference().ledger.get(entry.index);
        let Some((id, expected)) = committed.and_then(|it| it.applied.as_ref()) else {
            return;
        };
        let response = match outputs.last() {
            Some(Output::Reply { ticket, result }) if ticket.0 == *id => Some(result.clone()),
            _ => None,
        };
        let response = response.as_ref();
        // The model has no quota, so a member may always report that it is out of space.
        let differs = |it: &&_| *it != expected && **it != Err(RequestError::NoSpace);
        entry.has_wrong_response = response.as_ref().is_some_and(differs);
        let mut results = response.into_iter().chain([expected]);
        let may_be_denied = response.is_none()
            && node.view().revision().0 == self.revision
            && node.auth().is_enabled();
        entry.rejection = results
            .find_map(|it| Rejection::of(it.as_ref().err()?))
            .or(may_be_denied.then_some(Rejection::PossiblyPermission));
    }
}

impl Rejection {
    fn of(error: &RequestError) -> Option<Self> {
        match error {
            RequestError::LeaseNotFound | RequestError::LeaseExist => Some(Self::Lease),
            RequestError::NoSpace => Some(Self::Quota),
            error => is_auth_error(error).then_some(Self::Permission),
        }
    }
}

impl EntryKind {
    fn of(entry: &Entry) -> Self {
        if entry.kind() != Ok(EntryType::EntryNormal) {
            return Self::Membership;
        }
        let request = decode::<pb::InternalRaftRequest>(entry.payload()).ok();
        let Some(it) = request.filter(|_| !entry.payload().is_empty()) else {
            return Self::Empty;
        };
        let is_lease =
            it.lease_grant.is_some() || it.lease_revoke.is_some() || it.lease_checkpoint.is_some();
        let is_cluster = it.cluster_member_attr_set.is_some()
            || it.cluster_version_set.is_some()
            || it.downgrade_info_set.is_some();
        if it.put.is_some() || it.txn.is_some() || it.delete_range.is_some() {
            Self::Kv
        } else if it.compaction.is_some() {
            Self::Compaction
        } else if it.alarm.is_some() {
            Self::Alarm
        } else if is_lease {
            Self::Lease
        } else if is_cluster {
            Self::Cluster
        } else {
            Self::Auth
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::case::options::Case;
    use crate::engine::run::catch_panics;
    use crate::search::cause::origin::run_while;

    #[test]
    fn no_phase_of_a_correct_run_is_blamed() {
        catch_panics();
        let mut entries = 0;
        for case in (0..30).map(Case::sample) {
            let is_short = |world: &World| world.events() < 10_000;
            let finished = run_while(&case, |world| is_short(world)).1;
            let (finished, mut steps) = (Rc::new(finished.unwrap()), 0_u64);
            let (failure, _) = run_while(&case, |world| {
                let phases = end();
                let blamed = phases
                    .damaging()
                    .map(|(phase, damage)| (phase, Some(damage)));
                let blamed = blamed.or(phases.with_wrong_response().map(|phase| (phase, None)));
                assert!(blamed.is_none(), "{blamed:?}");
                entries += phases.0.iter().filter(|it| it.entry.is_some()).count();
                steps += 1;
                if steps.is_multiple_of(61) {
                    begin(world, &finished);
                }
                is_short(world)
            });
            end();
            assert_eq!(failure, None, "seed {}", case.seed);
        }
        assert!(entries > 100, "only {entries} entries were observed");
    }
}
