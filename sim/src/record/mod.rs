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

mod gather;
pub mod history;
mod notes;
pub mod path;
mod plain;
mod tell;
pub mod words;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;

use quorate_core::types::MemberId;
use quorate_proto::raftpb::MessageType;

use crate::history::History;
use history::Histories;
use words::Span;

thread_local! {
    /// The record of the run that is made on this thread.
    static RECORD: RefCell<Option<Record>> = const { RefCell::new(None) };
}

/// A place in [`Record::events`].
pub type Moment = usize;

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
    pub draws: Vec<Draw>,
    /// The lines of the readable trace: line `n` is that of event number `n + 1`.
    lines: Vec<Box<str>>,
    /// Where things that are named from outside are found.
    under_way: BTreeMap<(MemberId, MemberId, u64), usize>,
    open: BTreeMap<(Place, u64), usize>,
    tickets: BTreeMap<u64, usize>,
}

/// Something that happened.
#[derive(Clone, Debug)]
pub struct Event {
    /// The number of the readable trace's event that it belongs to.
    pub number: u64,
    /// When.
    pub at_ns: u64,
    /// Where.
    pub place: Place,
    /// What.
    pub what: What,
}

/// Something that was left to chance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Draw {
    /// The last event before it.
    pub after: Moment,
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
pub enum Place {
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
pub enum What {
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
    Told(Told),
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
pub struct Told {
    /// The watcher.
    pub watcher: usize,
    /// The first revision and the last one, if there are events.
    pub revisions: Option<(i64, i64)>,
    /// In short.
    pub text: String,
    /// The keys.
    pub keys: Vec<Span>,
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
    pub sent: Moment,
    /// When it arrived; several times if it was repeated.
    pub arrived: Vec<Moment>,
    /// Why it was lost, if it was.
    pub lost: Option<&'static str>,
}

/// What became of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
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
    pub keys: Vec<Span>,
}

/// What a client asked for, from call to answer.
#[derive(Clone, Debug)]
pub struct Operation {
    /// The client that asked.
    pub by: Place,
    /// Which member.
    pub member: MemberId,
    /// What, in short.
    pub text: String,
    /// The keys that it speaks of.
    pub keys: Vec<Span>,
    /// The id under which it stands in the log, once it has one.
    pub ticket: Option<u64>,
    /// When it began.
    pub began: Moment,
    /// When it reached the member.
    pub asked: Option<Moment>,
    /// When the member answered.
    pub answered: Option<Moment>,
    /// When the client heard of it or gave up.
    pub ended: Option<Moment>,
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
pub(crate) fn is_on() -> bool {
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
    pub(crate) fn of(entries: &[quorate_proto::raftpb::Entry]) -> Self {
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
    pub fn hold(&self, index: u64, term: u64) -> bool {
        let mut runs = self.0.iter();
        runs.any(|&(first, last, of)| of == term && (first..=last).contains(&index))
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
        for (place, (first, last, term)) in self.0.iter().enumerate() {
            let and = if place > 0 { ", " } else { "" };
            match first == last {
                true => write!(f, "{and}entry {first} of term {term}")?,
                false => write!(f, "{and}entries {first} to {last} of term {term}")?,
            }
        }
        Ok(())
    }
}

impl Record {
    /// The line of the readable trace with this number.
    pub fn line(&self, number: u64) -> Option<&str> {
        let place = usize::try_from(number.checked_sub(1)?).ok()?;
        self.lines.get(place).map(|line| &**line)
    }

    /// What people call a member.
    pub fn name(&self, member: MemberId) -> String {
        let known = self.members.iter().find(|(id, _)| *id == member);
        known.map_or_else(|| format!("{:x}", member.0), |(_, name)| name.clone())
    }

    /// What people call a place.
    pub fn place(&self, place: Place) -> String {
        match place {
            Place::Member(member) => self.name(member),
            Place::Client(number) => format!("client {number}"),
            Place::Watcher(number) => format!("watcher {number}"),
            Place::Judge => "checker".to_owned(),
            Place::Operator => "operator".to_owned(),
            Place::Everywhere => "all".to_owned(),
        }
    }

    /// What became of a message.
    pub fn fate(&self, message: &Message) -> Fate {
        let Some(&arrived) = message.arrived.first() else {
            return match message.lost {
                Some(_) => Fate::Lost,
                None => Fate::UnderWay,
            };
        };
        if message.arrived.len() > 1 {
            return Fate::Repeated;
        }
        let took_ns = self.events[arrived].at_ns - self.events[message.sent].at_ns;
        match took_ns > self.late_ns {
            true => Fate::Late,
            false => Fate::Delivered,
        }
    }

    /// The operation whose request has this id.
    pub fn by_ticket(&self, ticket: u64) -> Option<usize> {
        self.tickets.get(&ticket).copied()
    }

    /// The operation that an event belongs to.
    pub fn operation_at(&self, moment: Moment) -> Option<usize> {
        match self.events.get(moment)?.what {
            What::Begins(it) | What::Asked(it) | What::Answers(it) | What::Ends(it) => Some(it),
            _ => None,
        }
    }

    /// The last event that has happened at a time.
    pub fn at_time(&self, at_ns: u64) -> Moment {
        let after = self.events.partition_point(|event| event.at_ns <= at_ns);
        after.saturating_sub(1)
    }

    /// The first event with a number of the readable trace, or the one after it.
    pub fn at_number(&self, number: u64) -> Moment {
        let before = self.events.partition_point(|event| event.number < number);
        before.min(self.events.len().saturating_sub(1))
    }

    /// The run fails at this moment: the property, and what was seen.
    pub(crate) fn fail(&mut self, property: &str, seen: &str) {
        if let Some(last) = self.events.last().cloned() {
            let what = What::Breaks(property.to_owned(), seen.to_owned());
            self.events.push(Event { what, ..last });
        }
    }

    /// One more member is known, which need not have been one in the beginning.
    pub(crate) fn meet(&mut self, member: MemberId, name: impl FnOnce() -> String) {
        if !self.members.iter().any(|(id, _)| *id == member) {
            self.members.push((member, name()));
        }
    }

    /// A line of the readable trace.
    pub(crate) fn add_line(&mut self, line: &str) {
        self.lines.push(line.into());
    }

    /// Something happened.
    pub(crate) fn push(&mut self, event: Event) -> Moment {
        self.events.push(event);
        self.events.len() - 1
    }

    /// A message leaves, as the event that comes next; `number` is its number on its link.
    pub(crate) fn send(&mut self, number: u64, message: Message) -> usize {
        let place = self.messages.len();
        self.under_way
            .insert((message.from, message.to, number), place);
        self.messages.push(message);
        place
    }

    /// A message arrives, or is lost now.
    pub(crate) fn arrive(
        &mut self,
        link: (MemberId, MemberId, u64),
        event: Event,
        lost: Option<&'static str>,
    ) {
        let Some(&place) = self.under_way.get(&link) else {
            return;
        };
        let moment = self.push(Event {
            what: What::Hears(place),
            ..event
        });
        match lost {
            None => self.messages[place].arrived.push(moment),
            Some(reason) => self.messages[place].lost = Some(reason),
        }
    }

    /// An operation begins.
    pub(crate) fn begin(&mut self, number: u64, event: Event, operation: Operation) -> usize {
        let place = self.operations.len();
        self.open.insert((operation.by, number), place);
        let began = self.push(Event {
            what: What::Begins(place),
            ..event
        });
        self.operations.push(Operation { began, ..operation });
        place
    }

    /// The operation with this number in the simulator.
    pub(crate) fn operation(&self, by: Place, number: u64) -> Option<usize> {
        self.open.get(&(by, number)).copied()
    }

    /// An operation stands in the log under this id.
    pub(crate) fn name_operation(&mut self, by: Place, number: u64, ticket: u64) {
        if let Some(place) = self.operation(by, number) {
            self.operations[place].ticket = Some(ticket);
            self.tickets.insert(ticket, place);
        }
    }

    /// The last event so far.
    pub(crate) fn now(&self) -> Moment {
        self.events.len().saturating_sub(1)
    }
}
