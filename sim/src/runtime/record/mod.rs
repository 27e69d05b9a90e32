//! Structured recording of the events of a simulated run, used by the debugger and by failure
//! reports.
//!
//! Only runs started through [`record`] are recorded; other runs pay one comparison per event.
//! Recording consumes no randomness and affects no decision, so it does not change the run. The
//! recording is stored in a thread-local variable, so it survives a panic in the run.
//!
//! Events are stored in chronological order. An [`EventIndex`] is an index into [`Record::events`].
//! Each event also carries the `number` of its line in the simulator's text trace, so that the
//! recording and the trace can be read side by side.
//!
//! A client's write can be followed from request to response. The member that receives it assigns a
//! request ID ([`Operation::ticket`]), which is also stored in the write's Raft entry
//! ([`Entry::id`]). The entry's index and term then identify the Raft messages and WAL writes that
//! carry it, and the events at which it is committed and applied.

pub(crate) mod affected;
mod capture;
mod describe;
pub mod history;
pub mod notes;
pub(crate) mod outage;
pub mod path;
mod simplify;
pub mod summary;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;

use quorate_core::primitives::types::MemberId;
use quorate_proto::raftpb::MessageType;

use crate::oracle::history::History;
use crate::runtime::timeline::Timeline;
use history::Histories;
use summary::KeyRange;

thread_local! {
    /// The events recorded so far for the run on this thread, or `None` if recording is off.
    static RECORD: RefCell<Option<Record>> = const { RefCell::new(None) };
}

/// An index into [`Record::events`].
pub type EventIndex = usize;

/// The recording of one simulated run: its events, messages, operations and state changes.
#[derive(Clone, Debug, Default)]
pub struct Record {
    /// Each member's ID and display name, in the order in which the members were added.
    pub members: Vec<(MemberId, String)>,
    /// The name of each member's region, in a run that has regions.
    pub regions: BTreeMap<MemberId, String>,
    /// The latency and the failures over time, for each group of clients in a measured run.
    pub timelines: Vec<Timeline>,
    /// All events, in chronological order.
    pub events: Vec<Event>,
    /// All Raft messages sent between members.
    pub messages: Vec<Message>,
    /// For each store revision, the index of the Raft entry that created it.
    pub revisions: BTreeMap<i64, u64>,
    /// Every Raft entry that any member wrote, keyed by (index, term).
    pub entries: BTreeMap<(u64, u64), Entry>,
    /// All client operations, in the order in which they started.
    pub operations: Vec<Operation>,
    /// The state of members, keys, leases and watchers over time.
    pub histories: Histories,
    /// Latency in nanoseconds above which a message counts as late.
    pub late_ns: u64,
    /// The requests and responses of the workload named `register`. They are the input for
    /// black-box linearizability checkers. That workload has its own keys, which no other workload
    /// uses.
    pub registers: History,
    /// The run's random choices. Empty unless the run was wrapped in `decisions::record`.
    pub draws: Vec<RandomChoice>,
    /// The period that best explains a missed bound.
    pub(crate) focus: Option<outage::Focus>,
    /// The simulator's text log of the run, with one line per simulation event. Events are numbered
    /// from 1, so `lines[0]` describes event 1.
    lines: Vec<Box<str>>,
    /// This field and the next two are lookup tables:
    ///
    /// - `message_indexes` maps (sender, receiver, message number) to an index in `messages`.
    /// - `operation_indexes` maps (client, call number) to an index in `operations`.
    /// - `ticket_operations` maps a request ID to an index in `operations`.
    message_indexes: BTreeMap<(MemberId, MemberId, u64), usize>,
    operation_indexes: BTreeMap<(EventLocation, u64), usize>,
    ticket_operations: BTreeMap<u64, usize>,
}

/// One recorded event.
#[derive(Clone, Debug)]
pub struct Event {
    /// The event's line number in the simulator's text log (the trace). Several events can share a
    /// line.
    pub number: u64,
    /// Virtual time of the event, in nanoseconds.
    pub at_ns: u64,
    /// The member, client or other actor at which the event occurred.
    pub place: EventLocation,
    /// The kind of event and its details.
    pub what: EventKind,
}

/// One value that the run took from one of its seeded random number streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RandomChoice {
    /// The last event recorded before this choice.
    pub after: EventIndex,
    /// The `random::Purpose` of the random number stream that supplied the value, as a number.
    pub purpose: u64,
    /// Identifies the member, client or network link that the random number stream belongs to.
    pub node: u64,
    /// One-based position of this value in its random number stream.
    pub counter: u64,
    /// The raw random value.
    pub value: u64,
}

/// The actor at which an event occurs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EventLocation {
    /// A cluster member.
    Member(MemberId),
    /// A client that reads and writes keys.
    Client(usize),
    /// A client that watches keys.
    Watcher(usize),
    /// The client that the simulator itself uses to check the cluster at the end of the run.
    Judge,
    /// The simulated cluster administrator, who frees space and clears alarms.
    Operator,
    /// The cluster as a whole.
    Everywhere,
}

/// The kind of a recorded event, with its details.
#[derive(Clone, Debug, PartialEq)]
pub enum EventKind {
    /// A member sends the message at this index in [`Record::messages`].
    Sends(usize),
    /// The message at this index in [`Record::messages`] arrives, or is dropped on arrival, for
    /// example because the receiver is down.
    Hears(usize),
    /// A member queues a WAL write.
    Wants(Write),
    /// A member has completed all WAL writes up to the write with this sequence number.
    Written(u64),
    /// A member's term, commit index, applied index or leadership changes.
    Moves(Position),
    /// A client starts the operation at this index in [`Record::operations`].
    Begins(usize),
    /// A member receives the request of the operation at this index in [`Record::operations`].
    Asked(usize),
    /// A member responds to the operation at this index in [`Record::operations`].
    Answers(usize),
    /// A client receives the response to the operation at this index in [`Record::operations`], or
    /// times out.
    Ends(usize),
    /// A watcher receives a watch response.
    Told(WatchDelivery),
    /// A fault starts. The fields are the fault's number, which is unique within the run, and the
    /// name of its kind.
    FaultBegins(usize, &'static str),
    /// A fault ends. The field is the fault's number, as in [`EventKind::FaultBegins`].
    FaultEnds(usize),
    /// A correctness property is violated. The fields are the property's ID, such as `durable.ack`,
    /// and a description of the violation.
    Breaks(String, String),
    /// Any other event, such as a restart, with a related number, such as the index of a checkpoint.
    Noted(notes::Note, u64),
    /// The run ends before it converges. The field is the exemption that allows it.
    EndsEarly(&'static str),
    /// A note that the code under test added with `Client::note`.
    Remarks(String),
}

/// One WAL write that a member has queued.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// The write's sequence number on its member.
    pub number: u64,
    /// The Raft entries to append.
    pub entries: Entries,
    /// The Raft hard state as (term, vote, commit index), if the write includes it.
    pub hard_state: Option<(u64, u64, u64)>,
    /// Whether the write requires an fsync.
    pub must_sync: bool,
}

/// The indexes and terms of a sequence of Raft entries. Consecutive entries of the same term are
/// stored as one (first index, last index, term) tuple.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entries(Vec<(u64, u64, u64)>);

/// A member's Raft progress and role.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The current term.
    pub term: u64,
    /// The commit index.
    pub committed: u64,
    /// The applied index.
    pub applied: u64,
    /// Whether the member is leader.
    pub leads: bool,
}

/// A summary of a watch response that a watcher received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchDelivery {
    /// The number that identifies the watch client that received the response.
    pub watcher: usize,
    /// Revisions of the response's first and last events, or `None` if it has no events.
    pub revisions: Option<(i64, i64)>,
    /// A short description of the response.
    pub text: String,
    /// The keys of the response's events.
    pub keys: Vec<KeyRange>,
}

/// A recorded Raft message and its delivery history.
#[derive(Clone, Debug)]
pub struct Message {
    /// The sender.
    pub from: MemberId,
    /// The receiver.
    pub to: MemberId,
    /// The Raft message type.
    pub kind: MessageType,
    /// The message's term.
    pub term: u64,
    /// The message's `index` field. For an append, this is the index that precedes the new entries.
    pub index: u64,
    /// The term of the entry at `index`.
    pub log_term: u64,
    /// The commit index.
    pub commit: u64,
    /// The Raft entries that the message carries.
    pub entries: Entries,
    /// Whether the message rejects an append or a vote request.
    pub rejects: bool,
    /// The event at which the message was sent.
    pub sent: EventIndex,
    /// The events at which the message arrived. A duplicated message arrives more than once.
    pub arrived: Vec<EventIndex>,
    /// The reason that the message was dropped, if it was.
    pub lost: Option<&'static str>,
}

/// The delivery outcome of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeliveryStatus {
    /// The message was still in flight when the run ended.
    UnderWay,
    /// The message arrived once, on time.
    Delivered,
    /// The message arrived once, but its latency exceeded [`Record::late_ns`].
    Late,
    /// The message was duplicated and arrived more than once.
    Repeated,
    /// The message was dropped.
    Lost,
}

/// A summary of a Raft log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// ID of the request in the entry, or 0 if the entry holds no request.
    pub id: u64,
    /// A short description of the entry.
    pub text: String,
    /// The keys and key ranges that the entry reads or writes.
    pub keys: Vec<KeyRange>,
}

/// A client operation, from request to response.
#[derive(Clone, Debug)]
pub struct Operation {
    /// The client that sent the request.
    pub by: EventLocation,
    /// The member that the request was sent to.
    pub member: MemberId,
    /// A short description of the request.
    pub text: String,
    /// The keys and key ranges that the request reads or writes.
    pub keys: Vec<KeyRange>,
    /// The request ID that the member assigned, which also identifies the request's Raft entry.
    pub ticket: Option<u64>,
    /// The event at which the client sent the request.
    pub began: EventIndex,
    /// The event at which the request reached the member.
    pub asked: Option<EventIndex>,
    /// The event at which the member responded.
    pub answered: Option<EventIndex>,
    /// The event at which the client received the response or timed out.
    pub ended: Option<EventIndex>,
    /// A description of the response that the client received, or `None` if the outcome is unknown
    /// to the client.
    pub answer: Option<String>,
    /// A description of the response that the member sent, which may never have reached the client.
    pub said: Option<String>,
}

/// Calls `run` with recording enabled on this thread. Returns the result of `run`, and the
/// recording of the simulation that it executed.
pub fn record<T>(run: impl FnOnce() -> T) -> (T, Record) {
    let before = RECORD.replace(Some(Record::default()));
    let result = run();
    let record = RECORD
        .replace(before)
        .expect("`RECORD` stays set while the closure runs");
    (result, record)
}

/// Starts recording on this thread, until [`end`] is called.
pub(crate) fn begin() {
    RECORD.set(Some(Record::default()));
}

/// Stops recording on this thread and returns everything that was recorded.
pub(crate) fn end() -> Record {
    RECORD.take().unwrap_or_default()
}

/// Returns whether this thread is recording.
pub(crate) fn is_enabled() -> bool {
    RECORD.with_borrow(Option::is_some)
}

/// Calls the closure with the recording in progress on this thread. Does nothing if recording is
/// off.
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

    /// Returns whether there are no entries.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the entry with this index and term is included.
    pub fn contains(&self, index: u64, term: u64) -> bool {
        let mut runs = self.0.iter();
        runs.any(|&(first, last, run_term)| run_term == term && (first..=last).contains(&index))
    }

    /// Returns the term of the entry at `index`, if that entry is included.
    pub fn term(&self, index: u64) -> Option<u64> {
        let mut runs = self.0.iter();
        let run = runs.find(|(first, last, _)| (*first..=*last).contains(&index));
        run.map(|(.., term)| *term)
    }

    /// Returns the entries grouped by term. Each tuple is (first index, last index, term).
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
    /// Returns the line of the simulator's text trace that has this one-based number.
    pub fn line(&self, number: u64) -> Option<&str> {
        let position = usize::try_from(number.checked_sub(1)?).ok()?;
        self.lines.get(position).map(|line| &**line)
    }

    /// Returns a member's display name, such as `m1`, or its hexadecimal ID if the member is
    /// unknown.
    pub fn name(&self, member: MemberId) -> String {
        let known = self.members.iter().find(|(id, _)| *id == member);
        let name = known.map_or_else(|| format!("{:x}", member.0), |(_, name)| name.clone());
        match self.regions.get(&member) {
            Some(region) => format!("{name}@{region}"),
            None => name,
        }
    }

    /// Returns the display name of an event location, such as `m1` or `client 2`.
    pub(crate) fn location_name(&self, location: EventLocation) -> String {
        match location {
            EventLocation::Member(member) => self.name(member),
            EventLocation::Client(number) => format!("client {number}"),
            EventLocation::Watcher(number) => format!("watcher {number}"),
            EventLocation::Judge => "checker".to_owned(),
            EventLocation::Operator => "operator".to_owned(),
            EventLocation::Everywhere => "all".to_owned(),
        }
    }

    /// Returns the delivery outcome of a message.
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

    /// Returns the index of the operation with this request ID.
    pub(crate) fn by_ticket(&self, ticket: u64) -> Option<usize> {
        self.ticket_operations.get(&ticket).copied()
    }

    /// Returns the index of the client operation that an event belongs to, if any.
    pub(crate) fn operation_at(&self, event_index: EventIndex) -> Option<usize> {
        match self.events.get(event_index)?.what {
            EventKind::Begins(it)
            | EventKind::Asked(it)
            | EventKind::Answers(it)
            | EventKind::Ends(it) => Some(it),
            _ => None,
        }
    }

    /// Returns the last event at or before the virtual time `at_ns`.
    pub(crate) fn at_time(&self, at_ns: u64) -> EventIndex {
        let after = self.events.partition_point(|event| event.at_ns <= at_ns);
        after.saturating_sub(1)
    }

    /// Returns the first event whose [`Event::number`] is at least `number`. If there is no such
    /// event, returns the last event.
    pub(crate) fn at_number(&self, number: u64) -> EventIndex {
        let before = self.events.partition_point(|event| event.number < number);
        before.min(self.events.len().saturating_sub(1))
    }

    /// Appends a property violation, at the time and location of the last event.
    pub(crate) fn fail(&mut self, property: &str, evidence: &str) {
        if let Some(last) = self.events.last().cloned() {
            let kind = EventKind::Breaks(property.to_owned(), evidence.to_owned());
            self.events.push(Event { what: kind, ..last });
        }
    }

    /// Registers a member's display name, unless it already has one. Members can join during a run.
    pub(crate) fn add_member(&mut self, member: MemberId, name: impl FnOnce() -> String) {
        if !self.members.iter().any(|(id, _)| *id == member) {
            self.members.push((member, name()));
        }
    }

    /// Appends a line to the stored copy of the simulator's text trace.
    pub(crate) fn add_line(&mut self, line: &str) {
        self.lines.push(line.into());
    }

    /// Appends an event and returns its index.
    pub(crate) fn push(&mut self, event: Event) -> EventIndex {
        self.events.push(event);
        self.events.len() - 1
    }

    /// Stores a sent message and returns its index. `number` must be unique for this sender and
    /// receiver, because `record_arrival` uses it to find the message again.
    pub(crate) fn add_message(&mut self, number: u64, message: Message) -> usize {
        let position = self.messages.len();
        self.message_indexes
            .insert((message.from, message.to, number), position);
        self.messages.push(message);
        position
    }

    /// Records that a message reached its receiver. If `lost` is `Some`, the message was dropped on
    /// arrival, and `lost` gives the reason.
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

    /// Records the start of a client operation, and returns the operation's index.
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

    /// Returns the index in `operations` of the call that `client` started with this `number`.
    pub(crate) fn operation(&self, client: EventLocation, number: u64) -> Option<usize> {
        self.operation_indexes.get(&(client, number)).copied()
    }

    /// Associates an operation with its request ID, which links it to its Raft entry.
    pub(crate) fn set_ticket(&mut self, client: EventLocation, number: u64, ticket: u64) {
        if let Some(position) = self.operation(client, number) {
            self.operations[position].ticket = Some(ticket);
            self.ticket_operations.insert(ticket, position);
        }
    }

    /// Returns the index of the most recent event.
    pub(crate) fn now(&self) -> EventIndex {
        self.events.len().saturating_sub(1)
    }
}
