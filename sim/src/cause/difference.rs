//! Two runs side by side: the first state that differs, on which member, and what led there.

use super::{Nearest, branch, event_budget};
use crate::decisions::Edits;
use crate::record::{Event, EventIndex, EventKind, EventLocation, Position, Record, record};
use crate::shrink::Failing;

/// Lines of each run that are shown.
const CONTEXT_LINES: u64 = 6;

/// How a run that fails differs from one that passes.
#[derive(Clone, Debug)]
pub struct Difference {
    /// The first event that differs, by its number in both traces.
    pub event: u64,
    /// The first state of a member that differs.
    pub state: Option<State>,
    /// The run that fails.
    pub fails: Record,
    /// The one that passes.
    pub passes: Record,
}

/// What a member came to in both runs.
#[derive(Clone, Debug)]
pub struct State {
    /// The member.
    pub member: String,
    /// When, in the run that fails.
    pub moment: EventIndex,
    /// What it was there.
    pub fails: String,
    /// When it came to something else, and to what, if the other run came so far.
    pub passes: Option<(EventIndex, String)>,
}

/// Runs both and compares them.
pub fn compare(failing: &Failing, nearest: &Nearest) -> Option<Difference> {
    let (_, fails) = record(|| branch(&failing.case, &Edits::new(), None, u64::MAX));
    let (_, passes) = record(|| branch(&nearest.case, &nearest.edits, None, event_budget(failing)));
    // What both begin with is equal in every word and at the same time.
    let is_same = |number: u64| {
        let one = line(&fails, number);
        one.is_some() && one == line(&passes, number)
    };
    let event = (1..).find(|number| !is_same(*number))?;
    // What chance decided may show much later.
    let event = nearest.after.map_or(event, |after| event.min(after + 1));
    Some(Difference {
        event,
        state: first_state(&fails, &passes, event),
        fails,
        passes,
    })
}

/// An event as the readable trace has it.
pub(super) fn line(record: &Record, number: u64) -> Option<String> {
    let line = record.line(number)?;
    // Not each line has an event of its own. Its time must not depend on what comes after it.
    let until = record
        .events
        .partition_point(|event| event.number <= number);
    let at_ns = record.events[..until].last().map_or(0, |event| event.at_ns);
    let (seconds, micros) = (at_ns / 1_000_000_000, at_ns / 1000 % 1_000_000);
    Some(format!("{seconds:4}.{micros:06} {number:>7}  {line}"))
}

impl Difference {
    /// Where to look in both runs: at the first states that differ, or else where they part.
    pub fn moments(&self) -> (EventIndex, EventIndex) {
        let positions_from = self
            .state
            .as_ref()
            .and_then(|it| Some((it.moment, it.passes.as_ref()?.0)));
        positions_from.unwrap_or_else(|| {
            (
                self.fails.at_number(self.event),
                self.passes.at_number(self.event),
            )
        })
    }

    /// The last events that both have, what follows in the run that fails, and what in the other one.
    pub fn side_by_side(&self) -> [Vec<String>; 3] {
        let before = self.event.saturating_sub(CONTEXT_LINES).max(1)..self.event;
        let after = self.event..self.event + CONTEXT_LINES;
        [
            before
                .filter_map(|number| line(&self.fails, number))
                .collect(),
            after
                .clone()
                .filter_map(|number| line(&self.fails, number))
                .collect(),
            after
                .filter_map(|number| line(&self.passes, number))
                .collect(),
        ]
    }

    /// The first difference in a sentence, and the first state of a member that differs.
    pub fn sentence(&self) -> String {
        let describe_event = |record: &Record| match record.line(self.event) {
            Some(line) => shorten(line),
            None => "end of run".to_owned(),
        };
        let (fails, passes) = (describe_event(&self.fails), describe_event(&self.passes));
        let event = match fails == passes {
            // What was decided there shows later.
            true => format!(
                "the runs diverge at event {} (`{fails}`), but the trace shows it only later",
                self.event
            ),
            false => format!(
                "event {} is `{fails}` in the failing run and `{passes}` in the passing run",
                self.event
            ),
        };
        let Some(state) = &self.state else {
            return event;
        };
        let at = &self.fails.events[state.moment];
        let other = match &state.passes {
            Some((_, other)) => format!("in the passing run it {other}"),
            None => "the passing run never reaches that state".to_owned(),
        };
        format!(
            "{event}. Later, {} {} at event {} ({}), whereas {other}",
            state.member,
            state.fails,
            at.number,
            super::seconds(at.at_ns),
        )
    }
}

/// A line of the trace without the room between its columns, and not longer than one of text.
fn shorten(line: &str) -> String {
    let words: Vec<_> = line.split_whitespace().collect();
    words.join(" ").chars().take(100).collect()
}

/// The states that a member goes through from an event on.
fn positions_from(
    record: &Record,
    member: EventLocation,
    from: u64,
) -> impl Iterator<Item = (EventIndex, Position)> + '_ {
    let is_later =
        move |(_, event): &(EventIndex, &Event)| event.place == member && event.number >= from;
    let later = record.events.iter().enumerate().filter(is_later);
    later.filter_map(|(moment, event)| match event.what {
        EventKind::Moves(position) => Some((moment, position)),
        _ => None,
    })
}

fn first_state(fails: &Record, passes: &Record, from: u64) -> Option<State> {
    let members = fails.members.iter().filter_map(|(id, name)| {
        let place = EventLocation::Member(*id);
        let mut others = positions_from(passes, place, from);
        let differing = positions_from(fails, place, from)
            .map(|(moment, position)| (moment, position, others.next()))
            .find(|(_, position, other)| other.map(|(_, other)| other) != Some(*position));
        differing.map(|(moment, position, other)| State {
            member: name.clone(),
            moment,
            fails: describe_position(position),
            passes: other.map(|(moment, position)| (moment, describe_position(position))),
        })
    });
    members.min_by_key(|state| state.moment)
}

fn describe_position(position: Position) -> String {
    let Position {
        term,
        committed,
        applied,
        leads,
    } = position;
    let role = if leads {
        "the leader"
    } else {
        "not the leader"
    };
    format!("is {role} in term {term} with commit index {committed} and applied index {applied}")
}
