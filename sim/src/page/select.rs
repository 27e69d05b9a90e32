//! Which events of a run are on its page: all, or those that matter most where there are too many.

use crate::record::{EventIndex, EventKind, Record};
use quorate_proto::raftpb::MessageType;

/// Events on a page.
pub(super) const EVENTS_MAX: usize = 10_000;

/// Events of a run that stands beside another one: those around the first difference.
const COMPARISON_EVENTS: usize = 1_000;

/// The events around one of them, in order.
pub(super) fn around(record: &Record, event_index: EventIndex) -> Vec<EventIndex> {
    let first = event_index.saturating_sub(COMPARISON_EVENTS / 2);
    let end = record.events.len().min(first + COMPARISON_EVENTS);
    (first..end).collect()
}

/// The events, in order. Those that are marked are among them.
pub(super) fn select_events(record: &Record, marked: &[EventIndex]) -> Vec<EventIndex> {
    let count = record.events.len();
    if count <= EVENTS_MAX {
        return (0..count).collect();
    }
    let mut ranked: Vec<_> = (0..count)
        .map(|at| (rank(record, at, marked), at))
        .collect();
    ranked.select_nth_unstable(EVENTS_MAX);
    ranked.truncate(EVENTS_MAX);
    let mut selected: Vec<_> = ranked
        .into_iter()
        .map(|(_, event_index)| event_index)
        .collect();
    selected.sort_unstable();
    selected
}

/// The lower, the more it matters: what led to the end is near it, and the less an event says the nearer it must be. Both
/// ends of a message have the same rank.
fn rank(record: &Record, event_index: EventIndex, marked: &[EventIndex]) -> usize {
    let age = |event_index: EventIndex| record.events.len() - event_index;
    if marked.contains(&event_index) {
        return 0;
    }
    match &record.events[event_index].what {
        EventKind::Sends(message_index) | EventKind::Hears(message_index) => {
            let message = &record.messages[*message_index];
            let ends = message.arrived.iter().chain([&message.sent]);
            if ends.clone().any(|end| marked.contains(end)) {
                return 0;
            }
            let age_weight = match message.kind {
                MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResp => 8,
                MessageType::MsgAppResp => 3,
                MessageType::MsgApp if message.entries.is_empty() => 4,
                _ => 2,
            };
            age(message.sent) * age_weight
        }
        EventKind::FaultBegins(..) | EventKind::FaultEnds(_) | EventKind::Remarks(_) => {
            age(event_index) / 100
        }
        EventKind::Happens(kind, _) => match *kind {
            "makes a segment" | "purges segments" | "is watched" => 2 * age(event_index),
            _ => age(event_index) / 100,
        },
        EventKind::Moves(position) if position.leads => age(event_index) / 4,
        EventKind::Begins(_) | EventKind::Ends(_) | EventKind::Told(_) => age(event_index),
        _ => 2 * age(event_index),
    }
}
