//! Gives failure analysis access to the members and the reference model during a replay. Nothing
//! here changes the course of the run.

use quorate_core::files::checkpoint::{self, Contents, DATABASE};
use quorate_core::machine::node::{Node, PhaseStart};
use quorate_core::primitives::types::MemberId;

use super::World;
use super::event::Event;
use crate::engine::check::addresses::Addresses;
use crate::engine::check::ledger::Ledger;
use crate::engine::check::members::MembershipHistory;
use crate::engine::check::outcome::Checked;
use crate::engine::machine::{Machine, Task};

/// The committed log, and the state that it produces at each of its indexes.
#[derive(Clone, Copy)]
pub(crate) struct Reference<'w> {
    pub(crate) ledger: &'w Ledger,
    pub(crate) history: &'w MembershipHistory,
    pub(crate) addresses: &'w Addresses,
}

impl World {
    pub(crate) fn reference(&self) -> Reference<'_> {
        Reference {
            ledger: &self.cx.checks.ledger,
            history: &self.cx.checks.raft.history,
            addresses: &self.cx.checks.raft.addresses,
        }
    }

    /// Returns the member's node, or `None` if the member is not running.
    pub(crate) fn node(&self, member: MemberId) -> Option<&Node> {
        self.cx.machines.node(member)
    }

    /// Returns whether the member's memory must match the reference model, because no injected
    /// fault has corrupted its data.
    pub(crate) fn must_match_model(&self, member: MemberId) -> bool {
        let has_bit_rot = self.cx.machines.has_bit_rot(member);
        !has_bit_rot && !self.cx.checks.corruption.is_altered(member)
    }

    /// Makes every running node report its phases to `observer`.
    pub(crate) fn observe_nodes(&mut self, observer: fn(&Node, PhaseStart<'_>)) {
        for member in self.members() {
            if let Some(process) = &mut self.cx.machines[&member].process {
                process.node.observe_phases(observer);
            }
        }
    }

    pub(crate) fn has_leader(&self) -> bool {
        self.cx.leader().is_some()
    }

    /// Returns whether the next step runs the offline tools on a copy of a disk.
    pub(crate) fn is_drill_next(&self) -> bool {
        matches!(self.cx.queue.peek(), Some(Event::Drill))
    }

    /// Returns the node with which the member would restart after a power loss, if its disk is
    /// intact and startup succeeds.
    pub(crate) fn restart_copy(&self, member: MemberId) -> Option<Node> {
        let original = Some(&self.cx.machines[&member]).filter(|it| !it.may_see_corruption())?;
        let (settings, stream) = (original.settings.clone(), original.choices.clone());
        let mut copy = Machine::<(), Task>::new(member, original.number, settings, stream);
        copy.disk = original.disk.durable_copy();
        copy.joins = original.joins;
        let config = self.cx.setup.node_config(member, original, 0);
        let startup = copy.open(config, &self.cx.setup.initial_members).ok()?;
        copy.start(0, startup, ());
        Some(copy.process?.node)
    }

    /// Returns the newest term that the member has synced to its WAL.
    pub(crate) fn synced_term(&self, member: MemberId) -> u64 {
        self.cx.checks.raft.shadow(member).hard_state.term
    }

    /// Returns the metadata in the member's durable checkpoint, if there is one that no injected
    /// fault can have altered.
    pub(crate) fn checkpoint_contents(&self, member: MemberId) -> Option<Contents> {
        if self.cx.checks.corruption.is_altered(member) || self.cx.machines[&member].has_lost_files
        {
            return None;
        }
        let disk = self.cx.machines[&member].disk.durable_copy_of(DATABASE);
        Some(checkpoint::load(disk.read_file(DATABASE)?).ok()?.contents)
    }

    /// Runs the part of [`Self::inspect`] that checks the member's WAL.
    pub(crate) fn inspect_wal(&self, member: MemberId) -> Checked {
        if self.cx.machines[&member].has_lost_files {
            return Ok(());
        }
        let disk = &self.cx.machines[&member].disk;
        self.cx.checks.inspect_wal(member, disk)
    }

    /// Runs the part of [`Self::inspect`] that checks the member's checkpoint.
    pub(crate) fn inspect_checkpoint(&self, member: MemberId) -> Checked {
        if self.cx.checks.corruption.is_altered(member) || self.cx.machines[&member].has_lost_files
        {
            return Ok(());
        }
        let machine = &self.cx.machines[&member];
        self.cx.checks.inspect_checkpoint(member, machine)
    }
}
