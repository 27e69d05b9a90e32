//! The structured record of a run: what happened, in types, to be looked at afterwards.
//!
//! A run is recorded when it is made through [`record`], and only then: any other run costs a comparison for each of its
//! events. Recording draws nothing and decides nothing, so the trace of the run is the same. The record lies outside of the
//! run, so that it holds what led to a panic, too.
//!
//! Everything is in the order in which it happened. A [`Moment`] is a place in [`Record::events`]; the `number` of an event
//! is that of the readable trace, so that both can be read side by side.
//!
//! ```text
//!   operation ─► asked at a member ─► entry (index, term) ─► messages ─► writes ─► positions ─► answered ─► heard
//!       └── ticket ──────────────────── request id ┘
//! ```

mod capture;
mod describe;
pub mod history;
mod notes;
pub mod path;
mod simplify;
pub mod summary;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;

use quorate_core::types::MemberId;
use quorate_proto::raftpb::MessageType;

pub use crate::compat::record::*;
use crate::history::History;
use history::Histories;
use summary::KeyRange;

thread_local! {
    /// The record of the run that is made on this thread.
    static RECORD: RefCell<Option<Record>> = const { RefCell::new(None) };
}

/// A place in [`Record::events`].
pub type EventIndex = usize;

/// A run, as it happened.
#[derive(Clone, Debug, Default)]
pub struct Record {
    /// The members, as they came, with the names that people call them by.
    pub members: Vec<(MemberId, String)>,
    /// Everything that happened.
    pub events: Vec<Event>,
    /// The messages between members.
    pub messages: Vec<Message>,
    /// The entry that made each revision of the store.
    pub revisions: BTreeMap<i64, u64>,
    /// The entries of all logs, by index and term.
    pub entries: BTreeMap<(u64, u64), Entry>,
    /// What clients asked for.
    pub operations: Vec<Operation>,
    /// What members, keys, leases and watchers were when.
    pub histories: Histories,
    /// A message that takes longer than this is late.
    pub late_ns: u64,
    /// What clients of registers saw, for judges that know nothing of the run.
    pub registers: History,
    /// The draws of the run, if its decisions were logged (by `decisions::record`).
    pub draws: Vec<RandomChoice>,
    /// The lines of the readable trace: line `n` is that of event number `n + 1`.
    lines: Vec<Box<str>>,
    /// Where things that are named from outside are found.
    message_indexes: BTreeMap<(MemberId, MemberId, u64), usize>,
    operation_indexes: BTreeMap<(EventLocation, u64), usize>,
    ticket_operations: BTreeMap<u64, usize>,
}

/// Something that happened.
#[derive(Clone, Debug)]
pub struct Event {
    /// The number of the readable trace's event that it belongs to.
    pub number: u64,
    /// When.
    pub at_ns: u64,
    /// Where.
    pub place: EventLocation,
    /// What.
    pub what: EventKind,
}

/// Something that was left to chance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RandomChoice {
    /// The last event before it.
    pub after: EventIndex,
    /// What for, as a number (`random::Purpose`).
    pub purpose: u64,
    /// The member or client that it is for.
    pub node: u64,
    /// Its place among the draws of its stream, from 1.
    pub counter: u64,
    /// What it came to.
    pub value: u64,
}

/// Where something happens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EventLocation {
    /// At a member.
    Member(MemberId),
    /// At a client that reads and writes.
    Client(usize),
    /// At a client that watches.
    Watcher(usize),
    /// At the client that looks in the end whether everything works.
    Judge,
    /// At the operator that looks after space and alarms.
    Operator,
    /// Everywhere.
    Everywhere,
}

/// What happens.
#[derive(Clone, Debug, PartialEq)]
pub enum EventKind {
    /// A message leaves.
    Sends(usize),
    /// A message arrives, or would have if its member had been up.
    Hears(usize),
    /// The member wants something written.
    Wants(Write),
    /// It is told that everything up to this write is on the disk.
    Written(u64),
    /// Its term, its commit index, its applied index or its role has changed.
    Moves(Position),
    /// A client begins an operation.
    Begins(usize),
    /// It reaches a member.
    Asked(usize),
    /// The member answers.
    Answers(usize),
    /// The client hears the answer, or gives up.
    Ends(usize),
    /// A watcher is told something.
    Told(WatchDelivery),
    /// A fault of the plan, by its place there, begins.
    FaultBegins(usize, &'static str),
    /// It is over.
    FaultEnds(usize),
    /// A property does not hold: which, and what was seen.
    Breaks(String, String),
    /// Something else, in the words of the readable trace, with the number that goes with it.
    Happens(&'static str, u64),
    /// A remark of the program under test.
    Remarks(String),
}

/// What a member wants written at once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// Its number at this member.
    pub number: u64,
    /// The entries.
    pub entries: Entries,
    /// (term, vote, commit), if they are written.
    pub hard_state: Option<(u64, u64, u64)>,
    /// Whether it must be synced.
    pub must_sync: bool,
}

/// Which entries: (first index, last index, term), for each term.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entries(Vec<(u64, u64, u64)>);

/// Where a member is in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The current term.
    pub term: u64,
    /// The commit index.
    pub committed: u64,
    /// The applied index.
    pub applied: u64,
    /// Whether it leads.
    pub leads: bool,
}

/// What a watcher is told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchDelivery {
    /// The watcher.
    pub watcher: usize,
    /// The first revision and the last one, if there are events.
    pub revisions: Option<(i64, i64)>,
    /// In short.
    pub text: String,
    /// The keys.
    pub keys: Vec<KeyRange>,
}

/// A message between members.
#[derive(Clone, Debug)]
pub struct Message {
    /// The member that sends it.
    pub from: MemberId,
    /// The member that it is for.
    pub to: MemberId,
    /// Its kind.
    pub kind: MessageType,
    /// The term.
    pub term: u64,
    /// The index that it speaks of.
    pub index: u64,
    /// The term of that index.
    pub log_term: u64,
    /// The commit index.
    pub commit: u64,
    /// The entries.
    pub entries: Entries,
    /// Whether it refuses.
    pub rejects: bool,
    /// When it was sent.
    pub sent: EventIndex,
    /// When it arrived; several times if it was repeated.
    pub arrived: Vec<EventIndex>,
    /// Why it was lost, if it was.
    pub lost: Option<&'static str>,
}

/// What became of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeliveryStatus {
    /// The run was over first.
    UnderWay,
    /// It arrived once.
    Delivered,
    /// It arrived once, and took longer than the network of the run would have it by itself.
    Late,
    /// It arrived several times.
    Repeated,
    /// It never arrived.
    Lost,
}

/// An entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The id of the request that it holds; 0 if it holds none.
    pub id: u64,
    /// What it does, in short.
    pub text: String,
    /// The keys that it speaks of.
    pub keys: Vec<KeyRange>,
}

/// What a client asked for, from call to answer.
#[derive(Clone, Debug)]
pub struct Operation {
    /// The client that asked.
    pub by: EventLocation,
    /// Which member.
    pub member: MemberId,
    /// What, in short.
    pub text: String,
    /// The keys that it speaks of.
    pub keys: Vec<KeyRange>,
    /// The id under which it stands in the log, once it has one.
    pub ticket: Option<u64>,
    /// When it began.
    pub began: EventIndex,
    /// When it reached the member.
    pub asked: Option<EventIndex>,
    /// When the member answered.
    pub answered: Option<EventIndex>,
    /// When the client heard of it or gave up.
    pub ended: Option<EventIndex>,
    /// What the client heard; nothing if it does not know what became of it.
    pub answer: Option<String>,
    /// What the member said, which the client need not have heard.
    pub said: Option<String>,
}

/// Does something that makes a run on this thread, and records that run.
pub fn record<T>(run: impl FnOnce() -> T) -> (T, Record) {
    let before = RECORD.replace(Some(Record::default()));
    let result = run();
    let record = RECORD
        .replace(before)
        .expect("the record that was put there");
    (result, record)
}

/// From now on what happens on this thread is recorded, until [`end`].
pub(crate) fn begin() {
    RECORD.set(Some(Record::default()));
}

/// What was recorded.
pub(crate) fn end() -> Record {
    RECORD.take().unwrap_or_default()
}

/// Whether the run that begins now is recorded.
pub(crate) fn is_enabled() -> bool {
    RECORD.with_borrow(Option::is_some)
}

/// Adds to the record, if there is one.
pub(crate) fn add(add: impl FnOnce(&mut Record)) {
    RECORD.with_borrow_mut(|record| {
        if let Some(record) = record {
            add(record);
        }
    });
}

impl Entries {
    pub(crate) fn from_entries(entries: &[quorate_proto::raftpb::Entry]) -> Self {
        let mut runs: Vec<(u64, u64, u64)> = Vec::new();
        for entry in entries {
            match runs.last_mut() {
                Some((_, last, term)) if *term == entry.term => *last = entry.index,
                _ => runs.push((entry.index, entry.index, entry.term)),
            }
        }
        Self(runs)
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether an entry is among them.
    pub fn contains(&self, index: u64, term: u64) -> bool {
        let mut runs = self.0.iter();
        runs.any(|&(first, last, run_term)| run_term == term && (first..=last).contains(&index))
    }

    /// The term of the entry with this index, if it is among them.
    pub fn term(&self, index: u64) -> Option<u64> {
        let mut runs = self.0.iter();
        let run = runs.find(|(first, last, _)| (*first..=*last).contains(&index));
        run.map(|(.., term)| *term)
    }

    /// (first index, last index, term), for each term.
    pub fn runs(&self) -> &[(u64, u64, u64)] {
        &self.0
    }
}

impl fmt::Display for Entries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, (first, last, term)) in self.0.iter().enumerate() {
            let separator = if position > 0 { ", " } else { "" };
            match first == last {
                true => write!(f, "{separator}entry {first} of term {term}")?,
                false => write!(f, "{separator}entries {first} to {last} of term {term}")?,
            }
        }
        Ok(())
    }
}

impl Record {
    /// The line of the readable trace with this number.
    pub fn line(&self, number: u64) -> Option<&str> {
        let position = usize::try_from(number.checked_sub(1)?).ok()?;
        self.lines.get(position).map(|line| &**line)
    }

    /// What people call a member.
    pub fn name(&self, member: MemberId) -> String {
        let known = self.members.iter().find(|(id, _)| *id == member);
        known.map_or_else(|| format!("{:x}", member.0), |(_, name)| name.clone())
    }

    /// What people call a place.
    pub fn location_name(&self, location: EventLocation) -> String {
        match location {
            EventLocation::Member(member) => self.name(member),
            EventLocation::Client(number) => format!("client {number}"),
            EventLocation::Watcher(number) => format!("watcher {number}"),
            EventLocation::Judge => "checker".to_owned(),
            EventLocation::Operator => "operator".to_owned(),
            EventLocation::Everywhere => "all".to_owned(),
        }
    }

    /// What became of a message.
    pub fn delivery_status(&self, message: &Message) -> DeliveryStatus {
        let Some(&arrived) = message.arrived.first() else {
            return match message.lost {
                Some(_) => DeliveryStatus::Lost,
                None => DeliveryStatus::UnderWay,
            };
        };
        if message.arrived.len() > 1 {
            return DeliveryStatus::Repeated;
        }
        let latency_ns = self.events[arrived].at_ns - self.events[message.sent].at_ns;
        match latency_ns > self.late_ns {
            true => DeliveryStatus::Late,
            false => DeliveryStatus::Delivered,
        }
    }

    /// The operation whose request has this id.
    pub fn by_ticket(&self, ticket: u64) -> Option<usize> {
        self.ticket_operations.get(&ticket).copied()
    }

    /// The operation that an event belongs to.
    pub fn operation_at(&self, event_index: EventIndex) -> Option<usize> {
        match self.events.get(event_index)?.what {
            EventKind::Begins(it)
            | EventKind::Asked(it)
            | EventKind::Answers(it)
            | EventKind::Ends(it) => Some(it),
            _ => None,
        }
    }

    /// The last event that has happened at a time.
    pub fn at_time(&self, at_ns: u64) -> EventIndex {
        let after = self.events.partition_point(|event| event.at_ns <= at_ns);
        after.saturating_sub(1)
    }

    /// The first event with a number of the readable trace, or the one after it.
    pub fn at_number(&self, number: u64) -> EventIndex {
        let before = self.events.partition_point(|event| event.number < number);
        before.min(self.events.len().saturating_sub(1))
    }

    /// The run fails at this moment: the property, and what was seen.
    pub(crate) fn fail(&mut self, property: &str, evidence: &str) {
        if let Some(last) = self.events.last().cloned() {
            let kind = EventKind::Breaks(property.to_owned(), evidence.to_owned());
            self.events.push(Event { what: kind, ..last });
        }
    }

    /// One more member is known, which need not have been one in the beginning.
    pub(crate) fn add_member(&mut self, member: MemberId, name: impl FnOnce() -> String) {
        if !self.members.iter().any(|(id, _)| *id == member) {
            self.members.push((member, name()));
        }
    }

    /// A line of the readable trace.
    pub(crate) fn add_line(&mut self, line: &str) {
        self.lines.push(line.into());
    }

    /// Something happened.
    pub(crate) fn push(&mut self, event: Event) -> EventIndex {
        self.events.push(event);
        self.events.len() - 1
    }

    /// A message leaves, as the event that comes next; `number` is its number on its link.
    pub(crate) fn add_message(&mut self, number: u64, message: Message) -> usize {
        let position = self.messages.len();
        self.message_indexes
            .insert((message.from, message.to, number), position);
        self.messages.push(message);
        position
    }

    /// A message arrives, or is lost now.
    pub(crate) fn record_arrival(
        &mut self,
        link: (MemberId, MemberId, u64),
        event: Event,
        lost: Option<&'static str>,
    ) {
        let Some(&position) = self.message_indexes.get(&link) else {
            return;
        };
        let event_index = self.push(Event {
            what: EventKind::Hears(position),
            ..event
        });
        match lost {
            None => self.messages[position].arrived.push(event_index),
            Some(reason) => self.messages[position].lost = Some(reason),
        }
    }

    /// An operation begins.
    pub(crate) fn begin_operation(
        &mut self,
        number: u64,
        event: Event,
        operation: Operation,
    ) -> usize {
        let position = self.operations.len();
        self.operation_indexes
            .insert((operation.by, number), position);
        let began = self.push(Event {
            what: EventKind::Begins(position),
            ..event
        });
        self.operations.push(Operation { began, ..operation });
        position
    }

    /// The operation with this number in the simulator.
    pub(crate) fn operation(&self, client: EventLocation, number: u64) -> Option<usize> {
        self.operation_indexes.get(&(client, number)).copied()
    }

    /// An operation stands in the log under this id.
    pub(crate) fn set_ticket(&mut self, client: EventLocation, number: u64, ticket: u64) {
        if let Some(position) = self.operation(client, number) {
            self.operations[position].ticket = Some(ticket);
            self.ticket_operations.insert(ticket, position);
        }
    }

    /// The last event so far.
    pub(crate) fn now(&self) -> EventIndex {
        self.events.len().saturating_sub(1)
    }
}
