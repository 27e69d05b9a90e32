//! What a cluster tells the record of a run, where there is one.

use std::collections::BTreeMap;
use std::thread;

use quorate_core::boundary::{self, Request};
use quorate_core::types::MemberId;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::raftpb::Message;

use super::report::{Report, alone, command};
use super::{Answer, Ask, Cluster, Error, Outcome, State, asked, trial};
use crate::record::history::MemberState;
use crate::record::words::{self, Span};
use crate::record::{self, Event, Operation, Place, Position, Record, What};
use crate::run::{ASSERTED, catch_panics, heard, listen};

/// How many times the longest delay a message may take before it is late: only a pause does that.
const DELAYS_MAX: u32 = 2;

/// What telling needs to remember.
#[derive(Debug, Default)]
pub(super) struct Told {
    is_on: bool,
    /// Whether there is a record because of this cluster, which no check made.
    is_alone: bool,
    /// Events so far.
    pub(super) events: u64,
    /// The client of each call.
    askers: BTreeMap<u64, usize>,
    watches: usize,
    members: BTreeMap<usize, Known>,
}

/// What a member has said of its log.
#[derive(Debug, Default)]
struct Known {
    position: Position,
    state: MemberState,
    /// The last entry after each write that is not on the disk.
    writes: Vec<(u64, u64)>,
}

impl Told {
    /// For a cluster with this seed.
    pub(super) fn new(seed: u64) -> Self {
        let is_alone = !trial::is_on() && asked::wants_page(seed);
        if is_alone {
            catch_panics();
            listen(false);
            record::begin();
        }
        Self {
            is_on: record::is_on(),
            is_alone,
            ..Self::default()
        }
    }
}

/// A test that panics says which cluster it had, and how to see more of it.
impl Drop for Cluster {
    fn drop(&mut self) {
        let Ok(state) = self.state.try_borrow() else {
            return;
        };
        let record = state.told.is_alone.then(|| (heard(), record::end()));
        if !thread::panicking() || trial::is_on() {
            return;
        }
        let (seed, events, now_ns) = (state.seed, state.told.events, state.now_ns);
        match record {
            Some((said, mut record)) => {
                record.fail(ASSERTED, &said);
                let failing = alone(seed, events, now_ns, said);
                let report = Report {
                    name: None,
                    first: &failing,
                    small: &failing,
                    record: &record,
                };
                eprintln!("\n{}", report.text());
                match report.leave() {
                    Ok(page) => eprintln!("HTML report: {}", page.display()),
                    Err(error) => eprintln!("cannot write the HTML report: {error}"),
                }
                eprintln!("To reproduce, run:");
            }
            None => eprintln!(
                "\nThe simulated cluster used seed {seed}. To minimize failures automatically, wrap the test \
                 in `quorate_sim::embedded::check`.\nTo reproduce this run and write an HTML report, run:"
            ),
        }
        eprintln!("{}", command(None, &seed.into()));
    }
}

impl State {
    /// Something happens.
    pub(super) fn tell(&self, place: Place, what: impl FnOnce() -> What) {
        if self.told.is_on {
            let event = self.happening(place, what());
            record::add(|record| _ = record.push(event));
        }
    }

    /// Something happens at a member.
    pub(super) fn tell_of(&self, member: usize, what: &'static str, detail: u64) {
        let place = Place::Member(self.members[member].id);
        self.tell(place, || What::Happens(what, detail));
    }

    fn happening(&self, place: Place, what: What) -> Event {
        Event {
            number: self.told.events,
            at_ns: self.now_ns,
            place,
            what,
        }
    }

    /// The record is that of the last cluster that begins.
    pub(super) fn tell_beginning(&self) {
        if !self.told.is_on {
            return;
        }
        let members = self.members.iter().zip(1..);
        let members = members.map(|(member, number)| (member.id, format!("m{number}")));
        let late_ns = (self.options.delay.1 * DELAYS_MAX).as_nanos() as u64;
        record::add(|record| {
            *record = Record::default();
            record.members = members.collect();
            record.late_ns = late_ns;
        });
    }

    /// There is one more machine.
    pub(super) fn tell_machine(&self, place: usize) {
        if self.told.is_on {
            let id = self.members[place].id;
            record::add(|record| record.meet(id, || format!("m{}", place + 1)));
        }
    }

    /// A process has ended.
    pub(super) fn tell_end(&mut self, place: usize, lost_power: bool) {
        if !self.told.is_on {
            return;
        }
        let how = if lost_power { "loses power" } else { "crashes" };
        self.tell_of(place, how, 0);
        self.told.members.remove(&place);
        let id = self.members[place].id;
        record::add(|record| record.histories.members.note(record.now(), id, None));
    }

    /// A message leaves, with this number.
    pub(super) fn tell_sent(
        &self,
        (from, to, number): (usize, MemberId, u64),
        message: &Message,
        is_cut: bool,
    ) {
        if self.told.is_on {
            let from = self.members[from].id;
            let event = self.happening(Place::Member(from), What::Sends(0));
            let lost = is_cut.then_some("dropped by a partition");
            record::add(|record| record.note_sent((from, to, number), message, event, lost));
        }
    }

    /// A message arrives, or would have.
    pub(super) fn tell_arrival(&self, (from, to, number): (usize, usize, u64), is_cut: bool) {
        if self.told.is_on {
            let (from, to_id) = (self.members[from].id, self.members[to].id);
            let event = self.happening(Place::Member(to_id), What::Hears(0));
            let is_there = self.members[to].is_up();
            let lost = is_cut.then_some("dropped by a partition");
            let lost = lost.or_else(|| (!is_there).then_some("the receiver is down"));
            record::add(|record| record.arrive((from, to_id, number), event, lost));
        }
    }

    /// A member wants something written.
    pub(super) fn tell_write(&mut self, place: usize, write: &boundary::Write) {
        if !self.told.is_on {
            return;
        }
        let known = self.told.members.entry(place).or_default();
        if let Some(hard_state) = write.hard_state {
            known.state.vote = Some(MemberId(hard_state.vote)).filter(|it| it.0 != 0);
        }
        let installed = write.install.as_ref().map(|install| install.index().0);
        let last = write.entries.last().map(|entry| entry.index).or(installed);
        known.state.last = last.unwrap_or(known.state.last);
        known.writes.push((write.number.0, known.state.last));
        let event = self.happening(Place::Member(self.members[place].id), What::Written(0));
        record::add(|record| record.note_write(write, event));
    }

    /// A member is told that everything up to a write is on its disk.
    pub(super) fn tell_written(&mut self, place: usize, number: u64) {
        if !self.told.is_on {
            return;
        }
        let known = self.told.members.entry(place).or_default();
        while let Some((_, last)) = known.writes.first().filter(|(it, _)| *it <= number) {
            known.state.durable = *last;
            known.writes.remove(0);
        }
        let id = self.members[place].id;
        self.tell(Place::Member(id), || What::Written(number));
    }

    /// A member has written its checkpoint.
    pub(super) fn tell_checkpoint(&mut self, place: usize, index: u64) {
        if self.told.is_on {
            self.tell_of(place, "writes a checkpoint", index);
            let known = self.told.members.entry(place).or_default();
            known.state.image = index;
            known.state.checkpoints += 1;
        }
    }

    /// A member has taken a turn.
    pub(super) fn tell_turn(&mut self, place: usize) {
        if !self.told.is_on {
            return;
        }
        let member = &self.members[place];
        let (id, known) = (member.id, self.told.members.entry(place).or_default());
        let Some(process) = &member.process else {
            return;
        };
        let (status, view) = (process.node.status(), process.node.view());
        let position = Position {
            term: status.term.0,
            committed: status.committed.0,
            applied: status.applied.0,
            leads: process.node.is_leader(),
        };
        let before = std::mem::replace(&mut known.position, position);
        // What was recovered is on the disk.
        let last = known.state.last.max(status.committed.0);
        known.state = MemberState {
            term: position.term,
            leads: position.leads,
            is_learner: status.is_learner,
            leader: status.leader,
            committed: position.committed,
            applied: position.applied,
            last,
            revision: view.revision().0,
            compacted: view.compact_revision().0,
            voters: process.node.conf_state().voters.len() as u64,
            ..known.state.clone()
        };
        let state = known.state.clone();
        if position != before {
            self.tell(Place::Member(id), || What::Moves(position));
        }
        record::add(|record| {
            if position.applied != before.applied {
                record.note_content(id, &process.node);
            }
            record.histories.members.note(record.now(), id, Some(state));
        });
    }

    /// A client asks something of a member.
    pub(super) fn tell_begin(&mut self, client: usize, slot: u64, member: usize, ask: &Ask) {
        if !self.told.is_on {
            return;
        }
        if let Some(task) = self.tasks.iter().find(|task| task.is_polled.get()) {
            task.client.set(Some(client));
        }
        self.told.askers.insert(slot, client);
        let by = Place::Client(client);
        let event = self.happening(by, What::Begins(0));
        let operation = Operation::new(by, self.members[member].id, in_words(ask));
        record::add(|record| _ = record.begin(slot, event, operation));
    }

    /// The operation that a call is, with what happens to it.
    fn tell_call(&self, slot: u64, tell: impl FnOnce(&mut Record, usize, Place)) {
        let Some(client) = self.told.askers.get(&slot) else {
            return;
        };
        let by = Place::Client(*client);
        record::add(|record| {
            if let Some(operation) = record.operation(by, slot) {
                tell(record, operation, by);
            }
        });
    }

    /// A call reaches a member, which gives it an id.
    pub(super) fn tell_asked(&self, place: usize, slot: u64, ticket: u64) {
        self.tell_call(slot, |record, operation, by| {
            let member = Place::Member(self.members[place].id);
            let asked = record.push(self.happening(member, What::Asked(operation)));
            record.operations[operation].asked = Some(asked);
            record.name_operation(by, slot, ticket);
        });
    }

    /// A member answers.
    pub(super) fn tell_answer(&self, place: usize, slot: u64, answer: &Answer) {
        self.tell_call(slot, |record, operation, _| {
            let member = Place::Member(self.members[place].id);
            let answered = record.push(self.happening(member, What::Answers(operation)));
            record.operations[operation].answered = Some(answered);
            record.operations[operation].said = said(answer);
        });
    }

    /// A client hears an answer, or gives up.
    pub(super) fn tell_heard(&self, slot: u64, answer: &Answer) {
        self.tell_call(slot, |record, operation, by| {
            let ended = record.push(self.happening(by, What::Ends(operation)));
            record.operations[operation].ended = Some(ended);
            record.operations[operation].answer = said(answer);
        });
    }

    /// The number of a new watch.
    pub(super) fn number_watch(&mut self) -> usize {
        self.told.watches += 1;
        self.told.watches
    }

    /// A watch is told something.
    pub(super) fn tell_watch(&self, watcher: usize, response: &pb::WatchResponse) {
        self.tell(Place::Watcher(watcher), || {
            What::Told(record::Told::new(watcher, response))
        });
    }
}

fn in_words(ask: &Ask) -> words::Told {
    let text = match ask {
        Ask::Propose(request) => return words::proposal(request),
        Ask::Read(range) => return words::range(range),
        Ask::Other(Request::LeaseRenew(lease)) => format!("renew lease {}", lease.0),
        Ask::Other(Request::ChangeMembers(_)) => "change membership".to_owned(),
        Ask::Other(_) => "other request".to_owned(),
    };
    let keys: Vec<Span> = Vec::new();
    words::Told { text, keys }
}

/// Nothing if it is not known what became of it.
fn said(answer: &Answer) -> Option<String> {
    match answer {
        Ok(Outcome::Response(response)) => Some(words::response(response)),
        Ok(Outcome::Range(response)) => Some(words::found(response)),
        Ok(Outcome::Woken) | Err(Error::Unknown) => None,
        Err(error) => Some(error.to_string()),
    }
}
