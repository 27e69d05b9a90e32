//! Conditional fault triggers: evaluates their predicates after every node step.

use quorate_core::types::MemberId;

use super::super::{Event, World};
use super::FaultStage;
use crate::plan::{Field, Subject, Term, Trigger};

impl World {
    /// Starts or ends each fault whose trigger condition now holds.
    pub(in super::super) fn poll_triggers(&mut self) {
        if self.conditional_faults.is_empty() || !self.is_injecting_faults() {
            return;
        }
        for number in self.conditional_faults.clone() {
            let fault = &self.options.plan[number];
            let (trigger, event) = match self.faults[number].stage {
                FaultStage::Pending => (&fault.from, Event::FaultBegins(number)),
                FaultStage::Active => (&fault.until, Event::FaultEnds(number)),
                FaultStage::Ended => continue,
            };
            if let Trigger::When { predicate, .. } = trigger
                && predicate.holds(|term| self.evaluate_term(term))
            {
                self.conditional_faults.retain(|waiting| *waiting != number);
                self.count("condition met");
                self.schedule(self.now_ns, event);
            }
        }
    }

    fn evaluate_term(&self, term: Term) -> Option<i64> {
        let value = match term.shown {
            None => 0,
            Some((Subject::Cluster, field)) => self.cluster_field(field)?,
            Some((Subject::Leader, field)) => self.member_field(self.leader()?, field)?,
            Some((Subject::Member(number), field)) => {
                let mut machines = self.machines.iter();
                let (member, _) = machines.find(|(_, machine)| machine.number == number)?;
                self.member_field(*member, field)?
            }
            Some((Subject::TargetOf(fault), Field::Begun)) => {
                i64::from(self.faults[fault].stage != FaultStage::Pending)
            }
            Some((Subject::TargetOf(fault), Field::Over)) => {
                i64::from(self.faults[fault].stage == FaultStage::Ended)
            }
            Some((Subject::TargetOf(fault), field)) => {
                self.member_field(self.faults[fault].target?, field)?
            }
        };
        Some(value + term.plus)
    }

    fn cluster_field(&self, field: Field) -> Option<i64> {
        match field {
            Field::Committed | Field::Last | Field::Applied => Some(self.ledger.last() as i64),
            Field::Revision => Some(self.ledger.model().revision()),
            Field::Compacted => Some(self.ledger.model().compacted()),
            Field::Voters => Some(self.raft.history.last().voters.len() as i64),
            Field::Leads => Some(i64::from(self.leader().is_some())),
            _ => None,
        }
    }

    fn member_field(&self, member: MemberId, field: Field) -> Option<i64> {
        let machine = &self.machines[&member];
        if field == Field::Runs {
            return Some(i64::from(machine.process.is_some()));
        }
        let process = machine.process.as_ref()?;
        let position = self.raft.position(member);
        Some(match field {
            Field::Term => position.term as i64,
            Field::Committed => position.committed as i64,
            Field::Applied => position.applied as i64,
            Field::Last => self.raft.shadow(member).memory.last() as i64,
            Field::Durable => self.raft.shadow(member).durable.last() as i64,
            Field::Revision => process.node.view().revision().0,
            Field::Compacted => process.node.view().compact_revision().0,
            Field::Leads => i64::from(position.leads),
            Field::Checkpoints => machine.checkpoints as i64,
            Field::Snapshots => machine.snapshots as i64,
            Field::Runs | Field::Voters | Field::Begun | Field::Over => return None,
        })
    }
}
