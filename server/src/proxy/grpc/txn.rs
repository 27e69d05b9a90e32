//! Prepares a transaction for forwarding, one operation at a time.
//!
//! The proxy does not know the members' `--max-txn-ops`, so it cannot reject a transaction whose
//! tree would take many times the size of the request. It never builds that tree.

use bytes::Bytes;
use prost::encoding::{bytes as delimited, message};
use quorate_net::grpc::txn::{self, Branch, Fold};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;
use tonic::Status;

use super::namespace::Namespace;

/// A transaction with more writes clears the whole cache, which is faster than a search for each.
const WRITES_MAX: usize = 1024;

/// A transaction whose keys have the namespace's prefix.
pub(super) struct PrefixedTxn {
    pub(super) encoded: Bytes,
    /// The key ranges that the transaction may write, or `None` if they are too many to list.
    pub(super) writes: Option<Vec<(Bytes, Bytes)>>,
    /// Whether the transaction has only ranges, so that it bypasses the Raft log.
    pub(super) is_read_only: bool,
}

impl PrefixedTxn {
    pub(super) fn new(namespace: &Namespace, encoded: Bytes) -> Result<Self, Status> {
        let mut prefixer = Prefixer {
            namespace,
            writes: Some(Vec::new()),
            is_read_only: true,
        };
        Ok(Self {
            encoded: txn::read(&mut prefixer, encoded)?.into(),
            writes: prefixer.writes,
            is_read_only: prefixer.is_read_only,
        })
    }
}

struct Prefixer<'a> {
    namespace: &'a Namespace,
    writes: Option<Vec<(Bytes, Bytes)>>,
    is_read_only: bool,
}

impl Prefixer<'_> {
    fn add_write(&mut self, key: &Bytes, range_end: &Bytes) {
        self.writes.take_if(|writes| writes.len() == WRITES_MAX);
        if let Some(writes) = &mut self.writes {
            writes.push((key.clone(), range_end.clone()));
        }
    }
}

impl Fold for Prefixer<'_> {
    type Txn = Vec<u8>;

    fn compare(&mut self, txn: &mut Vec<u8>, mut compare: pb::Compare) {
        self.namespace
            .prefix_range(&mut compare.key, &mut compare.range_end);
        message::encode(txn::COMPARE, &compare, txn);
    }

    fn operation(&mut self, txn: &mut Vec<u8>, branch: Branch, mut operation: pb::RequestOp) {
        let namespace = self.namespace;
        match &mut operation.request {
            Some(Request::RequestRange(range)) => {
                namespace.prefix_range(&mut range.key, &mut range.range_end);
            }
            Some(Request::RequestPut(put)) => {
                namespace.prefix_put(put);
                self.add_write(&put.key, &Bytes::new());
            }
            Some(Request::RequestDeleteRange(delete)) => {
                namespace.prefix_range(&mut delete.key, &mut delete.range_end);
                self.add_write(&delete.key, &delete.range_end);
            }
            Some(Request::RequestTxn(_)) => unreachable!("a transaction is passed to `nested`"),
            None => {}
        }
        self.is_read_only &= matches!(operation.request, Some(Request::RequestRange(_)));
        message::encode(branch as u32, &operation, txn);
    }

    fn nested(&mut self, txn: &mut Vec<u8>, branch: Branch, nested: Vec<u8>) {
        self.is_read_only = false;
        let mut operation = Vec::new();
        delimited::encode(txn::NESTED, &nested, &mut operation);
        delimited::encode(branch as u32, &operation, txn);
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use quorate_testkit::allocation::peak_bytes;
    use quorate_testkit::requests::{delete, field, get, operation, put, txn};

    use super::*;

    fn prefixed(txn: &pb::TxnRequest) -> PrefixedTxn {
        PrefixedTxn::new(&Namespace::new("p/"), txn.encode_to_vec().into()).unwrap()
    }

    #[test]
    fn every_key_is_prefixed_and_every_write_is_listed() {
        let build = |[compared, read, written, start, end]: [&str; 5]| pb::TxnRequest {
            compare: vec![pb::Compare {
                key: compared.to_owned().into(),
                ..pb::Compare::default()
            }],
            success: vec![operation(Request::RequestRange(get(read)))],
            failure: vec![operation(Request::RequestTxn(txn([
                Request::RequestPut(put(written, "v")),
                Request::RequestDeleteRange(delete(start, end)),
            ])))],
        };
        let forwarded = prefixed(&build(["c", "r", "k", "a", "b"]));
        let expected = build(["p/c", "p/r", "p/k", "p/a", "p/b"]);
        assert_eq!(forwarded.encoded, expected.encode_to_vec());
        let writes = vec![("p/k".into(), "".into()), ("p/a".into(), "p/b".into())];
        assert_eq!(forwarded.writes, Some(writes));
    }

    #[test]
    fn only_a_transaction_of_ranges_is_read_only() {
        for (request, expected) in [
            (Request::RequestRange(get("k")), true),
            (Request::RequestPut(put("k", "")), false),
            (Request::RequestTxn(txn([])), false),
        ] {
            let forwarded = prefixed(&txn([request, Request::RequestRange(get("k"))]));
            assert_eq!(forwarded.is_read_only, expected);
        }
    }

    #[test]
    fn memory_is_a_small_multiple_of_the_request() {
        let puts = field(2, &field(2, b"")).repeat(20_000);
        let nested_puts = field(2, &field(txn::NESTED, &puts));
        let compares = field(txn::COMPARE, b"").repeat(40_000);
        for (request, lists_writes) in [(puts, false), (nested_puts, false), (compares, true)] {
            let size = request.len();
            let forward = || PrefixedTxn::new(&Namespace::new(""), request.into()).unwrap();
            let (forwarded, peak) = peak_bytes(forward);
            assert!(peak < 5 * size, "{peak} bytes for a request of {size}");
            assert_eq!(forwarded.writes.is_some(), lists_writes);
        }
    }
}
