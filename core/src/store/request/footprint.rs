//! Estimates the work and the response size of a request, from the index and without a scan.

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;

use crate::store::mvcc::{View, is_in_order};

/// The number of keys at the start of a range whose sizes stand for all of its keys.
const SAMPLE_ROWS: i64 = 16;
/// The most keys that are read to predict the branches of a transaction.
const PREDICTION_ROWS_MAX: u64 = 1000;
/// The most that counts for a branch that is not expected to run. It limits such transactions to
/// about a hundred in flight, in case the prediction is wrong.
const UNEXPECTED: Footprint = Footprint {
    scanned_rows: 224,
    returned_rows: 224,
    returned_bytes: 100_000,
};

/// The work that a request causes, at the current revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Footprint {
    /// The keys that its ranges read, compare or delete. Single-key operations do not count.
    pub scanned_rows: u64,
    /// The key-value pairs in the response to a write.
    pub returned_rows: u64,
    /// An estimate of their encoded size.
    pub returned_bytes: u64,
}

impl Footprint {
    /// Returns the footprint of a write. Both branches of a transaction count.
    pub fn of_write(request: &pb::InternalRaftRequest, view: &View) -> Self {
        let mut footprint = Self::default();
        if let Some(put) = &request.put {
            footprint.add_put(view, put);
        }
        if let Some(delete) = &request.delete_range {
            footprint.add_delete(view, delete);
        }
        if let Some(txn) = &request.txn {
            footprint.add_txn(view, txn, true, |_| None);
        }
        footprint
    }

    /// Returns the footprint of a read-only transaction, without the size of its response.
    pub fn of_txn(txn: &pb::TxnRequest, view: &View) -> Self {
        let mut footprint = Self::default();
        footprint.add_txn(view, txn, false, |_| None);
        footprint
    }

    /// Reduces this footprint of `txn` to the branches that would run now.
    ///
    /// `claim` gets each key that a branch both depends on and changes. It returns whether `txn` is
    /// the only such transaction in flight. If not, they race, and both branches count.
    pub fn expected(
        self,
        txn: &pb::TxnRequest,
        view: &View,
        mut claim: impl FnMut(&Bytes) -> bool,
    ) -> Self {
        let floor = self.combine(UNEXPECTED, u64::min);
        if floor == self {
            return self;
        }
        let (mut expected, mut rows) = (Self::default(), 0);
        expected.add_txn(view, txn, true, |txn| {
            let mut holds = true;
            for compare in &txn.compare {
                rows += count(view, &compare.key, &compare.range_end).max(1);
                holds &= (rows <= PREDICTION_ROWS_MAX).then(|| view.holds_if_cached(compare))??;
            }
            let branch = if holds { &txn.success } else { &txn.failure };
            let mut changed = txn.compare.iter().filter(|it| may_change(branch, it));
            changed.all(|it| claim(&it.key)).then_some(holds)
        });
        expected.combine(floor, u64::max)
    }

    fn combine(self, other: Self, pick: fn(u64, u64) -> u64) -> Self {
        Self {
            scanned_rows: pick(self.scanned_rows, other.scanned_rows),
            returned_rows: pick(self.returned_rows, other.returned_rows),
            returned_bytes: pick(self.returned_bytes, other.returned_bytes),
        }
    }

    fn add_txn(
        &mut self,
        view: &View,
        txn: &pb::TxnRequest,
        is_write: bool,
        mut predict: impl FnMut(&pb::TxnRequest) -> Option<bool>,
    ) {
        let (mut next, mut nested) = (Some(txn), Vec::new());
        while let Some(txn) = next.take().or_else(|| nested.pop()) {
            for compare in &txn.compare {
                self.scanned_rows += count(view, &compare.key, &compare.range_end);
            }
            let holds = predict(txn);
            let success = txn.success.iter().filter(|_| holds != Some(false));
            let failure = txn.failure.iter().filter(|_| holds != Some(true));
            for operation in success.chain(failure) {
                match &operation.request {
                    Some(Request::RequestRange(range)) => self.add_range(view, range, is_write),
                    Some(Request::RequestDeleteRange(delete)) => self.add_delete(view, delete),
                    Some(Request::RequestPut(put)) => self.add_put(view, put),
                    Some(Request::RequestTxn(txn)) => nested.push(txn),
                    None => {}
                }
            }
        }
    }

    fn add_range(&mut self, view: &View, range: &pb::RangeRequest, is_write: bool) {
        let rows = count(view, &range.key, &range.range_end);
        let limited = match u64::try_from(range.limit) {
            Ok(limit @ 1..) => rows.min(limit),
            _ => rows,
        };
        self.scanned_rows += match is_in_order(range) {
            false => rows,
            true if range.count_only && range.revision == 0 => 0,
            true => limited,
        };
        if is_write && !range.count_only {
            self.add_returned(view, &range.key, &range.range_end, limited, range.keys_only);
        }
    }

    fn add_put(&mut self, view: &View, put: &pb::PutRequest) {
        if put.prev_kv {
            self.add_returned(view, &put.key, &Bytes::new(), 1, false);
        }
    }

    fn add_delete(&mut self, view: &View, delete: &pb::DeleteRangeRequest) {
        let rows = count(view, &delete.key, &delete.range_end);
        self.scanned_rows += rows;
        if delete.prev_kv {
            self.add_returned(view, &delete.key, &delete.range_end, rows, false);
        }
    }

    /// Adds `rows` keys of a range to the response, or a single key.
    fn add_returned(&mut self, view: &View, key: &Bytes, end: &Bytes, rows: u64, keys_only: bool) {
        let sample = pb::RangeRequest {
            key: key.clone(),
            range_end: end.clone(),
            limit: SAMPLE_ROWS,
            keys_only,
            ..Default::default()
        };
        if let Ok(sample) = view.list_uncounted(&sample)
            && let Some(row_bytes) = sample.encoded_len().checked_div(sample.len())
        {
            self.returned_rows += rows.max(1);
            self.returned_bytes += rows.max(1) * row_bytes as u64;
        }
    }
}

/// Returns `false` if `branch` certainly leaves the keys of `compare` unchanged.
fn may_change(branch: &[pb::RequestOp], compare: &pb::Compare) -> bool {
    let covers = |start: &Bytes, end: &Bytes, key: &Bytes| {
        key == start || key > start && (key < end || end[..] == [0])
    };
    let is_compared = |key: &Bytes| covers(&compare.key, &compare.range_end, key);
    branch.iter().any(|operation| match &operation.request {
        Some(Request::RequestPut(put)) => is_compared(&put.key),
        Some(Request::RequestDeleteRange(it)) => {
            is_compared(&it.key) || covers(&it.key, &it.range_end, &compare.key)
        }
        Some(Request::RequestTxn(_)) => true,
        Some(Request::RequestRange(_)) | None => false,
    })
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
    let counted = view.range(&request);
    counted.map_or(0, |it| it.count.unsigned_abs())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::primitives::types::LeaseId;
    use crate::store::mvcc::Store;
    use crate::testing::requests::{
        delete_request, op, put_request, raft_request, range_request, txn_request,
    };

    #[test]
    fn a_limit_reduces_the_footprint_only_in_key_order() {
        let mut store = Store::new();
        for number in 0..50 {
            let mut txn = store.begin();
            txn.put(&[1, number], b"", LeaseId(0));
            txn.end();
        }
        let rows = |request: Request| {
            let txn = txn_request(vec![], vec![op::of(request)]);
            Footprint::of_txn(&txn, &store.view()).scanned_rows
        };
        let (key, range_end) = ("\x01", "\x02");
        let mut range = pb::RangeRequest {
            limit: 3,
            ..range_request(key, range_end)
        };
        assert_eq!(rows(Request::RequestRange(range.clone())), 3);
        range.set_sort_target(pb::range_request::SortTarget::Create);
        assert_eq!(rows(Request::RequestRange(range)), 50);
        let delete = delete_request(key, range_end, false);
        assert_eq!(rows(Request::RequestDeleteRange(delete)), 50);
    }

    #[test]
    fn a_branch_counts_in_full_only_if_it_is_expected_or_transactions_race() {
        let mut store = Store::new();
        let mut txn = store.begin();
        (0..5000).for_each(|it| _ = txn.put(format!("k{it}").as_bytes(), b"", LeaseId(0)));
        txn.end();
        let (view, mut claimed) = (store.view(), std::collections::BTreeSet::new());
        let mut lists = |absent: &'static str, written: &'static str| {
            let put = op::of(Request::RequestPut(put_request(written, "", 0)));
            let list = op::of(Request::RequestRange(range_request("k", "l")));
            let mut txn = txn_request(vec![put], vec![list]);
            txn.compare = vec![pb::Compare {
                key: absent.into(),
                ..Default::default()
            }];
            let both = Footprint::of_write(&raft_request!(txn: txn.clone()), &view);
            let expected = both.expected(&txn, &view, |key| claimed.insert(key.clone()));
            assert!(expected == both || expected.scanned_rows == UNEXPECTED.scanned_rows);
            expected == both
        };
        assert!(!lists("a", "a") && !lists("b", "b"));
        assert!(
            lists("a", "a"),
            "the second creation of a key races with the first"
        );
        assert!(lists("k1", "k1"), "the key exists");
        assert!(!lists("guard", "c") && !lists("guard", "d"));
    }

    #[test]
    fn only_the_values_that_a_write_returns_count() {
        let mut store = Store::new();
        let mut txn = store.begin();
        (0..50).for_each(|number| _ = txn.put(&[1, number], &[0; 1000], LeaseId(0)));
        txn.end();
        let returned = |request: Request| {
            let write = raft_request!(txn: txn_request(vec![op::of(request)], vec![]));
            let footprint = Footprint::of_write(&write, &store.view());
            (footprint.returned_rows, footprint.returned_bytes / 1000)
        };
        let (key, range_end) = ("\x01\0", "\x02");
        for (prev_kv, rows) in [(false, 0), (true, 1)] {
            let put = pb::PutRequest {
                prev_kv,
                ..put_request(key, "", 0)
            };
            assert_eq!(returned(Request::RequestPut(put)), (rows, rows));
            let delete = delete_request(key, range_end, prev_kv);
            assert_eq!(
                returned(Request::RequestDeleteRange(delete)),
                (50 * rows, 50 * rows)
            );
        }
        for (keys_only, kilobytes) in [(false, 20), (true, 0)] {
            let range = pb::RangeRequest {
                limit: 20,
                keys_only,
                ..range_request(key, range_end)
            };
            assert_eq!(returned(Request::RequestRange(range)), (20, kilobytes));
        }
    }
}
