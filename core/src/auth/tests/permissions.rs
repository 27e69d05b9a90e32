//! Tests that permission checks allow the same requests and return the same errors as etcd.

use bytes::Bytes;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget};
use quorate_proto::etcdserverpb::request_op::Request;

use super::*;
use crate::auth::{permit, permit_admin, permit_lease, permit_read_txn, permit_watch};
use crate::lease::Lessor;
use crate::types::{LeaseId, Time};

/// Returns an auth store in which alice may read [a, c) and [c, d) and write `k`, and a lessor with
/// `k` attached to lease 1 and `x` to lease 2.
fn fixture() -> (Auth, Lessor) {
    let mut auth = enabled();
    let requests = [
        add_role("reader"),
        add_role("writer"),
        grant("reader", Type::Read, b"a", b"c"),
        grant("writer", Type::Read, b"c", b"d"),
        grant("writer", Type::Write, b"k", b""),
        add_user("alice"),
        grant_role("alice", "reader"),
        grant_role("alice", "writer"),
    ];
    apply_all(&mut auth, &requests);
    let mut lessor = Lessor::default();
    for (lease, key) in [(1, b"k"), (2, b"x")] {
        lessor.grant(Time(0), LeaseId(lease), 10).unwrap();
        assert!(lessor.attach(LeaseId(lease), key));
    }
    (auth, lessor)
}

fn check_as(user: &str, request: pb::InternalRaftRequest) -> Result<(), RequestError> {
    let (auth, lessor) = fixture();
    permit(auth.rules(), &lessor, &identity_of(&auth, user), &request)
}

fn put(key: &str, lease: i64, prev_kv: bool) -> pb::PutRequest {
    pb::PutRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        lease,
        prev_kv,
        ..pb::PutRequest::default()
    }
}

fn put_request(put: pb::PutRequest) -> pb::InternalRaftRequest {
    pb::InternalRaftRequest {
        put: Some(put),
        ..empty()
    }
}

fn txn_request(txn: pb::TxnRequest) -> pb::InternalRaftRequest {
    pb::InternalRaftRequest {
        txn: Some(txn),
        ..empty()
    }
}

fn operation(request: Request) -> pb::RequestOp {
    pb::RequestOp {
        request: Some(request),
    }
}

const DENIED: Result<(), RequestError> = Err(RequestError::PermissionDenied);

#[test]
fn ranges_of_several_roles_are_merged() {
    let (auth, _) = fixture();
    let alice = identity_of(&auth, "alice");
    let reads = |key: &[u8], end: &[u8]| auth.rules().permit_range(&alice, key, end);
    assert_eq!(reads(b"a", b"d"), Ok(()));
    assert_eq!(reads(b"b", b"cz"), Ok(()));
    assert_eq!(reads(b"a", b""), Ok(()));
    assert_eq!(reads(b"a", b"d\0"), DENIED);
    assert_eq!(reads(b"a", b"\0"), DENIED);
    assert_eq!(reads(b"d", b""), DENIED);
    assert_eq!(reads(b"k", b""), DENIED);
    // For an inverted range, only the start key is checked.
    assert_eq!(reads(b"b", b"a"), Ok(()));
    assert_eq!(reads(b"k", b"a"), DENIED);
}

#[test]
fn watch_with_empty_key_starts_at_the_smallest_key() {
    let mut auth = enabled();
    let requests = [
        add_user("alice"),
        add_role("all"),
        grant("all", Type::Read, b"\0", b"\0"),
        grant_role("alice", "all"),
    ];
    apply_all(&mut auth, &requests);
    let create = pb::WatchCreateRequest {
        range_end: Bytes::from_static(b"\0"),
        ..pb::WatchCreateRequest::default()
    };
    assert_eq!(
        permit_watch(auth.rules(), &identity_of(&auth, "alice"), &create),
        Ok(())
    );
    assert_eq!(
        permit_watch(auth.rules(), &Identity::default(), &create),
        Err(RequestError::UserEmpty)
    );
}

#[test]
fn single_key_permission_does_not_allow_range_watches() {
    let mut auth = enabled();
    let requests = [
        add_user("alice"),
        add_role("one"),
        grant("one", Type::Read, b"k", b""),
        grant_role("alice", "one"),
    ];
    apply_all(&mut auth, &requests);
    let watches = |key: &'static [u8], range_end: &'static [u8]| {
        let create = pb::WatchCreateRequest {
            key: Bytes::from_static(key),
            range_end: Bytes::from_static(range_end),
            ..pb::WatchCreateRequest::default()
        };
        permit_watch(auth.rules(), &identity_of(&auth, "alice"), &create)
    };
    assert_eq!(watches(b"k", b""), Ok(()));
    for range_end in [&b"\0"[..], b"k\0\0", b"l"] {
        assert_eq!(watches(b"k", range_end), DENIED, "{range_end:?}");
    }
    assert_eq!(watches(b"", b"\0"), DENIED);
    assert_eq!(watches(b"l", b""), DENIED);
}

#[test]
fn anonymous_unknown_and_stale_identities_get_distinct_errors() {
    let (auth, lessor) = fixture();
    let request = put_request(put("k", 0, false));
    let check = |identity: &Identity| permit(auth.rules(), &lessor, identity, &request);
    assert_eq!(check(&Identity::default()), Err(RequestError::UserEmpty));
    let mut alice = identity_of(&auth, "alice");
    assert_eq!(check(&alice), Ok(()));
    alice.revision -= 1;
    assert_eq!(check(&alice), Err(RequestError::AuthOldRevision));
    // A stale auth revision is rejected even for root, but the admin check uses only the name.
    let root = Identity {
        user: "root".into(),
        revision: 1,
    };
    assert_eq!(check(&root), Err(RequestError::AuthOldRevision));
    assert_eq!(permit_admin(auth.rules(), &root, &add_role("x")), Ok(()));
    assert_eq!(check(&identity_of(&auth, "nobody")), DENIED);
}

#[test]
fn everything_is_permitted_while_auth_is_disabled() {
    let (mut auth, lessor) = fixture();
    apply_all(&mut auth, &[disable()]);
    let nobody = Identity::default();
    let request = put_request(put("x", 2, true));
    assert_eq!(permit(auth.rules(), &lessor, &nobody, &request), Ok(()));
    assert_eq!(permit_admin(auth.rules(), &nobody, &add_role("x")), Ok(()));
}

#[test]
fn administration_needs_root() {
    let (auth, _) = fixture();
    let request = add_role("x");
    let check = |identity: &Identity| permit_admin(auth.rules(), identity, &request);
    assert_eq!(check(&identity_of(&auth, "alice")), DENIED);
    assert_eq!(
        check(&identity_of(&auth, "nobody")),
        Err(RequestError::UserNotFound)
    );
    assert_eq!(check(&Identity::default()), Err(RequestError::UserEmpty));
}

#[test]
fn put_requires_read_for_prev_kv_and_write_for_all_lease_keys() {
    assert_eq!(check_as("alice", put_request(put("k", 0, false))), Ok(()));
    assert_eq!(check_as("alice", put_request(put("a", 0, false))), DENIED);
    assert_eq!(check_as("alice", put_request(put("k", 0, true))), DENIED);
    assert_eq!(check_as("alice", put_request(put("k", 1, false))), Ok(()));
    assert_eq!(check_as("alice", put_request(put("k", 2, false))), DENIED);
    assert_eq!(check_as("root", put_request(put("k", 2, true))), Ok(()));
    // The permission check passes for a lease that does not exist.
    assert_eq!(check_as("alice", put_request(put("k", 3, false))), Ok(()));
}

#[test]
fn delete_requires_write_and_also_read_for_prev_kv() {
    let delete = |key: &'static str, prev_kv| pb::InternalRaftRequest {
        delete_range: Some(pb::DeleteRangeRequest {
            key: Bytes::from_static(key.as_bytes()),
            prev_kv,
            ..pb::DeleteRangeRequest::default()
        }),
        ..empty()
    };
    assert_eq!(check_as("alice", delete("k", false)), Ok(()));
    assert_eq!(check_as("alice", delete("k", true)), DENIED);
    assert_eq!(check_as("alice", delete("a", false)), DENIED);
}

#[test]
fn both_branches_of_outer_and_nested_txns_are_checked() {
    let good = || operation(Request::RequestPut(put("k", 0, false)));
    let bad = || operation(Request::RequestPut(put("a", 0, false)));
    let inner = |list: Vec<pb::RequestOp>| {
        operation(Request::RequestTxn(pb::TxnRequest {
            failure: list,
            ..pb::TxnRequest::default()
        }))
    };
    let lists = |success, failure| {
        txn_request(pb::TxnRequest {
            success,
            failure,
            ..pb::TxnRequest::default()
        })
    };
    assert_eq!(
        check_as("alice", lists(vec![good()], vec![inner(vec![good()])])),
        Ok(())
    );
    assert_eq!(check_as("alice", lists(vec![bad()], vec![])), DENIED);
    assert_eq!(check_as("alice", lists(vec![good()], vec![bad()])), DENIED);
    assert_eq!(
        check_as("alice", lists(vec![inner(vec![bad()])], vec![])),
        DENIED
    );
    assert_eq!(
        check_as(
            "alice",
            lists(vec![good()], vec![inner(vec![inner(vec![bad()])])])
        ),
        DENIED
    );
    let leased = operation(Request::RequestPut(put("k", 2, false)));
    assert_eq!(check_as("alice", lists(vec![leased], vec![])), DENIED);
    let compare = |key: &'static str| pb::Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Version as i32,
        key: Bytes::from_static(key.as_bytes()),
        ..pb::Compare::default()
    };
    let (auth, _) = fixture();
    let check_compare = |key| {
        let txn = pb::TxnRequest {
            compare: vec![compare(key)],
            ..pb::TxnRequest::default()
        };
        permit_read_txn(auth.rules(), &identity_of(&auth, "alice"), &txn)
    };
    assert_eq!(check_compare("a"), Ok(()));
    assert_eq!(check_compare("k"), DENIED);
}

#[test]
fn lease_operations_require_access_to_attached_keys() {
    let revoke = |id| pb::InternalRaftRequest {
        lease_revoke: Some(pb::LeaseRevokeRequest { id }),
        ..empty()
    };
    assert_eq!(check_as("alice", revoke(1)), Ok(()));
    assert_eq!(check_as("alice", revoke(2)), DENIED);
    assert_eq!(check_as("alice", revoke(3)), Ok(()));
    assert_eq!(check_as("root", revoke(2)), Ok(()));
    let (auth, mut lessor) = fixture();
    let check = |lessor: &Lessor, user, id, writes| {
        permit_lease(auth.rules(), lessor, &identity_of(&auth, user), id, writes)
    };
    assert_eq!(check(&lessor, "alice", Some(LeaseId(1)), true), Ok(()));
    assert_eq!(check(&lessor, "alice", Some(LeaseId(1)), false), DENIED);
    assert_eq!(check(&lessor, "alice", None, false), DENIED);
    assert_eq!(check(&lessor, "root", None, false), Ok(()));
    for id in [1, 2] {
        lessor.revoke(LeaseId(id)).unwrap();
    }
    assert_eq!(check(&lessor, "alice", None, false), Ok(()));
    assert_eq!(
        permit_lease(
            auth.rules(),
            &fixture().1,
            &Identity::default(),
            None,
            false
        ),
        Err(RequestError::UserEmpty)
    );
}

#[test]
fn lease_expiration_runs_as_root() {
    let (auth, lessor) = fixture();
    let header = auth.internal_request_header(7, true);
    assert_eq!((header.id, header.username.as_str()), (7, "root"));
    let root = Identity {
        user: header.username,
        revision: header.auth_revision,
    };
    let revoke = pb::InternalRaftRequest {
        lease_revoke: Some(pb::LeaseRevokeRequest { id: 2 }),
        ..empty()
    };
    assert_eq!(permit(auth.rules(), &lessor, &root, &revoke), Ok(()));
    assert_eq!(auth.internal_request_header(7, false).username, "");
    assert_eq!(
        Auth::default().internal_request_header(7, true).username,
        ""
    );
}

#[test]
fn users_can_get_themselves_and_their_roles() {
    let user_get = |name: &str| pb::InternalRaftRequest {
        auth_user_get: Some(pb::AuthUserGetRequest { name: name.into() }),
        ..empty()
    };
    let role_get = |role: &str| pb::InternalRaftRequest {
        auth_role_get: Some(pb::AuthRoleGetRequest { role: role.into() }),
        ..empty()
    };
    assert_eq!(check_as("alice", user_get("alice")), Ok(()));
    assert_eq!(check_as("alice", user_get("root")), DENIED);
    assert_eq!(check_as("alice", role_get("reader")), Ok(()));
    assert_eq!(check_as("alice", role_get("root")), DENIED);
    assert_eq!(check_as("root", role_get("nothing")), Ok(()));
    assert_eq!(
        check_as("nobody", role_get("reader")),
        Err(RequestError::UserNotFound)
    );
}

/// etcd has had three bugs in which operations in nested transactions skipped permission checks.
#[test]
fn permissions_are_checked_at_every_nesting_depth() {
    let nested = |request: Request, depth: usize| {
        let mut innermost = operation(request);
        for level in 0..depth {
            let (success, failure) = if level % 2 == 0 {
                (vec![innermost], vec![])
            } else {
                (vec![], vec![innermost])
            };
            innermost = operation(Request::RequestTxn(pb::TxnRequest {
                success,
                failure,
                ..pb::TxnRequest::default()
            }));
        }
        txn_request(pb::TxnRequest {
            success: vec![innermost],
            ..pb::TxnRequest::default()
        })
    };
    let delete = |key: &'static str, prev_kv| {
        Request::RequestDeleteRange(pb::DeleteRangeRequest {
            key: key.into(),
            prev_kv,
            ..pb::DeleteRangeRequest::default()
        })
    };
    let get = |key: &'static str| {
        Request::RequestRange(pb::RangeRequest {
            key: key.into(),
            ..pb::RangeRequest::default()
        })
    };
    let cases = [
        ("a put", Request::RequestPut(put("k", 0, false)), Ok(())),
        (
            "another's key",
            Request::RequestPut(put("x", 0, false)),
            DENIED,
        ),
        (
            "its value before",
            Request::RequestPut(put("k", 0, true)),
            DENIED,
        ),
        (
            "another's lease",
            Request::RequestPut(put("k", 2, false)),
            DENIED,
        ),
        ("a deletion", delete("k", false), Ok(())),
        ("another's key to delete", delete("x", false), DENIED),
        ("the values deleted", delete("k", true), DENIED),
        ("a read", get("a"), Ok(())),
        ("another's key to read", get("k"), DENIED),
    ];
    for depth in [0, 1, 2, 47, 127, 254] {
        for (case, request, expected) in &cases {
            let result = check_as("alice", nested(request.clone(), depth));
            assert_eq!(result, *expected, "{case} at depth {depth}");
            assert_eq!(check_as("root", nested(request.clone(), depth)), Ok(()));
        }
    }
}
