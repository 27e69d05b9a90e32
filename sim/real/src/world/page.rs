//! A run of real processes as a record: what the page of a simulated run is drawn from.
//!
//! Messages and writes of members are not seen from outside. There are the clients' calls, what watchers heard, faults,
//! what members said of themselves, and the log.

use std::collections::BTreeMap;

use quorate_core::types::MemberId;
use quorate_sim::record::history::MemberState;
use quorate_sim::record::{self, Event, Place, Record, Told, words};
use quorate_sim::run::Failure;
use quorate_sim_clients::history::{Answer, Call, Outcome, Request};

use super::journal::{Note, Said, What};
use super::run::Ran;

/// A draft of an event; its place among the others is known when all are there.
struct Draft {
    at_ns: u64,
    place: Place,
    what: Drafted,
}

enum Drafted {
    Begins(usize),
    Ends(usize),
    Told(Told),
    Says(Said),
    Other(record::What),
}

impl Ran {
    /// Why it failed, if it did.
    pub fn failure(&self) -> Option<Failure> {
        self.violation.as_ref().map(|violation| Failure {
            checker: violation.property.to_owned(),
            message: violation.detail.clone(),
        })
    }

    /// The run as its page needs it.
    pub fn record(&self) -> Record {
        let ids = ids(&self.notes);
        let mut record = Record::default();
        record.members = ids.iter().map(|(name, id)| (*id, name.clone())).collect();
        let mut drafts: Vec<_> = self.notes.iter().map(|note| happened(note, &ids)).collect();
        for (place, call) in self.seen.calls.iter().enumerate() {
            let by = Place::Client(call.client as usize);
            record.operations.push(self.operation(call, by));
            for (at_ns, what) in [
                (call.invoked, Drafted::Begins(place)),
                (call.returned, Drafted::Ends(place)),
            ] {
                drafts.push(Draft {
                    at_ns,
                    place: by,
                    what,
                });
            }
        }
        for (watcher, watched) in self.seen.watches.iter().enumerate() {
            for (at_ns, response) in &watched.responses {
                let words::Told { text, keys } = words::watch(response);
                let revisions = response.events.iter().filter_map(|it| it.kv.as_ref());
                let mut revisions = revisions.map(|kv| kv.mod_revision);
                let first = revisions.next();
                let last = revisions.last().or(first);
                drafts.push(Draft {
                    at_ns: *at_ns,
                    place: Place::Watcher(watcher),
                    what: Drafted::Told(Told {
                        watcher,
                        revisions: first.zip(last),
                        text,
                        keys,
                    }),
                });
            }
        }
        // As in simulation, nothing comes after what shows that something is wrong.
        let blamed = self.judge.as_ref().and_then(|judge| judge.blamed);
        if let Some(call) = blamed.and_then(|place| self.seen.calls.get(place)) {
            drafts.retain(|draft| draft.at_ns <= call.returned);
        }
        drafts.sort_by_key(|draft| draft.at_ns);
        for draft in drafts {
            add(&mut record, draft);
        }
        self.add_log(&mut record);
        if let (Some(failure), Some(last)) = (self.failure(), record.events.last().cloned()) {
            record.events.push(Event {
                what: record::What::Breaks(failure.checker, failure.message),
                ..last
            });
        }
        record
    }

    fn operation(&self, call: &Call, by: Place) -> record::Operation {
        let words::Told { text, keys } = asked(&call.request);
        let answer = match &call.outcome {
            Outcome::Answered(answer) => Some(said(answer)),
            Outcome::NotSent => Some("not sent: no member is available".to_owned()),
            Outcome::Refused(words) => Some(format!("rejected: {words}")),
            Outcome::Unknown(_) => None,
        };
        let header = match &call.outcome {
            Outcome::Answered(answer) => answer.header(),
            _ => None,
        };
        let entry = self.judge.as_ref().and_then(|judge| {
            let index = judge.entries_of(&call.request).first()?;
            Some(words::entry(&judge.ledger.get(*index)?.entry).id)
        });
        record::Operation {
            by,
            member: MemberId(header.map_or(0, |header| header.member_id)),
            text,
            keys,
            ticket: entry,
            began: 0,
            asked: None,
            answered: None,
            ended: None,
            answer,
            said: None,
        }
    }

    /// The committed log, if it could be read.
    fn add_log(&self, record: &mut Record) {
        let Some(judge) = &self.judge else {
            return;
        };
        for index in 1..=judge.ledger.last() {
            let Some(committed) = judge.ledger.get(index) else {
                break;
            };
            let entry = &committed.entry;
            record
                .entries
                .insert((index, entry.term), words::entry(entry));
            record.revisions.entry(committed.revision).or_insert(index);
        }
        let model = judge.ledger.model();
        let mut changed = Vec::new();
        for (id, _) in &record.members {
            // A member has the keys of the revision that it speaks of.
            let states = record.histories.members.get(id);
            let states = states.into_iter().flat_map(|states| states.changes());
            let mut next = 1;
            for (moment, state) in states {
                let revision = state.map_or(0, |state| state.revision);
                let changes = model.changes_from(next).iter();
                for change in changes.take_while(|it| it.kv.mod_revision <= revision) {
                    let kv = (!change.deleted).then(|| change.kv.clone());
                    changed.push((moment, (*id, change.kv.key.to_vec()), kv));
                }
                next = next.max(revision + 1);
            }
        }
        for (moment, key, kv) in changed {
            record.histories.keys.note(moment, key, kv);
        }
    }
}

/// The ids of the members, by the names that they have here.
fn ids(notes: &[Note]) -> BTreeMap<String, MemberId> {
    let mut ids = BTreeMap::new();
    for (number, note) in (1..).zip(notes) {
        let Some(name) = &note.member else { continue };
        match note.what {
            What::Says(said) => ids.insert(name.clone(), MemberId(said.id)),
            // One that never said anything has a lane all the same.
            _ => Some(*ids.entry(name.clone()).or_insert(MemberId(number))),
        };
    }
    ids
}

fn happened(note: &Note, ids: &BTreeMap<String, MemberId>) -> Draft {
    let member = note.member.as_ref().and_then(|name| ids.get(name));
    let what = match note.what {
        What::Begins(number, kind) => Drafted::Other(record::What::FaultBegins(number, kind)),
        What::Ends(number) => Drafted::Other(record::What::FaultEnds(number)),
        What::Happens(what) => Drafted::Other(record::What::Happens(what, 0)),
        What::Says(said) => Drafted::Says(said),
    };
    Draft {
        at_ns: note.at_ns,
        place: member.map_or(Place::Everywhere, |id| Place::Member(*id)),
        what,
    }
}

fn add(record: &mut Record, draft: Draft) {
    let moment = record.events.len();
    let what = match draft.what {
        Drafted::Begins(operation) => {
            record.operations[operation].began = moment;
            record::What::Begins(operation)
        }
        Drafted::Ends(operation) => {
            record.operations[operation].ended = Some(moment);
            record::What::Ends(operation)
        }
        Drafted::Told(told) => record::What::Told(told),
        Drafted::Says(said) => {
            let position = said.position;
            let state = MemberState {
                term: position.term,
                leads: position.leads,
                leader: (said.leader != 0).then_some(MemberId(said.leader)),
                committed: position.committed,
                applied: position.applied,
                last: position.committed,
                revision: said.revision,
                ..MemberState::default()
            };
            let members = &mut record.histories.members;
            members.note(moment, MemberId(said.id), Some(state));
            record::What::Moves(position)
        }
        Drafted::Other(what) => what,
    };
    record.events.push(Event {
        number: moment as u64 + 1,
        at_ns: draft.at_ns,
        place: draft.place,
        what,
    });
}

fn asked(request: &Request) -> words::Told {
    let plain = |text: String| words::Told {
        text,
        keys: Vec::new(),
    };
    if let Some(proposal) = request.proposal() {
        return words::proposal(&proposal);
    }
    match request {
        Request::Range(range) => words::range(range),
        Request::KeepAlive(lease) => plain(format!("renew lease {lease}")),
        Request::Lock(lock) => plain(format!("lock with lease {}", lock.lease)),
        Request::Unlock(unlock) => plain(format!("unlock {}", words::short(&unlock.key))),
        other => plain(format!("{other:?}")),
    }
}

fn said(answer: &Answer) -> String {
    match answer {
        Answer::Range(range) => words::found(range),
        Answer::KeepAlive(0) => "lease not found".to_owned(),
        Answer::KeepAlive(ttl) => format!("renewed, TTL {ttl} s"),
        Answer::Lock(lock) => format!("locked with key {}", words::short(&lock.key)),
        Answer::Unlock(_) => "unlocked".to_owned(),
        other => match other.clone().response() {
            Some(response) => words::response(&response),
            None => String::new(),
        },
    }
}
