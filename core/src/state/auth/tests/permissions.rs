//! Tests that permission checks allow the same requests and return the same errors as etcd.

use quorate_proto::etcdserverpb::request_op::Request;

use super::*;
use crate::primitives::types::{LeaseId, Time};
use crate::state::auth::{permit, permit_admin, permit_lease, permit_read_txn, permit_watch};
use crate::store::lease::Lessor;
use crate::testing::requests::{compare_request, delete_request, op, put_request, txn_request};

/// Returns an auth store and a lessor. The user `alice` has permission to read `[a, c)` and
/// `[c, d)`, and to write `k`. The key `k` is attached to lease 1, and the key `x` to lease 2.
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

fn check_as(user: &str, request: RaftRequest) -> Result<(), RequestError> {
    let (auth, lessor) = fixture();
    permit(auth.rules(), &lessor, &identity_of(&auth, user), &request)
}

fn put(key: &str, lease: i64, prev_kv: bool) -> pb::PutRequest {
    pb::PutRequest {
        prev_kv,
        ..put_request(key, "", lease)
    }
}

/// Creates a user who may read only the range from `key` to `range_end`. Returns a function that
/// checks whether this user may watch a given (key, range end).
fn watch_check(
    key: &[u8],
    range_end: &[u8],
) -> impl Fn(&str, &str) -> Result<(), RequestError> + use<> {
    let mut auth = enabled();
    let requests = [
        add_user("alice"),
        add_role("reader"),
        grant("reader", Type::Read, key, range_end),
        grant_role("alice", "reader"),
    ];
    apply_all(&mut auth, &requests);
    move |key, range_end| {
        let create = pb::WatchCreateRequest {
            key: key.to_owned().into(),
            range_end: range_end.to_owned().into(),
            ..Default::default()
        };
        let anonymous = permit_watch(auth.rules(), &Identity::default(), &create);
        assert_eq!(anonymous, Err(UserEmpty));
        permit_watch(auth.rules(), &identity_of(&auth, "alice"), &create)
    }
}

const DENIED: Result<(), RequestError> = Err(PermissionDenied);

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
    assert_eq!(watch_check(b"\0", b"\0")("", "\0"), Ok(()));
}

#[test]
fn single_key_permission_does_not_allow_range_watches() {
    let watch = watch_check(b"k", b"");
    assert_eq!(watch("k", ""), Ok(()));
    for range_end in ["\0", "k\0\0", "l"] {
        assert_eq!(watch("k", range_end), DENIED, "{range_end:?}");
    }
    assert_eq!(watch("", "\0"), DENIED);
    assert_eq!(watch("l", ""), DENIED);
}

#[test]
fn anonymous_unknown_and_stale_identities_get_distinct_errors() {
    let (auth, lessor) = fixture();
    let request = raft_request!(put: put("k", 0, false));
    let check = |identity: &Identity| permit(auth.rules(), &lessor, identity, &request);
    assert_eq!(check(&Identity::default()), Err(UserEmpty));
    let mut alice = identity_of(&auth, "alice");
    assert_eq!(check(&alice), Ok(()));
    alice.revision -= 1;
    assert_eq!(check(&alice), Err(AuthOldRevision));
    // A stale auth revision fails the key permission check even for root. It passes the admin
    // check, which looks only at the user name.
    let root = Identity {
        user: "root".into(),
        revision: 1,
    };
    assert_eq!(check(&root), Err(AuthOldRevision));
    assert_eq!(permit_admin(auth.rules(), &root, &add_role("x")), Ok(()));
    assert_eq!(check(&identity_of(&auth, "unknown")), DENIED);
}

#[test]
fn everything_is_permitted_while_auth_is_disabled() {
    let (mut auth, lessor) = fixture();
    apply_all(&mut auth, &[disable()]);
    let anonymous = Identity::default();
    let request = raft_request!(put: put("x", 2, true));
    assert_eq!(permit(auth.rules(), &lessor, &anonymous, &request), Ok(()));
    assert_eq!(
        permit_admin(auth.rules(), &anonymous, &add_role("x")),
        Ok(())
    );
}

#[test]
fn administration_needs_root() {
    let (auth, _) = fixture();
    let request = add_role("x");
    let check = |identity: &Identity| permit_admin(auth.rules(), identity, &request);
    assert_eq!(check(&identity_of(&auth, "alice")), DENIED);
    assert_eq!(check(&identity_of(&auth, "unknown")), Err(UserNotFound));
    assert_eq!(check(&Identity::default()), Err(UserEmpty));
}

#[test]
fn put_requires_read_for_prev_kv_and_write_for_all_lease_keys() {
    let check = |user, put| check_as(user, raft_request!(put: put));
    assert_eq!(check("alice", put("k", 0, false)), Ok(()));
    assert_eq!(check("alice", put("a", 0, false)), DENIED);
    assert_eq!(check("alice", put("k", 0, true)), DENIED);
    assert_eq!(check("alice", put("k", 1, false)), Ok(()));
    assert_eq!(check("alice", put("k", 2, false)), DENIED);
    assert_eq!(check("root", put("k", 2, true)), Ok(()));
    // Lease 3 does not exist, so it has no keys that could fail the permission check.
    assert_eq!(check("alice", put("k", 3, false)), Ok(()));
}

#[test]
fn delete_requires_write_and_also_read_for_prev_kv() {
    let delete = |key, prev_kv| raft_request!(delete_range: delete_request(key, "", prev_kv));
    assert_eq!(check_as("alice", delete("k", false)), Ok(()));
    assert_eq!(check_as("alice", delete("k", true)), DENIED);
    assert_eq!(check_as("alice", delete("a", false)), DENIED);
}

#[test]
fn both_branches_of_outer_and_nested_txns_are_checked() {
    let (good, bad) = (|| op::put("k", ""), || op::put("a", ""));
    let inner = |operation| op::nested(vec![], vec![operation]);
    let check =
        |success, failure| check_as("alice", raft_request!(txn: txn_request(success, failure)));
    assert_eq!(check(vec![good()], vec![inner(good())]), Ok(()));
    assert_eq!(check(vec![bad()], vec![]), DENIED);
    assert_eq!(check(vec![good()], vec![bad()]), DENIED);
    assert_eq!(check(vec![inner(bad())], vec![]), DENIED);
    assert_eq!(check(vec![good()], vec![inner(inner(bad()))]), DENIED);
    let leased = op::of(Request::RequestPut(put("k", 2, false)));
    assert_eq!(check(vec![leased], vec![]), DENIED);

    let (auth, _) = fixture();
    let check_compare = |key: &'static str| {
        let txn = compare_request(pb::Compare {
            key: key.into(),
            ..Default::default()
        });
        permit_read_txn(auth.rules(), &identity_of(&auth, "alice"), &txn)
    };
    assert_eq!(check_compare("a"), Ok(()));
    assert_eq!(check_compare("k"), DENIED);
}

#[test]
fn lease_operations_require_access_to_attached_keys() {
    let revoke = |id| raft_request!(lease_revoke: pb::LeaseRevokeRequest { id });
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
    let (lessor, anonymous) = (fixture().1, Identity::default());
    let result = permit_lease(auth.rules(), &lessor, &anonymous, None, false);
    assert_eq!(result, Err(UserEmpty));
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
    let revoke = raft_request!(lease_revoke: pb::LeaseRevokeRequest { id: 2 });
    assert_eq!(permit(auth.rules(), &lessor, &root, &revoke), Ok(()));
    assert_eq!(auth.internal_request_header(7, false).username, "");
    assert_eq!(
        Auth::default().internal_request_header(7, true).username,
        ""
    );
}

#[test]
fn users_can_get_themselves_and_their_roles() {
    let user_get =
        |name: &str| raft_request!(auth_user_get: pb::AuthUserGetRequest { name: name.into() });
    let role_get =
        |role: &str| raft_request!(auth_role_get: pb::AuthRoleGetRequest { role: role.into() });
    assert_eq!(check_as("alice", user_get("alice")), Ok(()));
    assert_eq!(check_as("alice", user_get("root")), DENIED);
    assert_eq!(check_as("alice", role_get("reader")), Ok(()));
    assert_eq!(check_as("alice", role_get("root")), DENIED);
    assert_eq!(check_as("root", role_get("nothing")), Ok(()));
    assert_eq!(check_as("unknown", role_get("reader")), Err(UserNotFound));
}

/// etcd has had three bugs in which operations in nested transactions skipped permission checks.
#[test]
fn permissions_are_checked_at_every_nesting_depth() {
    let nested = |operation, depth| {
        let wrap = |inner, level: usize| match level % 2 {
            0 => op::nested(vec![inner], vec![]),
            _ => op::nested(vec![], vec![inner]),
        };
        raft_request!(txn: txn_request(vec![(0..depth).fold(operation, wrap)], vec![]))
    };
    let put = |key, lease, prev_kv| op::of(Request::RequestPut(put(key, lease, prev_kv)));
    let delete_with_prev_kv = Request::RequestDeleteRange(delete_request("k", "", true));
    let cases = [
        ("put", put("k", 0, false), Ok(())),
        ("put of a forbidden key", put("x", 0, false), DENIED),
        ("put with prev_kv", put("k", 0, true), DENIED),
        ("put with a forbidden lease", put("k", 2, false), DENIED),
        ("delete", op::delete("k", ""), Ok(())),
        ("delete of a forbidden key", op::delete("x", ""), DENIED),
        ("delete with prev_kv", op::of(delete_with_prev_kv), DENIED),
        ("get", op::get("a"), Ok(())),
        ("get of a forbidden key", op::get("k"), DENIED),
    ];
    for depth in [0, 1, 2, 47, 127, 254] {
        for (case, operation, expected) in &cases {
            let result = check_as("alice", nested(operation.clone(), depth));
            assert_eq!(result, *expected, "{case} at depth {depth}");
            assert_eq!(check_as("root", nested(operation.clone(), depth)), Ok(()));
        }
    }
}
