//! Read-only transactions.

use crate::primitives::error::RequestError;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::{request_op, response_op};

use super::listing::Listing;
use super::range::{self, TotalCount};
use super::{View, compare};

/// The result of a read-only transaction, before its values are read.
#[derive(Debug)]
pub struct ListedTxn {
    /// The response, without the ranges. The header contains only the revision.
    pub head: pb::TxnResponse,
    /// The result of each operation.
    pub ranges: Vec<Listing>,
}

impl ListedTxn {
    /// Reads all values, and builds the complete response.
    pub fn decode_all(self) -> Result<pb::TxnResponse, RequestError> {
        let decode = |range: Listing| {
            let response = Some(response_op::Response::ResponseRange(range.decode_all()?));
            Ok(pb::ResponseOp { response })
        };
        let responses: Result<_, RequestError> = self.ranges.into_iter().map(decode).collect();
        Ok(pb::TxnResponse {
            responses: responses?,
            ..self.head
        })
    }
}

impl View {
    /// Executes a read-only transaction, whose operations must all be ranges. The response header
    /// contains only the revision.
    pub fn read_txn(&self, request: &pb::TxnRequest) -> Result<pb::TxnResponse, RequestError> {
        self.list_txn(request)?.decode_all()
    }

    /// Like [`Self::read_txn`], but defers reading and encoding the values.
    pub fn list_txn(&self, request: &pb::TxnRequest) -> Result<ListedTxn, RequestError> {
        loop {
            let pin = self.pin_current();
            let result = self.list_txn_at(pin.revision.0, request);
            // Retry if a concurrent compaction made a range fail, or if a snapshot has dropped the
            // versions that the comparisons needed. Both raise the compact revision.
            if self.compact_revision() == pin.compact_revision || result.is_ok() && pin.holds() {
                return result;
            }
        }
    }

    fn list_txn_at(
        &self,
        revision: i64,
        request: &pb::TxnRequest,
    ) -> Result<ListedTxn, RequestError> {
        let succeeded = compare::all_hold(&self.shared, revision, &request.compare)?;
        let operations = if succeeded {
            &request.success
        } else {
            &request.failure
        };
        for operation in operations {
            compare::check_range(&self.shared, revision, range_of(operation))?;
        }
        let mut ranges = Vec::with_capacity(operations.len());
        for request in operations.iter().map(range_of) {
            let listing = range::list(&self.shared, Some(revision), request, TotalCount::Exact)?;
            ranges.push(listing.deferred(&self.shared.damage));
        }
        let head = pb::TxnResponse {
            header: Some(super::header(revision)),
            succeeded,
            responses: Vec::new(),
        };
        Ok(ListedTxn { head, ranges })
    }
}

fn range_of(operation: &pb::RequestOp) -> &pb::RangeRequest {
    match &operation.request {
        Some(request_op::Request::RequestRange(range)) => range,
        _ => panic!("a read-only transaction contains only ranges"),
    }
}
