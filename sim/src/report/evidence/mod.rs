//! Collects the evidence for a failed run: the violated property, the observed behavior, and the
//! events that led to the violation.
//!
//! A violation's message mentions members, Raft entries, terms, leases, requests, keys and
//! watchers. This module parses those identifiers out of the message and selects recorded events
//! that involve them. The selection depends on the property.

mod mentions;

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::primitives::types::MemberId;
use quorate_proto::raftpb::MessageType;

use crate::engine::check::symptoms::Symptom;
use crate::engine::run::{ASSERTED, Failure};
use crate::runtime::record::notes::Note::{self, *};
use crate::runtime::record::path::PathSubject;
use crate::runtime::record::{Event, EventIndex, EventKind, EventLocation, Operation, Record};
use crate::search::cause::text::rule;
use mentions::Mentions;

/// The most events that a failure report lists as evidence, so that it can be read at a glance.
const EVENTS_MAX: usize = 14;

/// The kinds of fault that keep members from communicating or making progress while the fault is
/// active.
const BLOCKING_FAULTS: &[&str] = &[
    "partition",
    "flap",
    "pause",
    "pause of a task",
    "suspend",
    "slow-links",
    "stalled-disk",
];

/// The evidence that a run violated a property.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Evidence {
    /// The violated property as a sentence, or the message of the failed assertion.
    pub rule: String,
    /// The observed behavior, with member names in place of IDs.
    pub seen: String,
    /// The indexes of the relevant recorded events, in chronological order. The violation was
    /// detected at the last of these events.
    pub moments: Vec<EventIndex>,
    /// The members involved in the violation.
    pub members: Vec<MemberId>,
}

impl Record {
    /// Selects the evidence for `failure` from this recorded run: the violated property, the
    /// observed behavior, and the events that led to the violation.
    pub(crate) fn evidence(&self, failure: &Failure) -> Evidence {
        if failure.checker == ASSERTED {
            return self.evidence_assertion(&failure.message);
        }
        let rule = rule(failure).to_owned();
        if let Some(outage) = self.outage() {
            return Evidence {
                rule,
                seen: failure.message.clone(),
                moments: outage.events(),
                members: Vec::new(),
            };
        }
        let last = self.events.len().saturating_sub(1);
        let mut mentions = Mentions::parse(&failure.message);
        // `Mentions::parse` finds members written as `MemberId(12)`, as in panic messages. Property
        // checkers use names such as `m3` instead, so look for those too.
        let words = failure.message.split(|it: char| !it.is_alphanumeric());
        let words: BTreeSet<_> = words.collect();
        for (id, name) in &self.members {
            if words.contains(name.as_str()) && !mentions.members.contains(id) {
                mentions.members.push(*id);
            }
        }
        if failure.symptom() == Some(Symptom::CannotStart) {
            // A startup error mentions Raft indexes only to say where the WAL and the checkpoint
            // end. The Raft entries at those indexes are irrelevant.
            mentions.entries.clear();
        }
        if let Some(EventLocation::Member(member)) = self.events.last().map(|event| event.place)
            && !mentions.members.contains(&member)
        {
            mentions.members.push(member);
        }
        let mut moments = self.relevant_events(&failure.checker, &mentions);
        moments.remove(&last);
        let surplus = (moments.len() + 1).saturating_sub(EVENTS_MAX);
        let mut moments: Vec<_> = moments.into_iter().skip(surplus).collect();
        moments.extend((!self.events.is_empty()).then_some(last));
        Evidence {
            rule,
            seen: self.simplify(&failure.message),
            moments,
            members: mentions.members,
        }
    }

    /// Returns the evidence for a failed assertion in a user-written simulation test. The evidence
    /// consists of the injected faults and the relevant client operations. This function assumes
    /// that the assertion is about the last completed operation. Other operations are relevant if
    /// they share a key with that operation.
    fn evidence_assertion(&self, message: &str) -> Evidence {
        // The first line of `message` looks like `panicked at tests/lock.rs:1:2:`, and the
        // assertion's text follows.
        let (location, text) = message.split_once('\n').unwrap_or(("", message));
        let text = match text.split_once("` failed: ") {
            Some((_, custom)) if text.starts_with("assertion `") => custom,
            _ => text,
        };
        let (rule, seen) = text.split_once('\n').unwrap_or((text, ""));
        let location = location.rsplit(' ').next().unwrap_or_default();
        let location = location.trim_end_matches(':');
        let seen = seen.lines().map(str::trim).chain([location]);
        let seen: Vec<_> = seen.filter(|part| !part.is_empty()).collect();

        let last = self.events.len().saturating_sub(1);
        let operation = |event_index: &EventIndex| self.operation_at(*event_index);
        let is_completion = |event: &Event| matches!(event.what, EventKind::Ends(_));
        let keys = self
            .last_where(1, is_completion)
            .first()
            .and_then(operation);
        let keys = keys.map_or(&[][..], |it| &self.operations[it].keys);
        let shares_keys = |operation: &Operation| {
            let mut others = operation.keys.iter();
            others.any(|other| {
                let mut keys = keys.iter();
                keys.any(|key| key.contains(&other.first) || other.contains(&key.first))
            })
        };
        let mut moments = self.last_where(EVENTS_MAX, |event| match &event.what {
            EventKind::Ends(location) => shares_keys(&self.operations[*location]),
            EventKind::FaultBegins(..) | EventKind::Remarks(_) => true,
            _ => false,
        });
        moments.retain(|event_index| *event_index != last);
        moments.truncate(EVENTS_MAX - 1);
        moments.reverse();
        moments.extend((!self.events.is_empty()).then_some(last));
        Evidence {
            rule: rule.to_owned(),
            seen: seen.join("; "),
            moments,
            members: Vec::new(),
        }
    }

    fn relevant_events(&self, property: &str, mentions: &Mentions) -> BTreeSet<EventIndex> {
        let mut relevant = BTreeSet::new();
        let (group, _) = property.split_once('.').unwrap_or((property, ""));
        match (group, property) {
            (_, "raft.one-vote" | "raft.election-safety") => {
                for term in &mentions.terms {
                    relevant.extend(self.votes(*term, &mentions.members));
                    relevant.extend(self.elections_won(*term));
                }
                relevant
                    .extend(self.lifecycle_events(&mentions.members, relevant.first().copied()));
            }
            (_, "raft.promise") => {
                // This property is violated when a member acknowledges a vote or Raft entries
                // before they are durable. Show the member's unfinished WAL writes and its last
                // events, which include the premature message.
                for member in &mentions.members {
                    relevant.extend(self.unsynced(*member));
                    relevant.extend(self.last_at(*member, 4));
                }
                return relevant;
            }
            ("watch", _) => {
                let mut newest_first = self.events.iter().rev();
                let watcher = newest_first.find_map(|event| match event.place {
                    EventLocation::Watcher(number) => Some(number),
                    _ => None,
                });
                let mentions = mentions.watchers.iter().map(|it| *it as usize);
                for watcher in mentions.chain(watcher).take(1) {
                    relevant.extend(self.watcher_events(watcher));
                }
                relevant.extend(self.last_request("compact "));
            }
            ("lease", _) => {
                for lease in &mentions.leases {
                    relevant.extend(self.lease_events(*lease));
                }
                relevant.extend(self.newest_leaders(2));
            }
            ("lock", _) => {
                for client in &mentions.clients {
                    let position = EventLocation::Client(*client as usize);
                    relevant.extend(self.last_where(3, |event| {
                        event.place == position && matches!(event.what, EventKind::Ends(_))
                    }));
                }
                for key in &mentions.keys {
                    relevant.extend(self.last_changes(key).into_iter().min());
                }
            }
            ("linearizable" | "serializable", _) | (_, "raft.confirmed") => {
                relevant.extend(self.newest_leaders(2));
                relevant.extend(self.last_operation());
                for key in &mentions.keys {
                    relevant.extend(self.last_changes(key));
                }
                relevant.extend(self.lifecycle_events(&mentions.members, None));
            }
            ("state" | "snapshot" | "converge", _) => {
                // Divergence between members usually starts with a lease revocation or a
                // compaction, both of which remove data without a delete request. Show the last of
                // each, and also the last checkpoints and snapshot installs.
                relevant.extend(self.last_entry("revoke lease "));
                relevant.extend(self.last_request("compact "));
                relevant.extend(self.last_checkpoint_events(&mentions.members));
            }
            ("durable", _) => {
                for member in &mentions.members {
                    relevant.extend(self.last_synced(*member));
                }
                relevant.extend(self.last_checkpoint_events(&mentions.members));
            }
            _ => {}
        }
        for revision in &mentions.revisions {
            let revision = i64::try_from(*revision).ok();
            let index = revision.and_then(|it| self.revisions.get(&it));
            if let Some(index) = index.filter(|index| !mentions.entries.contains(index)) {
                relevant.extend(self.entry_origin(*index));
            }
        }
        for index in &mentions.entries {
            relevant.extend(self.events_of_index(*index));
        }
        for request in &mentions.requests {
            if let Some(position) = self.by_ticket(*request) {
                let path = self.path(&PathSubject::Operation(position)).into_iter();
                relevant.extend(path.filter(|event_index| !self.is_message(*event_index)));
            }
        }
        if matches!(group, "durable" | "raft" | "state" | "snapshot") {
            relevant.extend(self.lifecycle_events(&mentions.members, relevant.first().copied()));
        }
        relevant.extend(self.active_faults());
        if relevant.is_empty() {
            relevant.extend(self.lifecycle_events(&mentions.members, None));
            relevant.extend(self.newest_leaders(1));
            relevant.extend(self.last_operation());
        }
        relevant
    }

    fn is_message(&self, event_index: EventIndex) -> bool {
        let detail = &self.events[event_index].what;
        matches!(detail, EventKind::Sends(_) | EventKind::Hears(_))
    }

    /// Returns the last `count` events on `member`, excluding the violation's own event.
    fn last_at(&self, member: MemberId, count: usize) -> Vec<EventIndex> {
        self.last_where(count, |event| {
            event.place == EventLocation::Member(member)
                && !matches!(event.what, EventKind::Breaks(..))
        })
    }

    /// Returns the start event of the last client request whose description begins with `prefix`.
    fn last_request(&self, prefix: &str) -> Vec<EventIndex> {
        self.last_where(1, |event| {
            matches!(event.what, EventKind::Begins(index) if self.operations[index].text.starts_with(prefix))
        })
    }

    /// Returns the event that created the last Raft entry whose description begins with `prefix`.
    fn last_entry(&self, prefix: &str) -> Option<EventIndex> {
        let mut entries = self.entries.iter().rev();
        let ((index, _), _) = entries.find(|(_, entry)| entry.text.starts_with(prefix))?;
        self.entry_origin(*index)
    }

    /// Returns the event that created the Raft entry at `index`: the client's request, or the
    /// entry's first WAL write if no client proposed it.
    fn entry_origin(&self, index: u64) -> Option<EventIndex> {
        let term = self.terms_of(index).last().copied();
        let entry = term.map(|term| &self.entries[&(index, term)]);
        let operation = entry.and_then(|entry| self.by_ticket(entry.id));
        match operation {
            Some(position) => Some(self.operations[position].began),
            None => self.events.iter().position(|event| {
                matches!(&event.what, EventKind::Wants(write) if write.entries.term(index).is_some())
            }),
        }
    }

    /// Returns the last two checkpoint, snapshot install or backup events on `members`.
    fn last_checkpoint_events(&self, members: &[MemberId]) -> Vec<EventIndex> {
        let kinds = [WritesCheckpoint, InstallsSnapshot, ServesBackup];
        self.last_where(2, |event| {
            matches!(event.place, EventLocation::Member(member) if members.contains(&member))
                && event.what.note().is_some_and(|it| kinds.contains(&it))
        })
    }

    /// Returns up to three events of `member`:
    ///
    /// - The event at which its last durable WAL write completed.
    /// - The event at which it requested that write.
    /// - The last event at which it created a WAL segment.
    fn last_synced(&self, member: MemberId) -> Vec<EventIndex> {
        let is_on_member = |event: &Event| event.place == EventLocation::Member(member);
        let mut relevant = self.last_where(1, |event| {
            is_on_member(event) && matches!(event.what, EventKind::Written(_))
        });
        if let Some(EventKind::Written(number)) = relevant
            .first()
            .map(|event_index| &self.events[*event_index].what)
        {
            relevant.extend(self.last_where(1, |event| {
                is_on_member(event)
                    && matches!(&event.what, EventKind::Wants(write) if write.number == *number)
            }));
        }
        relevant.extend(self.last_where(1, |event| {
            is_on_member(event) && event.what.note() == Some(PreallocatesSegment)
        }));
        relevant
    }

    fn last_where(&self, count: usize, predicate: impl Fn(&Event) -> bool) -> Vec<EventIndex> {
        let events = self.events.iter().enumerate().rev();
        let found = events.filter(|(_, event)| predicate(event));
        found
            .map(|(event_index, _)| event_index)
            .take(count)
            .collect()
    }

    /// Returns the events in which `members` requested or granted a vote in `term`.
    fn votes(&self, term: u64, members: &[MemberId]) -> Vec<EventIndex> {
        let mut seen = BTreeSet::new();
        let events = self.events.iter().enumerate();
        let votes = events.filter(|(_, event)| {
            let EventKind::Sends(position) = event.what else {
                return false;
            };
            let message = &self.messages[position];
            let is_vote = message.kind == MessageType::MsgVote
                || message.kind == MessageType::MsgVoteResp && !message.rejects;
            // Keep one event per (voter, candidate) pair. A vote request counts as the candidate's
            // vote for itself. If the candidate sent requests to several members, only one of them
            // is kept.
            let candidate = match message.kind {
                MessageType::MsgVote => message.from,
                _ => message.to,
            };
            is_vote
                && message.term == term
                && members.contains(&message.from)
                && seen.insert((message.from, candidate))
        });
        votes.map(|(event_index, _)| event_index).collect()
    }

    /// Returns the events in which a member became leader in `term`.
    fn elections_won(&self, term: u64) -> Vec<EventIndex> {
        let mut seen = BTreeSet::new();
        let events = self.events.iter().enumerate();
        let leads = events.filter(|(_, event)| match event.what {
            EventKind::Moves(position) => {
                position.leads && position.term == term && seen.insert(event.place)
            }
            _ => false,
        });
        leads.map(|(event_index, _)| event_index).collect()
    }

    /// Returns the events in which the last `count` leaders were elected. Terms without a leader
    /// are skipped.
    fn newest_leaders(&self, count: usize) -> Vec<EventIndex> {
        let terms: BTreeSet<_> = (self.events.iter())
            .filter_map(|event| match event.what {
                EventKind::Moves(position) if position.leads => Some(position.term),
                _ => None,
            })
            .collect();
        let newest = terms.into_iter().rev().take(count);
        newest.flat_map(|term| self.elections_won(term)).collect()
    }

    /// Returns up to four events for each member in `members`: its last crash, its last restart,
    /// its last pause and its last snapshot installation. Events before `since` are omitted.
    fn lifecycle_events(&self, members: &[MemberId], since: Option<EventIndex>) -> Vec<EventIndex> {
        let since = since.unwrap_or(0);
        let mut found = Vec::new();
        for member in members {
            let last_of = |kinds: &[Note]| {
                self.last_where(1, |event| {
                    event.place == EventLocation::Member(*member)
                        && event.what.note().is_some_and(|it| kinds.contains(&it))
                })
            };
            found.extend(last_of(&[Crashes, LosesPower, DiskFails]));
            for kind in [Restarts, Paused, InstallsSnapshot] {
                found.extend(last_of(&[kind]));
            }
        }
        found.retain(|event_index| *event_index >= since);
        found
    }

    /// Finds the active faults that keep members from communicating or making progress
    /// (`BLOCKING_FAULTS`). Returns the start events of the last two of those faults.
    fn active_faults(&self) -> Vec<EventIndex> {
        let mut faults = BTreeMap::new();
        for (event_index, event) in self.events.iter().enumerate() {
            match event.what {
                EventKind::FaultBegins(number, kind) if BLOCKING_FAULTS.contains(&kind) => {
                    faults.insert(number, event_index);
                }
                EventKind::FaultEnds(number) => {
                    faults.remove(&number);
                }
                _ => {}
            }
        }
        faults.into_values().rev().take(2).collect()
    }

    /// Finds the last two WAL writes of `member` that have not completed, and returns the events in
    /// which the member requested them.
    fn unsynced(&self, member: MemberId) -> Vec<EventIndex> {
        let is_on_member = |event: &Event| event.place == EventLocation::Member(member);
        let mut member_events = self.events.iter().rev().filter(|event| is_on_member(event));
        let written = member_events.find_map(|event| match event.what {
            EventKind::Written(number) => Some(number),
            _ => None,
        });
        let written = written.unwrap_or(0);
        self.last_where(2, |event| {
            let is_pending =
                matches!(&event.what, EventKind::Wants(write) if write.number > written);
            is_on_member(event) && is_pending
        })
    }

    /// Returns the events that concern the Raft entry at `index`: its first WAL write on each
    /// member, its first commit, and the client's request and response.
    fn events_of_index(&self, index: u64) -> BTreeSet<EventIndex> {
        let mut relevant = BTreeSet::new();
        let mut written = BTreeSet::new();
        let mut committed = 0;
        for (event_index, event) in self.events.iter().enumerate() {
            match &event.what {
                EventKind::Wants(write) => {
                    let term = write.entries.term(index);
                    if term.is_some_and(|term| written.insert((event.place, term))) {
                        relevant.insert(event_index);
                    }
                }
                EventKind::Moves(position) if position.committed > committed => {
                    if committed < index && index <= position.committed {
                        relevant.insert(event_index);
                    }
                    committed = position.committed;
                }
                _ => {}
            }
        }
        for term in self.terms_of(index) {
            let id = self.entries[&(index, term)].id;
            if let Some(operation_index) = self.by_ticket(id) {
                let operation = &self.operations[operation_index];
                relevant.insert(operation.began);
                relevant.extend(operation.answered);
            }
        }
        relevant
    }

    /// Returns the last few recorded simulation events that occurred at the watch client with the
    /// number `watcher`. The result also includes the event in which that client connected to its
    /// current member.
    fn watcher_events(&self, watcher: usize) -> Vec<EventIndex> {
        let location = EventLocation::Watcher(watcher);
        let mut relevant = self.last_where(5, |event| event.place == location);
        let history = self.histories.watchers.get(&watcher).into_iter();
        let mut states = history
            .flat_map(|history| history.changes().rev())
            .peekable();
        while let Some((event_index, state)) = states.next() {
            let before = states.peek().and_then(|(_, state)| *state);
            if state.map(|it| it.member) != before.map(|it| it.member) {
                relevant.push(event_index);
                break;
            }
        }
        relevant
    }

    /// Returns the last few request and response events that mention `lease`, followed by the
    /// events for the Raft entries that revoke the lease.
    fn lease_events(&self, lease: u64) -> Vec<EventIndex> {
        let word = format!("lease {lease}");
        let mentions_lease = |text: &str| {
            let after = text.split(&word).nth(1);
            after
                .is_some_and(|rest| !rest.starts_with(|character: char| character.is_ascii_digit()))
        };
        let mut relevant = self.last_where(5, |event| match &event.what {
            EventKind::Begins(position) => mentions_lease(&self.operations[*position].text),
            EventKind::Answers(position) => mentions_lease(&self.operations[*position].text),
            _ => false,
        });
        // The leader revokes an expired lease without a client request, so also search the Raft
        // entries for revocations.
        let entries = self.entries.iter();
        let entries = entries.filter(|(_, entry)| mentions_lease(&entry.text));
        let revocations = entries.filter(|(_, entry)| entry.text.starts_with("revoke"));
        relevant.extend(revocations.filter_map(|((index, _), _)| self.entry_origin(*index)));
        relevant
    }

    /// Returns up to two events: the last one in which a member received or responded to a request,
    /// and the one in which that request started.
    fn last_operation(&self) -> Vec<EventIndex> {
        let last = self.last_where(1, |event| {
            matches!(event.what, EventKind::Answers(_) | EventKind::Asked(_))
        });
        let mut relevant = last.clone();
        for event_index in last {
            if let EventKind::Answers(index) | EventKind::Asked(index) =
                self.events[event_index].what
            {
                relevant.push(self.operations[index].began);
            }
        }
        relevant
    }

    /// Returns the event that last modified `key` on each member.
    fn last_changes(&self, key: &[u8]) -> Vec<EventIndex> {
        let members = self.members.iter();
        let last = members.filter_map(|(id, _)| self.changes_of_key(*id, key).next_back());
        last.map(|(event_index, _)| event_index).collect()
    }
}
