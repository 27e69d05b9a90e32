//! Finds the part of a member's state that differs from the reference model.

use quorate_core::machine::node::Node;
use quorate_core::primitives::types::{LeaseId, MemberId};

use super::tables::{Table, Tables};
use crate::engine::check::ledger::Ledger;
use crate::engine::check::outcome::Diagnose;
use crate::engine::check::source_hints::Module;
use crate::engine::check::source_hints::modules::CONSENSUS;
use crate::engine::check::symptoms::Symptom;
use crate::engine::check::{Checked, Facts, Violation, configuration, show, state};
use crate::engine::run::{Failure, PANICKED, failure_of, with_panic_capture};
use crate::engine::world::{Reference, World};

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
    Table(Table),
    Auth,
    /// The voters and learners that Raft uses for quorums.
    Configuration,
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
        let failure = failure_of(|| world.inspect(member).err());
        let in_file = failure.as_ref().and_then(|_| {
            Self::from_check(Part::Wal, || world.inspect_wal(member))
                .or_else(|| Self::from_check(Part::Checkpoint, || world.inspect_checkpoint(member)))
        });
        in_file
            .or_else(|| Self::from_check(Part::Checkpoint, || check_stored_tables(world, member)))
            .or_else(|| Self::in_memory(world, member, world.node(member)?))
            .or_else(|| failure.map(Self::from_failure))
    }

    /// Checks the memory that a member would have after a restart.
    pub(super) fn after_restart(world: &World, member: MemberId) -> Option<Self> {
        let node = with_panic_capture(true, || world.restart_copy(member)).ok()??;
        Self::in_memory(world, member, &node)
    }

    fn in_memory(world: &World, member: MemberId, node: &Node) -> Option<Self> {
        Self::from_check(Part::Term, || check_term(world, member, node)).or_else(|| {
            let node = Some(node).filter(|_| world.must_match_model(member))?;
            Self::of_node(member, node, world.reference())
        })
    }

    /// Checks a node's replicated state against the committed log at the node's applied index, and
    /// then the node's internal invariants.
    pub(super) fn of_node(member: MemberId, node: &Node, reference: Reference<'_>) -> Option<Self> {
        let (applied, view, ledger) = (node.applied().0, node.view(), reference.ledger);
        ledger.revisions_at(applied)?;
        let check = |part, check: &dyn Fn(&mut Facts) -> Checked| {
            Self::from_check(part, || check(&mut Facts::new()))
        };
        let history = |facts: &mut Facts| {
            state::check_history(facts, ledger, member, applied, &view)?;
            state::check_revisions(facts, ledger, member, applied, &view)
        };
        let content = |facts: &mut Facts| {
            state::check_content(facts, ledger, member, &view).shows(Symptom::WrongData)
        };
        let attachments = |facts: &mut Facts| check_attachments(facts, member, node, ledger);
        let configuration = |facts: &mut Facts| {
            let (found, expected) = (node.conf_state(), reference.history.known_at(applied));
            match applied {
                0 => Ok(()),
                _ => Ok(configuration::check(
                    facts, member, applied, &found, &expected,
                )?),
            }
        };
        check(Part::History, &history)
            .or_else(|| check(Part::Index, &content))
            .or_else(|| {
                let (table, violation) = Tables::of_node(node).check(member, reference).err()?;
                Self::from_check(Part::Table(table), || Err(violation))
            })
            .or_else(|| check(Part::Table(Table::Leases), &attachments))
            .or_else(|| check(Part::Auth, &|facts| check_auth(facts, member, node, ledger)))
            .or_else(|| check(Part::Configuration, &configuration))
            .or_else(|| {
                let failure = failure_of(|| {
                    node.check_content();
                    None
                });
                failure.map(Self::from_failure)
            })
    }

    fn from_check(part: Part, check: impl FnOnce() -> Checked) -> Option<Self> {
        let failure = failure_of(|| check().err())?;
        Some(Self { part, failure })
    }

    fn from_failure(failure: Failure) -> Self {
        let part = match failure.checker.split('.').next() {
            Some("watch") => Part::Watches,
            Some("auth") => Part::Auth,
            _ => panic_site(&failure).map_or(Part::Other, Part::Invariant),
        };
        Self { part, failure }
    }
}

/// Returns the module in which `failure` panicked. Returns `None` for any other failure, and for a
/// panic in the simulator or in a library other than raft-rs.
pub(super) fn panic_site(failure: &Failure) -> Option<Module> {
    let location = (failure.checker == PANICKED).then(|| failure.signature())?;
    Module::of_file(&location).or_else(|| location.contains("/raft-").then_some(CONSENSUS))
}

fn check_stored_tables(world: &World, member: MemberId) -> Checked {
    let Some(contents) = world.checkpoint_contents(member) else {
        return Ok(());
    };
    let checked = Tables::of_checkpoint(contents).check(member, world.reference());
    checked.map_err(|(_, it)| Violation::new("snapshot.content", it.detail))
}

fn check_term(world: &World, member: MemberId, node: &Node) -> Checked {
    let (term, synced) = (node.term().0, world.synced_term(member));
    Facts::new().check("raft.monotone", term >= synced, || {
        let member = show::member(member);
        format!("{member} is in term {term}, but its WAL has already synced term {synced}")
    })
}

fn check_attachments(facts: &mut Facts, member: MemberId, node: &Node, ledger: &Ledger) -> Checked {
    if node.is_mid_request() {
        return Ok(());
    }
    let keys = ledger.model().keys_at(node.view().revision().0);
    let leased: Vec<_> = keys.filter(|kv| kv.lease != 0).collect();
    node.leases().map(|it| it.id).try_for_each(|lease| {
        let found: Vec<_> = node.leased_keys(LeaseId(lease)).collect();
        let expected = leased.iter().filter(|kv| kv.lease == lease);
        let expected: Vec<_> = expected.map(|kv| &kv.key[..]).collect();
        facts.check(Symptom::WrongAttachedKeys, found == expected, || {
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

fn check_auth(facts: &mut Facts, member: MemberId, node: &Node, ledger: &Ledger) -> Checked {
    let applied = node.applied().0;
    let expected = ledger.model().auth_at(applied);
    let is_equal = expected.matches_stored(&node.auth_contents());
    facts.check(Symptom::AuthDivergence, is_equal, || {
        let member = show::member(member);
        format!("{member} holds other users or roles than the committed log at index {applied}")
    })
}
