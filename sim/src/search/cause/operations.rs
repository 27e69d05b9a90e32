//! The sections of a report that list client operations and recent events.

use super::seconds;
use crate::runtime::record::affected::Effect;
use crate::runtime::record::{EventIndex, EventKind, Record};

/// The maximum number of operations that are listed as affected by faults.
const AFFECTED_MAX: usize = 12;

/// Lists the operations that faults affected, in order. If there are too many, keeps the most
/// suspicious ones.
pub(crate) fn affected_operations(record: &Record) -> String {
    let mut affected = record.affected_operations();
    if affected.is_empty() {
        return String::new();
    }
    let omitted = affected.len().saturating_sub(AFFECTED_MAX);
    affected.sort_by_key(|(_, effect)| *effect);
    affected.truncate(AFFECTED_MAX);
    affected.sort_unstable();
    let mut text = "\nOperations that the faults affected:\n".to_owned();
    for (index, effect) in affected {
        let operation = &record.operations[index];
        let answer = operation.answer.as_deref().unwrap_or("no response yet");
        let outcome = match effect {
            Effect::CommittedUnacknowledged(index) => {
                format!("outcome unknown to the client, but committed at index {index}")
            }
            Effect::Unacknowledged => "outcome unknown to the client; not committed".to_owned(),
            Effect::InFlight => format!("{answer}; in flight when a fault began"),
            Effect::NotDelivered => answer.to_owned(),
        };
        text += &format!(
            "  {:>10}  {:<10} {} on {} → {outcome}\n",
            seconds(record.events[operation.began].at_ns),
            record.location_name(operation.by),
            operation.text,
            record.name(operation.member),
        );
    }
    if omitted > 0 {
        text += &format!("  and {omitted} more\n");
    }
    text
}

/// Formats the last `count` events that `is_shown` accepts, one per line.
pub(crate) fn last_events(
    record: &Record,
    count: usize,
    is_shown: impl Fn(EventIndex) -> bool,
) -> String {
    let shown = (0..record.events.len()).rev().filter(|it| is_shown(*it));
    let event_indexes: Vec<_> = shown.take(count).collect();
    let mut text = String::new();
    for event_index in event_indexes.into_iter().rev() {
        let event = &record.events[event_index];
        let description = match &event.what {
            EventKind::Breaks(..) => "the test fails here".to_owned(),
            _ => record.describe(event_index),
        };
        let (at, location) = (seconds(event.at_ns), record.location_name(event.place));
        text += &format!("  {at:>10}  {location:<10} {description}\n");
    }
    text
}
