//! Selects the events to include in an HTML report: all of them, or the most relevant if the run is
//! too long.

use crate::runtime::record::notes::Note;
use crate::runtime::record::{EventIndex, EventKind, Record};
use quorate_proto::raftpb::MessageType;

/// Maximum number of events in a report.
const EVENTS_MAX: usize = 10_000;

/// An HTML report can show a similar passing run next to the failing run. This constant is the
/// number of events shown from the passing run. They are centered on the event at which the two
/// runs diverge.
const COMPARISON_EVENTS: usize = 1_000;

/// Returns the indexes of up to `COMPARISON_EVENTS` consecutive events centered on the given event.
pub(super) fn around(record: &Record, event_index: EventIndex) -> Vec<EventIndex> {
    let first = event_index.saturating_sub(COMPARISON_EVENTS / 2);
    let end = record.events.len().min(first + COMPARISON_EVENTS);
    (first..end).collect()
}

/// Returns the sorted indexes of the events to show. Events in `marked` are always included.
pub(super) fn select_events(record: &Record, marked: &[EventIndex]) -> Vec<EventIndex> {
    // The page of an outage ends with it, and so marks its end as the failure.
    let count = record.outage().map_or(record.events.len(), |it| it.end + 1);
    if count <= EVENTS_MAX {
        return (0..count).collect();
    }
    let mut ranked: Vec<_> = (0..count)
        .map(|at| (rank(record, at, count, marked), at))
        .collect();
    ranked.select_nth_unstable(EVENTS_MAX);
    ranked.truncate(EVENTS_MAX);
    let mut selected: Vec<_> = ranked.into_iter().map(|(_, at)| at).collect();
    selected.sort_unstable();
    selected
}

/// Ranks an event by relevance, where a lower rank is more relevant. If the HTML report cannot hold
/// all events, the events with the highest ranks are dropped.
///
/// The rank is the event's distance from `end`. That distance is weighted so that
/// routine events, such as heartbeats, are dropped first. Events in `marked` have rank 0. A
/// message's send event and arrival event have the same rank.
fn rank(record: &Record, event_index: EventIndex, end: EventIndex, marked: &[EventIndex]) -> usize {
    let age = |event_index: EventIndex| end - event_index;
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
                MessageType::MsgBeat => 16,
                MessageType::MsgAppResp => 3,
                MessageType::MsgApp if message.entries.is_empty() => 4,
                _ => 2,
            };
            age(message.sent) * age_weight
        }
        EventKind::FaultBegins(..) | EventKind::FaultEnds(_) | EventKind::Remarks(_) => {
            age(event_index) / 100
        }
        EventKind::Noted(
            Note::PreallocatesSegment | Note::PurgesSegments | Note::OpensWatch,
            _,
        ) => 2 * age(event_index),
        EventKind::Noted(..) | EventKind::EndsEarly(_) => age(event_index) / 100,
        EventKind::Moves(position) if position.leads => age(event_index) / 4,
        EventKind::Begins(_) | EventKind::Ends(_) | EventKind::Told(_) => age(event_index),
        _ => 2 * age(event_index),
    }
}
