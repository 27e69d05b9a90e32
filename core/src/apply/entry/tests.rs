//! Tests for validating and decoding Raft entries.

use quorate_proto::encode_entry;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::read::LEVELS_MAX;

use super::*;
use crate::apply::kv::{self, ResponseMode};
use crate::lease::Lessor;
use crate::mvcc::Store;
use crate::request;

/// The maximum nesting depth of transactions. The entry, the outer transaction, the innermost
/// operation and its put each use one protobuf level, and each nested transaction uses two.
const TXN_DEPTH_MAX: usize = (LEVELS_MAX as usize - 4) / 2;

fn put(key: &str) -> pb::RequestOp {
    let put = pb::PutRequest {
        key: key.to_owned().into(),
        value: "v".into(),
        ..pb::PutRequest::default()
    };
    pb::RequestOp {
        request: Some(Request::RequestPut(put)),
    }
}

fn txn(success: Vec<pb::RequestOp>) -> pb::TxnRequest {
    pb::TxnRequest {
        success,
        ..pb::TxnRequest::default()
    }
}

fn nested(depth: usize) -> pb::TxnRequest {
    (0..depth).fold(txn(vec![put("deep")]), |inner, _| {
        txn(vec![pb::RequestOp {
            request: Some(Request::RequestTxn(inner)),
        }])
    })
}

fn encoded(request: pb::InternalRaftRequest) -> Bytes {
    encode_entry(request).into()
}

fn txn_entry(txn: pb::TxnRequest) -> Bytes {
    encoded(pb::InternalRaftRequest {
        txn: Some(txn),
        ..pb::InternalRaftRequest::default()
    })
}

#[test]
fn accepted_txn_is_decoded_and_applied_at_any_depth() {
    for depth in [0, 48, 49, 127, TXN_DEPTH_MAX] {
        let proposed = nested(depth);
        request::check_txn(&proposed, depth + 1).unwrap();
        assert_eq!(request::txn_cost_bytes(&proposed), 256 + 5);
        let entry = txn_entry(proposed);
        check(&entry).unwrap();
        let read = read(entry).unwrap().unwrap();
        let txn = read.txn.unwrap();
        let (mut store, mut lessor) = (Store::new(), Lessor::default());
        let response = kv::txn(&mut store, &mut lessor, &txn, ResponseMode::Wanted).unwrap();
        assert_eq!(store.get(b"deep").unwrap().value, "v");
        // Cloning, formatting and encoding also recurse, and must not overflow the stack.
        assert_eq!(txn.clone(), txn);
        assert!(format!("{txn:?}").contains("deep"));
        assert_eq!(decode(response.encode_to_vec()), Ok(response));
    }
    let too_deep = txn_entry(nested(TXN_DEPTH_MAX + 1));
    assert_eq!(check(&too_deep), Err(RequestError::TooManyOps));
    assert_eq!(
        unsupported_reason(&too_deep),
        None,
        "etcd may accept this depth, so it must be applied"
    );
}

#[test]
fn names_too_long_for_etcd_are_rejected() {
    let user = |name: String| {
        let add = pb::AuthUserAddRequest {
            name,
            hashed_password: "aGFzaA==".into(),
            ..pb::AuthUserAddRequest::default()
        };
        encoded(pb::InternalRaftRequest {
            auth_user_add: Some(add),
            ..pb::InternalRaftRequest::default()
        })
    };
    let role = |name: String| {
        encoded(pb::InternalRaftRequest {
            auth_role_add: Some(pb::AuthRoleAddRequest { name }),
            ..pb::InternalRaftRequest::default()
        })
    };
    for entry_of in [&user as &dyn Fn(String) -> Bytes, &role] {
        assert_eq!(check(&entry_of("n".repeat(NAME_BYTES_MAX))), Ok(()));
        let too_long = entry_of("n".repeat(NAME_BYTES_MAX + 1));
        assert_eq!(check(&too_long), Err(RequestError::NameTooLong));
        assert_eq!(
            unsupported_reason(&too_long),
            None,
            "a long name that is already in the log is applied"
        );
    }
}

#[test]
fn plaintext_password_is_neither_proposed_nor_applied() {
    let add = pb::AuthUserAddRequest {
        name: "alice".into(),
        password: "secret".into(),
        ..pb::AuthUserAddRequest::default()
    };
    let entry = encoded(pb::InternalRaftRequest {
        auth_user_add: Some(add),
        ..pb::InternalRaftRequest::default()
    });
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
    let put = pb::InternalRaftRequest {
        id: 7,
        put: Some(pb::PutRequest {
            key: "put".into(),
            value: "value".into(),
            ..Default::default()
        }),
        ..Default::default()
    };
    let compare = pb::Compare {
        target: pb::compare::CompareTarget::Mod as i32,
        key: "compared".into(),
        ..Default::default()
    };
    let txn = pb::InternalRaftRequest {
        txn: Some(pb::TxnRequest {
            compare: vec![compare],
            ..Default::default()
        }),
        ..Default::default()
    };
    for (request, key) in [(put, "put"), (txn, "compared")] {
        let entry = request.encode_to_vec();
        assert_eq!(first_key(&entry), Some(key.as_bytes()));
        (0..entry.len()).for_each(|end| assert_eq!(first_key(&entry[..end]), None));
    }
}
