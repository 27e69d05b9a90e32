//! Repairs damaged file-backed values with copies from other members.
//!
//! The member keeps voting meanwhile, and only the requests that need such a value fail. A committed
//! entry cannot fail, so applying stalls until the copy arrives (see `backlog`).

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::CompareTarget;
use quorate_proto::etcdserverpb::request_op::Request;

use super::context::Context;
use crate::apply::entry;
use crate::checkpoint::DATABASE;
use crate::error::core_error::CoreError;
use crate::interface::StopReason;
use crate::member::quorum;
use crate::mvcc::DamagedValue;
use crate::repair::{Cause, DamagedData, FileDamage, ValueCopy, ValueId, ValueQuery};
use crate::sizes::Size;
use crate::types::{MemberId, Time};

/// The limit on concurrent queries, each of which holds one value per member in memory.
const QUERIES_MAX: Size = Size::new("values queries", 16);

/// The schedule of the queries for damaged values.
#[derive(Debug, Default)]
pub(super) struct ValueRepairs {
    new: Vec<ValueId>,
    in_flight: usize,
    /// The values that no member could supply, and the order and time of their next attempts.
    missing: BTreeMap<ValueId, DamagedValue>,
    retries: VecDeque<ValueId>,
    retry_due: Time,
}

impl ValueRepairs {
    pub(super) fn take_queries(&mut self, cx: &Context) -> Vec<ValueQuery> {
        let damage = cx.state.store.damage();
        if damage.count() == 0 {
            return Vec::new();
        }
        self.new.extend(damage.take_new());
        let is_retry_due = self.retry_due <= cx.now;
        let next = || {
            self.new
                .pop()
                .or_else(|| self.retries.pop_front_if(|_| is_retry_due))
        };
        let ids = std::iter::from_fn(next).take(QUERIES_MAX.get() - self.in_flight);
        let query = |id| {
            let new = damage.get(id).filter(|_| !self.missing.contains_key(&id));
            ValueQuery {
                id,
                members: cx.state.membership.members().map(|it| it.id).collect(),
                discovery: new.map(|it| (it.key, it.damage)),
            }
        };
        let queries: Vec<_> = ids.map(query).collect();
        self.in_flight += queries.len();
        queries
    }

    pub(super) fn is_missing(&self, id: ValueId) -> bool {
        self.missing.contains_key(&id)
    }

    /// Ends a query. Returns the damaged file if the store no longer needs it for this value.
    pub(super) fn on_copies(
        &mut self,
        cx: &mut Context,
        id: ValueId,
        copies: &[(MemberId, ValueCopy)],
    ) -> Option<FileDamage> {
        let store = &mut cx.state.store;
        self.in_flight = self.in_flight.saturating_sub(1);
        match copies.iter().find(|(_, copy)| id.is_repaired_by(copy)) {
            Some((_, ValueCopy::Found(record))) => store.repair_value(id, record),
            _ if store.has_value(id) => {
                self.missing.insert(id, store.damage().get(id)?);
                self.retries.push_back(id);
                self.retry_due = cx.now.after(cx.config.election_timeout());
                return None;
            }
            _ => {}
        }
        self.missing.remove(&id);
        let damage = store.damage().remove(id)?.damage;
        let data = match damage.path.as_str() {
            DATABASE => DamagedData::Checkpoint,
            _ => DamagedData::Segment(cx.state.index),
        };
        Some(FileDamage { data, ..damage })
    }

    /// Rejects a proposal that needs a value which no member could supply. Once committed, it would
    /// stall all later entries, or lose its response.
    pub(super) fn check_proposal(&self, cx: &Context, data: &Bytes) -> Result<(), CoreError> {
        if self.missing.is_empty() {
            return Ok(());
        }
        let ranges = entry::with_request(data, ranges_read).ok().flatten();
        for (start, end) in ranges.unwrap_or_default() {
            let is_read = |value: &&DamagedValue| match &end[..] {
                [] => value.key == start,
                [0] => value.key >= start,
                _ => (&start..&end).contains(&&value.key),
            };
            let mut read = self.missing.values().filter(is_read);
            if let Some(value) = read.find(|it| cx.state.store.is_current(it)) {
                return Err(value.to_error());
            }
        }
        Ok(())
    }
}

/// Handles a failed query on a stalled member. If the peers have moved on, waiting cannot help. The
/// member then stops, but only if a quorum without it has just responded and is undamaged.
pub(super) fn give_up_if_gone(cx: &mut Context, id: ValueId, copies: &[(MemberId, ValueCopy)]) {
    let voters: Vec<_> = cx.state.membership.voters().map(|it| it.id).collect();
    let is_ahead = |voter: &&MemberId| copies.contains(&(**voter, ValueCopy::Gone));
    let ahead: Vec<_> = voters.iter().filter(is_ahead).collect();
    if ahead.len() >= quorum(voters.len())
        && let Some(value) = cx.state.store.damage().get(id)
    {
        let cause = format!("{}, and no other member can supply it", value.damage);
        cx.lifecycle
            .stop(StopReason::LostState(Cause::Damaged(cause)), &mut cx.out);
    } else if let Some(successor) = ahead.first().filter(|_| cx.consensus.is_leader()) {
        // A stalled leader renews no leases.
        cx.consensus.transfer_leader(**successor);
    }
}

/// Returns the key ranges whose values `request` can read.
fn ranges_read(request: &pb::InternalRaftRequest) -> Vec<(Bytes, Bytes)> {
    let range = |key: &Bytes, end: &Bytes| (key.clone(), end.clone());
    let of_put = |it: &pb::PutRequest| {
        (it.prev_kv || it.ignore_value).then(|| (it.key.clone(), Bytes::new()))
    };
    let of_delete = |it: &pb::DeleteRangeRequest| it.prev_kv.then(|| range(&it.key, &it.range_end));
    let mut ranges = Vec::from_iter(request.put.as_ref().and_then(of_put));
    ranges.extend(request.delete_range.as_ref().and_then(of_delete));
    let mut txns = Vec::from_iter(&request.txn);
    while let Some(txn) = txns.pop() {
        let compares = txn
            .compare
            .iter()
            .filter(|it| it.target() == CompareTarget::Value);
        ranges.extend(compares.map(|it| range(&it.key, &it.range_end)));
        for operation in txn.success.iter().chain(&txn.failure) {
            match &operation.request {
                Some(Request::RequestPut(put)) => ranges.extend(of_put(put)),
                Some(Request::RequestDeleteRange(delete)) => ranges.extend(of_delete(delete)),
                Some(Request::RequestTxn(nested)) => txns.push(nested),
                // A branch that is not taken reads nothing, and a range never stalls for good.
                Some(Request::RequestRange(_)) | None => {}
            }
        }
    }
    ranges
}
