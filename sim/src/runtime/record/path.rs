//! Finds all events of a recorded run that involve one request, Raft entry or key. For a write
//! request, these events show its path from the client, through replication and the WAL, to the
//! response.

use std::collections::BTreeSet;

use quorate_core::primitives::types::MemberId;

use super::{EventIndex, EventKind, EventLocation, Operation, Record};

/// An operation, Raft entry or key to look up with [`Record::path`], which returns all recorded
/// events that involve it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PathSubject {
    /// A client operation, identified by its index in [`Record::operations`].
    Operation(usize),
    /// A Raft entry, identified by its index and term.
    Entry(u64, u64),
    /// A key in the store.
    Key(Vec<u8>),
}

impl Record {
    /// Returns the (index, term) of the Raft entry that holds an operation's request. If several
    /// entries do, returns the last.
    pub fn entry_of(&self, operation: &Operation) -> Option<(u64, u64)> {
        let id = operation.ticket?;
        let mut entries = self.entries.iter().rev();
        entries.find(|(_, entry)| entry.id == id).map(|(at, _)| *at)
    }

    /// Returns every term in which some member wrote an entry at `index`.
    pub(crate) fn terms_of(&self, index: u64) -> Vec<u64> {
        let entries = self.entries.range((index, 0)..=(index, u64::MAX));
        entries.map(|((_, term), _)| *term).collect()
    }

    /// Returns all events that involve `subject`, in chronological order.
    pub fn path(&self, subject: &PathSubject) -> Vec<EventIndex> {
        let mut steps = BTreeSet::new();
        match subject {
            PathSubject::Operation(position) => {
                let operation = &self.operations[*position];
                steps.extend(self.operation_events(operation));
                if let Some((index, term)) = self.entry_of(operation) {
                    steps.extend(self.entry_events(index, term));
                }
            }
            PathSubject::Entry(index, term) => {
                steps.extend(self.entry_events(*index, *term));
                let id = self.entries.get(&(*index, *term)).map_or(0, |it| it.id);
                if let Some(position) = self.by_ticket(id) {
                    steps.extend(self.operation_events(&self.operations[position]));
                }
            }
            PathSubject::Key(key) => steps.extend(self.key_events(key)),
        }
        steps.into_iter().collect()
    }

    fn operation_events(&self, operation: &Operation) -> impl Iterator<Item = EventIndex> {
        let Operation {
            began,
            asked: arrived,
            answered: responded,
            ended,
            ..
        } = operation;
        [Some(*began), *arrived, *responded, *ended]
            .into_iter()
            .flatten()
    }

    /// Returns the events that send, receive, write, sync, overwrite, commit or apply a Raft entry
    /// on any member.
    fn entry_events(&self, index: u64, term: u64) -> BTreeSet<EventIndex> {
        let mut steps = BTreeSet::new();
        for (id, _) in &self.members {
            let mut has_entry = false;
            let mut unsynced = None;
            let mut before = super::Position::default();
            for (event_index, event) in self.events.iter().enumerate() {
                if event.place != EventLocation::Member(*id) {
                    continue;
                }
                match &event.what {
                    EventKind::Wants(write) => match write.entries.term(index) {
                        Some(written_term) if written_term == term => {
                            has_entry = true;
                            unsynced = Some(write.number);
                            steps.insert(event_index);
                        }
                        Some(_) if has_entry => {
                            // The member overwrites the entry at (`index`, `term`) with an entry
                            // from another term.
                            has_entry = false;
                            steps.insert(event_index);
                        }
                        _ => {}
                    },
                    EventKind::Written(number) if unsynced.is_some_and(|it| it <= *number) => {
                        unsynced = None;
                        steps.insert(event_index);
                    }
                    EventKind::Sends(message_index) | EventKind::Hears(message_index)
                        if self.messages[*message_index].entries.contains(index, term) =>
                    {
                        steps.insert(event_index);
                    }
                    EventKind::Moves(position) => {
                        let commits = before.committed < index && index <= position.committed;
                        let applies = before.applied < index && index <= position.applied;
                        if has_entry && (commits || applies) {
                            steps.insert(event_index);
                        }
                        before = *position;
                    }
                    _ => {}
                }
            }
        }
        steps
    }

    /// Returns the requests, responses and watch events that mention `key`, and the events at which
    /// it changed on any member.
    fn key_events(&self, key: &[u8]) -> BTreeSet<EventIndex> {
        let mut steps = BTreeSet::new();
        for (event_index, event) in self.events.iter().enumerate() {
            let mentions_key = match &event.what {
                EventKind::Begins(position)
                | EventKind::Answers(position)
                | EventKind::Ends(position) => {
                    let keys = &self.operations[*position].keys;
                    keys.iter().any(|span| span.contains(key))
                }
                EventKind::Told(delivery) => delivery.keys.iter().any(|span| span.contains(key)),
                _ => false,
            };
            if mentions_key {
                steps.insert(event_index);
            }
        }
        for (id, _) in &self.members {
            steps.extend(
                self.changes_of_key(*id, key)
                    .map(|(event_index, _)| event_index),
            );
        }
        steps
    }

    /// Returns each change of `key` on a member, as (event, new value). The value is `None` for a
    /// deletion.
    pub fn changes_of_key(
        &self,
        member: MemberId,
        key: &[u8],
    ) -> impl DoubleEndedIterator<Item = (EventIndex, Option<&quorate_proto::mvccpb::KeyValue>)>
    {
        let history = self.histories.keys.get(&(member, key.to_vec()));
        history.into_iter().flat_map(|history| history.changes())
    }
}
