//! Converts the results of a run with real server processes into a `Record`. A `Record` is the list
//! of events from which the simulator renders its HTML report.
//!
//! Peer messages and disk writes cannot be observed from outside the servers. The `Record`
//! therefore contains only client calls, watch responses, faults, polled member status and the
//! committed Raft log.

use std::collections::BTreeMap;

use quorate_core::primitives::types::MemberId;
use quorate_sim::engine::run::Failure;
use quorate_sim::runtime::record::history::MemberState;
use quorate_sim::runtime::record::{self, Event, EventLocation, Record, WatchDelivery, summary};
use quorate_sim_clients::history::{Call, CallResponse, Outcome, Request};

use super::journal::{JournalEntry, JournalEvent, MemberStatus};
use super::run::RunResult;

/// An event that has no sequence number yet. Numbers are assigned after all events are sorted by
/// time.
struct PendingEvent {
    at_ns: u64,
    location: EventLocation,
    kind: PendingKind,
}

enum PendingKind {
    CallInvoked(usize),
    CallReturned(usize),
    WatchResponse(WatchDelivery),
    Status(MemberStatus),
    Other(record::EventKind),
}

impl RunResult {
    /// Returns the violated property or the missed bound, if the run failed.
    pub fn failure(&self) -> Option<Failure> {
        let violation = self.violation.clone().map(Failure::from);
        violation.or_else(|| self.missed_bound.clone())
    }

    /// Builds the event trace from which the HTML report is rendered.
    pub fn record(&self) -> Record {
        let member_ids = member_ids(&self.journal);
        let mut record = Record::default();
        record.members = member_ids
            .iter()
            .map(|(name, id)| (*id, name.clone()))
            .collect();
        let region =
            |(name, id): (&String, &MemberId)| Some((*id, self.regions.get(name)?.clone()));
        record.regions = member_ids.iter().filter_map(region).collect();
        record.timelines = self
            .availability
            .iter()
            .flat_map(|it| it.timelines())
            .collect();
        let mut pending_events: Vec<_> = self
            .journal
            .iter()
            .map(|entry| from_journal(entry, &member_ids))
            .collect();
        for (index, call) in self.client_history.calls.iter().enumerate() {
            let location = EventLocation::Client(call.client as usize);
            record.operations.push(self.operation(call, location));
            for (at_ns, event) in [
                (call.invoked, PendingKind::CallInvoked(index)),
                (call.returned, PendingKind::CallReturned(index)),
            ] {
                pending_events.push(PendingEvent {
                    at_ns,
                    location,
                    kind: event,
                });
            }
        }
        for (watcher, watch_history) in self.client_history.watches.iter().enumerate() {
            for (at_ns, response) in &watch_history.responses {
                let summary::Summary { text, keys } = summary::watch(response);
                let revisions = response.events.iter().filter_map(|it| it.kv.as_ref());
                let mut revisions = revisions.map(|kv| kv.mod_revision);
                let first = revisions.next();
                let last = revisions.last().or(first);
                pending_events.push(PendingEvent {
                    at_ns: *at_ns,
                    location: EventLocation::Watcher(watcher),
                    kind: PendingKind::WatchResponse(WatchDelivery {
                        watcher,
                        revisions: first.zip(last),
                        text,
                        keys,
                    }),
                });
            }
        }
        // If a client call violated a property, drop all later events, so that the HTML report ends
        // with that call, as it does for a simulated run.
        let failed_call = self.checker.as_ref().and_then(|checker| checker.blamed);
        if let Some(call) = failed_call.and_then(|index| self.client_history.calls.get(index)) {
            pending_events.retain(|pending| pending.at_ns <= call.returned);
        }
        pending_events.sort_by_key(|pending| pending.at_ns);
        for pending in pending_events {
            push_event(&mut record, pending);
        }
        self.add_log(&mut record);
        if let (Some(failure), Some(last)) = (self.failure(), record.events.last().cloned()) {
            record.events.push(Event {
                what: record::EventKind::Breaks(failure.checker, failure.message),
                ..last
            });
        }
        record
    }

    fn operation(&self, call: &Call, location: EventLocation) -> record::Operation {
        let summary::Summary { text, keys } = describe_request(&call.request);
        let response = match &call.outcome {
            Outcome::Answered(response) => Some(describe_response(response)),
            Outcome::NotSent => Some("not sent: no member is available".to_owned()),
            Outcome::Refused(message) => Some(format!("rejected: {message}")),
            Outcome::Unknown(_) => None,
        };
        let header = match &call.outcome {
            Outcome::Answered(response) => response.header(),
            _ => None,
        };
        let entry = self.checker.as_ref().and_then(|checker| {
            let index = checker.entries_of(&call.request).first()?;
            Some(summary::entry(&checker.ledger.get(*index)?.entry).id)
        });
        record::Operation {
            by: location,
            member: MemberId(header.map_or(0, |header| header.member_id)),
            text,
            keys,
            ticket: entry,
            began: 0,
            asked: None,
            answered: None,
            ended: None,
            answer: response,
            said: None,
        }
    }

    /// Adds the committed Raft log and each member's key history to `record`, if the WALs could be
    /// read.
    fn add_log(&self, record: &mut Record) {
        let Some(checker) = &self.checker else {
            return;
        };
        for index in 1..=checker.ledger.last() {
            let Some(committed) = checker.ledger.get(index) else {
                break;
            };
            let entry = &committed.entry;
            record
                .entries
                .insert((index, entry.term), summary::entry(entry));
            record.revisions.entry(committed.revision).or_insert(index);
        }
        let model = checker.ledger.model();
        let mut changed = Vec::new();
        for (id, _) in &record.members {
            // A real member's keys are not observed directly. Take them from the reference model
            // instead, at each revision that the member reported in its status.
            let states = record.histories.members.get(id);
            let states = states.into_iter().flat_map(|states| states.changes());
            let mut next = 1;
            for (event_index, state) in states {
                let revision = state.map_or(0, |state| state.revision);
                let changes = model.changes_from(next).iter();
                for change in changes.take_while(|it| it.kv.mod_revision <= revision) {
                    let kv = (!change.deleted).then(|| change.kv.clone());
                    changed.push((event_index, (*id, change.kv.key.to_vec()), kv));
                }
                next = next.max(revision + 1);
            }
        }
        for (event_index, key, kv) in changed {
            record.histories.keys.set(event_index, key, kv);
        }
    }
}

/// Maps each member name that occurs in `entries` to the member's ID.
fn member_ids(entries: &[JournalEntry]) -> BTreeMap<String, MemberId> {
    let mut member_ids = BTreeMap::new();
    for (number, entry) in (1..).zip(entries) {
        let Some(name) = &entry.member else { continue };
        match entry.event {
            JournalEvent::Status(status) => member_ids.insert(name.clone(), MemberId(status.id)),
            // A member that never reported its status gets a placeholder ID, so that the HTML
            // report can still show its events.
            _ => Some(*member_ids.entry(name.clone()).or_insert(MemberId(number))),
        };
    }
    member_ids
}

fn from_journal(entry: &JournalEntry, member_ids: &BTreeMap<String, MemberId>) -> PendingEvent {
    let member = entry.member.as_ref().and_then(|name| member_ids.get(name));
    let event = match entry.event {
        JournalEvent::FaultStarted(number, kind) => {
            PendingKind::Other(record::EventKind::FaultBegins(number, kind))
        }
        JournalEvent::FaultEnded(number) => {
            PendingKind::Other(record::EventKind::FaultEnds(number))
        }
        JournalEvent::Lifecycle(note) => PendingKind::Other(note.recorded(0)),
        JournalEvent::Status(status) => PendingKind::Status(status),
    };
    PendingEvent {
        at_ns: entry.at_ns,
        location: member.map_or(EventLocation::Everywhere, |id| EventLocation::Member(*id)),
        kind: event,
    }
}

fn push_event(record: &mut Record, pending: PendingEvent) {
    let event_index = record.events.len();
    let event = match pending.kind {
        PendingKind::CallInvoked(operation) => {
            record.operations[operation].began = event_index;
            record::EventKind::Begins(operation)
        }
        PendingKind::CallReturned(operation) => {
            record.operations[operation].ended = Some(event_index);
            record::EventKind::Ends(operation)
        }
        PendingKind::WatchResponse(delivery) => record::EventKind::Told(delivery),
        PendingKind::Status(status) => {
            let position = status.position;
            let state = MemberState {
                term: position.term,
                leads: position.leads,
                leader: (status.leader != 0).then_some(MemberId(status.leader)),
                committed: position.committed,
                applied: position.applied,
                last: position.committed,
                revision: status.revision,
                ..MemberState::default()
            };
            let members = &mut record.histories.members;
            members.set(event_index, MemberId(status.id), Some(state));
            record::EventKind::Moves(position)
        }
        PendingKind::Other(event) => event,
    };
    record.events.push(Event {
        number: event_index as u64 + 1,
        at_ns: pending.at_ns,
        place: pending.location,
        what: event,
    });
}

fn describe_request(request: &Request) -> summary::Summary {
    let plain = |text: String| summary::Summary {
        text,
        keys: Vec::new(),
    };
    if let Some(proposal) = request.proposal() {
        return summary::proposal(&proposal);
    }
    match request {
        Request::Range(range) => summary::range(range),
        Request::KeepAlive(lease) => plain(format!("renew lease {lease}")),
        Request::Lock(lock) => plain(format!("lock with lease {}", lock.lease)),
        Request::Unlock(unlock) => plain(format!("unlock {}", summary::truncate(&unlock.key))),
        other => plain(format!("{other:?}")),
    }
}

fn describe_response(call_response: &CallResponse) -> String {
    match call_response {
        CallResponse::Range(range) => summary::range_response(range),
        CallResponse::KeepAlive(0) => "lease not found".to_owned(),
        CallResponse::KeepAlive(ttl) => format!("renewed, TTL {ttl} s"),
        CallResponse::Lock(lock) => format!("locked with key {}", summary::truncate(&lock.key)),
        CallResponse::Unlock(_) => "unlocked".to_owned(),
        other => match other.clone().into_applied_response() {
            Some(response) => summary::response(&response),
            None => String::new(),
        },
    }
}
