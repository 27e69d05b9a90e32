//! Faults that are chosen during the run. An application's test has no known length, so its faults
//! cannot be planned in advance.

use quorate_core::primitives::types::MemberId;

use crate::case::plan::{Action, Extent, Fault, Target, Trigger};
use crate::engine::check::outcome::Checked;
use crate::engine::world::World;

impl World {
    /// Injects a fault now, unless `member` is already faulty or the healthy majority needs it.
    /// Returns whether the fault was injected.
    pub(crate) fn inject_unplanned(
        &mut self,
        action: Action,
        member: MemberId,
        duration_ns: u64,
    ) -> Checked<bool> {
        let faulty: Vec<_> = self.faults.active().map(|it| it.member()).collect();
        let healthy = self
            .cx
            .machines
            .members_where(|id, it| it.is_up() && !it.is_paused && !faulty.contains(&id));
        if !healthy.contains(&member) || (healthy.len() - 1) * 2 <= self.members().len() {
            return Ok(false);
        }
        let fault = Fault {
            id: action.name().to_owned(),
            action,
            target: Target::Member(self.cx.machines[&member].number),
            extent: Extent::Target,
            hits_clients: false,
            from: Trigger::At(self.cx.now_ns),
            until: Trigger::At(duration_ns),
        };
        let number = self.faults.add(self.cx.setup.seed, fault);
        self.disturb().begin_fault(number)?;
        Ok(true)
    }

    /// Ends all active faults, and restarts the members that they stopped.
    pub(crate) fn end_unplanned(&mut self) -> Checked {
        let active = self.faults.active();
        let processes: Vec<_> = active.map(|it| (it.member(), it.incarnation)).collect();
        self.disturb().end_all_faults();
        processes
            .into_iter()
            .try_for_each(|(member, incarnation)| self.boot(member, incarnation))
    }
}
