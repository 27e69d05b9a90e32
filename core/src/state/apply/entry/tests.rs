//! Tests for validating and decoding Raft entries.

use quorate_proto::encode_entry;
use quorate_proto::read::LEVELS_MAX;

use super::*;
use crate::state::apply::kv::{self, ResponseMode};
use crate::store::lease::Lessor;
use crate::store::mvcc::Store;
use crate::store::request;
use crate::testing::requests::{compare_request, op, put_request, raft_request, txn_request};

/// The maximum nesting depth of transactions, derived from `LEVELS_MAX`, the limit on nested
/// protobuf messages. Each nested transaction uses two levels. Four more levels are used by the
/// `InternalRaftRequest`, the outermost transaction, the innermost operation, and the put inside
/// that operation.
const TXN_DEPTH_MAX: usize = (LEVELS_MAX as usize - 4) / 2;

fn nested(depth: usize) -> pb::TxnRequest {
    let wrap = |inner, _| op::nested(vec![inner], vec![]);
    txn_request(vec![(0..depth).fold(op::put("deep", "v"), wrap)], vec![])
}

fn encoded(request: pb::InternalRaftRequest) -> Bytes {
    encode_entry(request).into()
}

#[test]
fn accepted_txn_is_decoded_and_applied_at_any_depth() {
    for depth in [0, 48, 49, 127, TXN_DEPTH_MAX] {
        let proposed = nested(depth);
        request::check_txn(&proposed, depth + 1).unwrap();
        assert_eq!(request::txn_cost_bytes(&proposed), 256 + 5);
        let entry = encoded(raft_request!(txn: proposed));
        check(&entry).unwrap();
        let read = read(entry).unwrap().unwrap();
        let txn = read.txn.unwrap();
        let (mut store, mut lessor) = (Store::new(), Lessor::default());
        let response = kv::tests::txn(&mut store, &mut lessor, &txn, ResponseMode::Wanted).unwrap();
        assert_eq!(store.view().get(b"deep").unwrap().unwrap().value, "v");
        // Cloning, formatting and encoding also recurse, and must not overflow the stack.
        assert_eq!(txn.clone(), txn);
        assert!(format!("{txn:?}").contains("deep"));
        assert_eq!(decode(response.encode_to_vec()), Ok(response));
    }
    let too_deep = encoded(raft_request!(txn: nested(TXN_DEPTH_MAX + 1)));
    assert_eq!(check(&too_deep), Err(RequestError::TooManyOps));
    // Quorate does not propose such a deeply nested transaction, but an etcd member of the same
    // cluster might. Quorate must therefore still be able to apply the entry.
    assert_eq!(unsupported_reason(&too_deep), None);
}

#[test]
fn names_too_long_for_etcd_are_rejected() {
    let user = |name: String| {
        let add = pb::AuthUserAddRequest {
            name,
            hashed_password: "aGFzaA==".into(),
            ..pb::AuthUserAddRequest::default()
        };
        encoded(raft_request!(auth_user_add: add))
    };
    let role = |name| encoded(raft_request!(auth_role_add: pb::AuthRoleAddRequest { name }));
    for entry_of in [&user as &dyn Fn(String) -> Bytes, &role] {
        assert_eq!(check(&entry_of("n".repeat(NAME_BYTES_MAX))), Ok(()));
        let too_long = entry_of("n".repeat(NAME_BYTES_MAX + 1));
        assert_eq!(check(&too_long), Err(RequestError::NameTooLong));
        // The length limit holds only for new proposals. An entry that is already in the Raft log
        // can still be applied.
        assert_eq!(unsupported_reason(&too_long), None);
    }
}

#[test]
fn plaintext_password_is_neither_proposed_nor_applied() {
    let add = pb::AuthUserAddRequest {
        name: "alice".into(),
        password: "secret".into(),
        ..pb::AuthUserAddRequest::default()
    };
    let entry = encoded(raft_request!(auth_user_add: add));
    assert!(check(&entry).is_err());
    assert_eq!(unsupported_reason(&entry).as_deref(), Some(PLAIN_PASSWORD));
}

#[test]
fn only_v2_puts_of_cluster_metadata_are_skipped() {
    let v2_entry = |method: &str, path: &str| {
        let request = V2Request {
            method: method.into(),
            path: path.into(),
        };
        // Prepend the request ID, which is field 1.
        Bytes::from([&b"\x08\x4d"[..], &request.encode_to_vec()].concat())
    };
    for path in ["/0/members/8e9e05c52164694d/attributes", "/0/version"] {
        assert_eq!(read(v2_entry("PUT", path)), Ok(None), "{path}");
        assert!(read(v2_entry("DELETE", path)).is_err(), "{path}");
    }
    for path in ["/1/foo", "/0/members/1/version", "/1/attributes"] {
        assert!(read(v2_entry("PUT", path)).is_err(), "{path}");
    }
}

#[test]
fn first_key_finds_the_put_or_compare_key() {
    let mut put = raft_request!(put: put_request("put", "value", 0));
    put.id = 7;
    let compare = pb::Compare {
        target: pb::compare::CompareTarget::Mod as i32,
        key: "compared".into(),
        ..Default::default()
    };
    let txn = raft_request!(txn: compare_request(compare));
    for (request, key) in [(put, "put"), (txn, "compared")] {
        let entry = request.encode_to_vec();
        assert_eq!(first_key(&entry), Some(key.as_bytes()));
        (0..entry.len()).for_each(|end| assert_eq!(first_key(&entry[..end]), None));
    }
}
