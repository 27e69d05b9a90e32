//! Measures how many keys a request will visit, from the index's counts and without a scan.

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;

use crate::mvcc::{View, is_in_order};

/// The work that a request causes beyond its single-key operations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Footprint {
    /// The keys that its ranges read, compare or delete, at the current revision.
    pub scanned_rows: u64,
}

impl Footprint {
    /// Returns the footprint of a write. Both branches of a transaction count.
    pub fn of_write(request: &pb::InternalRaftRequest, view: &View) -> Self {
        let mut footprint = match &request.txn {
            Some(txn) => Self::of_txn(txn, view),
            None => Self::default(),
        };
        if let Some(delete) = &request.delete_range {
            footprint.scanned_rows += count(view, &delete.key, &delete.range_end);
        }
        footprint
    }

    /// Returns the footprint of both branches of `txn`.
    pub fn of_txn(txn: &pb::TxnRequest, view: &View) -> Self {
        let (mut next, mut nested, mut scanned_rows) = (Some(txn), Vec::new(), 0);
        while let Some(txn) = next.take().or_else(|| nested.pop()) {
            for compare in &txn.compare {
                scanned_rows += count(view, &compare.key, &compare.range_end);
            }
            for operation in txn.success.iter().chain(&txn.failure) {
                match &operation.request {
                    Some(Request::RequestRange(range)) => scanned_rows += rows_read(view, range),
                    Some(Request::RequestDeleteRange(delete)) => {
                        scanned_rows += count(view, &delete.key, &delete.range_end);
                    }
                    Some(Request::RequestTxn(txn)) => nested.push(txn),
                    Some(Request::RequestPut(_)) | None => {}
                }
            }
        }
        Self { scanned_rows }
    }
}

fn rows_read(view: &View, range: &pb::RangeRequest) -> u64 {
    let rows = count(view, &range.key, &range.range_end);
    match u64::try_from(range.limit) {
        _ if !is_in_order(range) => rows,
        _ if range.count_only && range.revision == 0 => 0,
        Ok(limit @ 1..) => rows.min(limit),
        _ => rows,
    }
}

fn count(view: &View, key: &Bytes, range_end: &Bytes) -> u64 {
    if range_end.is_empty() {
        return 0;
    }
    let request = pb::RangeRequest {
        key: key.clone(),
        range_end: range_end.clone(),
        count_only: true,
        ..Default::default()
    };
    let counted = view.read_range(&request);
    counted.map_or(0, |it| it.count.unsigned_abs())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::Store;
    use crate::types::LeaseId;

    #[test]
    fn a_limit_reduces_the_footprint_only_in_key_order() {
        let mut store = Store::new();
        for number in 0..50 {
            let mut txn = store.begin();
            txn.put(&[1, number], b"", LeaseId(0));
            txn.end();
        }
        let rows = |request: Request| {
            let request = Some(request);
            let txn = pb::TxnRequest {
                failure: vec![pb::RequestOp { request }],
                ..Default::default()
            };
            Footprint::of_txn(&txn, &store.view()).scanned_rows
        };
        let (key, range_end) = (Bytes::from_static(&[1]), Bytes::from_static(&[2]));
        let mut range = pb::RangeRequest {
            key: key.clone(),
            range_end: range_end.clone(),
            limit: 3,
            ..Default::default()
        };
        assert_eq!(rows(Request::RequestRange(range.clone())), 3);
        range.set_sort_target(pb::range_request::SortTarget::Create);
        assert_eq!(rows(Request::RequestRange(range)), 50);
        let delete = pb::DeleteRangeRequest {
            key,
            range_end,
            prev_kv: false,
        };
        assert_eq!(rows(Request::RequestDeleteRange(delete)), 50);
    }
}
