//! Finds the client operations that a run's faults affected. In a long run, these few operations
//! usually explain a failure better than the most recent ones.

use super::{EventIndex, EventKind, EventLocation, Operation, Record};

/// How a fault affected an operation. The order is from most to least likely to cause a bug in a
/// client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Effect {
    /// The client did not learn the outcome, but the request was committed at this Raft index.
    CommittedUnacknowledged(u64),
    /// The client did not learn the outcome, and the request was not committed.
    Unacknowledged,
    /// The client was paused, or a member became faulty, while the request was in flight.
    InFlight,
    /// The request failed before it reached a member.
    NotDelivered,
}

impl Record {
    /// Returns the affected operations, as indexes into [`Record::operations`], in order.
    pub(crate) fn affected_operations(&self) -> Vec<(usize, Effect)> {
        let is_fault =
            |it: &EventIndex| matches!(self.events[*it].what, EventKind::FaultBegins(..));
        let faults: Vec<_> = (0..self.events.len()).filter(is_fault).collect();
        let operations = self.operations.iter().enumerate();
        let affected =
            operations.filter_map(|(index, it)| Some((index, self.effect(it, &faults)?)));
        affected.collect()
    }

    fn effect(&self, operation: &Operation, faults: &[EventIndex]) -> Option<Effect> {
        if operation.ended.is_some() && operation.answer.is_none() {
            let index = self.commit_index_of(operation);
            return Some(index.map_or(Effect::Unacknowledged, Effect::CommittedUnacknowledged));
        }
        if operation.ended.is_some() && operation.asked.is_none() {
            return Some(Effect::NotDelivered);
        }
        let span = operation.began..operation.ended.unwrap_or(usize::MAX);
        let hits = |fault: &EventIndex| match self.events[*fault].place {
            EventLocation::Client(_) => self.events[*fault].place == operation.by,
            _ => true,
        };
        let mut during = faults.iter().filter(|it| span.contains(it));
        during.any(hits).then_some(Effect::InFlight)
    }

    /// Returns the index of the operation's entry, if some member committed that entry. The same
    /// index can hold a different entry on each member, so this follows each member's own log.
    fn commit_index_of(&self, operation: &Operation) -> Option<u64> {
        let (index, term) = self.entry_of(operation)?;
        let mut holders = Vec::new();
        for event in &self.events[operation.began..] {
            match &event.what {
                EventKind::Wants(write) => {
                    let first = write.entries.runs().first();
                    if first.is_some_and(|(first, ..)| *first <= index) {
                        holders.retain(|it| *it != event.place);
                    }
                    if write.entries.contains(index, term) {
                        holders.push(event.place);
                    }
                }
                // The first member to commit an index is the leader, whose log decides the entry.
                EventKind::Moves(position) if position.committed >= index => {
                    return holders.contains(&event.place).then_some(index);
                }
                _ => {}
            }
        }
        None
    }
}
