//! Finds the stored values that applying a write would read.
//!
//! A committed entry cannot fail, so one that needs a damaged value stalls all later entries until
//! a peer supplies a copy. A member therefore verifies those values before it proposes the write.

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::CompareTarget;
use quorate_proto::etcdserverpb::request_op::Request;

use crate::primitives::error::RequestError;
use crate::store::mvcc::View;

/// The key ranges whose values a write can read, as `key` and `range_end`.
#[derive(Clone, Debug, Default)]
pub struct ValueReads {
    ranges: Vec<(Bytes, Bytes)>,
    /// Whether `ranges` includes the values that only the response needs.
    has_responses: bool,
}

impl ValueReads {
    /// Returns the values that the outcome of `put` depends on.
    pub fn of_put(put: &pb::PutRequest) -> Self {
        let mut reads = Self::default();
        reads.add_put(put);
        reads
    }

    /// Returns the values that the outcome of `txn` can depend on.
    pub fn of_txn(txn: &pb::TxnRequest) -> Self {
        let mut reads = Self::default();
        reads.add_txn(txn);
        reads
    }

    /// Returns the values that the outcome or the response of `request` can depend on.
    pub(crate) fn with_responses(request: &pb::InternalRaftRequest) -> Self {
        let mut reads = Self {
            ranges: Vec::new(),
            has_responses: true,
        };
        request.put.iter().for_each(|it| reads.add_put(it));
        request.txn.iter().for_each(|it| reads.add_txn(it));
        request
            .delete_range
            .iter()
            .for_each(|it| reads.add_delete(it));
        reads
    }

    /// Iterates over the ranges.
    pub fn ranges(&self) -> impl Iterator<Item = &(Bytes, Bytes)> {
        self.ranges.iter()
    }

    /// Returns `true` only if none of the values is file-backed. This takes no scan.
    pub fn are_in_memory(&self, view: &View) -> bool {
        self.ranges().all(|(key, end)| view.is_in_memory(key, end))
    }

    /// Reads the values that are file-backed, and fails if one is damaged.
    pub fn verify(&self, view: &View) -> Result<(), RequestError> {
        self.ranges()
            .try_for_each(|(key, end)| view.verify_values(key, end))
    }

    fn add_put(&mut self, put: &pb::PutRequest) {
        if put.ignore_value || put.prev_kv && self.has_responses {
            self.ranges.push((put.key.clone(), Bytes::new()));
        }
    }

    fn add_delete(&mut self, delete: &pb::DeleteRangeRequest) {
        if delete.prev_kv && self.has_responses {
            self.ranges
                .push((delete.key.clone(), delete.range_end.clone()));
        }
    }

    fn add_txn(&mut self, txn: &pb::TxnRequest) {
        let (mut next, mut nested) = (Some(txn), Vec::new());
        while let Some(txn) = next.take().or_else(|| nested.pop()) {
            let compares = txn.compare.iter();
            let by_value = compares.filter(|it| it.target == CompareTarget::Value as i32);
            self.ranges
                .extend(by_value.map(|it| (it.key.clone(), it.range_end.clone())));
            for operation in txn.success.iter().chain(&txn.failure) {
                match &operation.request {
                    Some(Request::RequestPut(put)) => self.add_put(put),
                    Some(Request::RequestDeleteRange(delete)) => self.add_delete(delete),
                    Some(Request::RequestTxn(txn)) => nested.push(txn),
                    // A branch that is not taken reads nothing, and a range never stalls for good.
                    Some(Request::RequestRange(_)) | None => {}
                }
            }
        }
    }
}
