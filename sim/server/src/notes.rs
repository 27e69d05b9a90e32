//! Describes faults and clients' calls, for the trace and the timeline.

use quorate_sim::runtime::record::summary;
use quorate_sim_clients::history::{Call, Outcome, Request};

use crate::timeline::Location;
use crate::world::World;

/// The kind of these events in the trace.
const NOTED: u64 = 6;

impl World {
    /// Adds an event to the trace and to the timeline.
    pub(crate) fn note(&mut self, location: Location, description: String) {
        let (at_ns, line) = (self.now_ns(), format!("{location:<10} {description}"));
        self.trace.event(at_ns, &[NOTED], line.as_bytes(), || &line);
        self.timeline
            .push(self.trace.events(), at_ns, location, description);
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
