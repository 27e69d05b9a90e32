//! The log-based checker. After a run, it replays the committed Raft log on a reference model and
//! verifies the client history against the results.
//!
//! - An acknowledged write appears in the Raft log exactly once, and its result on the model is the
//!   result that the client received.
//! - If write A completed before an acknowledged write B was invoked, A precedes B in the Raft log.
//! - A read matches the model at the revision in its header. A linearizable read is no older than
//!   any response that completed before the read was invoked.
//! - A refusal is the model's result for the request, and a refused write has no effect.
//! - A watch delivers each event once, in order and without gaps.
//! - A lease does not expire until its TTL has passed since the last renewal, and its keys are
//!   deleted with it.
//! - A client acquires a lock only at a revision where its key is the oldest under the lock's
//!   prefix.
//!
//! The watch and lock checks are implemented in `quorate-sim`.
//!
//! The committed log consists of the entries that the members appended, up to the index that every
//! member applied. It must contain every acknowledged write, regardless of crashes and power loss.

mod refusals;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use prost::Message as _;
use quorate_core::primitives::error::RequestError;
use quorate_core::protocol::interface::Response;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::raftpb::{Entry, EntryType};
use quorate_sim::engine::check::ledger::{Committed, Ledger};
use quorate_sim::engine::check::linearizability::{self, ObservedRead, Reading, may_be_stale};
use quorate_sim::engine::check::lock::{LockAcquisition, Locks};
use quorate_sim::engine::check::symptoms::Symptom;
use quorate_sim::engine::check::watch::{WatchChecker, WatchOutcome};
use quorate_sim::engine::check::{Checked, Facts, Violation};
use quorate_sim::oracle::model::Model;

use crate::history::{Call, CallResponse, History, Outcome, Request, WatchHistory};

/// How often each property was checked, by property name. Covers only the properties that this
/// crate defines, not those of `quorate-sim`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckCounts(pub BTreeMap<&'static str, u64>);

impl CheckCounts {
    fn expect(
        &mut self,
        property: &'static str,
        holds: bool,
        detail: impl FnOnce() -> String,
    ) -> Checked {
        *self.0.entry(property).or_default() += 1;
        if holds {
            Ok(())
        } else {
            Err(Violation::new(property, detail()))
        }
    }
}

/// Checks a client history against the committed Raft log.
pub struct LogChecker {
    /// The committed log, with the reference model's result for each entry.
    pub ledger: Ledger,
    /// For each Raft entry, the latest time at which it can have been appended, or `None` if that
    /// time is unknown.
    appended_by_ns: Vec<Option<u64>>,
    /// Maps each encoded request to the indexes of the Raft entries that contain it.
    by_request: BTreeMap<Vec<u8>, Vec<u64>>,
    /// How often each property that `quorate-sim` defines was checked.
    pub facts: Facts,
    /// The position in [`History::calls`] of the call that violated a property.
    pub blamed: Option<usize>,
    /// The number of checks performed for each property that `quorate-sim-clients` (this crate)
    /// defines.
    pub own: CheckCounts,
    /// Whether some members ran the previous release.
    pub is_upgrade: bool,
}

impl LogChecker {
    /// Creates a checker by applying `entries` to the reference model of the store. `appended_by`
    /// returns an upper bound on the time at which an entry was appended to the Raft log, in
    /// nanoseconds, or `None` if no bound is known.
    pub fn new(
        entries: Vec<Entry>,
        appended_by: impl Fn(&Committed) -> Option<u64>,
        ttl_min: i64,
    ) -> Self {
        let mut ledger = Ledger::new(Model::new(ttl_min));
        let mut by_request: BTreeMap<Vec<u8>, Vec<u64>> = BTreeMap::new();
        let mut times = Vec::new();
        for entry in entries {
            ledger.push(entry.clone());
            let committed = ledger.get(ledger.last());
            times.push(committed.and_then(&appended_by));
            // An entry with an outdated token has no effect, and the client may send it again.
            let applied = committed.and_then(|it| it.applied.as_ref());
            if !matches!(
                applied,
                Some((
                    _,
                    Err(RequestError::AuthOldRevision | RequestError::UserEmpty)
                ))
            ) && entry.kind() == Ok(EntryType::EntryNormal)
                && let Ok(mut request) = pb::InternalRaftRequest::decode(entry.payload())
            {
                request.header = None;
                request.id = 0;
                let key = request.encode_to_vec();
                by_request.entry(key).or_default().push(entry.index);
            }
        }
        Self {
            ledger,
            appended_by_ns: times,
            by_request,
            facts: Facts::new(),
            own: CheckCounts::default(),
            blamed: None,
            is_upgrade: false,
        }
    }

    /// Checks all calls, watches, leases and locks in `history`, and returns the first violation.
    pub fn check(&mut self, history: &History) -> Checked {
        self.check_calls(&history.calls)?;
        for watch_history in &history.watches {
            self.check_watch(watch_history).map_err(|mut violation| {
                violation.detail += &format!(" (a watch of client {})", watch_history.client);
                violation
            })?;
        }
        self.check_leases(&history.calls)?;
        self.check_locks(&history.calls)
    }

    /// Returns the Raft indexes of the entries that contain `request`.
    pub fn entries_of(&self, request: &Request) -> &[u64] {
        let Some(entry) = request.proposal() else {
            return &[];
        };
        let found = self.by_request.get(&entry.encode_to_vec());
        found.map_or(&[], Vec::as_slice)
    }

    fn check_calls(&mut self, calls: &[Call]) -> Checked {
        // `completed` has one element per call, in completion order. Each element holds the call's
        // completion time, and the highest Raft index and revision acknowledged by that time. These
        // bound every call that starts later: a write must get a higher index, and a linearizable
        // read must see at least that revision.
        let mut completed: Vec<(u64, u64, i64)> = Vec::new();
        let (mut index_max, mut revision_max) = (0, 0);
        let earliest_ns = self.check_effects(calls)?;
        let entries = (0..=self.ledger.last()).filter_map(|it| self.ledger.revisions_at(it));
        let revisions: Vec<_> = entries.map(|it| it.0).collect();
        for (position, call) in calls.iter().enumerate() {
            let before = completed.partition_point(|(returned, _, _)| *returned < call.invoked);
            let (acked_index, acked_revision) = match before.checked_sub(1) {
                Some(it) if !is_serializable(&call.request) => (completed[it].1, completed[it].2),
                _ => (0, 0),
            };
            let first =
                acked_index.max(revisions.partition_point(|it| *it < acked_revision) as u64);
            let last = earliest_ns.partition_point(|it| *it <= call.returned) as u64;
            self.blamed = Some(position);
            let entry_index = self.check_call(call, first..=last, acked_revision)?;
            self.blamed = None;
            if let Some(index) = entry_index {
                index_max = index_max.max(index);
            }
            if let Outcome::Answered(response) = &call.outcome
                && !is_serializable(&call.request)
            {
                revision_max = revision_max.max(response.revision());
            }
            completed.push((call.returned, index_max, revision_max));
        }
        Ok(())
    }

    /// Checks one call. `states` are the applied indexes that the call may have observed, and
    /// `acked_revision` is the lowest such revision. Returns the index of an acknowledged write.
    fn check_call(
        &mut self,
        call: &Call,
        states: RangeInclusive<u64>,
        acked_revision: i64,
    ) -> Checked<Option<u64>> {
        match &call.outcome {
            Outcome::Refused(error) => self.check_refusal(call, error, states)?,
            Outcome::Answered(CallResponse::KeepAlive(..=0)) => {
                self.check_refusal(call, RequestError::LeaseNotFound.message(), states)?;
            }
            Outcome::Answered(response) if call.request.is_read() => {
                self.check_read(call, response, *states.start(), acked_revision)?;
            }
            Outcome::Answered(
                CallResponse::KeepAlive(_) | CallResponse::Lock(_) | CallResponse::Unlock(_),
            )
            | Outcome::NotSent
            | Outcome::Unknown(_) => {}
            Outcome::Answered(response) => {
                return self.check_write(call, response, *states.start()).map(Some);
            }
        }
        Ok(None)
    }

    fn check_write(
        &mut self,
        call: &Call,
        response: &CallResponse,
        acked_index: u64,
    ) -> Checked<u64> {
        let entries = self.entries_of(&call.request).to_vec();
        let received = normalize(response);
        let ledger = &self.ledger;
        let explains_response = |index: &&u64| {
            let committed = ledger
                .get(**index)
                .expect("`by_request` holds only indexes of committed entries");
            let applied = committed.applied.as_ref().map(|(_, applied)| applied);
            **index > acked_index
                && applied.is_some_and(|applied| {
                    let applied = applied.as_ref();
                    applied.is_ok_and(|applied| matches_applied(&received, applied))
                })
        };
        let found = entries.iter().find(explains_response).copied();
        self.facts
            .check(Symptom::LostWrite, !entries.is_empty(), || {
                format!("an acknowledged write is missing from the Raft log: {call:?}")
            })?;
        self.facts
            .check("linearizable.write", found.is_some(), || {
                let expected: Vec<_> = entries
                    .iter()
                    .map(|index| ledger.get(*index).map(|entry| &entry.applied))
                    .collect();
                format!("no Raft log entry after index {acked_index} explains the response to a write: {call:?} \
                     is at indexes {entries:?}, with the results {expected:?}")
            })?;
        Ok(found.unwrap_or_default())
    }

    fn check_read(
        &mut self,
        call: &Call,
        response: &CallResponse,
        acked_index: u64,
        acked_revision: i64,
    ) -> Checked {
        let (range, txn);
        let header = response.header().map(only_revision);
        let reading = match (&call.request, response.clone()) {
            (Request::Range(request), CallResponse::Range(response)) => {
                range = Ok(pb::RangeResponse { header, ..response });
                Reading::Range(request, &range)
            }
            (Request::Txn(request), CallResponse::Txn(response)) => {
                txn = Ok(pb::TxnResponse { header, ..response });
                Reading::Txn(request, &txn)
            }
            _ => {
                let detail = format!("a read received a response of another type: {call:?}");
                return Err(Violation::new("contract.answer", detail));
            }
        };
        let read = ObservedRead {
            reading,
            revision: response.revision(),
            // The read succeeded, so assume only the compactions that certainly preceded it.
            compacted: self.ledger.get(acked_index).map_or(-1, |it| it.compacted),
        };
        let property = match is_serializable(&call.request) {
            true => "serializable.read",
            false => "linearizable.read",
        };
        let (facts, ledger) = (&mut self.facts, &self.ledger);
        linearizability::check_read(facts, property, ledger, &read, acked_revision)
    }

    fn check_watch(&mut self, watch_history: &WatchHistory) -> Checked {
        let [no_put, no_delete] = [FilterType::Noput, FilterType::Nodelete]
            .map(|it| watch_history.request.filters.contains(&(it as i32)));
        let mut checker = WatchChecker {
            key: watch_history.request.key.clone(),
            range_end: watch_history.request.range_end.clone(),
            prev_kv: watch_history.request.prev_kv,
            no_delete,
            next: watch_history.request.start_revision,
        };
        for (_, response) in &watch_history.responses {
            match checker.check_filtered(&mut self.facts, &self.ledger, response, no_put)? {
                WatchOutcome::Active => {}
                WatchOutcome::Compacted(revision) => checker.next = revision,
                WatchOutcome::Canceled => {
                    let detail = format!(
                        "a watch was canceled unexpectedly: {:?} received {response:?}",
                        watch_history.request
                    );
                    return Err(Violation::new(Symptom::SpuriousCancellation, detail));
                }
            }
        }
        let missed = checker.first_missing(&self.ledger, no_put);
        self.facts
            .check(Symptom::UndeliveredEvent, missed.is_none(), || {
                format!(
                    "a watch missed an event: {:?} never received {missed:?}",
                    watch_history.request
                )
            })
    }

    /// Checks mutual exclusion. At the revision at which a client acquired a lock, the key that the
    /// client created for the lock must exist, and no other client can hold the lock.
    fn check_locks(&mut self, calls: &[Call]) -> Checked {
        let mut locks = Locks::default();
        for call in calls {
            let (Request::Lock(request), Outcome::Answered(CallResponse::Lock(response))) =
                (&call.request, &call.outcome)
            else {
                continue;
            };
            let revision = response.header.as_ref().map_or(0, |header| header.revision);
            let lock_key = self.ledger.model().get(&response.key, revision);
            let acquired = LockAcquisition {
                kind: "lock",
                prefix: [&request.name, &b"/"[..]].concat().into(),
                key: response.key.clone(),
                created: lock_key.map_or(0, |lock_key| lock_key.create_revision),
                revision,
            };
            locks.check_acquisition(&mut self.facts, &self.ledger, call.client, &acquired)?;
        }
        Ok(())
    }

    /// Checks that no lease expired early. The TTL is counted from the time that the client sent
    /// its last successful renewal, or the grant if there was no renewal. The Raft entry that
    /// expires the lease must not be appended before the TTL has passed.
    fn check_leases(&mut self, calls: &[Call]) -> Checked {
        for grant in calls {
            let (Request::Grant(request), Outcome::Answered(CallResponse::Grant(granted))) =
                (&grant.request, &grant.outcome)
            else {
                continue;
            };
            let revoke = pb::LeaseRevokeRequest { id: request.id };
            let revoked = Request::Revoke(revoke);
            // Skip a lease that its client revoked, because an explicit revocation may come before
            // the TTL has passed.
            if calls.iter().any(|call| call.request == revoked) {
                continue;
            }
            let Some(index) = self.entries_of(&revoked).first().copied() else {
                continue;
            };
            let Some(revoked_ns) = self.appended_by_ns[index as usize - 1] else {
                continue;
            };
            let renewals = calls.iter().filter(|call| {
                call.request == Request::KeepAlive(request.id)
                    && matches!(call.outcome, Outcome::Answered(CallResponse::KeepAlive(ttl)) if ttl > 0)
                    && call.returned < revoked_ns
            });
            let last = renewals.map(|call| call.invoked).max();
            let last = last.unwrap_or_default().max(grant.invoked);
            let expiry_ns = last + u64::try_from(granted.ttl).unwrap_or_default() * 1_000_000_000;
            self.own.expect("lease.not-early", revoked_ns >= expiry_ns, || {
                format!(
                    "lease {} was revoked by entry {index} at {revoked_ns} ns, but its TTL of {} s lasts until {expiry_ns} ns",
                    request.id, granted.ttl
                )
            })?;
        }
        Ok(())
    }
}

/// Returns whether the response that a client received matches the reference model's response to
/// the same Raft entry. The responses must be equal, except for a compaction. There, the received
/// revision is allowed to be later than the model's, because etcd fills in the response header only
/// after compacting.
fn matches_applied(received: &Response, applied: &Response) -> bool {
    let revision = |it: &pb::CompactionResponse| it.header.as_ref().map(|it| it.revision);
    match (received, applied) {
        (Response::Compact(received), Response::Compact(applied)) => {
            revision(received) >= revision(applied)
        }
        _ => received == applied,
    }
}

fn is_serializable(request: &Request) -> bool {
    matches!(request, Request::Range(range) if range.serializable)
        || matches!(request, Request::Txn(txn) if may_be_stale(txn))
}

pub(crate) fn only_revision(header: &pb::ResponseHeader) -> pb::ResponseHeader {
    pb::ResponseHeader {
        revision: header.revision,
        ..pb::ResponseHeader::default()
    }
}

/// Clears every header field except the revision. The reference model sets only the revision in its
/// headers, so this makes the two responses comparable.
fn normalize(call_response: &CallResponse) -> Response {
    let mut call_response = call_response.clone();
    let header = match &mut call_response {
        CallResponse::Put(response) => &mut response.header,
        CallResponse::Delete(response) => &mut response.header,
        CallResponse::Txn(response) => &mut response.header,
        CallResponse::Range(response) => &mut response.header,
        CallResponse::Compact(response) => &mut response.header,
        CallResponse::Grant(response) => &mut response.header,
        CallResponse::Revoke(response) => &mut response.header,
        CallResponse::KeepAlive(_) | CallResponse::Lock(_) | CallResponse::Unlock(_) => &mut None,
    };
    *header = header.as_ref().map(only_revision);
    call_response
        .into_applied_response()
        .unwrap_or(Response::Done)
}

#[cfg(test)]
mod tests;
