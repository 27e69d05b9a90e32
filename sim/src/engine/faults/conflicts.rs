//! Fails a run on the production base if a fault cannot do what its file says.
//!
//! Two faults on one machine would end each other, and a fault on a member that is down does
//! nothing. Neither has been compared with real processes.

use quorate_core::primitives::types::MemberId;

use super::state::Faults;
use crate::case::plan::{Action, Trigger};
use crate::engine::world::Context;

impl Faults {
    /// Returns whether `member` runs, and has no fault of its process or disk.
    pub(super) fn is_free(&self, cx: &Context, member: MemberId) -> bool {
        let mut active = self.active().filter(|it| it.target == Some(member));
        cx.machines.is_running(member) && !active.any(|it| takes_machine(&it.plan.action))
    }

    /// Records why fault `number` cannot start on `member` now, if there is a reason.
    pub(super) fn check_conflicts(&self, cx: &mut Context, number: usize, member: MemberId) {
        if !cx.setup.options.deployment.is_production {
            return;
        }
        let fault = &self.states[number].plan;
        let spec = fault.action.spec();
        let is_rolling = self
            .active()
            .any(|it| it.plan.action == Action::RollingRestart);
        let is_busy = |it: &MemberId| match takes_machine(&fault.action) {
            true => is_rolling || !self.is_free(cx, *it),
            false => spec.needs_process && !cx.machines.is_running(*it),
        };
        let targets = match spec.targets_all {
            true => cx.machines.members(),
            false => vec![member],
        };
        let is_conditional = !matches!(fault.from, Trigger::At(_));
        let problem = if let Some(busy) = targets.into_iter().find(is_busy) {
            format!(
                "hit m{}, which was down or had another fault of its process or disk; let one fault \
                 end before the next starts, or choose another `node`",
                cx.machines[&busy].number
            )
        } else if is_conditional && cx.now_ns < cx.recorder.availability.leases_requested_ns {
            "began before all leases had been requested; give it a time in `from`, or a later \
             condition"
                .to_owned()
        } else {
            return;
        };
        let conflict = (cx.now_ns, format!("fault {} {problem}", fault.id));
        cx.recorder.availability.conflict.get_or_insert(conflict);
    }
}

fn takes_machine(action: &Action) -> bool {
    matches!(
        action,
        Action::Crash
            | Action::Stop
            | Action::PowerLoss
            | Action::PowerLossAll
            | Action::RollingRestart
            | Action::Pause
            | Action::SlowDisk(_)
            | Action::StalledDisk
    )
}
