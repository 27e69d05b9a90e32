//! The events that a person reads: faults, changes of leader and clients' calls. They form the
//! printed trace, and the last events of a failure report.

use std::fmt;

use quorate_sim_search::Details;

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
    pub(crate) noted_calls: usize,
    /// The description of each injected fault, by its number in the plan.
    pub(crate) faults: Vec<(usize, String)>,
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

impl Timeline {
    pub(crate) fn push(
        &mut self,
        number: u64,
        at_ns: u64,
        location: Location,
        description: String,
    ) {
        self.events.push(Event {
            number,
            at_ns,
            location,
            description,
        });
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
