//! Checks that each refusal was true, and that no write has had more effect than its client allowed.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use prost::Message as _;
use quorate_core::primitives::error::RequestError;
use quorate_core::protocol::interface::Response;
use quorate_proto::etcdserverpb::request_op::Request as Operation;
use quorate_proto::v3lockpb::LockRequest;
use quorate_proto::{errors, etcdserverpb as pb};
use quorate_sim::engine::check::Checked;
use quorate_sim::oracle::model::Applied;

use super::LogChecker;
use crate::history::{Call, Outcome, Request};
use crate::requests::REQUEST_BYTES_MAX;

/// Release 0.1.4 rejects a transaction that deletes an open-ended range and puts a key in it. Delete
/// this exemption once upgrades start from a later release.
pub(super) const OLD_DUPLICATE_KEY: &str = "exempt: 0.1.4 rejects a put in an open-ended delete";

impl LogChecker {
    /// Checks that each entry of a key-value write has a call of its own. Returns the earliest time
    /// at which each entry of the Raft log can have been committed.
    pub(super) fn check_effects(&mut self, calls: &[Call]) -> Checked<Vec<u64>> {
        // Equal requests, such as two deletes of one key, can only be counted together.
        let mut groups: BTreeMap<Vec<u64>, Vec<usize>> = BTreeMap::new();
        for (position, Call { request, .. }) in calls.iter().enumerate() {
            if matches!(
                request,
                Request::Put(_) | Request::Delete(_) | Request::Txn(_)
            ) {
                let entries = self.entries_of(request).to_vec();
                groups.entry(entries).or_default().push(position);
            }
        }
        let mut earliest_ns = vec![0; self.ledger.last() as usize];
        for (entries, positions) in groups {
            let group = || positions.iter().map(|it| &calls[*it]);
            let sent = || group().filter(|it| it.outcome != Outcome::NotSent);
            let accepted = sent().filter(|it| !is_refusal(&it.outcome)).count();
            let results = entries.iter().filter_map(|it| self.result(*it));
            let applied = results.flatten().count();
            self.blamed = Some(positions[0]);
            for (property, found, allowed, kind) in [
                ("write.once", entries.len(), positions.len(), "made"),
                ("write.not-sent", entries.len(), sent().count(), "sent"),
                ("write.refused", applied, accepted, "not refused"),
            ] {
                self.own.expect(property, found <= allowed, || {
                    format!(
                        "a write is in the Raft log at indexes {entries:?}, but only {allowed} \
                         such calls were {kind}: {:?}",
                        calls[positions[0]]
                    )
                })?;
            }
            let invoked = group().map(|it| it.invoked).min().unwrap_or(0);
            for index in entries {
                earliest_ns[index as usize - 1] = invoked;
            }
        }
        for index in 1..earliest_ns.len() {
            earliest_ns[index] = earliest_ns[index].max(earliest_ns[index - 1]);
        }
        Ok(earliest_ns)
    }

    /// Checks that the model returns `error` at one of the applied indexes `states`. Workloads send
    /// only valid requests, so no state explains a validation error.
    pub(super) fn check_refusal(
        &mut self,
        call: &Call,
        error: &str,
        states: RangeInclusive<u64>,
    ) -> Checked {
        if self.is_upgrade
            && error == errors::DUPLICATE_KEY
            && matches!(&call.request, Request::Txn(txn) if puts_in_open_ended_delete(txn))
        {
            *self.own.0.entry(OLD_DUPLICATE_KEY).or_default() += 1;
            return Ok(());
        }
        let (first, last, model) = (*states.start(), *states.end(), self.ledger.model());
        let fits = |it: &RequestError| it.message() == error;
        let mut stores = states.filter_map(|it| self.ledger.revisions_at(it));
        let is_true = match &call.request {
            Request::Range(range) => {
                stores.any(|it| model.range(range, it.0, it.1).is_err_and(|it| fits(&it)))
            }
            Request::Txn(txn) if call.request.is_read() => {
                stores.any(|it| model.read_txn(txn, it.0, it.1).is_err_and(|it| fits(&it)))
            }
            // In etcd, a waiter fails if a compaction overtakes its watch.
            Request::Lock(_) if error == errors::COMPACTED => {
                let before = stores.next().unwrap_or_default().0;
                stores.any(|(_, compacted)| compacted > before)
            }
            Request::KeepAlive(lease) | Request::Lock(LockRequest { lease, .. }) => {
                error == errors::LEASE_NOT_FOUND && !self.lease_lasts(*lease, first, last)
            }
            write if error == errors::REQUEST_TOO_LARGE => {
                write.proposal().unwrap_or_default().encoded_len() > REQUEST_BYTES_MAX
            }
            write => self.entries_of(write).iter().any(|index| {
                (first + 1..=last).contains(index)
                    && matches!(self.result(*index), Some(Err(it)) if fits(it))
            }),
        };
        self.own.expect("refusal.true", is_true, || {
            format!(
                "a request was refused with \"{error}\", which was not true at any Raft index from \
                 {first} to {last}: {call:?}"
            )
        })
    }

    /// Returns whether lease `id` exists at every applied index from `first` to `last`.
    fn lease_lasts(&self, id: i64, first: u64, last: u64) -> bool {
        let revocations = self.entries_of(&Request::Revoke(pb::LeaseRevokeRequest { id }));
        let grants = |it: &Applied| matches!(it, Ok(Response::LeaseGrant(it)) if it.id == id);
        let granted = (1..=first).rfind(|it| self.result(*it).is_some_and(grants));
        granted.is_some_and(|granted| !revocations.iter().any(|it| (granted..=last).contains(it)))
    }

    fn result(&self, index: u64) -> Option<&Applied> {
        Some(&self.ledger.get(index)?.applied.as_ref()?.1)
    }
}

fn puts_in_open_ended_delete(txn: &pb::TxnRequest) -> bool {
    [&txn.success, &txn.failure].into_iter().any(|branch| {
        let mut pending: Vec<_> = branch.iter().collect();
        let (mut deleted_from, mut put) = (Vec::new(), Vec::new());
        while let Some(operation) = pending.pop() {
            match &operation.request {
                Some(Operation::RequestDeleteRange(it)) if it.range_end[..] == [0] => {
                    deleted_from.push(&it.key);
                }
                Some(Operation::RequestPut(it)) => put.push(&it.key),
                Some(Operation::RequestTxn(it)) => {
                    pending.extend(it.success.iter().chain(&it.failure))
                }
                _ => {}
            }
        }
        deleted_from
            .iter()
            .any(|first| put.iter().any(|key| key >= first))
    })
}

/// NOSPACE does not count, because etcd applies the write that exceeds the quota and then fails it.
fn is_refusal(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Refused(_))
        || matches!(outcome, Outcome::Unknown(it) if it.ends_with(errors::TOO_MANY_REQUESTS))
}
