//! Tests that auth changes return the same errors and store the same records as etcd.

use quorate_proto::authpb::{Role, User};

use super::*;

fn assert_rejected(auth: &mut Auth, request: &RaftRequest, error: RequestError) {
    let before = auth.export();
    assert_eq!(apply(auth, request), Err(error), "{request:?}");
    assert_eq!(auth.export(), before, "a rejected request changes nothing");
}

#[test]
fn enable_requires_root_user_and_role_and_is_idempotent() {
    let mut auth = Auth::default();
    assert_rejected(&mut auth, &enable(), RootUserNotExist);
    apply_all(&mut auth, &[add_user("root")]);
    assert_rejected(&mut auth, &enable(), RootRoleNotExist);
    // The `root` role must be granted, but does not have to exist.
    apply_all(&mut auth, &[grant_role("root", "root"), enable(), enable()]);
    assert!(auth.rules().is_enabled());
    assert_eq!(auth.rules().revision(), 3);
}

#[test]
fn disabling_counts_as_a_change_only_when_auth_is_on() {
    let mut auth = Auth::default();
    apply_all(&mut auth, &[disable()]);
    assert_eq!((auth.export().enabled, auth.rules().revision()), (None, 1));
    let mut auth = enabled();
    apply_all(&mut auth, &[disable(), disable()]);
    assert_eq!(auth.export().enabled, Some(false));
    assert_eq!(auth.rules().revision(), 4);
}

#[test]
fn root_cannot_be_removed_while_auth_is_enabled() {
    let mut auth = enabled();
    apply_all(&mut auth, &[add_role("root")]);
    assert_rejected(&mut auth, &delete_user("root"), InvalidAuthMgmt);
    assert_rejected(&mut auth, &delete_role("root"), InvalidAuthMgmt);
    assert_rejected(&mut auth, &revoke_role("root", "root"), InvalidAuthMgmt);
    apply_all(
        &mut auth,
        &[disable(), delete_role("root"), delete_user("root")],
    );
}

#[test]
fn user_errors_match_etcd() {
    let mut auth = Auth::default();
    assert_rejected(&mut auth, &add_user(""), UserEmpty);
    apply_all(&mut auth, &[add_user("alice")]);
    assert_rejected(&mut auth, &add_user("alice"), UserAlreadyExist);
    assert_rejected(&mut auth, &delete_user("bob"), UserNotFound);
    assert_rejected(&mut auth, &change_password("bob", HASH), UserNotFound);
    let not_base64 =
        Other("auth: authentication failed, password was given for no password user".into());
    assert_rejected(&mut auth, &change_password("alice", "?"), not_base64);
    assert_rejected(&mut auth, &grant_role("bob", "writer"), UserNotFound);
    assert_rejected(&mut auth, &grant_role("alice", "writer"), RoleNotFound);
    assert_rejected(&mut auth, &revoke_role("bob", "writer"), UserNotFound);
    assert_rejected(&mut auth, &revoke_role("alice", "writer"), RoleNotGranted);
}

#[test]
fn role_errors_match_etcd() {
    let mut auth = Auth::default();
    assert_rejected(&mut auth, &add_role(""), RoleEmpty);
    apply_all(&mut auth, &[add_role("writer")]);
    assert_rejected(&mut auth, &add_role("writer"), RoleAlreadyExist);
    assert_rejected(&mut auth, &delete_role("reader"), RoleNotFound);
    let request = grant("reader", Type::Read, b"a", b"");
    assert_rejected(&mut auth, &request, RoleNotFound);
    assert_rejected(&mut auth, &revoke("reader", b"a", b""), RoleNotFound);
    assert_rejected(
        &mut auth,
        &revoke("writer", b"a", b""),
        PermissionNotGranted,
    );
    for (key, end) in [("", ""), ("", "\0"), ("b", "a"), ("b", "b")] {
        let request = grant("writer", Type::Read, key.as_bytes(), end.as_bytes());
        assert_rejected(&mut auth, &request, InvalidAuthMgmt);
    }
    let (name, perm) = ("missing".into(), None);
    let grant = pb::AuthRoleGrantPermissionRequest { name, perm };
    let without = raft_request!(auth_role_grant_permission: grant);
    assert_rejected(&mut auth, &without, PermissionNotGiven);
}

#[test]
fn exported_records_match_etcd() {
    let auth = auth_after(&[
        add_user("bob"),
        add_user_without_password("alice"),
        add_role("writer"),
        add_role("reader"),
        grant_role("bob", "writer"),
        grant_role("bob", "reader"),
        // A repeated grant does not increment the auth revision.
        grant_role("bob", "reader"),
        grant("writer", Type::Write, b"k", b""),
        grant("writer", Type::Write, b"a", b"\0"),
        grant("writer", Type::Readwrite, b"k", b""),
    ]);
    let exported = auth.export();
    assert_eq!((exported.enabled, exported.revision), (None, 10));
    let user = |name: &str, password: &'static [u8], roles: &[&str], no_password| User {
        name: name.as_bytes().to_vec().into(),
        password: password.into(),
        roles: roles.iter().map(ToString::to_string).collect(),
        options: Some(UserAddOptions { no_password }),
    };
    let users = [
        user("alice", b"", &[], true),
        user("bob", b"hash", &["reader", "writer"], false),
    ];
    assert_eq!(exported.users, users);
    let writer = Role {
        name: "writer".into(),
        key_permission: vec![
            permission(Type::Write, b"a", b"\0"),
            permission(Type::Readwrite, b"k", b""),
        ],
    };
    assert_eq!(exported.roles[1], writer);
}

#[test]
fn deleting_a_role_removes_it_from_all_users() {
    let auth = auth_after(&[
        add_role("reader"),
        add_user("alice"),
        add_user("bob"),
        grant_role("alice", "reader"),
        grant_role("bob", "reader"),
        delete_role("reader"),
    ]);
    assert!(auth.export().users.iter().all(|user| user.roles.is_empty()));
    assert_eq!(auth.rules().revision(), 7);
}

#[test]
fn grant_updates_only_the_first_permission_of_a_key() {
    let mut auth = auth_after(&[
        add_role("reader"),
        grant("reader", Type::Read, b"a", b"b"),
        grant("reader", Type::Read, b"a", b"c"),
        grant("reader", Type::Write, b"a", b"c"),
    ]);
    // To find an existing permission to update, a grant examines only the first permission with the
    // same start key, as in etcd 3.7.4. Here, that permission is [a, b). The second grant of [a, c)
    // therefore does not find the existing [a, c), and adds a duplicate.
    let permissions = [
        permission(Type::Read, b"a", b"b"),
        permission(Type::Read, b"a", b"c"),
        permission(Type::Write, b"a", b"c"),
    ];
    assert_eq!(auth.export().roles[0].key_permission, permissions);
    apply_all(&mut auth, &[revoke("reader", b"a", b"c")]);
    assert_eq!(auth.export().roles[0].key_permission, permissions[..1]);
}

#[test]
fn grant_that_leaves_a_stale_permission_is_detected() {
    let auth = auth_after(&[
        add_role("editor"),
        grant("editor", Type::Readwrite, b"a", b"b"),
        grant("editor", Type::Readwrite, b"a", b"c"),
    ]);
    let leaves_stale = |role, kind, end| {
        let granted = permission(kind, b"a", end);
        auth.rules().grant_leaves_stale_permission(role, &granted)
    };
    assert!(leaves_stale("editor", Type::Read, b"c"));
    // The role's first permission that starts at key `a` covers the range [a, b). Granting that
    // range again updates the permission in place, so no stale permission remains.
    assert!(!leaves_stale("editor", Type::Read, b"b"));
    // The role already has `Readwrite` on [a, c). Granting `Readwrite` on that range again adds a
    // duplicate permission. The old permission is not stale, because it allows no more than the new
    // grant does.
    assert!(!leaves_stale("editor", Type::Readwrite, b"c"));
    // No existing permission has the range [a, d), so the grant cannot leave an outdated permission
    // for that range behind.
    assert!(!leaves_stale("editor", Type::Read, b"d"));
    assert!(!leaves_stale("missing", Type::Read, b"c"));
}

#[test]
fn password_change_leaves_passwordless_user_without_password() {
    let add = add_user_without_password("alice");
    let auth = auth_after(&[add, change_password("alice", HASH)]);
    assert_eq!(auth.export().users[0].password, "");
}

#[test]
fn root_role_reports_access_to_all_keys() {
    let mut auth = enabled();
    apply_all(&mut auth, &[add_role("root")]);
    let get = raft_request!(auth_role_get: pb::AuthRoleGetRequest { role: "root".into() });
    let Ok(Response::RoleGet(response)) = apply(&mut auth, &get) else {
        panic!("the role exists");
    };
    assert_eq!(response.perm, [permission(Type::Readwrite, b"", b"\0")]);
}

/// Inputs, and the results of decoding them with `base64.StdEncoding` in Go 1.26.
const GO_BASE64_RESULTS: &[(&str, Option<&str>)] = &[
    ("", Some("")),
    ("aGFzaA==", Some("hash")),
    ("aGFz\naA==", Some("hash")),
    ("aGFz\r\naA=\n=\n", Some("hash")),
    ("aGFzaP==", Some("hash")),
    ("aGFza/==", Some("hask")),
    ("aGG=", Some("ha")),
    ("aGFzaA", None),
    ("aGFzaA=", None),
    ("aGFzaA===", None),
    ("aGFz aA==", None),
    ("aGFz\taA==", None),
    ("aGFzaA==aGFz", None),
    ("\n", Some("")),
    ("====", None),
    ("_-==", None),
    ("=\n=", None),
    ("a\nG\nF\nz", Some("has")),
    ("aGFzaA==\nx", None),
];

#[test]
fn password_hash_decoding_matches_go() {
    for &(base64, hash) in GO_BASE64_RESULTS {
        let mut auth = auth_after(&[add_user("alice")]);
        let before = auth.rules().revision();
        let changed = apply(&mut auth, &change_password("alice", base64));
        assert_eq!(changed.is_ok(), hash.is_some(), "{base64:?}");
        let rules = auth.rules();
        let changes = rules.revision() - before;
        assert_eq!(changes, u64::from(hash.is_some()), "{base64:?}");
        let stored = rules.user("alice").unwrap().password.clone();
        assert_eq!(stored, hash.unwrap_or("hash"), "{base64:?}");
    }
}

#[test]
fn granted_permission_does_not_retain_the_entry_buffer() {
    let mut auth = enabled();
    let request = grant("reader", Type::Read, b"from", b"to");
    apply_all(&mut auth, &[add_role("reader")]);
    apply(&mut auth, &request).unwrap();
    let granted = request.auth_role_grant_permission.unwrap().perm.unwrap();
    assert!(granted.key.is_unique() && granted.range_end.is_unique());
}
