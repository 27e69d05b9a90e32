//! Decodes a client's transaction. One with many operations is validated first, in constant memory,
//! because its tree would take up to 64 times the size of the request.

use bytes::Bytes;
use quorate_core::primitives::error::RequestError;
use quorate_core::store::request;
use quorate_net::grpc::txn::{self, Branch, Fold, Tree};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;
use tonic::Status;

/// A request up to this size goes straight to prost, which is fastest. Its tree is small anyway.
const SMALL_BYTES_MAX: usize = 4096;

/// A well-formed `TxnRequest`.
#[derive(Debug, PartialEq)]
pub(crate) enum DecodedTxn {
    /// The transaction, which still has to pass `request::check_txn`.
    Tree(pb::TxnRequest),
    /// `request::check_txn` would fail with `error`. As in etcd, the quota is checked before that.
    Invalid {
        cost_bytes: u64,
        error: RequestError,
    },
}

/// Decodes a transaction whose lists may have `operations_max` elements.
pub(crate) fn decode(encoded: Bytes, operations_max: usize) -> Result<DecodedTxn, Status> {
    if encoded.len() <= SMALL_BYTES_MAX
        && let Ok(txn) = quorate_proto::decode(encoded.clone())
    {
        return Ok(DecodedTxn::Tree(txn));
    }
    // Three full lists fit, so a valid transaction without nesting is read only once.
    let mut tree = Tree::with_limit(operations_max.saturating_mul(3));
    if let txn = txn::read(&mut tree, encoded.clone())?
        && tree.is_complete()
    {
        return Ok(DecodedTxn::Tree(txn));
    }
    let summary = txn::read(&mut Validator, encoded.clone())?.summary();
    let cost_bytes = summary.cost_bytes;
    match summary.first_error(operations_max) {
        Some(error) => Ok(DecodedTxn::Invalid { cost_bytes, error }),
        None => txn::read(&mut Tree::with_limit(usize::MAX), encoded).map(DecodedTxn::Tree),
    }
}

/// Computes the results of `request::txn_cost_bytes`, and of `request::check_txn` without its search
/// for duplicate keys.
struct Validator;

#[derive(Default)]
struct Lists {
    compare: List,
    success: List,
    failure: List,
}

#[derive(Default)]
struct List {
    len: usize,
    summary: Summary,
}

/// The result of validating a sequence of comparisons or operations.
#[derive(Default)]
struct Summary {
    cost_bytes: u64,
    /// The first invalid comparison or operation.
    error: Option<RequestError>,
    /// The lowest `--max-txn-ops` under which validation gets as far as `error`, or to the end.
    operations_needed: usize,
}

impl Fold for Validator {
    type Txn = Lists;

    fn compare(&mut self, txn: &mut Lists, compare: pb::Compare) {
        txn.compare.push(Summary {
            error: compare.key.is_empty().then_some(RequestError::EmptyKey),
            ..Summary::default()
        });
    }

    fn operation(&mut self, txn: &mut Lists, branch: Branch, operation: pb::RequestOp) {
        let (checked, cost_bytes) = match &operation.request {
            Some(Request::RequestRange(range)) => (request::check_range(range), 0),
            Some(Request::RequestPut(put)) => {
                (request::check_put(put), request::put_cost_bytes(put))
            }
            Some(Request::RequestDeleteRange(delete)) => (request::check_delete_range(delete), 0),
            Some(Request::RequestTxn(_)) => unreachable!("a transaction is passed to `nested`"),
            None => (Err(RequestError::KeyNotFound), 0),
        };
        txn.branch(branch).push(Summary {
            cost_bytes,
            error: checked.err(),
            operations_needed: 0,
        });
    }

    fn nested(&mut self, txn: &mut Lists, branch: Branch, nested: Lists) {
        txn.branch(branch).push(nested.summary());
    }
}

impl Lists {
    fn branch(&mut self, branch: Branch) -> &mut List {
        match branch {
            Branch::Success => &mut self.success,
            Branch::Failure => &mut self.failure,
        }
    }

    fn summary(self) -> Summary {
        let longest = self.compare.len.max(self.success.len).max(self.failure.len);
        let (success, failure) = (self.success.summary, self.failure.summary);
        let cost_bytes = success.cost_bytes.max(failure.cost_bytes);
        let mut all = self.compare.summary;
        all.append(success);
        all.append(failure);
        Summary {
            cost_bytes,
            error: all.error,
            operations_needed: longest + all.operations_needed,
        }
    }
}

impl List {
    fn push(&mut self, element: Summary) {
        self.len += 1;
        self.summary.append(element);
    }
}

impl Summary {
    fn append(&mut self, next: Self) {
        self.cost_bytes += next.cost_bytes;
        if self.error.is_none() {
            self.error = next.error;
            self.operations_needed = self.operations_needed.max(next.operations_needed);
        }
    }

    fn first_error(self, operations_max: usize) -> Option<RequestError> {
        match self.operations_needed > operations_max {
            true => Some(RequestError::TooManyOps),
            false => self.error,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::select;
    use quorate_testkit::requests::field;

    use super::*;

    /// Generates encoded transactions, including invalid operations, fields that merge with or
    /// replace earlier ones, unknown fields, groups and malformed bytes.
    fn encoded_txn() -> impl Strategy<Value = Vec<u8>> {
        let joined = |part: BoxedStrategy<Vec<u8>>, count| {
            prop::collection::vec(part, count).prop_map(|parts| parts.concat())
        };
        let noise = || {
            let unknown = select(vec![&b"\x10\x01"[..], b"\x2a\x00", b"\x13\x12\x00\x14"]);
            let malformed = select(vec![&b"\x14"[..], b"\x13", b"\x12\x7f"]);
            prop_oneof![30 => unknown, 1 => malformed].prop_map(<[u8]>::to_vec)
        };
        let content = || {
            let valid = select(vec![&b"\x0a\x01k\x1a\x01k"[..], b"\x0a\x01l\x1a\x01l"]);
            let invalid = select(vec![&b""[..], b"\x0a\x01k\x12\x01v\x28\x09"]);
            prop_oneof![20 => valid, 1 => invalid]
        };
        Just(Vec::new()).prop_recursive(4, 40, 4, move |nested| {
            let request = prop_oneof![
                5 => (1..4_u32, content()).prop_map(|(number, it)| field(number, it)),
                5 => nested.prop_map(|it| field(txn::NESTED, &it)),
                1 => noise(),
            ];
            let operation = joined(request.boxed(), 1..4);
            let part = prop_oneof![
                2 => content().prop_map(|it| field(txn::COMPARE, it)),
                8 => (2..4_u32, operation).prop_map(|(number, it)| field(number, &it)),
                1 => noise(),
            ];
            joined(part.boxed(), 0..5)
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        #[test]
        fn validation_before_decoding_agrees_with_validation_of_the_tree(
            encoded in encoded_txn(),
            operations_max in 0..8_usize,
        ) {
            // An unknown field makes the request too large for the shortcut.
            let encoded = Bytes::from([encoded, field(9, &[0; SMALL_BYTES_MAX])].concat());
            let decoded = decode(encoded.clone(), operations_max);
            let Ok(tree) = quorate_proto::decode::<pb::TxnRequest>(encoded.clone()) else {
                prop_assert!(decoded.is_err());
                return Ok(());
            };
            let checked = request::check_txn(&tree, operations_max);
            let error = checked.err().filter(|it| *it != RequestError::DuplicateKey);
            let cost_bytes = request::txn_cost_bytes(&tree);
            let summary = txn::read(&mut Validator, encoded).unwrap().summary();
            prop_assert_eq!(summary.cost_bytes, cost_bytes);
            prop_assert_eq!(&summary.first_error(operations_max), &error);
            let invalid = error.map(|error| DecodedTxn::Invalid { cost_bytes, error });
            let decoded = Some(decoded.unwrap());
            prop_assert!(decoded == invalid || decoded == Some(DecodedTxn::Tree(tree)));
        }
    }
}
