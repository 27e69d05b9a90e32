//! A record as the page reads it: rows of numbers, and texts that are said once.
//!
//! `web/src/data.ts` has the other side of this, with what each column means.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::types::MemberId;
use serde_json::{Value, json};

use crate::cause::fault_label;
use crate::record::words::{Span, short};
use crate::record::{Fate, Moment, Place, Record, What};

/// Characters of a line of the trace.
const LINE_MAX: usize = 300;
/// Characters of all those lines; those before the end of the run come first.
const LINES_MAX: usize = 1_000_000;

/// Faults that last until they end; others are over at once.
const LASTING: &[&str] = &[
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

/// Texts, each of them once.
#[derive(Default)]
struct Texts {
    places: BTreeMap<String, usize>,
    all: Vec<String>,
}

impl Texts {
    fn place(&mut self, text: String) -> usize {
        if let Some(place) = self.places.get(&text) {
            return *place;
        }
        let place = self.all.len();
        self.all.push(text.clone());
        self.places.insert(text, place);
        place
    }
}

/// The lanes, from top to bottom.
struct Lanes(Vec<Place>);

impl Lanes {
    fn of(record: &Record, events: &[Moment]) -> Self {
        let mut members: Vec<_> = record.members.clone();
        members.sort_by_key(|(_, name)| (name.len(), name.clone()));
        let mut lanes: Vec<_> = members.iter().map(|(id, _)| Place::Member(*id)).collect();
        let seen: BTreeSet<_> = events.iter().map(|it| record.events[*it].place).collect();
        let others = seen.into_iter().filter(|place| !lanes.contains(place));
        let others: Vec<_> = others.collect();
        lanes.extend(others);
        Self(lanes)
    }

    fn find(&self, place: Place) -> Option<usize> {
        self.0.iter().position(|lane| *lane == place)
    }
}

/// What the page has of a run: these events, which are in order, and what is known around them.
pub(super) fn tell(record: &Record, chosen: &[Moment]) -> Value {
    let lanes = Lanes::of(record, chosen);
    let mut texts = Texts::default();
    let events: Vec<_> = (chosen.iter())
        .map(|&moment| {
            let event = &record.events[moment];
            let (kind, about) = kind(&event.what);
            let text = match event.what {
                // What was seen stands on top of the page.
                What::Breaks(..) => "violation detected".to_owned(),
                _ => record.tell(moment),
            };
            let text = texts.place(text);
            json!([
                event.at_ns / 1000,
                event.number,
                lanes.find(event.place),
                kind,
                text,
                about
            ])
        })
        .collect();
    let names = lanes.0.iter().map(|place| {
        let kind = match place {
            Place::Member(_) => "member",
            Place::Client(_) => "client",
            Place::Watcher(_) => "watcher",
            _ => "other",
        };
        json!([record.place(*place), kind])
    });
    json!({
        "lanes": names.collect::<Vec<_>>(),
        "total": record.events.len(),
        "events": events,
        "messages": messages(record, chosen, &lanes),
        "operations": operations(record, chosen, &lanes, &mut texts),
        "entries": entries(record, chosen, &mut texts),
        "spans": spans(record, &lanes),
        "states": states(record, chosen, &lanes),
        "content": content(record, chosen, &lanes, &mut texts),
        "lines": lines(record, chosen),
        "texts": texts.all,
    })
}

/// The letter of a kind, and what it is about: a message, an operation, or entries.
fn kind(what: &What) -> (&'static str, Value) {
    match what {
        What::Sends(place) => ("s", json!(place)),
        What::Hears(place) => ("h", json!(place)),
        What::Wants(write) => ("w", json!(write.entries.runs())),
        What::Written(_) => ("y", Value::Null),
        What::Moves(_) => ("p", Value::Null),
        What::Begins(place) => ("b", json!(place)),
        What::Asked(place) => ("a", json!(place)),
        What::Answers(place) => ("r", json!(place)),
        What::Ends(place) => ("e", json!(place)),
        What::Told(told) => ("t", json!(told.keys.iter().map(span).collect::<Vec<_>>())),
        What::FaultBegins(..) => ("f", Value::Null),
        What::FaultEnds(_) => ("g", Value::Null),
        What::Breaks(..) => ("x", Value::Null),
        What::Happens(..) => ("n", Value::Null),
        What::Remarks(_) => ("m", Value::Null),
    }
}

fn span(span: &Span) -> Value {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    match span.end.is_empty() {
        true => json!([text(&span.first)]),
        false => json!([text(&span.first), text(&span.end)]),
    }
}

fn find(chosen: &[Moment], moment: Moment) -> Option<usize> {
    chosen.binary_search(&moment).ok()
}

/// By the place that events name them with.
fn messages(record: &Record, chosen: &[Moment], lanes: &Lanes) -> BTreeMap<usize, Value> {
    let used = chosen
        .iter()
        .filter_map(|moment| match record.events[*moment].what {
            What::Sends(place) | What::Hears(place) => Some(place),
            _ => None,
        });
    let used: BTreeSet<_> = used.collect();
    let row = |place: usize| {
        let message = &record.messages[place];
        let fate = match record.fate(message) {
            Fate::UnderWay => "under way",
            Fate::Delivered => "delivered",
            Fate::Late => "late",
            Fate::Repeated => "repeated",
            Fate::Lost => "lost",
        };
        let arrived = message.arrived.iter().filter_map(|it| find(chosen, *it));
        let value = json!([
            lanes.find(Place::Member(message.from)),
            lanes.find(Place::Member(message.to)),
            find(chosen, message.sent),
            arrived.collect::<Vec<_>>(),
            fate,
            message.kind.as_str_name(),
            message.entries.runs(),
        ]);
        (place, value)
    };
    used.into_iter().map(row).collect()
}

/// Likewise.
fn operations(
    record: &Record,
    chosen: &[Moment],
    lanes: &Lanes,
    texts: &mut Texts,
) -> BTreeMap<usize, Value> {
    let used = chosen
        .iter()
        .filter_map(|moment| match record.events[*moment].what {
            What::Begins(it) | What::Asked(it) | What::Answers(it) | What::Ends(it) => Some(it),
            _ => None,
        });
    let used: BTreeSet<_> = used.collect();
    let ids: BTreeMap<_, _> = (record.entries.iter())
        .map(|((index, _), entry)| (entry.id, *index))
        .collect();
    let mut row = |place: usize| {
        let operation = &record.operations[place];
        let moments = [
            Some(operation.began),
            operation.asked,
            operation.answered,
            operation.ended,
        ];
        let value = json!([
            lanes.find(operation.by),
            lanes.find(Place::Member(operation.member)),
            texts.place(operation.text.clone()),
            operation.answer.clone().map(|answer| texts.place(answer)),
            operation.keys.iter().map(span).collect::<Vec<_>>(),
            operation.ticket.and_then(|id| ids.get(&id)),
            moments.map(|it| it.and_then(|it| find(chosen, it))),
        ]);
        (place, value)
    };
    used.into_iter().map(&mut row).collect()
}

/// The entries that the events speak of.
fn entries(record: &Record, chosen: &[Moment], texts: &mut Texts) -> Vec<Value> {
    let spoken = chosen
        .iter()
        .map(|moment| match &record.events[*moment].what {
            What::Wants(write) => write.entries.runs(),
            What::Sends(place) | What::Hears(place) => record.messages[*place].entries.runs(),
            _ => &[],
        });
    let spoken: BTreeSet<_> = spoken.flatten().collect();
    let entries = spoken
        .into_iter()
        .flat_map(|&(first, last, term)| (first..=last).map(move |index| (index, term)));
    let entries: BTreeSet<_> = entries.collect();
    let row = |(index, term): (u64, u64)| {
        let entry = record.entries.get(&(index, term))?;
        let keys: Vec<_> = entry.keys.iter().map(span).collect();
        Some(json!([index, term, texts.place(entry.text.clone()), keys]))
    };
    entries.into_iter().filter_map(row).collect()
}

/// What went on for a while: (lane, kind, from, until, words), in microseconds.
fn spans(record: &Record, lanes: &Lanes) -> Vec<Value> {
    let end_us = record.events.last().map_or(0, |event| event.at_ns / 1000);
    let mut spans = Vec::new();
    let mut faults = BTreeMap::new();
    for (id, _) in &record.members {
        let Some(lane) = lanes.find(Place::Member(*id)) else {
            continue;
        };
        spans.extend(
            lives(record, *id, end_us)
                .into_iter()
                .map(|(kind, from, until, words)| json!([lane, kind, from, until, words])),
        );
    }
    for event in &record.events {
        let at_us = event.at_ns / 1000;
        match event.what {
            What::FaultBegins(number, kind) => {
                faults.insert(number, (lanes.find(event.place), kind, at_us));
            }
            What::FaultEnds(number) => {
                if let Some((lane, kind, from)) = faults.remove(&number) {
                    spans.push(json!([lane, "fault", from, at_us, fault_label(kind)]));
                }
            }
            _ => {}
        }
    }
    for (lane, kind, from) in faults.into_values() {
        let until = if LASTING.contains(&kind) {
            end_us
        } else {
            from
        };
        spans.push(json!([lane, "fault", from, until, fault_label(kind)]));
    }
    spans
}

type Life = (&'static str, u64, u64, String);

/// When a member was off or stood still, and when it led.
fn lives(record: &Record, member: MemberId, end_us: u64) -> Vec<Life> {
    let mut spans = Vec::new();
    let mut off = None;
    let mut still = None;
    let mut led: Option<(u64, u64)> = None;
    let end_lead = |spans: &mut Vec<Life>, led: &mut Option<(u64, u64)>, at_us| {
        if let Some((from, term)) = led.take() {
            spans.push(("leads", from, at_us, format!("leader in term {term}")));
        }
    };
    for event in record
        .events
        .iter()
        .filter(|it| it.place == Place::Member(member))
    {
        let at_us = event.at_ns / 1000;
        let acts = match event.what {
            What::Happens("is paused", _) => {
                still = Some(at_us);
                false
            }
            What::Happens(
                "crashes" | "loses power" | "stops: its disk has failed" | "refuses its disk",
                _,
            ) => {
                end_lead(&mut spans, &mut led, at_us);
                off = off.or(Some(at_us));
                true
            }
            What::Happens("restarts" | "is founded", _) => {
                if let Some(from) = off.take() {
                    spans.push(("off", from, at_us, "down".to_owned()));
                }
                true
            }
            What::Moves(position) => {
                if led.is_some_and(|(_, term)| !position.leads || term != position.term) {
                    end_lead(&mut spans, &mut led, at_us);
                }
                if position.leads && led.is_none() {
                    led = Some((at_us, position.term));
                }
                true
            }
            What::Sends(_) | What::Wants(_) | What::Answers(_) => true,
            _ => false,
        };
        if acts && let Some(from) = still.take() {
            spans.push(("still", from, at_us, "paused".to_owned()));
        }
    }
    end_lead(&mut spans, &mut led, end_us);
    let open = [(off, "off", "down"), (still, "still", "paused")];
    for (from, kind, words) in open {
        spans.extend(from.map(|from| (kind, from, end_us, words.to_owned())));
    }
    spans
}

/// What members were after which event: (event, lane, numbers), where that has changed.
fn states(record: &Record, chosen: &[Moment], lanes: &Lanes) -> Vec<Value> {
    let mut rows = Vec::new();
    let lane = |member: Option<MemberId>| member.and_then(|it| lanes.find(Place::Member(it)));
    for (id, _) in &record.members {
        let Some(history) = record.histories.members.get(id) else {
            continue;
        };
        let mut last = None;
        for (moment, state) in history.changes() {
            let place = chosen.partition_point(|it| *it < moment);
            if place == chosen.len() {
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
                    it.image,
                    it.revision,
                    it.compacted,
                ])
            });
            // Only the last one before an event that is shown can be seen.
            if last == Some(place) {
                rows.pop();
            }
            rows.push(json!([place, lane(Some(*id)), state]));
            last = Some(place);
        }
    }
    rows
}

/// What members held after which event: (event, lane, key, value, mod revision), where that has changed.
fn content(record: &Record, chosen: &[Moment], lanes: &Lanes, texts: &mut Texts) -> Vec<Value> {
    let mut rows = Vec::new();
    for ((member, key), history) in record.histories.keys.iter() {
        let lane = lanes.find(Place::Member(*member));
        let mut last = None;
        for (moment, value) in history.changes() {
            let place = chosen.partition_point(|it| *it < moment);
            if place == chosen.len() {
                break;
            }
            let key = texts.place(short(key));
            let value = value.map(|kv| (texts.place(short(&kv.value)), kv.mod_revision));
            if last == Some(place) {
                rows.pop();
            }
            rows.push(match value {
                Some((value, revision)) => json!([place, lane, key, value, revision]),
                None => json!([place, lane, key]),
            });
            last = Some(place);
        }
    }
    rows
}

/// The lines of the trace, by their number.
fn lines(record: &Record, chosen: &[Moment]) -> BTreeMap<u64, String> {
    let mut left = LINES_MAX;
    let mut lines = BTreeMap::new();
    for moment in chosen.iter().rev() {
        let number = record.events[*moment].number;
        let Some(line) = record.line(number).filter(|_| !lines.contains_key(&number)) else {
            continue;
        };
        let end = line
            .char_indices()
            .nth(LINE_MAX)
            .map_or(line.len(), |(end, _)| end);
        let Some(rest) = left.checked_sub(end) else {
            break;
        };
        left = rest;
        lines.insert(number, line[..end].to_owned());
    }
    lines
}
