//! Tests for request validation and quota costs, one rule per test.

use quorate_proto::etcdserverpb as pb;

use super::*;
use crate::primitives::error::RequestError::{
    DuplicateKey, EmptyKey, InvalidSortOption, KeyNotFound, LeaseProvided, TooManyOps,
    ValueProvided,
};
use crate::testing::requests::op::{self, delete, get, nested};
use crate::testing::requests::{
    compare_request, is_in_range, put_request, range_request, txn_request as txn,
};

fn put(key: &str) -> pb::RequestOp {
    op::put(key, "")
}

/// Returns a nested transaction that runs `operation` in its success branch.
fn inner(operation: pb::RequestOp) -> pb::RequestOp {
    nested(vec![operation], vec![])
}

fn check(success: Vec<pb::RequestOp>) -> Result<(), RequestError> {
    check_txn(&txn(success, vec![]), 128)
}

#[test]
fn empty_keys_are_rejected_everywhere() {
    assert_eq!(check_range(&Default::default()), Err(EmptyKey));
    assert_eq!(check_put(&Default::default()), Err(EmptyKey));
    assert_eq!(check_delete_range(&Default::default()), Err(EmptyKey));
    for operation in [put(""), delete("", "z"), get(""), inner(get(""))] {
        assert_eq!(check_txn(&txn(vec![], vec![operation]), 128), Err(EmptyKey));
    }
    let compare = compare_request(pb::Compare::default());
    assert_eq!(check_txn(&compare, 128), Err(EmptyKey));
}

#[test]
fn invalid_sort_options_are_rejected() {
    let range = |sort_order, sort_target| pb::RangeRequest {
        sort_order,
        sort_target,
        ..range_request("k", "")
    };
    assert_eq!(check_range(&range(2, 4)), Ok(()));
    assert_eq!(check_range(&range(3, 0)), Err(InvalidSortOption));
    assert_eq!(check_range(&range(0, 5)), Err(InvalidSortOption));
    // The arguments are (sort order, sort target). Order 0, `NONE`, is accepted with any target.
    assert_eq!(check_range_stream(&range(0, 4)), Ok(()));
    assert_eq!(check_range_stream(&range(1, 0)), Ok(()));
    let error = |request| check_range_stream(&request).unwrap_err();
    assert_eq!(
        error(range(2, 0)).message(),
        "RangeStream does not support custom sort orders"
    );
    let filtered = pb::RangeRequest {
        min_mod_revision: 1,
        ..range(0, 0)
    };
    assert_eq!(
        error(filtered).message(),
        "RangeStream does not support revision filters"
    );
}

#[test]
fn ignore_flags_reject_a_provided_value_or_lease() {
    for (ignore_value, ignore_lease, expected) in [
        (true, false, Err(ValueProvided)),
        (false, true, Err(LeaseProvided)),
        (false, false, Ok(())),
    ] {
        let mut put = put_request("k", "v", 1);
        (put.ignore_value, put.ignore_lease) = (ignore_value, ignore_lease);
        assert_eq!(check_put(&put), expected);
    }
}

#[test]
fn operation_without_request_is_key_not_found() {
    assert_eq!(check(vec![pb::RequestOp::default()]), Err(KeyNotFound));
}

#[test]
fn nested_txns_share_the_operation_limit_with_their_parent() {
    let gets = |count| vec![get("k"); count];
    let nested_gets = |count| vec![nested(gets(count), vec![])];
    let check = |success, failure| check_txn(&txn(success, failure), 4);
    assert_eq!(check(gets(4), vec![]), Ok(()));
    assert_eq!(check(vec![], gets(5)), Err(TooManyOps));
    assert_eq!(check(nested_gets(3), vec![]), Ok(()));
    assert_eq!(check(nested_gets(4), vec![]), Err(TooManyOps));
    // A transaction uses as many operations as its longer branch has. Here the failure branch is
    // longer, so the outer transaction uses 2 of the 4 allowed operations. That leaves only 2 for
    // the 3 nested gets, even though the nested gets are in the success branch.
    assert_eq!(check(nested_gets(3), gets(2)), Err(TooManyOps));
}

#[test]
fn put_must_not_overlap_another_put_or_a_delete() {
    let duplicate = Err(DuplicateKey);
    assert_eq!(check(vec![put("a"), put("b")]), Ok(()));
    assert_eq!(check(vec![put("a"), put("a")]), duplicate);
    assert_eq!(check(vec![put("b"), delete("a", "c")]), duplicate);
    assert_eq!(check(vec![delete("a", "c"), put("c")]), Ok(()));
    assert_eq!(check(vec![delete("b", ""), put("b")]), duplicate);
    assert_eq!(check(vec![delete("b", ""), put("b\0")]), Ok(()));
    let overlapping_deletes = vec![delete("a", "d"), delete("b", "z"), delete("c", "")];
    assert_eq!(check(overlapping_deletes), Ok(()));
    let check_branches = |success, failure| check_txn(&txn(success, failure), 128);
    assert_eq!(check_branches(vec![put("a")], vec![put("a")]), Ok(()));
    assert_eq!(check_branches(vec![], vec![put("a"), put("a")]), duplicate);
}

#[test]
fn overlap_check_includes_nested_txns() {
    // Both branches may put the same key, because only one of them runs.
    assert_eq!(check(vec![nested(vec![put("a")], vec![put("a")])]), Ok(()));
    for operations in [
        vec![inner(put("a")), put("a")],
        vec![inner(put("a")), nested(vec![], vec![put("a")])],
        vec![inner(put("a")), delete("a", "")],
        vec![inner(delete("a", "")), put("a")],
        vec![inner(delete("a", "")), inner(put("a"))],
        vec![inner(nested(vec![put("a"), put("a")], vec![]))],
    ] {
        let result = check(operations.clone());
        assert_eq!(result, Err(DuplicateKey), "{operations:?}");
    }
}

#[test]
fn quirks_of_etcds_overlap_check_are_kept() {
    // A nested delete that overlaps an earlier nested put is not detected.
    assert_eq!(check(vec![inner(put("a")), inner(delete("a", ""))]), Ok(()));
    // A nested transaction may delete a key in its success branch and put it in its failure branch.
    assert_eq!(
        check(vec![nested(vec![delete("a", "")], vec![put("a")])]),
        Ok(())
    );
}

#[test]
fn open_ended_delete_allows_puts_that_do_not_need_the_deleted_key() {
    let (duplicate, touch) = (Err(DuplicateKey), || op::touch("b"));
    for first in ["a", "b", "\0"] {
        let delete = || delete(first, "\0");
        assert_eq!(check(vec![delete(), put("b")]), Ok(()));
        assert_eq!(check(vec![put("b"), inner(delete())]), Ok(()));
        // `touch` is a put with `ignore_value`. After the delete, it would crash etcd members.
        assert_eq!(check(vec![delete(), touch()]), duplicate);
        assert_eq!(check(vec![inner(delete()), touch()]), duplicate);
        let otherwise = nested(vec![], vec![touch()]);
        assert_eq!(check(vec![delete(), otherwise]), duplicate);
        assert_eq!(check(vec![touch(), delete()]), Ok(()));
        assert_eq!(check(vec![nested(vec![delete()], vec![touch()])]), Ok(()));
    }
    assert_eq!(check(vec![delete("c", "\0"), touch()]), Ok(()));
    // This `range_end` is an ordinary key below the start key, so the delete covers nothing.
    assert_eq!(check(vec![delete("a", "\0\u{1}"), touch()]), Ok(()));
}

#[test]
fn overlap_check_matches_a_naive_implementation() {
    use proptest::prelude::*;
    let key = || prop::sample::select(vec!["a", "a\0", "b", "c", "d", "e"]);
    let end = || prop::sample::select(vec!["", "\0", "a", "a\0", "b", "c", "d", "f"]);
    let leaf = prop_oneof![
        key().prop_map(put),
        (key(), end()).prop_map(|(key, end)| delete(key, end))
    ];
    let operation = leaf.prop_recursive(3, 12, 4, |inner| {
        let list = || prop::collection::vec(inner.clone(), 0..4);
        (list(), list()).prop_map(|(success, failure)| nested(success, failure))
    });
    proptest!(|(operations in prop::collection::vec(operation, 0..5))| {
        let expected = naive_overlap_check(&operations).map(drop);
        prop_assert_eq!(check(operations), expected.ok_or(DuplicateKey));
    });
}

/// Reference implementation of the overlap check. Returns all put keys and deleted ranges, or
/// `None` if a key is written twice.
fn naive_overlap_check(
    operations: &[pb::RequestOp],
) -> Option<(Vec<&[u8]>, Vec<&pb::DeleteRangeRequest>)> {
    let covers = |it: &pb::DeleteRangeRequest, key: &[u8]| {
        it.range_end[..] != [0] && is_in_range(key, &it.key, &it.range_end)
    };
    let requests = || operations.iter().flat_map(|operation| &operation.request);
    let mut puts = Vec::new();
    let mut deletes: Vec<&pb::DeleteRangeRequest> = Vec::new();
    for request in requests() {
        if let Request::RequestDeleteRange(delete) = request {
            deletes.push(delete);
        }
    }
    for request in requests() {
        let mut added = Vec::new();
        let mut also_deletes = Vec::new();
        if let Request::RequestTxn(txn) = request {
            for list in [&txn.success, &txn.failure] {
                let (list_puts, list_deletes) = naive_overlap_check(list)?;
                added.extend(list_puts);
                also_deletes.extend(list_deletes);
            }
        }
        let is_free =
            |key: &&[u8]| !puts.contains(key) && !deletes.iter().any(|it| covers(it, key));
        if !added.iter().all(is_free) {
            return None;
        }
        puts.extend(added);
        deletes.extend(also_deletes);
    }
    for request in requests() {
        if let Request::RequestPut(put) = request {
            if puts.contains(&&put.key[..]) || deletes.iter().any(|it| covers(it, &put.key)) {
                return None;
            }
            puts.push(&put.key[..]);
        }
    }
    Some((puts, deletes))
}

#[test]
fn txn_is_read_only_if_its_top_level_has_only_ranges() {
    assert!(is_read_only(&txn(vec![get("a")], vec![get("b")])));
    assert!(!is_read_only(&txn(vec![get("a")], vec![put("b")])));
    assert!(!is_read_only(&txn(vec![nested(vec![], vec![])], vec![])));
}

#[test]
fn txn_with_only_compares_is_not_serializable() {
    let serializable = || {
        let mut range = range_request("a", "");
        range.serializable = true;
        op::of(Request::RequestRange(range))
    };
    assert!(is_serializable(&txn(
        vec![serializable()],
        vec![serializable()]
    )));
    assert!(is_serializable(&txn(vec![], vec![serializable()])));
    assert!(!is_serializable(&txn(vec![serializable()], vec![get("a")])));
    // A transaction without ranges has no `serializable` flag, so it is linearizable.
    let empty = txn(vec![], vec![]);
    assert!(is_read_only(&empty) && !is_serializable(&empty));
}

#[test]
fn txn_cost_is_that_of_the_more_expensive_branch() {
    let cost = |success, failure| txn_cost_bytes(&txn(success, failure));
    assert_eq!(cost(vec![put("k")], vec![]), 257);
    assert_eq!(cost(vec![inner(put("k")), put("l")], vec![put("m")]), 514);
    assert_eq!(cost(vec![delete("a", "b"), get("c")], vec![]), 0);
    assert!(fits_quota(100, 10, 111) && !fits_quota(100, 10, 110));
    assert!(fits_quota(1000, 0, 10), "zero cost always fits");
    assert!(fits_quota(u64::MAX, 10, -1), "a negative quota is no limit");
}
