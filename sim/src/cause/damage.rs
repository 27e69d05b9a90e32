//! Finds the part of a member's state that differs from the reference model.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::boundary::Response;
use quorate_core::node::Node;
use quorate_core::types::{LeaseId, MemberId};
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::{decode, etcdserverpb as pb};

use crate::check::ledger::Ledger;
use crate::check::members::{Members, MembershipHistory};
use crate::check::snapshot::leases_at;
use crate::check::source_hints::Module;
use crate::check::source_hints::modules::CONSENSUS;
use crate::check::{Facts, Violation, configuration, show, state};
use crate::run::{Failure, PANICKED, failure_of};
use crate::world::World;

/// A part of a member's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    Wal,
    Checkpoint,
    /// The term that Raft holds in memory.
    Term,
    /// The store's revisions and its history of changes.
    History,
    /// The store's key index. It is checked after the history, from which it is derived.
    Index,
    Leases,
    Auth,
    Members,
    /// The voters and learners that Raft uses for quorums.
    Configuration,
    Alarms,
    Watches,
    /// An internal invariant that this module asserts.
    Invariant(Module),
    /// A part that the analysis cannot identify.
    Other,
}

/// A part of a member's state that is invalid, and the check that shows it.
#[derive(Clone, Debug)]
pub(super) struct Damage {
    pub(super) part: Part,
    pub(super) failure: Failure,
}

impl Damage {
    /// Checks a member's files and memory between two steps. The files come first, because an error
    /// in a file can cause an error in memory.
    pub(super) fn of_member(world: &mut World, member: MemberId) -> Option<Self> {
        let in_memory = |world: &World| {
            let node = world.node(member)?;
            let term = || check_term(member, node, world.synced_term(member));
            Self::from_check(Part::Term, term).or_else(|| {
                let node = Some(node).filter(|_| world.must_match_model(member))?;
                Self::of_node(member, node, world.committed())
            })
        };
        let Some(failure) = failure_of(|| world.inspect(member).err()) else {
            return in_memory(world);
        };
        let found = Self::from_check(Part::Wal, || world.inspect_wal(member))
            .or_else(|| Self::from_check(Part::Checkpoint, || world.inspect_checkpoint(member)))
            .or_else(|| in_memory(world));
        found.or_else(|| {
            let part = match failure.checker.split('.').next() {
                Some("watch") => Part::Watches,
                Some("auth") => Part::Auth,
                _ => panic_site(&failure).map_or(Part::Other, Part::Invariant),
            };
            Some(Self { part, failure })
        })
    }

    /// Checks a node's replicated state against the committed log at the node's applied index, and
    /// then the node's internal invariants.
    pub(super) fn of_node(
        member: MemberId,
        node: &Node,
        (ledger, history): (&Ledger, &MembershipHistory),
    ) -> Option<Self> {
        let (applied, view) = (node.applied().0, node.view());
        ledger.revisions_at(applied)?;
        let check = |part, check: &dyn Fn(&mut Facts) -> Result<(), Violation>| {
            Self::from_check(part, || check(&mut Facts::new()))
        };
        let history_damage = check(Part::History, &|facts| {
            state::check_history(facts, ledger, member, applied, &view)?;
            state::check_revisions(facts, ledger, member, applied, &view)
        });
        history_damage
            .or_else(|| {
                let content = |facts: &mut _| state::check_content(facts, ledger, member, &view);
                check(Part::Index, &content)
            })
            .or_else(|| check(Part::Leases, &|_| check_leases(member, node, ledger)))
            .or_else(|| check(Part::Auth, &|_| check_auth(member, node, ledger)))
            .or_else(|| {
                let members = |facts: &mut _| history.check(facts, member, applied, &members(node));
                check(Part::Members, &members)
            })
            .or_else(|| {
                let (found, expected) = (node.conf_state(), history.known_at(applied));
                check(Part::Configuration, &|facts| {
                    configuration::check(facts, member, applied, &found, &expected)
                })
            })
            .or_else(|| check(Part::Alarms, &|_| check_alarms(member, node, ledger)))
            .or_else(|| {
                let failure = failure_of(|| {
                    node.check_content();
                    None
                })?;
                let part = panic_site(&failure).map_or(Part::Other, Part::Invariant);
                Some(Self { part, failure })
            })
    }

    fn from_check(part: Part, check: impl FnOnce() -> Result<(), Violation>) -> Option<Self> {
        let failure = failure_of(|| check().err())?;
        Some(Self { part, failure })
    }
}

/// Returns the module in which `failure` panicked. Returns `None` for any other failure, and for a
/// panic in the simulator or in a library other than raft-rs.
pub(super) fn panic_site(failure: &Failure) -> Option<Module> {
    let location = (failure.checker == PANICKED).then(|| failure.signature())?;
    Module::of_file(&location).or_else(|| location.contains("/raft-").then_some(CONSENSUS))
}

fn check_term(member: MemberId, node: &Node, synced: u64) -> Result<(), Violation> {
    let term = node.term().0;
    Facts::new().expect("raft.monotone", term >= synced, || {
        let member = show::member(member);
        format!("{member} is in term {term}, but its WAL has already synced term {synced}")
    })
}

fn check_leases(member: MemberId, node: &Node, ledger: &Ledger) -> Result<(), Violation> {
    if node.is_mid_request() {
        return Ok(());
    }
    let (facts, applied) = (&mut Facts::new(), node.applied().0);
    let found: BTreeMap<_, _> = node.leases().map(|it| (it.id, it.ttl)).collect();
    let expected = leases_at(ledger, applied);
    facts.expect("lease.known", found == expected, || {
        let show_lease = |(id, ttl)| format!("lease {id} with TTL {ttl} s");
        let [found, expected] = [&found, &expected].map(|it| show::list(it.iter().map(show_lease)));
        format!(
            "{} holds the wrong leases at index {applied}: {found}, but the committed log gives \
             {expected}",
            show::member(member)
        )
    })?;
    let revision = node.view().revision().0;
    expected.keys().try_for_each(|lease| {
        let found: Vec<_> = node.leased_keys(LeaseId(*lease)).collect();
        let keys = ledger.model().keys_at(revision);
        let keys = keys.filter(|kv| kv.lease == *lease);
        let expected: Vec<_> = keys.map(|kv| &kv.key[..]).collect();
        facts.expect("lease.keys", found == expected, || {
            let [found, expected] =
                [&found, &expected].map(|keys| show::list(keys.iter().map(|it| show::quoted(it))));
            format!(
                "{} has the wrong keys attached to lease {lease}: {found}, but the committed log \
                 gives {expected}",
                show::member(member)
            )
        })
    })
}

fn check_auth(member: MemberId, node: &Node, ledger: &Ledger) -> Result<(), Violation> {
    let applied = node.applied().0;
    let expected = ledger.model().auth_at(applied);
    let is_equal = expected.matches_stored(&node.auth_contents());
    Facts::new().expect("auth.decision", is_equal, || {
        let member = show::member(member);
        format!("{member} holds other users or roles than the committed log at index {applied}")
    })
}

fn members(node: &Node) -> Members {
    let listed = node.status().members;
    let ids = |is_learner: bool| {
        let chosen = listed.iter().filter(|it| it.is_learner == is_learner);
        chosen.map(|it| MemberId(it.id)).collect()
    };
    Members::new(ids(false), ids(true))
}

fn check_alarms(member: MemberId, node: &Node, ledger: &Ledger) -> Result<(), Violation> {
    let applied = node.applied().0;
    let mut expected = BTreeSet::new();
    for committed in (1..=applied).map_while(|index| ledger.get(index)) {
        let Some((_, Ok(Response::Alarm(response)))) = &committed.applied else {
            continue;
        };
        let request = decode::<pb::InternalRaftRequest>(committed.entry.payload()).ok();
        let action = request.and_then(|it| it.alarm).map(|it| it.action());
        for alarm in response.alarms.iter().map(|it| (it.member_id, it.alarm)) {
            match action {
                Some(AlarmAction::Activate) => _ = expected.insert(alarm),
                Some(AlarmAction::Deactivate) => _ = expected.remove(&alarm),
                _ => {}
            }
        }
    }
    let alarms = node.status().alarms;
    let found: BTreeSet<_> = alarms.iter().map(|it| (it.member_id, it.alarm)).collect();
    Facts::new().expect("converge.equal", found == expected, || {
        let member = show::member(member);
        format!("{member} holds other alarms than the committed log at index {applied}")
    })
}
