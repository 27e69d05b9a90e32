//! Tests for request validation and quota costs, one rule per test.

use quorate_proto::etcdserverpb as pb;

use super::*;

fn put(key: &str) -> pb::RequestOp {
    let put = pb::PutRequest {
        key: key.to_owned().into(),
        ..pb::PutRequest::default()
    };
    pb::RequestOp {
        request: Some(Request::RequestPut(put)),
    }
}

fn delete(key: &str, range_end: &str) -> pb::RequestOp {
    let delete = pb::DeleteRangeRequest {
        key: key.to_owned().into(),
        range_end: range_end.to_owned().into(),
        prev_kv: false,
    };
    pb::RequestOp {
        request: Some(Request::RequestDeleteRange(delete)),
    }
}

fn get(key: &str) -> pb::RequestOp {
    let range = pb::RangeRequest {
        key: key.to_owned().into(),
        ..pb::RangeRequest::default()
    };
    pb::RequestOp {
        request: Some(Request::RequestRange(range)),
    }
}

fn nested(success: Vec<pb::RequestOp>, failure: Vec<pb::RequestOp>) -> pb::RequestOp {
    pb::RequestOp {
        request: Some(Request::RequestTxn(txn(success, failure))),
    }
}

fn txn(success: Vec<pb::RequestOp>, failure: Vec<pb::RequestOp>) -> pb::TxnRequest {
    pb::TxnRequest {
        success,
        failure,
        ..pb::TxnRequest::default()
    }
}

fn check(success: Vec<pb::RequestOp>) -> Result<(), RequestError> {
    check_txn(&txn(success, vec![]), 128)
}

#[test]
fn empty_keys_are_rejected_everywhere() {
    assert_eq!(
        check_range(&pb::RangeRequest::default()),
        Err(RequestError::EmptyKey)
    );
    assert_eq!(
        check_put(&pb::PutRequest::default()),
        Err(RequestError::EmptyKey)
    );
    assert_eq!(
        check_delete_range(&pb::DeleteRangeRequest::default()),
        Err(RequestError::EmptyKey)
    );
    for operation in [
        put(""),
        delete("", "z"),
        get(""),
        nested(vec![get("")], vec![]),
    ] {
        assert_eq!(
            check_txn(&txn(vec![], vec![operation]), 128),
            Err(RequestError::EmptyKey)
        );
    }
    let compare = pb::TxnRequest {
        compare: vec![pb::Compare::default()],
        ..pb::TxnRequest::default()
    };
    assert_eq!(check_txn(&compare, 128), Err(RequestError::EmptyKey));
}

#[test]
fn invalid_sort_options_are_rejected() {
    let range = |sort_order, sort_target| pb::RangeRequest {
        key: "k".into(),
        sort_order,
        sort_target,
        ..pb::RangeRequest::default()
    };
    assert_eq!(check_range(&range(2, 4)), Ok(()));
    assert_eq!(
        check_range(&range(3, 0)),
        Err(RequestError::InvalidSortOption)
    );
    assert_eq!(
        check_range(&range(0, 5)),
        Err(RequestError::InvalidSortOption)
    );
    assert_eq!(
        check_range_stream(&range(0, 4)),
        Ok(()),
        "sort order NONE accepts any target"
    );
    assert_eq!(check_range_stream(&range(1, 0)), Ok(()));
    let error_message = |request| {
        check_range_stream(&request)
            .unwrap_err()
            .message()
            .to_owned()
    };
    assert_eq!(
        error_message(range(2, 0)),
        "RangeStream does not support custom sort orders"
    );
    let filtered = pb::RangeRequest {
        min_mod_revision: 1,
        ..range(0, 0)
    };
    assert_eq!(
        error_message(filtered),
        "RangeStream does not support revision filters"
    );
}

#[test]
fn ignore_flags_reject_a_provided_value_or_lease() {
    let put = pb::PutRequest {
        key: "k".into(),
        value: "v".into(),
        lease: 1,
        ..pb::PutRequest::default()
    };
    assert_eq!(
        check_put(&pb::PutRequest {
            ignore_value: true,
            ..put.clone()
        }),
        Err(RequestError::ValueProvided)
    );
    assert_eq!(
        check_put(&pb::PutRequest {
            ignore_lease: true,
            ..put.clone()
        }),
        Err(RequestError::LeaseProvided)
    );
    assert_eq!(check_put(&put), Ok(()));
}

#[test]
fn operation_without_request_is_key_not_found() {
    assert_eq!(
        check(vec![pb::RequestOp::default()]),
        Err(RequestError::KeyNotFound)
    );
}

#[test]
fn nested_txns_share_the_operation_limit_with_their_parent() {
    let gets = |count| vec![get("k"); count];
    assert_eq!(check_txn(&txn(gets(4), vec![]), 4), Ok(()));
    assert_eq!(
        check_txn(&txn(vec![], gets(5)), 4),
        Err(RequestError::TooManyOps)
    );
    assert_eq!(
        check_txn(&txn(vec![nested(gets(3), vec![])], vec![]), 4),
        Ok(())
    );
    assert_eq!(
        check_txn(&txn(vec![nested(gets(4), vec![])], vec![]), 4),
        Err(RequestError::TooManyOps)
    );
    // The parent uses up as many operations as its longest list has, even if that is the other
    // branch.
    assert_eq!(
        check_txn(&txn(vec![nested(gets(3), vec![])], gets(2)), 4),
        Err(RequestError::TooManyOps)
    );
}

#[test]
fn put_must_not_overlap_another_put_or_a_delete() {
    let duplicate = Err(RequestError::DuplicateKey);
    assert_eq!(check(vec![put("a"), put("b")]), Ok(()));
    assert_eq!(check(vec![put("a"), put("a")]), duplicate);
    assert_eq!(check(vec![put("b"), delete("a", "c")]), duplicate);
    assert_eq!(
        check(vec![delete("a", "c"), put("c")]),
        Ok(()),
        "the end is exclusive"
    );
    assert_eq!(check(vec![delete("b", ""), put("b")]), duplicate);
    assert_eq!(check(vec![delete("b", ""), put("b\0")]), Ok(()));
    assert_eq!(
        check(vec![delete("a", "d"), delete("b", "z"), delete("c", "")]),
        Ok(()),
        "deletions may overlap"
    );
    assert_eq!(
        check_txn(&txn(vec![put("a")], vec![put("a")]), 128),
        Ok(()),
        "only one branch runs"
    );
    assert_eq!(
        check_txn(&txn(vec![], vec![put("a"), put("a")]), 128),
        duplicate
    );
}

#[test]
fn overlap_check_includes_nested_txns() {
    let duplicate = Err(RequestError::DuplicateKey);
    assert_eq!(
        check(vec![nested(vec![put("a")], vec![put("a")])]),
        Ok(()),
        "only one branch runs"
    );
    assert_eq!(
        check(vec![nested(vec![put("a")], vec![]), put("a")]),
        duplicate
    );
    assert_eq!(
        check(vec![
            nested(vec![put("a")], vec![]),
            nested(vec![], vec![put("a")])
        ]),
        duplicate
    );
    assert_eq!(
        check(vec![nested(vec![put("a")], vec![]), delete("a", "")]),
        duplicate
    );
    assert_eq!(
        check(vec![nested(vec![delete("a", "")], vec![]), put("a")]),
        duplicate
    );
    assert_eq!(
        check(vec![
            nested(vec![delete("a", "")], vec![]),
            nested(vec![put("a")], vec![])
        ]),
        duplicate
    );
    assert_eq!(
        check(vec![nested(
            vec![nested(vec![put("a"), put("a")], vec![])],
            vec![]
        )]),
        duplicate
    );
}

#[test]
fn quirks_of_etcds_overlap_check_are_kept() {
    // A nested delete that overlaps an earlier nested put is not detected.
    assert_eq!(
        check(vec![
            nested(vec![put("a")], vec![]),
            nested(vec![delete("a", "")], vec![])
        ]),
        Ok(())
    );
    // A nested transaction may delete a key in its success branch and put it in its failure branch.
    assert_eq!(
        check(vec![nested(vec![delete("a", "")], vec![put("a")])]),
        Ok(())
    );
}

#[test]
fn unbounded_delete_overlaps_all_keys_from_its_start() {
    let duplicate = Err(RequestError::DuplicateKey);
    for first in ["a", "b", "\0"] {
        assert_eq!(check(vec![delete(first, "\0"), put("b")]), duplicate);
        assert_eq!(check(vec![put("b"), delete(first, "\0")]), duplicate);
        assert_eq!(
            check(vec![nested(vec![delete(first, "\0")], vec![]), put("b")]),
            duplicate
        );
        assert_eq!(
            check(vec![delete(first, "\0"), nested(vec![], vec![put("b")])]),
            duplicate
        );
    }
    assert_eq!(check(vec![delete("c", "\0"), put("b")]), Ok(()));
    assert_eq!(
        check(vec![delete("a", "\0\u{1}"), put("b")]),
        Ok(()),
        "an end before the first key is an empty range"
    );
    // This put would crash etcd members, because it keeps the value of a deleted key.
    let mut keeps_value = put("b");
    if let Some(Request::RequestPut(put)) = &mut keeps_value.request {
        put.ignore_value = true;
    }
    assert_eq!(check(vec![delete("a", "\0"), keeps_value]), duplicate);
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
        prop_assert_eq!(check(operations), expected.ok_or(RequestError::DuplicateKey));
    });
}

/// Reference implementation of the overlap check. Returns all put keys and deleted ranges, or
/// `None` if a key is written twice.
fn naive_overlap_check(
    operations: &[pb::RequestOp],
) -> Option<(Vec<&[u8]>, Vec<&pb::DeleteRangeRequest>)> {
    fn covers(delete: &pb::DeleteRangeRequest, key: &[u8]) -> bool {
        match &delete.range_end[..] {
            [] => key == &delete.key[..],
            [0] => key >= &delete.key[..],
            end => key >= &delete.key[..] && key < end,
        }
    }
    let requests = || operations.iter().flat_map(|operation| &operation.request);
    let (mut puts, mut deletes) = (Vec::new(), Vec::new());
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
    let serializable_get = || {
        let mut get = get("a");
        if let Some(Request::RequestRange(range)) = &mut get.request {
            range.serializable = true;
        }
        get
    };
    assert!(is_serializable(&txn(
        vec![serializable_get()],
        vec![serializable_get()]
    )));
    assert!(is_serializable(&txn(vec![], vec![serializable_get()])));
    assert!(!is_serializable(&txn(
        vec![serializable_get()],
        vec![get("a")]
    )));
    // A transaction without ranges has no `serializable` flag, so it is linearizable.
    let empty = txn(vec![], vec![]);
    assert!(is_read_only(&empty) && !is_serializable(&empty));
}

#[test]
fn txn_cost_is_that_of_the_more_expensive_branch() {
    let one = txn_cost_bytes(&txn(vec![put("k")], vec![]));
    assert_eq!(one, 257);
    assert_eq!(
        txn_cost_bytes(&txn(
            vec![nested(vec![put("k")], vec![]), put("l")],
            vec![put("m")]
        )),
        2 * one
    );
    assert_eq!(
        txn_cost_bytes(&txn(vec![delete("a", "b"), get("c")], vec![])),
        0
    );
    assert!(fits_quota(100, 10, 111) && !fits_quota(100, 10, 110));
    assert!(
        fits_quota(1000, 0, 10),
        "a request with zero cost always fits"
    );
    assert!(
        fits_quota(u64::MAX, 10, -1),
        "a negative quota means no limit"
    );
}
