//! Evaluates conditions such as `m1.term > m2.term` against a recorded run.

use crate::case::plan::{Field, Predicate, Subject, Term};
use crate::runtime::record::history::MemberState;
use crate::runtime::record::{EventIndex, Record};

/// Returns whether `predicate` is true after the given event. A comparison is false if one of its
/// values is unavailable, such as `leader.term` while there is no leader.
pub(super) fn holds(record: &Record, predicate: &Predicate, event_index: EventIndex) -> bool {
    predicate.holds(|term| value(record, term, event_index))
}

/// Returns the first event after `after` at which `predicate` changes from false to true.
pub(super) fn next(
    record: &Record,
    predicate: &Predicate,
    after: EventIndex,
) -> Option<EventIndex> {
    let mut held = holds(record, predicate, after);
    let mut later = changes(record).into_iter().filter(|it| *it > after);
    later.find(|&at| {
        let held_before = std::mem::replace(&mut held, holds(record, predicate, at));
        held && !held_before
    })
}

/// Returns the last event before `before` at which `predicate` changed from false to true.
pub(super) fn last(
    record: &Record,
    predicate: &Predicate,
    before: EventIndex,
) -> Option<EventIndex> {
    let changes = changes(record);
    let holds_at = |position: usize| holds(record, predicate, changes[position]);
    let earlier = 0..changes.partition_point(|it| *it < before);
    let found = earlier
        .rev()
        .find(|&it| holds_at(it) && (it == 0 || !holds_at(it - 1)));
    found.map(|position| changes[position])
}

/// Returns, in order, the events at which any member's state changed.
fn changes(record: &Record) -> Vec<EventIndex> {
    let histories = record.histories.members.iter();
    let changes = histories.flat_map(|(_, history)| history.changes());
    let mut event_indexes: Vec<_> = changes.map(|(event_index, _)| event_index).collect();
    event_indexes.sort_unstable();
    event_indexes.dedup();
    event_indexes
}

fn value(record: &Record, term: Term, event_index: EventIndex) -> Option<i64> {
    let members = || {
        let histories = record.histories.members.iter();
        histories.filter_map(|(_, history)| history.at(event_index))
    };
    let base = match term.shown {
        None => 0,
        Some((Subject::Cluster, Field::Leads)) => i64::from(members().any(|state| state.leads)),
        Some((Subject::Cluster, field)) => {
            field_value(record.histories.cluster.at(&(), event_index)?, field)?
        }
        Some((Subject::Leader, field)) => {
            let leaders = members().filter(|state| state.leads);
            field_value(leaders.max_by_key(|state| state.term)?, field)?
        }
        Some((Subject::Member(number), field)) => {
            let name = format!("m{number}");
            let (id, _) = record.members.iter().find(|(_, known)| *known == name)?;
            match (record.histories.members.at(id, event_index), field) {
                (state, Field::Runs) => i64::from(state.is_some()),
                (state, field) => field_value(state?, field)?,
            }
        }
        Some((Subject::TargetOf(_), _)) => return None,
    };
    Some(base + term.plus)
}

fn field_value(state: &MemberState, field: Field) -> Option<i64> {
    let number = |number: u64| i64::try_from(number).ok();
    match field {
        Field::Term => number(state.term),
        Field::Committed => number(state.committed),
        Field::Applied => number(state.applied),
        Field::Last => number(state.last),
        Field::Durable => number(state.durable),
        Field::Revision => Some(state.revision),
        Field::Compacted => Some(state.compacted),
        Field::Leads => Some(i64::from(state.leads)),
        Field::Runs => Some(1),
        Field::Checkpoints => number(state.checkpoints),
        Field::Snapshots => number(state.snapshots),
        Field::Voters => number(state.voters),
        Field::Begun | Field::Over => None,
    }
}
