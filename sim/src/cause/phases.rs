//! Checks a node's state after each phase of one simulation step, to find the phase that damaged
//! it.
//!
//! The world's reference model cannot be used here, because it learns of newly committed entries
//! only after the step. The probe keeps a copy, and extends it with each entry that the node
//! applies.

use std::cell::RefCell;

use quorate_core::boundary::Output;
use quorate_core::error::RequestError;
use quorate_core::node::{Node, Phase, PhaseStart};
use quorate_core::types::MemberId;
use quorate_proto::raftpb::{Entry, EntryType};
use quorate_proto::{decode, etcdserverpb as pb};

use super::damage::{Damage, Part};
use crate::check::auth::is_auth_error;
use crate::check::ledger::Ledger;
use crate::check::members::MembershipHistory;
use crate::run::start_panic_capture;
use crate::world::World;

thread_local! {
    /// The node's observer is a plain function, so its state lives here.
    static PROBE: RefCell<Option<Probe>> = const { RefCell::new(None) };
}

struct Probe {
    ledger: Ledger,
    history: MembershipHistory,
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
    /// The damage that the node's state already had when the phase started.
    damage_before: Option<Damage>,
}

/// A comparison of how a node and the reference model applied an entry.
#[derive(Debug)]
pub(super) struct AppliedEntry {
    pub(super) index: u64,
    pub(super) kind: EntryKind,
    /// The reason for which only one of the two rejected the request, if any.
    pub(super) dispute: Option<Dispute>,
    pub(super) has_wrong_response: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EntryKind {
    Kv,
    Compaction,
    Lease,
    Auth,
    Alarm,
    Membership,
    Empty,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dispute {
    Permission,
    Lease,
}

/// The phases of one simulation step, in order. Empty if no node ran in the step.
#[derive(Debug, Default)]
pub(super) struct Phases(Vec<ObservedPhase>);

/// Starts observing the nodes of `world` on this thread, until [`end`] is called.
pub(super) fn begin(world: &mut World) {
    let (ledger, history) = world.copy_committed();
    let mut comparable = world.members();
    comparable.retain(|member| world.must_match_model(*member));
    PROBE.set(Some(Probe {
        ledger,
        history,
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
        let is_transient = matches!(last.part, Part::Configuration | Part::Invariant(_));
        if is_transient && self.interrupted().is_some() {
            return None;
        }
        let has_it = |it: &ObservedPhase| {
            let damage = it.damage_before.as_ref();
            damage.is_some_and(|damage| damage.part == last.part)
        };
        let culprit = self.0.iter().rposition(|it| !has_it(it))?;
        Some((
            &self.0[culprit],
            self.0[culprit + 1].damage_before.as_ref()?,
        ))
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
        let committed = (&self.ledger, &self.history);
        let damage = || Damage::of_node(start.member, node, committed);
        let damage_before = is_comparable.then(damage).flatten();
        let entry = start.entry.as_ref().and_then(|entry| self.on_entry(entry));
        self.revision = node.view().revision().0;
        self.phases.push(ObservedPhase {
            member: start.member,
            phase: start.phase,
            entry,
            damage_before,
        });
    }

    fn on_entry(&mut self, entry: &Entry) -> Option<AppliedEntry> {
        if entry.index == self.ledger.last() + 1 {
            self.history.push(entry);
            self.ledger.push(entry.clone());
        }
        if self.ledger.get(entry.index)?.entry != *entry {
            // Raft delivered the wrong entry, so applying it proves nothing about the apply code.
            self.comparable.clear();
        }
        Some(AppliedEntry {
            index: entry.index,
            kind: EntryKind::of(entry),
            dispute: None,
            has_wrong_response: false,
        })
    }

    /// If the previous phase applied a request, compares its outcome with the model's.
    fn compare_last_entry(&mut self, node: &Node, outputs: &[Output]) {
        let Some(entry) = self.phases.last_mut().and_then(|it| it.entry.as_mut()) else {
            return;
        };
        let committed = self.ledger.get(entry.index);
        let Some((id, expected)) = committed.and_then(|it| it.applied.as_ref()) else {
            return;
        };
        let response = match outputs.last() {
            Some(Output::Reply { ticket, result }) if ticket.0 == *id => Some(result),
            _ => None,
        };
        // The model has no quota, so a member may always report that it is out of space.
        let differs = |it: &&_| *it != expected && **it != Err(RequestError::NoSpace);
        entry.has_wrong_response = response.as_ref().is_some_and(differs);
        let errors = response.into_iter().chain([expected]);
        let mut disputes = errors.filter_map(|it| Dispute::of(it.as_ref().err()?));
        // Only the proposer builds a response. On another member, a write without any effect is the
        // only sign of a denial.
        let may_be_denied = response.is_none()
            && node.view().revision().0 == self.revision
            && node.auth().is_enabled();
        entry.dispute = disputes
            .next()
            .or(may_be_denied.then_some(Dispute::Permission));
    }
}

impl Dispute {
    fn of(error: &RequestError) -> Option<Self> {
        match error {
            RequestError::LeaseNotFound | RequestError::LeaseExist => Some(Self::Lease),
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
            Self::Membership
        } else {
            Self::Auth
        }
    }
}
