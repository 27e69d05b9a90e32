//! Encodes a recorded run as compact JSON for the HTML report. To save space, each item is an array
//! (a row) instead of an object, and refers to strings by their index in a shared table.
//!
//! `web/src/data.ts` decodes this format and documents each column.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::primitives::types::MemberId;
use serde_json::{Value, json};

use crate::runtime::record::notes::Note;
use crate::runtime::record::summary::{KeyRange, truncate};
use crate::runtime::record::{DeliveryStatus, EventIndex, EventKind, EventLocation, Record};
use crate::search::cause::fault_label;

/// Maximum number of characters that a report keeps from each line of the simulator's text trace.
const LINE_MAX: usize = 300;
/// Maximum number of bytes of the simulator's text trace that a report includes. If the trace is
/// longer, the lines nearest the end of the run are kept.
const TRACE_BYTES_MAX: usize = 1_000_000;

/// Fault kinds that stay in effect until they are ended. All other kinds are instantaneous.
const LASTING_FAULTS: &[&str] = &[
    "crash",
    "power-loss",
    "full-disk",
    "slow-disk",
    "stalled-disk",
    "pause",
    "pause of a task",
    "suspend",
    "partition",
    "flap",
    "slow-links",
    "lossy-links",
    "narrow-links",
    "clock-rate",
];

/// Interned strings, which the JSON rows refer to by index.
#[derive(Default)]
struct StringTable {
    indexes: BTreeMap<String, usize>,
    all: Vec<String>,
}

impl StringTable {
    fn intern(&mut self, text: String) -> usize {
        if let Some(position) = self.indexes.get(&text) {
            return *position;
        }
        let position = self.all.len();
        self.all.push(text.clone());
        self.indexes.insert(text, position);
        position
    }
}

/// The rows (swimlanes) of the event chart in the HTML report, from top to bottom: members first,
/// then clients and other actors.
struct Lanes(Vec<EventLocation>);

impl Lanes {
    fn new(record: &Record, events: &[EventIndex]) -> Self {
        let mut members: Vec<_> = record.members.clone();
        members.sort_by_key(|(_, name)| (name.len(), name.clone()));
        let members = members.into_iter().map(|(id, _)| EventLocation::Member(id));
        let mut lanes: Vec<_> = members.collect();
        let mut others: BTreeSet<_> = events.iter().map(|it| record.events[*it].place).collect();
        others.retain(|location| !lanes.contains(location));
        lanes.extend(others);
        Self(lanes)
    }

    fn find(&self, location: EventLocation) -> Option<usize> {
        self.0.iter().position(|lane| *lane == location)
    }
}

/// Encodes the `selected` events, together with the Raft messages, client operations, Raft entries
/// and member states that they refer to. `selected` must be sorted.
pub(super) fn encode_run(record: &Record, selected: &[EventIndex]) -> Value {
    let lanes = Lanes::new(record, selected);
    let mut texts = StringTable::default();
    let events: Vec<_> = (selected.iter())
        .map(|&event_index| {
            let event = &record.events[event_index];
            let (kind, details) = kind(&event.what);
            let text = match event.what {
                // The violation's details already appear at the top of the report.
                EventKind::Breaks(..) => "violation detected".to_owned(),
                _ => record.describe(event_index),
            };
            let text = texts.intern(text);
            let (at_us, lane) = (event.at_ns / 1000, lanes.find(event.place));
            json!([at_us, event.number, lane, kind, text, details])
        })
        .collect();
    let names = lanes.0.iter().map(|location| {
        let kind = match location {
            EventLocation::Member(_) => "member",
            EventLocation::Client(_) => "client",
            EventLocation::Watcher(_) => "watcher",
            _ => "other",
        };
        json!([record.location_name(*location), kind])
    });
    json!({
        "lanes": names.collect::<Vec<_>>(),
        "total": record.events.len(),
        "events": events,
        "messages": messages(record, selected, &lanes),
        "operations": operations(record, selected, &lanes, &mut texts),
        "entries": entries(record, selected, &mut texts),
        "spans": spans(record, &lanes),
        "states": states(record, selected, &lanes),
        "content": content(record, selected, &lanes, &mut texts),
        "lines": lines(record, selected),
        "texts": texts.all,
    })
}

/// Returns the one-letter code of an event kind, and its payload: a message index, an operation
/// index, entry ranges or keys.
fn kind(event_kind: &EventKind) -> (&'static str, Value) {
    match event_kind {
        EventKind::Sends(position) => ("s", json!(position)),
        EventKind::Hears(position) => ("h", json!(position)),
        EventKind::Wants(write) => ("w", json!(write.entries.runs())),
        EventKind::Written(_) => ("y", Value::Null),
        EventKind::Moves(_) => ("p", Value::Null),
        EventKind::Begins(position) => ("b", json!(position)),
        EventKind::Asked(position) => ("a", json!(position)),
        EventKind::Answers(position) => ("r", json!(position)),
        EventKind::Ends(position) => ("e", json!(position)),
        EventKind::Told(delivery) => (
            "t",
            json!(delivery.keys.iter().map(span).collect::<Vec<_>>()),
        ),
        EventKind::FaultBegins(..) => ("f", Value::Null),
        EventKind::FaultEnds(_) => ("g", Value::Null),
        EventKind::Breaks(..) => ("x", Value::Null),
        EventKind::Noted(..) | EventKind::EndsEarly(_) => ("n", Value::Null),
        EventKind::Remarks(_) => ("m", Value::Null),
    }
}

fn span(span: &KeyRange) -> Value {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    match span.end.is_empty() {
        true => json!([text(&span.first)]),
        false => json!([text(&span.first), text(&span.end)]),
    }
}

fn find(selected: &[EventIndex], event_index: EventIndex) -> Option<usize> {
    selected.binary_search(&event_index).ok()
}

fn kinds<'r>(record: &'r Record, selected: &[EventIndex]) -> impl Iterator<Item = &'r EventKind> {
    selected.iter().map(|it| &record.events[*it].what)
}

/// Encodes the Raft messages that the selected events refer to. The key of the returned map is the
/// message's index in `Record::messages`.
fn messages(record: &Record, selected: &[EventIndex], lanes: &Lanes) -> BTreeMap<usize, Value> {
    let used = kinds(record, selected).filter_map(|kind| match *kind {
        EventKind::Sends(position) | EventKind::Hears(position) => Some(position),
        _ => None,
    });
    let used: BTreeSet<_> = used.collect();
    let row = |position: usize| {
        let message = &record.messages[position];
        let status = match record.delivery_status(message) {
            DeliveryStatus::UnderWay => "under way",
            DeliveryStatus::Delivered => "delivered",
            DeliveryStatus::Late => "late",
            DeliveryStatus::Repeated => "repeated",
            DeliveryStatus::Lost => "lost",
        };
        let arrived = message.arrived.iter().filter_map(|it| find(selected, *it));
        let value = json!([
            lanes.find(EventLocation::Member(message.from)),
            lanes.find(EventLocation::Member(message.to)),
            find(selected, message.sent),
            arrived.collect::<Vec<_>>(),
            status,
            message.kind.as_str_name(),
            message.entries.runs(),
        ]);
        (position, value)
    };
    used.into_iter().map(row).collect()
}

/// Encodes the operations that the selected events refer to. The key of the returned map is the
/// operation's index in `Record::operations`.
fn operations(
    record: &Record,
    selected: &[EventIndex],
    lanes: &Lanes,
    texts: &mut StringTable,
) -> BTreeMap<usize, Value> {
    let used = kinds(record, selected).filter_map(|kind| match *kind {
        EventKind::Begins(it)
        | EventKind::Asked(it)
        | EventKind::Answers(it)
        | EventKind::Ends(it) => Some(it),
        _ => None,
    });
    let used: BTreeSet<_> = used.collect();
    let ids: BTreeMap<_, _> = (record.entries.iter())
        .map(|((index, _), entry)| (entry.id, *index))
        .collect();
    let mut row = |position: usize| {
        let operation = &record.operations[position];
        let event_indexes = [
            Some(operation.began),
            operation.asked,
            operation.answered,
            operation.ended,
        ];
        let value = json!([
            lanes.find(operation.by),
            lanes.find(EventLocation::Member(operation.member)),
            texts.intern(operation.text.clone()),
            operation.answer.clone().map(|it| texts.intern(it)),
            operation.keys.iter().map(span).collect::<Vec<_>>(),
            operation.ticket.and_then(|id| ids.get(&id)),
            event_indexes.map(|it| it.and_then(|it| find(selected, it))),
        ]);
        (position, value)
    };
    used.into_iter().map(&mut row).collect()
}

/// Encodes the Raft entries that the selected events write, send or receive.
fn entries(record: &Record, selected: &[EventIndex], texts: &mut StringTable) -> Vec<Value> {
    let referenced = kinds(record, selected).map(|kind| match kind {
        EventKind::Wants(write) => write.entries.runs(),
        EventKind::Sends(position) | EventKind::Hears(position) => {
            record.messages[*position].entries.runs()
        }
        _ => &[],
    });
    let referenced: BTreeSet<_> = referenced.flatten().collect();
    let entries = referenced
        .into_iter()
        .flat_map(|&(first, last, term)| (first..=last).map(move |index| (index, term)));
    let entries: BTreeSet<_> = entries.collect();
    let row = |(index, term): (u64, u64)| {
        let entry = record.entries.get(&(index, term))?;
        let keys: Vec<_> = entry.keys.iter().map(span).collect();
        Some(json!([index, term, texts.intern(entry.text.clone()), keys]))
    };
    entries.into_iter().filter_map(row).collect()
}

/// Encodes the time spans that the report's chart shows: faults, downtime, pauses and leadership.
/// Each span is a tuple (lane, kind, start, end, label), where `lane` is the chart row in which the
/// span is drawn. Times are in microseconds.
fn spans(record: &Record, lanes: &Lanes) -> Vec<Value> {
    let end_us = record.events.last().map_or(0, |event| event.at_ns / 1000);
    let mut spans = Vec::new();
    let mut faults = BTreeMap::new();
    for (id, _) in &record.members {
        let Some(lane) = lanes.find(EventLocation::Member(*id)) else {
            continue;
        };
        for (kind, from, until, label) in status_spans(record, *id, end_us) {
            spans.push(json!([lane, kind, from, until, label]));
        }
    }
    for event in &record.events {
        let at_us = event.at_ns / 1000;
        match event.what {
            EventKind::FaultBegins(number, kind) => {
                faults.insert(number, (lanes.find(event.place), kind, at_us));
            }
            EventKind::FaultEnds(number) => {
                if let Some((lane, kind, from)) = faults.remove(&number) {
                    spans.push(json!([lane, "fault", from, at_us, fault_label(kind)]));
                }
            }
            _ => {}
        }
    }
    for (lane, kind, from) in faults.into_values() {
        let is_lasting = LASTING_FAULTS.contains(&kind);
        let until = if is_lasting { end_us } else { from };
        spans.push(json!([lane, "fault", from, until, fault_label(kind)]));
    }
    spans
}

type StatusSpan = (&'static str, u64, u64, String);

/// Returns the intervals during which a member was down, paused or leader.
fn status_spans(record: &Record, member: MemberId, end_us: u64) -> Vec<StatusSpan> {
    let mut spans = Vec::new();
    let mut down_since = None;
    let mut paused_since = None;
    let mut leading_since: Option<(u64, u64)> = None;
    let end_lead = |spans: &mut Vec<StatusSpan>, leading_since: &mut Option<(u64, u64)>, at_us| {
        if let Some((from, term)) = leading_since.take() {
            spans.push(("leads", from, at_us, format!("leader in term {term}")));
        }
    };
    let location = EventLocation::Member(member);
    for event in record.events.iter().filter(|it| it.place == location) {
        let at_us = event.at_ns / 1000;
        let is_active = match (&event.what, event.what.note()) {
            (_, Some(Note::Paused)) => {
                paused_since = Some(at_us);
                false
            }
            (_, Some(Note::Crashes | Note::LosesPower | Note::DiskFails | Note::RefusesDisk)) => {
                end_lead(&mut spans, &mut leading_since, at_us);
                down_since = down_since.or(Some(at_us));
                true
            }
            (_, Some(Note::Restarts | Note::Founded)) => {
                if let Some(from) = down_since.take() {
                    spans.push(("off", from, at_us, "down".to_owned()));
                }
                true
            }
            (EventKind::Moves(position), _) => {
                if leading_since.is_some_and(|(_, term)| !position.leads || term != position.term) {
                    end_lead(&mut spans, &mut leading_since, at_us);
                }
                if position.leads && leading_since.is_none() {
                    leading_since = Some((at_us, position.term));
                }
                true
            }
            (EventKind::Sends(_) | EventKind::Wants(_) | EventKind::Answers(_), _) => true,
            _ => false,
        };
        if is_active && let Some(from) = paused_since.take() {
            spans.push(("still", from, at_us, "paused".to_owned()));
        }
    }
    end_lead(&mut spans, &mut leading_since, end_us);
    let open = [
        (down_since, "off", "down"),
        (paused_since, "still", "paused"),
    ];
    for (from, kind, label) in open {
        spans.extend(from.map(|from| (kind, from, end_us, label.to_owned())));
    }
    spans
}

/// Encodes each change of a member's state for the HTML report. `selected` lists the events that
/// the report shows. Each change becomes a tuple with three elements:
///
/// - The position in `selected` of the first event at or after the change.
/// - The member's lane, which is its row in the report's chart.
/// - The new state.
fn states(record: &Record, selected: &[EventIndex], lanes: &Lanes) -> Vec<Value> {
    let mut rows = Vec::new();
    let lane =
        |member: Option<MemberId>| member.and_then(|it| lanes.find(EventLocation::Member(it)));
    for (id, _) in &record.members {
        let Some(history) = record.histories.members.get(id) else {
            continue;
        };
        let mut last = None;
        for (event_index, state) in history.changes() {
            let position = selected.partition_point(|it| *it < event_index);
            if position == selected.len() {
                break;
            }
            let state = state.map(|it| {
                json!([
                    it.term,
                    lane(it.vote),
                    lane(it.leader),
                    u8::from(it.leads) + 2 * u8::from(it.is_learner),
                    it.committed,
                    it.applied,
                    it.last,
                    it.durable,
                    it.checkpoint,
                    it.revision,
                    it.compacted,
                ])
            });
            // The report shows a member's state only at the events in `selected`. If the state
            // changed several times between two consecutive selected events, keep only the last
            // change.
            if last == Some(position) {
                rows.pop();
            }
            rows.push(json!([position, lane(Some(*id)), state]));
            last = Some(position);
        }
    }
    rows
}

/// Encodes the changes to the members' keys for the HTML report. Each change becomes a row with
/// these columns:
///
/// - The position in `selected` of the first event at which the change is visible.
/// - The member's swimlane in the report's diagram.
/// - The key.
/// - The value, omitted for a deletion.
/// - The mod revision, omitted for a deletion.
fn content(
    record: &Record,
    selected: &[EventIndex],
    lanes: &Lanes,
    texts: &mut StringTable,
) -> Vec<Value> {
    let mut rows = Vec::new();
    for ((member, key), history) in record.histories.keys.iter() {
        let lane = lanes.find(EventLocation::Member(*member));
        let mut last = None;
        for (event_index, value) in history.changes() {
            let position = selected.partition_point(|it| *it < event_index);
            if position == selected.len() {
                break;
            }
            let key = texts.intern(truncate(key));
            let value = value.map(|kv| (texts.intern(truncate(&kv.value)), kv.mod_revision));
            if last == Some(position) {
                rows.pop();
            }
            rows.push(match value {
                Some((value, revision)) => json!([position, lane, key, value, revision]),
                None => json!([position, lane, key]),
            });
            last = Some(position);
        }
    }
    rows
}

/// Returns the simulator's trace line for each event in `selected`, keyed by event number. Each
/// line is truncated to `LINE_MAX` characters, and the total size is limited to `TRACE_BYTES_MAX`.
fn lines(record: &Record, selected: &[EventIndex]) -> BTreeMap<u64, String> {
    let mut remaining = TRACE_BYTES_MAX;
    let mut lines = BTreeMap::new();
    for event_index in selected.iter().rev() {
        let number = record.events[*event_index].number;
        let Some(line) = record.line(number).filter(|_| !lines.contains_key(&number)) else {
            continue;
        };
        let end = line
            .char_indices()
            .nth(LINE_MAX)
            .map_or(line.len(), |(end, _)| end);
        let Some(rest) = remaining.checked_sub(end) else {
            break;
        };
        remaining = rest;
        lines.insert(number, line[..end].to_owned());
    }
    lines
}
