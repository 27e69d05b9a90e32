//! Shared helpers for the auth tests, and tests for tokens and concurrent readers.

mod changes;
mod model;
mod permissions;
mod scaling;

use quorate_proto::authpb::permission::Type;
use quorate_proto::authpb::{Permission, UserAddOptions};
use quorate_proto::etcdserverpb::{self as pb, InternalRaftRequest as RaftRequest};

pub(super) use self::scaling::count_steps;
use super::{Auth, Identity, TokenChange};
use crate::primitives::error::RequestError::{self, *};
use crate::primitives::types::Index;
use crate::state::response::Response;
use crate::testing::requests::raft_request;

/// base64 of "hash".
const HASH: &str = "aGFzaA==";

fn enable() -> RaftRequest {
    raft_request!(auth_enable: pb::AuthEnableRequest {})
}

fn disable() -> RaftRequest {
    raft_request!(auth_disable: pb::AuthDisableRequest {})
}

fn add_user(name: &str) -> RaftRequest {
    let add = pb::AuthUserAddRequest {
        name: name.into(),
        hashed_password: HASH.into(),
        ..pb::AuthUserAddRequest::default()
    };
    raft_request!(auth_user_add: add)
}

fn add_user_without_password(name: &str) -> RaftRequest {
    let add = pb::AuthUserAddRequest {
        name: name.into(),
        options: Some(UserAddOptions { no_password: true }),
        ..pb::AuthUserAddRequest::default()
    };
    raft_request!(auth_user_add: add)
}

fn delete_user(name: &str) -> RaftRequest {
    raft_request!(auth_user_delete: pb::AuthUserDeleteRequest { name: name.into() })
}

fn change_password(name: &str, hashed_password: &str) -> RaftRequest {
    let change = pb::AuthUserChangePasswordRequest {
        name: name.into(),
        hashed_password: hashed_password.into(),
        ..pb::AuthUserChangePasswordRequest::default()
    };
    raft_request!(auth_user_change_password: change)
}

fn grant_role(user: &str, role: &str) -> RaftRequest {
    let (user, role) = (user.into(), role.into());
    raft_request!(auth_user_grant_role: pb::AuthUserGrantRoleRequest { user, role })
}

fn revoke_role(name: &str, role: &str) -> RaftRequest {
    let (name, role) = (name.into(), role.into());
    raft_request!(auth_user_revoke_role: pb::AuthUserRevokeRoleRequest { name, role })
}

fn add_role(name: &str) -> RaftRequest {
    raft_request!(auth_role_add: pb::AuthRoleAddRequest { name: name.into() })
}

fn delete_role(role: &str) -> RaftRequest {
    raft_request!(auth_role_delete: pb::AuthRoleDeleteRequest { role: role.into() })
}

fn permission(kind: Type, key: &[u8], range_end: &[u8]) -> Permission {
    Permission {
        perm_type: kind as i32,
        key: key.to_vec().into(),
        range_end: range_end.to_vec().into(),
    }
}

fn grant(role: &str, kind: Type, key: &[u8], range_end: &[u8]) -> RaftRequest {
    let (name, perm) = (role.into(), Some(permission(kind, key, range_end)));
    raft_request!(auth_role_grant_permission: pb::AuthRoleGrantPermissionRequest { name, perm })
}

fn revoke(role: &str, key: &[u8], range_end: &[u8]) -> RaftRequest {
    let revoke = pb::AuthRoleRevokePermissionRequest {
        role: role.into(),
        key: key.to_vec().into(),
        range_end: range_end.to_vec().into(),
    };
    raft_request!(auth_role_revoke_permission: revoke)
}

fn login(name: &str, simple_token: &str) -> RaftRequest {
    let authenticate = pb::InternalAuthenticateRequest {
        name: name.into(),
        simple_token: simple_token.into(),
        ..pb::InternalAuthenticateRequest::default()
    };
    raft_request!(authenticate: authenticate)
}

/// Applies an auth request and checks the invariants.
fn apply(auth: &mut Auth, request: &RaftRequest) -> Result<Response, RequestError> {
    let applied = auth
        .apply(Index(28), pb::ResponseHeader::default(), request)
        .unwrap();
    auth.check();
    applied
}

/// Applies auth requests that must all succeed.
fn apply_all(auth: &mut Auth, requests: &[RaftRequest]) {
    for request in requests {
        apply(auth, request).unwrap_or_else(|error| panic!("{request:?}: {error}"));
    }
}

fn identity_of(auth: &Auth, user: &str) -> Identity {
    Identity {
        user: user.into(),
        revision: auth.rules().revision(),
    }
}

/// Returns a new auth store after applying `requests`.
fn auth_after(requests: &[RaftRequest]) -> Auth {
    let mut auth = Auth::default();
    apply_all(&mut auth, requests);
    auth
}

/// Returns an auth store with a `root` user and authentication enabled.
fn enabled() -> Auth {
    auth_after(&[add_user("root"), grant_role("root", "root"), enable()])
}

#[test]
fn tokens_are_invalidated_by_user_changes_and_by_disabling_auth() {
    let mut auth = enabled();
    let requests = [add_user("alice"), login("alice", "abcdefghijklmnop")];
    apply_all(&mut auth, &requests);
    let assigned = TokenChange::Assigned {
        token: "abcdefghijklmnop.27".into(),
        user: "alice".into(),
    };
    assert_eq!(auth.take_token_changes(), [assigned]);
    let changes = [
        change_password("alice", HASH),
        delete_user("alice"),
        disable(),
    ];
    apply_all(&mut auth, &changes);
    let invalidated = TokenChange::UserChanged("alice".into());
    assert_eq!(
        auth.take_token_changes(),
        [invalidated.clone(), invalidated, TokenChange::AllVoid]
    );
}

#[test]
fn login_without_random_part_registers_no_token() {
    let mut auth = enabled();
    apply_all(&mut auth, &[login("root", "")]);
    assert_eq!(auth.take_token_changes(), []);
}

#[test]
fn login_fails_for_unknown_or_passwordless_user_or_disabled_auth() {
    let mut auth = Auth::default();
    assert_eq!(apply(&mut auth, &login("root", "x")), Err(AuthNotEnabled));
    let mut auth = enabled();
    apply_all(&mut auth, &[add_user_without_password("machine")]);
    for name in ["machine", "unknown", ""] {
        assert_eq!(apply(&mut auth, &login(name, "x")), Err(AuthFailed));
    }
    assert_eq!(auth.take_token_changes(), []);
}

#[test]
fn readers_see_a_change_as_soon_as_it_is_applied() {
    let mut auth = Auth::default();
    let view = auth.view();
    assert!(!view.is_enabled());
    apply_all(&mut auth, &[add_user("root"), grant_role("root", "root")]);
    assert_eq!(view.rules().revision(), 3);
    apply_all(&mut auth, &[enable()]);
    assert!(view.is_enabled());
}

#[test]
fn snapshot_updates_views_but_not_rules_already_in_use() {
    let mut auth = enabled();
    let view = auth.view();
    let before = view.rules();
    let mut other = enabled();
    apply_all(&mut other, &[add_user("alice")]);
    auth.replace(other.export());
    auth.check();
    assert_eq!(view.rules().export(), other.export());
    assert!(before.user("root").is_some());
    assert!(before.user("alice").is_none());
}
