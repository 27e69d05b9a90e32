//! The refinement mapping, which translates between real values and those of the model.
//!
//! Real IDs and terms are higher by one. The model does not see the entries from before its initial
//! state, or those with which a restarted member publishes its URLs.

use std::collections::BTreeMap;

use prost::Message as _;
use quorate_core::decisions::availability::Extension;
use quorate_proto::etcdserverpb::InternalRaftRequest;
use quorate_proto::raftpb::{self, ConfChange, ConfChangeType, Entry, HardState, MessageType};

use crate::spec::{Body, Command, Id, Index, Log, Message, NEW_ID, RaftState, Term};

/// The index and term of a real entry, which identify the log that ends with it.
pub(super) type Position = (u64, u64);

pub(super) struct Mapping {
    /// The number of entries before the initial state.
    base: usize,
    /// The log of each term's leader.
    logs: BTreeMap<u64, Vec<Entry>>,
    pub(super) new_id: u64,
}

impl Mapping {
    pub(super) fn new(term: u64, log: Vec<Entry>) -> Self {
        Self {
            base: log.len(),
            logs: [(term, log), (0, Vec::new())].into(),
            new_id: 0,
        }
    }

    /// Records that a member writes `entries` to the log that ends at `last`. Returns the new end.
    pub(super) fn append(&mut self, last: Position, entries: &[Entry]) -> Position {
        let (Some(first), Some(end)) = (entries.first(), entries.last()) else {
            return last;
        };
        let log = [self.entries((first.index - 1, last.1)), entries].concat();
        let known = self.logs.entry(end.term).or_default();
        if !known.starts_with(&log) {
            assert!(
                log.starts_with(known),
                "two logs differ in term {}",
                end.term
            );
            *known = log;
        }
        (end.index, end.term)
    }

    fn entries(&self, (index, term): Position) -> &[Entry] {
        &self.logs[&term][..index as usize]
    }

    /// Returns the entries that the model sees.
    fn visible<'a>(&self, log: &'a [Entry]) -> impl Iterator<Item = (&'a Entry, Command)> {
        log.iter()
            .skip(self.base)
            .filter_map(|it| Some((it, command(it)?)))
    }

    pub(super) fn log(&self, last: Position) -> Log {
        let mut log = Log::default();
        for (entry, command) in self.visible(self.entries(last)) {
            log.push(term(entry.term), command);
        }
        log
    }

    pub(super) fn raft_state(&self, (state, last): (HardState, Position)) -> RaftState {
        let excess = state.commit.saturating_sub(last.0);
        RaftState {
            term: term(state.term),
            vote: (state.vote != 0).then(|| id(state.vote)),
            commit: self.log((state.commit - excess, last.1)).len() + excess as Index,
            log: self.log(last),
        }
    }

    /// Returns `None` for a message that the model treats as lost, such as a rejection.
    pub(super) fn message(&self, real: &raftpb::Message) -> Option<Message> {
        let index = |term| self.log((real.index, term)).len();
        let acknowledged = |term| (real.index > self.base as u64).then(|| index(term));
        let put = || match real.entries.iter().find_map(command) {
            Some(Command::Put(put)) => Some(put),
            _ => None,
        };
        let (to, log_term) = (Some(id(real.to)), term(real.log_term));
        let (to, body) = match (Extension::of(real), real.kind().ok()?) {
            _ if real.reject => return None,
            (Some(Extension::Report), _) => return None,
            (Some(Extension::Proposal), _) => (None, Body::Proposal(put()?, Some(log_term))),
            (Some(Extension::Receipt), _) => (to, Body::Receipt(acknowledged(real.log_term)?)),
            (_, MessageType::MsgProp) => (None, Body::Proposal(put()?, None)),
            (_, MessageType::MsgVote) => (None, Body::RequestVote(log_term, index(real.log_term))),
            (_, MessageType::MsgVoteResp) => (to, Body::Vote),
            (_, MessageType::MsgApp) => {
                let last = (real.index + real.entries.len() as u64, real.term);
                assert!(self.entries(last).ends_with(&real.entries), "{real:?}");
                (
                    None,
                    Body::Append(self.log(last), self.log((real.commit, real.term)).len()),
                )
            }
            (_, MessageType::MsgAppResp) => (to, Body::Ack(acknowledged(real.term)?)),
            (_, MessageType::MsgReadIndex) => {
                (to, Body::ReadIndex((real.log_term > 0).then_some(log_term)))
            }
            (_, MessageType::MsgHeartbeat) => (None, Body::Heartbeat),
            (_, MessageType::MsgHeartbeatResp) => (to, Body::HeartbeatAck),
            (_, MessageType::MsgReadIndexResp) => (to, Body::ReadIndexReply(index(real.term))),
            _ => panic!("the model has no message like {real:?}"),
        };
        let term = if matches!(body, Body::Receipt(_)) {
            log_term
        } else {
            term(real.term)
        };
        Some(Message {
            from: id(real.from),
            to,
            term,
            body,
        })
    }

    pub(super) fn real_id(&self, id: Id) -> u64 {
        if id == NEW_ID {
            self.new_id
        } else {
            u64::from(id) + 1
        }
    }

    /// Returns the highest real index that maps to `index` in the log of the leader of `term`.
    pub(super) fn real_index(&self, index: Index, term: u64) -> u64 {
        let log = &self.logs[&term];
        let next = self.visible(log).nth(index.into());
        next.map_or(log.len() as u64, |(entry, _)| entry.index - 1)
    }

    /// Builds the append that a leader ends up with after probing: the real entries up to `len`,
    /// from the real index `after`.
    pub(super) fn real_append(
        &self,
        term: Term,
        after: u64,
        len: Index,
        commit: Index,
    ) -> raftpb::Message {
        let term = u64::from(term) + 1;
        let log = self.entries((self.real_index(len, term), term));
        let (known, entries) = log.split_at(log.len().min(after as usize));
        raftpb::Message {
            r#type: MessageType::MsgApp.into(),
            term,
            index: known.len() as u64,
            log_term: known.last().map_or(0, |it| it.term),
            entries: entries.to_vec(),
            commit: self.real_index(commit, term),
            ..Default::default()
        }
    }
}

pub(super) fn id(real: u64) -> Id {
    (real - 1).min(NEW_ID.into()) as Id
}

pub(super) fn term(real: u64) -> Term {
    real.saturating_sub(1) as Term
}

pub(super) fn command(entry: &Entry) -> Option<Command> {
    let data = entry.data.clone().unwrap_or_default();
    if data.is_empty() {
        return Some(Command::Noop);
    }
    if entry.r#type.unwrap_or_default() == 0 {
        let put = InternalRaftRequest::decode(data).ok()?.put?;
        return Some(Command::Put(put.key[0] - b'0'));
    }
    let change = ConfChange::decode(data).ok()?;
    match (change.kind().ok()?, id(change.node_id)) {
        (ConfChangeType::ConfChangeRemoveNode, id) => Some(Command::Remove(id)),
        (ConfChangeType::ConfChangeAddLearnerNode, NEW_ID) => Some(Command::AddLearner),
        (ConfChangeType::ConfChangeAddNode, NEW_ID) => Some(Command::Promote),
        _ => None,
    }
}
