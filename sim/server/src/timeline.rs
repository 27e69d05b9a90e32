//! The events that a person reads: faults, changes of leader and clients' calls. They form the
//! printed trace, and the last events of a failure report.

use std::fmt;

use quorate_sim::record::summary;
use quorate_sim_clients::history::{Call, Outcome, Request};
use quorate_sim_search::Details;

use crate::world::World;

/// The kind of these events in the trace.
const NOTED: u64 = 6;
/// The number of a client's concurrent activity is its own number times this, plus an offset.
pub(crate) const ACTIVITIES_MAX: u64 = 100_000;
/// A report cuts longer descriptions, such as the settings of the run.
const DESCRIPTION_CHARS_MAX: usize = 200;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Location {
    Cluster,
    Member(usize),
    Client(u64),
}

#[derive(Debug, Default)]
pub(crate) struct Timeline {
    events: Vec<Event>,
    /// The number of calls in the history that have an event.
    noted_calls: usize,
    /// The description of each injected fault, by its number in the plan.
    faults: Vec<(usize, String)>,
}

#[derive(Debug)]
struct Event {
    number: u64,
    at_ns: u64,
    location: Location,
    description: String,
}

impl Location {
    /// Returns the location of a client, or of one of its activities.
    pub(crate) fn of_client(mut number: u64) -> Self {
        while number >= ACTIVITIES_MAX {
            number /= ACTIVITIES_MAX;
        }
        Self::Client(number)
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster => f.pad("all"),
            Self::Member(machine) => f.pad(&format!("m{machine}")),
            Self::Client(number) => f.pad(&format!("client {number}")),
        }
    }
}

impl World {
    /// Adds an event to the trace and to the timeline.
    pub(crate) fn note(&mut self, location: Location, description: String) {
        let (at_ns, line) = (self.now_ns(), format!("{location:<10} {description}"));
        self.trace.event(at_ns, &[NOTED], line.as_bytes(), || &line);
        self.timeline.events.push(Event {
            number: self.trace.events(),
            at_ns,
            location,
            description,
        });
    }

    /// Adds an event for each call that has ended since the last time.
    pub(crate) fn note_calls(&mut self) {
        let recorder = self.witness.clone();
        let history = recorder.history();
        for call in &history.calls[self.timeline.noted_calls..] {
            self.note(Location::of_client(call.client), self.describe_call(call));
        }
        self.timeline.noted_calls = history.calls.len();
    }

    pub(crate) fn describe_call(&self, call: &Call) -> String {
        let request = match &call.request {
            Request::Range(range) => summary::range(range).text,
            Request::KeepAlive(id) => format!("renew lease {id:x}"),
            Request::Lock(it) => format!("lock {}", summary::truncate(&it.name)),
            Request::Unlock(it) => format!("unlock {}", summary::truncate(&it.key)),
            write => summary::proposal(&write.proposal().unwrap_or_default()).text,
        };
        let outcome = match &call.outcome {
            Outcome::Answered(response) => {
                let header = response.header();
                let member = header.and_then(|it| self.machine_of(it.member_id));
                match member.zip(header) {
                    Some((machine, it)) => format!("revision {} from m{machine}", it.revision),
                    None => "ok".to_owned(),
                }
            }
            Outcome::NotSent => "not sent".to_owned(),
            Outcome::Refused(error) | Outcome::Unknown(error) => error.clone(),
        };
        let [sent, ended] = [call.invoked, call.returned].map(|it| it as f64 / 1e9);
        format!("{request} → {outcome} ({sent:.3} to {ended:.3} s)")
    }

    /// Returns the machine whose disk holds the member with this ID.
    pub(crate) fn machine_of(&self, id: u64) -> Option<usize> {
        let has_id = |it: &usize| self.members[*it].id().is_some_and(|it| it.0 == id);
        (0..self.members.len()).find(has_id)
    }

    pub(crate) fn note_fault(&mut self, number: usize, machine: usize, name: &str) {
        self.note(
            Location::Member(machine),
            format!("fault {number} starts: {name}"),
        );
        let seconds = self.now().as_secs_f64();
        let line = format!("{name} (m{machine}) at {seconds:.3} s");
        self.timeline.faults.push((number, line));
    }

    pub(crate) fn note_fault_end(&mut self, number: usize) {
        let seconds = self.now().as_secs_f64();
        if let Some((_, line)) = self.timeline.faults.iter_mut().find(|it| it.0 == number) {
            *line += &format!(", ended at {seconds:.3} s");
            self.note(Location::Cluster, format!("fault {number} ends"));
        }
    }
}

impl Timeline {
    pub(crate) fn faults(&self) -> Vec<String> {
        self.faults.iter().map(|it| it.1.clone()).collect()
    }

    /// Returns the number of the first event at or after `at_ns`, or else of the last one.
    pub(crate) fn number_at(&self, at_ns: u64) -> u64 {
        let found = self.events.iter().find(|it| it.at_ns >= at_ns);
        found.or(self.events.last()).map_or(0, |it| it.number)
    }

    /// Returns the last events up to `number` that concern the cluster or `client`.
    pub(crate) fn recent(&self, number: u64, client: Option<Location>) -> Vec<String> {
        let is_shown = |it: &&Event| {
            let is_other =
                matches!(it.location, Location::Client(_)) && Some(it.location) != client;
            it.number <= number && !is_other
        };
        let line = |it: &Event| {
            let text: String = it.description.chars().take(DESCRIPTION_CHARS_MAX).collect();
            Details::event_line(it.number, it.at_ns, &it.location.to_string(), &text)
        };
        let shown = self.events.iter().rev().filter(is_shown);
        let mut lines: Vec<_> = shown.take(Details::RECENT_EVENTS).map(line).collect();
        lines.reverse();
        lines
    }
}
