//! Starts and ends the faults that are triggered by a condition on the cluster's state. The
//! conditions are evaluated each time a member has processed its inputs.

use quorate_core::primitives::types::MemberId;

use super::state::{FaultStage, Faults};
use crate::case::plan::{Field, Subject, Term, Trigger};
use crate::engine::check::hooks::Checkers;
use crate::engine::world::event::Event;
use crate::engine::world::machine::Machines;

impl Faults {
    /// Finds the faults that were waiting for a condition that is now true, and returns the event
    /// that starts or ends each of them. Those conditions are not evaluated again.
    pub(super) fn take_triggered(&mut self, machines: &Machines, checks: &Checkers) -> Vec<Event> {
        let mut events = Vec::new();
        let mut waiting = std::mem::take(&mut self.conditional);
        waiting.retain(|&number| {
            let fault = &self.states[number];
            let (trigger, event) = match fault.stage {
                FaultStage::Pending => (&fault.plan.from, Event::FaultBegins(number)),
                FaultStage::Active => (&fault.plan.until, Event::FaultEnds(number)),
                FaultStage::Ended => return true,
            };
            let holds = matches!(trigger, Trigger::When { predicate, .. }
                if predicate.holds(|term| self.evaluate(term, machines, checks)));
            events.extend(holds.then_some(event));
            !holds
        });
        self.conditional = waiting;
        events
    }

    fn evaluate(&self, term: Term, machines: &Machines, checks: &Checkers) -> Option<i64> {
        let of_member = |member, field| member_field(member, field, machines, checks);
        let value = match term.shown {
            None => 0,
            Some((Subject::Cluster, field)) => cluster_field(field, machines, checks)?,
            Some((Subject::Leader, field)) => of_member(checks.leader(machines)?, field)?,
            Some((Subject::Member(number), field)) => {
                of_member(machines.by_number(number)?, field)?
            }
            Some((Subject::TargetOf(fault), Field::Begun)) => {
                i64::from(self.states[fault].stage != FaultStage::Pending)
            }
            Some((Subject::TargetOf(fault), Field::Over)) => {
                i64::from(self.states[fault].stage == FaultStage::Ended)
            }
            Some((Subject::TargetOf(fault), field)) => {
                of_member(self.states[fault].target?, field)?
            }
        };
        Some(value + term.plus)
    }
}

fn cluster_field(field: Field, machines: &Machines, checks: &Checkers) -> Option<i64> {
    match field {
        Field::Committed | Field::Last | Field::Applied => Some(checks.ledger.last() as i64),
        Field::Revision => Some(checks.ledger.model().revision()),
        Field::Compacted => Some(checks.ledger.model().compacted()),
        Field::Voters => Some(checks.voter_count() as i64),
        Field::Leads => Some(i64::from(checks.leader(machines).is_some())),
        _ => None,
    }
}

fn member_field(
    member: MemberId,
    field: Field,
    machines: &Machines,
    checks: &Checkers,
) -> Option<i64> {
    let machine = &machines[&member];
    if field == Field::Runs {
        return Some(i64::from(machine.process.is_some()));
    }
    let process = machine.process.as_ref()?;
    let position = checks.raft.position(member);
    Some(match field {
        Field::Term => position.term as i64,
        Field::Committed => position.committed as i64,
        Field::Applied => position.applied as i64,
        Field::Last => checks.raft.shadow(member).memory.last() as i64,
        Field::Durable => checks.raft.shadow(member).durable.last() as i64,
        Field::Revision => process.node.view().revision().0,
        Field::Compacted => process.node.view().compact_revision().0,
        Field::Leads => i64::from(position.leads),
        Field::Checkpoints => machine.checkpoints as i64,
        Field::Snapshots => machine.snapshots as i64,
        Field::Runs | Field::Voters | Field::Begun | Field::Over => return None,
    })
}
