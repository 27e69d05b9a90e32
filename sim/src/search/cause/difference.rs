//! Diffs a failing run against a passing run to find the first event and the first member state
//! that differ.

use std::ops::Range;

use super::{Nearest, branch, event_budget};
use crate::runtime::decisions::Edits;
use crate::runtime::record::{
    Event, EventIndex, EventKind, EventLocation, Position, Record, record,
};
use crate::search::shrink::Failing;

/// The number of trace lines shown before and after the point where the runs diverge.
const CONTEXT_LINES: u64 = 6;

/// The first difference between a failing run and a passing run.
#[derive(Clone, Debug)]
pub struct Difference {
    /// The number of the first event that differs between the two runs. Both runs number their
    /// events in the same way.
    pub event: u64,
    /// The first difference between the runs in the Raft state of any member.
    pub state: Option<State>,
    /// The recorded events, messages and state changes of the failing run.
    pub fails: Record,
    /// The recording of the passing run.
    pub passes: Record,
}

/// A Raft state that a member reaches in the failing run, and its counterpart in the passing run.
#[derive(Clone, Debug)]
pub struct State {
    /// The member's name.
    pub member: String,
    /// The index of the recorded event at which the member reaches the state in the failing run.
    pub moment: EventIndex,
    /// A description of the member's state in the failing run.
    pub fails: String,
    /// The member's corresponding state in the passing run, as an event index and a description.
    /// `None` if the passing run ends before the member changes state again.
    pub passes: Option<(EventIndex, String)>,
}

/// Replays the failing run and the closest passing run, and finds their first difference.
pub fn compare(failing: &Failing, nearest: &Nearest) -> Option<Difference> {
    let (_, fails) = record(|| branch(&failing.case, &Edits::new(), None, u64::MAX));
    let (_, passes) = record(|| branch(&nearest.case, &nearest.edits, None, event_budget(failing)));
    // Two events are the same if their lines in the simulator's text log (the trace) are identical,
    // including the timestamp.
    let is_same = |number: u64| {
        let one = line(&fails, number);
        one.is_some() && one == line(&passes, number)
    };
    let event = (1..).find(|number| !is_same(*number))?;
    // The two runs differ in a random choice, but their traces might not diverge until long after
    // that choice. So report the event that made the choice as the first difference, if that event
    // is known.
    let event = nearest.after.map_or(event, |after| event.min(after + 1));
    Some(Difference {
        event,
        state: first_state(&fails, &passes, event),
        fails,
        passes,
    })
}

/// Formats an event as a line of the human-readable trace.
pub(super) fn line(record: &Record, number: u64) -> Option<String> {
    let line = record.line(number)?;
    // Some trace lines have no entry in `record.events`, and therefore no timestamp. Give such a
    // line the time of the preceding event. Lines are compared between runs, so a line must not
    // depend on events that come after it.
    let until = record.events.partition_point(|it| it.number <= number);
    let at_ns = record.events[..until].last().map_or(0, |event| event.at_ns);
    let (seconds, micros) = (at_ns / 1_000_000_000, at_ns / 1000 % 1_000_000);
    Some(format!("{seconds:4}.{micros:06} {number:>7}  {line}"))
}

impl Difference {
    /// Returns the events at which to compare the two runs, as (index in the failing run, index in
    /// the passing run). Prefers the events at which a member's state first differs between the
    /// runs. If either run has no such event, returns the events at which the runs first diverge.
    pub fn moments(&self) -> (EventIndex, EventIndex) {
        if let Some(state) = &self.state
            && let Some((other, _)) = state.passes
        {
            return (state.moment, other);
        }
        let event = self.event;
        (self.fails.at_number(event), self.passes.at_number(event))
    }

    /// Returns three lists of trace lines: the last events that both runs share, the next events of
    /// the failing run, and the next events of the passing run.
    pub(crate) fn side_by_side(&self) -> [Vec<String>; 3] {
        let before = self.event.saturating_sub(CONTEXT_LINES).max(1)..self.event;
        let after = self.event..self.event + CONTEXT_LINES;
        let lines =
            |record, numbers: Range<u64>| numbers.filter_map(|it| line(record, it)).collect();
        [
            lines(&self.fails, before),
            lines(&self.fails, after.clone()),
            lines(&self.passes, after),
        ]
    }

    /// Returns a prose description of how the failing run differs from the passing run: the first
    /// event that differs, and the first member state that differs.
    pub fn sentence(&self) -> String {
        let describe_event = |record: &Record| match record.line(self.event) {
            Some(line) => shorten(line),
            None => "end of run".to_owned(),
        };
        let (fails, passes) = (describe_event(&self.fails), describe_event(&self.passes));
        let event = match fails == passes {
            // Both runs describe this event identically. They made different random choices here,
            // but the difference is visible only in later events.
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

/// Collapses the whitespace in a trace line and truncates it to 100 characters.
fn shorten(line: &str) -> String {
    let tokens: Vec<_> = line.split_whitespace().collect();
    tokens.join(" ").chars().take(100).collect()
}

/// Returns the Raft states that `member` goes through, starting at event number `from`.
fn positions_from(
    record: &Record,
    member: EventLocation,
    from: u64,
) -> impl Iterator<Item = (EventIndex, Position)> + '_ {
    let is_later =
        move |(_, event): &(EventIndex, &Event)| event.place == member && event.number >= from;
    let later = record.events.iter().enumerate().filter(is_later);
    later.filter_map(|(event_index, event)| match event.what {
        EventKind::Moves(position) => Some((event_index, position)),
        _ => None,
    })
}

fn first_state(fails: &Record, passes: &Record, from: u64) -> Option<State> {
    let members = fails.members.iter().filter_map(|(id, name)| {
        let location = EventLocation::Member(*id);
        let mut others = positions_from(passes, location, from);
        let differing = positions_from(fails, location, from)
            .map(|(event_index, position)| (event_index, position, others.next()))
            .find(|(_, position, other)| other.map(|(_, other)| other) != Some(*position));
        differing.map(|(event_index, position, other)| State {
            member: name.clone(),
            moment: event_index,
            fails: describe_position(position),
            passes: other.map(|(event_index, position)| (event_index, describe_position(position))),
        })
    });
    members.min_by_key(|state| state.moment)
}

fn describe_position(position: Position) -> String {
    let (term, committed, applied) = (position.term, position.committed, position.applied);
    let role = match position.leads {
        true => "the leader",
        false => "not the leader",
    };
    format!("is {role} in term {term} with commit index {committed} and applied index {applied}")
}
