//! Gives failure analysis access to the members and the reference model during a replay. Nothing
//! here changes the course of the run.

use quorate_core::node::{Node, PhaseStart};
use quorate_core::types::MemberId;

use super::World;
use crate::check::Violation;
use crate::check::ledger::Ledger;
use crate::check::members::MembershipHistory;
use crate::model::Model;

impl World {
    /// Returns the member's node, or `None` if the member is not running.
    pub(crate) fn node(&self, member: MemberId) -> Option<&Node> {
        Some(&self.machines[&member].process.as_ref()?.node)
    }

    /// Returns whether the member's memory must match the reference model, because no injected
    /// fault has corrupted its data.
    pub(crate) fn must_match_model(&self, member: MemberId) -> bool {
        let has_bit_rot = self.faults.member_with_bit_rot(&self.machines) == Some(member);
        !has_bit_rot && !self.checks.corruption.is_altered(member)
    }

    /// Makes every running node report its phases to `observer`.
    pub(crate) fn observe_nodes(&mut self, observer: fn(&Node, PhaseStart<'_>)) {
        for member in self.members() {
            if let Some(process) = &mut self.machines[&member].process {
                process.node.set_observer(observer);
            }
        }
    }

    /// Returns the committed log and the membership at each of its indexes.
    pub(crate) fn committed(&self) -> (&Ledger, &MembershipHistory) {
        (&self.checks.ledger, &self.checks.raft.history)
    }

    /// Returns a copy of [`Self::committed`].
    pub(crate) fn copy_committed(&self) -> (Ledger, MembershipHistory) {
        let (ledger, history) = self.committed();
        let initial: Vec<_> = history.at(0).voters.iter().copied().collect();
        let mut history = MembershipHistory::new(&initial);
        let mut copy = Ledger::new(Model::new(self.setup.lease_config().ttl_min));
        for committed in (1..).map_while(|index| ledger.get(index)) {
            history.push(&committed.entry);
            copy.push(committed.entry.clone());
        }
        (copy, history)
    }

    /// Returns the newest term that the member has synced to its WAL.
    pub(crate) fn synced_term(&self, member: MemberId) -> u64 {
        self.checks.raft.shadow(member).hard_state.term
    }

    /// Runs the part of [`Self::inspect`] that checks the member's WAL.
    pub(crate) fn inspect_wal(&self, member: MemberId) -> Result<(), Violation> {
        let disk = &self.machines[&member].disk;
        self.checks.inspect_wal(member, disk)
    }

    /// Runs the part of [`Self::inspect`] that checks the member's checkpoint.
    pub(crate) fn inspect_checkpoint(&self, member: MemberId) -> Result<(), Violation> {
        if self.checks.corruption.any_altered() {
            return Ok(());
        }
        let machine = &self.machines[&member];
        self.checks.inspect_checkpoint(member, machine)
    }
}
