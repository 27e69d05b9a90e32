//! Judges a run when it has ended: the committed log is known by then, and everything that clients saw must follow
//! from it.
//!
//! ```text
//!   write    its entry is in the log once, with the answer that was given, after all that was answered before it came
//!   read     the model's answer at the revision of its header, not older than anything answered before it came
//!   watch    the history, each event once, in order, without gaps (the checker of quorate-sim)
//!   lease    not ended by expiry before its last renewal and its TTL have passed; its keys went with it
//!   lock     at the revision at which a client came in its own key was the first (the checker of quorate-sim)
//! ```
//!
//! The log is what members have appended, up to what all have applied: `ledger` of quorate-sim gives each entry its
//! result by the model. Nothing a client was told may be missing from it, however often processes or power went.

use std::collections::BTreeMap;

use prost::Message as _;
use quorate_core::boundary::Response;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::raftpb::{Entry, EntryType};
use quorate_sim::check::ledger::{Committed, Ledger};
use quorate_sim::check::linearizability::{self, Read};
use quorate_sim::check::lock::{Entered, Locks};
use quorate_sim::check::watch::{Follow, Heard};
use quorate_sim::check::{Facts, Violation};
use quorate_sim::model::Model;

use crate::history::{Answer, Call, History, Outcome, Request, Watched};

/// Starts the violation for an event that a watch has not received. Callers retry on it, because
/// the event may still be in flight.
pub(crate) const MISSED_EVENT: &str = "a watch missed an event";

/// Facts that are compared here only, by property.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Own(pub BTreeMap<&'static str, u64>);

impl Own {
    fn expect(
        &mut self,
        property: &'static str,
        holds: bool,
        detail: impl FnOnce() -> String,
    ) -> Result<(), Violation> {
        *self.0.entry(property).or_default() += 1;
        if holds {
            Ok(())
        } else {
            Err(Violation::new(property, detail()))
        }
    }
}

/// What a run is judged by.
pub struct Judge {
    /// The committed log.
    pub ledger: Ledger,
    /// When each entry was appended, or had been at the latest; nothing if that is not known.
    appended: Vec<Option<u64>>,
    /// Entries by what was asked: requests are told apart by their values.
    by_request: BTreeMap<Vec<u8>, Vec<u64>>,
    /// Facts of the checkers of quorate-sim.
    pub facts: Facts,
    /// The call that shows what is wrong, by its place in the history.
    pub blamed: Option<usize>,
    /// Facts of the checkers here.
    pub own: Own,
}

impl Judge {
    /// Lets the model apply the log. `appended` knows when an entry had been appended at the latest.
    pub fn new(
        entries: Vec<Entry>,
        appended: impl Fn(&Committed) -> Option<u64>,
        ttl_min: i64,
    ) -> Self {
        let mut ledger = Ledger::new(Model::new(ttl_min));
        let mut by_request: BTreeMap<Vec<u8>, Vec<u64>> = BTreeMap::new();
        let mut times = Vec::new();
        for entry in entries {
            if entry.kind() == Ok(EntryType::EntryNormal)
                && let Ok(mut request) = pb::InternalRaftRequest::decode(entry.payload())
            {
                (request.header, request.id) = (None, 0);
                let key = request.encode_to_vec();
                by_request.entry(key).or_default().push(entry.index);
            }
            ledger.push(entry);
            times.push(ledger.get(ledger.last()).and_then(&appended));
        }
        Self {
            ledger,
            appended: times,
            by_request,
            facts: Facts::new(),
            own: Own::default(),
            blamed: None,
        }
    }

    /// Judges everything that clients saw.
    pub fn judge(&mut self, history: &History) -> Result<(), Violation> {
        self.judge_calls(&history.calls)?;
        for watched in &history.watches {
            self.judge_watch(watched)?;
        }
        self.judge_leases(&history.calls)?;
        self.judge_locks(&history.calls)
    }

    /// The indexes of the entries that carry a request.
    pub fn entries_of(&self, request: &Request) -> &[u64] {
        let Some(entry) = request.proposal() else {
            return &[];
        };
        let found = self.by_request.get(&entry.encode_to_vec());
        found.map_or(&[], Vec::as_slice)
    }

    fn judge_calls(&mut self, calls: &[Call]) -> Result<(), Violation> {
        // What was known to be done by when: calls come in the order of their ends.
        let mut known: Vec<(u64, u64, i64)> = Vec::new();
        let (mut index_max, mut revision_max) = (0, 0);
        for (place, call) in calls.iter().enumerate() {
            let before = known.partition_point(|(returned, _, _)| *returned < call.invoked);
            let (floor_index, floor_revision) = match before.checked_sub(1) {
                Some(place) => (known[place].1, known[place].2),
                None => (0, 0),
            };
            self.blamed = Some(place);
            let judged = self.judge_call(call, floor_index, floor_revision)?;
            self.blamed = None;
            if let Some(index) = judged {
                index_max = index_max.max(index);
            }
            if let Outcome::Answered(answer) = &call.outcome
                && !is_serializable(&call.request)
            {
                revision_max = revision_max.max(answer.revision());
            }
            known.push((call.returned, index_max, revision_max));
        }
        Ok(())
    }

    /// Judges a call; gives its entry's index if it is known to have one.
    fn judge_call(
        &mut self,
        call: &Call,
        floor_index: u64,
        floor_revision: i64,
    ) -> Result<Option<u64>, Violation> {
        let entries = self.entries_of(&call.request).to_vec();
        let is_unique = matches!(call.request, Request::Put(_) | Request::Txn(_));
        if is_unique {
            self.own.expect("write.once", entries.len() <= 1, || {
                format!("one request was committed more than once, at Raft indexes {entries:?}: {call:?}")
            })?;
        }
        match &call.outcome {
            Outcome::NotSent if is_unique => {
                self.own.expect("write.not-sent", entries.is_empty(), || {
                    format!("a request that was reported as not sent is in the Raft log at indexes {entries:?}: \
                         {call:?}")
                })?;
                Ok(None)
            }
            Outcome::Answered(Answer::Range(response)) => {
                self.judge_read(call, response, floor_revision)?;
                Ok(None)
            }
            Outcome::Answered(Answer::KeepAlive(_) | Answer::Lock(_) | Answer::Unlock(_)) => {
                Ok(None)
            }
            Outcome::Answered(answer) => self
                .judge_write(call, answer, &entries, floor_index)
                .map(Some),
            _ => Ok(None),
        }
    }

    fn judge_write(
        &mut self,
        call: &Call,
        answer: &Answer,
        entries: &[u64],
        floor_index: u64,
    ) -> Result<u64, Violation> {
        let answered = plain(answer);
        let ledger = &self.ledger;
        let fits = |index: &&u64| {
            let committed = ledger.get(**index).expect("an index of the ledger");
            let applied = committed.applied.as_ref().map(|(_, applied)| applied);
            **index > floor_index
                && applied.is_some_and(|applied| {
                    let applied = applied.as_ref();
                    applied.is_ok_and(|applied| is_answer(&answered, applied))
                })
        };
        let found = entries.iter().find(fits).copied();
        self.facts.expect("durable.ack", !entries.is_empty(), || {
            format!("an acknowledged write is missing from the Raft log: {call:?}")
        })?;
        self.facts
            .expect("linearizable.write", found.is_some(), || {
                let expected: Vec<_> = entries
                    .iter()
                    .map(|index| ledger.get(*index).map(|entry| &entry.applied))
                    .collect();
                format!("no Raft log entry after index {floor_index} explains the response to a write: {call:?} \
                     is at indexes {entries:?}, with the results {expected:?}")
            })?;
        Ok(found.unwrap_or_default())
    }

    fn judge_read(
        &mut self,
        call: &Call,
        response: &pb::RangeResponse,
        floor_revision: i64,
    ) -> Result<(), Violation> {
        let Request::Range(request) = &call.request else {
            let detail =
                format!("a request that is not a range read received a range response: {call:?}");
            return Err(Violation::new("contract.answer", detail));
        };
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        let mut plain = response.clone();
        plain.header = plain.header.map(|header| only_revision(&header));
        let read = Read {
            request,
            result: &Ok(plain),
            revision,
            // Whether it was compacted when it was read is not known; that it was answered says that it was not.
            compacted: -1,
        };
        let (property, floor) = if request.serializable {
            ("serializable.read", 0)
        } else {
            ("linearizable.read", floor_revision)
        };
        linearizability::on_read(&mut self.facts, property, &self.ledger, &read, floor)
    }

    fn judge_watch(&mut self, watched: &Watched) -> Result<(), Violation> {
        let mut follow = Follow {
            key: watched.request.key.clone(),
            range_end: watched.request.range_end.clone(),
            prev_kv: watched.request.prev_kv,
            no_delete: false,
            next: watched.request.start_revision,
        };
        for (_, response) in &watched.responses {
            match follow.hear(&mut self.facts, &self.ledger, response)? {
                Heard::Going => {}
                Heard::Compacted(revision) => follow.next = revision,
                Heard::Cancelled => {
                    let detail = format!(
                        "a watch was canceled unexpectedly: {:?} received {response:?}",
                        watched.request
                    );
                    return Err(Violation::new("watch.delivery", detail));
                }
            }
        }
        let missed = follow.outstanding(&self.ledger).next().cloned();
        self.facts.expect("watch.delivery", missed.is_none(), || {
            format!(
                "{MISSED_EVENT}: {:?} never received {missed:?}",
                watched.request
            )
        })
    }

    /// A client that was let in had its key, and was alone.
    fn judge_locks(&mut self, calls: &[Call]) -> Result<(), Violation> {
        let mut locks = Locks::default();
        for call in calls {
            let (Request::Lock(request), Outcome::Answered(Answer::Lock(answer))) =
                (&call.request, &call.outcome)
            else {
                continue;
            };
            let revision = answer.header.as_ref().map_or(0, |header| header.revision);
            let own = self.ledger.model().get(&answer.key, revision);
            let entered = Entered {
                kind: "lock",
                prefix: [&request.name, &b"/"[..]].concat().into(),
                key: answer.key.clone(),
                created: own.map_or(0, |own| own.create_revision),
                revision,
            };
            locks.on_entered(&mut self.facts, &self.ledger, call.client, &entered)?;
        }
        Ok(())
    }

    /// A lease that ended by expiry was appended for it no earlier than its TTL after its last renewal began.
    fn judge_leases(&mut self, calls: &[Call]) -> Result<(), Violation> {
        for grant in calls {
            let (Request::Grant(asked), Outcome::Answered(Answer::Grant(granted))) =
                (&grant.request, &grant.outcome)
            else {
                continue;
            };
            let revoke = pb::LeaseRevokeRequest { id: asked.id };
            let revoked = Request::Revoke(revoke);
            // A client that ended it itself may do so at any time.
            if calls.iter().any(|call| call.request == revoked) {
                continue;
            }
            let Some(index) = self.entries_of(&revoked).first().copied() else {
                continue;
            };
            let Some(ended) = self.appended[index as usize - 1] else {
                continue;
            };
            let renewals = calls.iter().filter(|call| {
                call.request == Request::KeepAlive(asked.id)
                    && matches!(call.outcome, Outcome::Answered(Answer::KeepAlive(ttl)) if ttl > 0)
                    && call.returned < ended
            });
            let last = renewals.map(|call| call.invoked).max();
            let last = last.unwrap_or_default().max(grant.invoked);
            let due = last + u64::try_from(granted.ttl).unwrap_or_default() * 1_000_000_000;
            self.own.expect("lease.not-early", ended >= due, || {
                format!(
                    "lease {} was revoked by entry {index} at {ended} ns, but its TTL of {} s lasts until {due} ns",
                    asked.id, granted.ttl
                )
            })?;
        }
        Ok(())
    }
}

/// Whether a client may be told this of what an entry came to. A compaction's header names the revision at which it was
/// answered: etcd looks when the work is done.
fn is_answer(answered: &Response, applied: &Response) -> bool {
    let revision = |it: &pb::CompactionResponse| it.header.as_ref().map(|it| it.revision);
    match (answered, applied) {
        (Response::Compact(answered), Response::Compact(applied)) => {
            revision(answered) >= revision(applied)
        }
        _ => answered == applied,
    }
}

fn is_serializable(request: &Request) -> bool {
    matches!(request, Request::Range(range) if range.serializable)
}

fn only_revision(header: &pb::ResponseHeader) -> pb::ResponseHeader {
    pb::ResponseHeader {
        revision: header.revision,
        ..pb::ResponseHeader::default()
    }
}

/// The answer as the model gives it: a header knows only its revision.
fn plain(answer: &Answer) -> Response {
    let mut answer = answer.clone();
    let header = match &mut answer {
        Answer::Put(response) => &mut response.header,
        Answer::Delete(response) => &mut response.header,
        Answer::Txn(response) => &mut response.header,
        Answer::Range(response) => &mut response.header,
        Answer::Compact(response) => &mut response.header,
        Answer::Grant(response) => &mut response.header,
        Answer::Revoke(response) => &mut response.header,
        Answer::KeepAlive(_) | Answer::Lock(_) | Answer::Unlock(_) => &mut None,
    };
    *header = header.as_ref().map(only_revision);
    answer.response().unwrap_or(Response::Done)
}

#[cfg(test)]
mod tests;
