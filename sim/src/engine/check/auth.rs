//! Checks authorization against the simulator's reference model of etcd. A member must enforce
//! exactly the permissions that the model has at the member's applied index.
//!
//! A request that goes through the Raft log is checked elsewhere, by comparing its response with
//! the model's response. This module checks a member's stored auth state, and its access decisions
//! for requests that bypass the Raft log.

use quorate_core::files::checkpoint::AuthContents;
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::MemberId;
use quorate_core::state::auth::{Identity, Rules};

use super::{Checked, Facts, show};
use crate::oracle::model::{Auth, AuthCaller, unreadable_password};

/// Returns whether `error` comes from authentication, authorization, or user and role management.
pub(crate) fn is_auth_error(error: &RequestError) -> bool {
    use RequestError as Error;
    matches!(
        error,
        Error::UserEmpty
            | Error::UserNotFound
            | Error::UserAlreadyExist
            | Error::RoleEmpty
            | Error::RoleNotFound
            | Error::RoleAlreadyExist
            | Error::RoleNotGranted
            | Error::RootUserNotExist
            | Error::RootRoleNotExist
            | Error::PermissionNotGiven
            | Error::PermissionNotGranted
            | Error::PermissionDenied
            | Error::InvalidAuthMgmt
            | Error::AuthOldRevision
            | Error::AuthNotEnabled
            | Error::AuthFailed
    ) || *error == unreadable_password()
}

/// Checks that a member's access `rules` and the reference model's state `expected` agree on
/// whether a user may read a range. Returns the member's decision.
pub fn check_read(
    facts: &mut Facts,
    member: MemberId,
    (rules, expected): (&Rules, &Auth),
    identity: &Identity,
    (key, end): (&[u8], &[u8]),
) -> Checked<Result<(), RequestError>> {
    let caller = AuthCaller {
        user: &identity.user,
        revision: identity.revision,
    };
    let decision = rules.permit_range(identity, key, end);
    let wanted = expected.permits(caller, key, end, false);
    facts.check("auth.decision", decision == wanted, || {
        format!(
            "{} made the wrong decision on a read of {} by {}: {}",
            show::member(member),
            show::keys(key, end),
            show_user(identity),
            show_decisions(&decision, &wanted)
        )
    })?;
    Ok(decision)
}

/// Checks a member's `decision` on whether a user may read or renew `lease`. A `lease` of `None`
/// means all leases. The decision must match `wanted`, which comes from the reference model.
///
/// The error `Stopped` is also accepted, because a member that is leaving the cluster returns it
/// without checking permissions.
pub(crate) fn check_permit(
    facts: &mut Facts,
    member: MemberId,
    (decision, wanted): (&Result<(), RequestError>, &Result<(), RequestError>),
    identity: &Identity,
    lease: Option<i64>,
) -> Checked {
    if *decision == Err(RequestError::Stopped) {
        return Ok(());
    }
    facts.check("auth.decision", decision == wanted, || {
        let leases = lease.map_or("all leases".to_owned(), |id| format!("lease {id}"));
        format!(
            "{} made the wrong lease access decision for {} and {leases}: {}",
            show::member(member),
            show_user(identity),
            show_decisions(decision, wanted)
        )
    })
}

/// Checks a member's auth-enabled flag and auth revision against `expected`, the reference model's
/// auth state.
pub(crate) fn check_rules(
    facts: &mut Facts,
    member: MemberId,
    rules: &Rules,
    expected: &Auth,
) -> Checked {
    let found = (rules.is_enabled(), rules.revision());
    let wanted = (expected.enabled, expected.revision);
    facts.check("auth.decision", found == wanted, || {
        let [found, wanted] = [found, wanted].map(|(is_enabled, revision)| {
            let state = if is_enabled { "enabled" } else { "disabled" };
            format!("auth {state} at auth revision {revision}")
        });
        format!(
            "{} has the wrong auth state: {found}, but the committed log gives {wanted}",
            show::member(member)
        )
    })
}

/// Checks the users and roles in a checkpoint against `expected`, the reference model's auth state
/// at the checkpoint's Raft index.
pub(crate) fn check_stored(
    facts: &mut Facts,
    member: MemberId,
    index: u64,
    stored: &AuthContents,
    expected: &Auth,
) -> Checked {
    facts.check("auth.stored", expected.matches_stored(stored), || {
        let users = show::list(stored.users.iter().map(|user| show::quoted(&user.name)));
        let roles = show::list(stored.roles.iter().map(|role| show::quoted(&role.name)));
        format!(
            "{} has a checkpoint whose users, roles or auth state differ from the committed log \
             at index {index}: it has users {users} and roles {roles} at auth revision {}, and \
             the log is at auth revision {}",
            show::member(member),
            stored.revision,
            expected.revision
        )
    })
}

fn show_user(identity: &Identity) -> String {
    match identity.user.as_str() {
        "" => "an anonymous client".to_owned(),
        name => format!("user {name:?} (auth revision {})", identity.revision),
    }
}

fn show_decisions(decided: &Result<(), RequestError>, wanted: &Result<(), RequestError>) -> String {
    let [decided, wanted] = [decided, wanted].map(|decision| match decision {
        Ok(()) => "access granted".to_owned(),
        Err(error) => show::error(error),
    });
    format!("got {decided}, expected {wanted}")
}

#[cfg(test)]
mod tests {
    use quorate_core::state::auth::Auth as Store;
    use quorate_proto::authpb::{Permission, Role, User};
    use quorate_proto::etcdserverpb as pb;

    use super::*;
    use crate::engine::check::fixtures::{A, ledger_of, request, violated};
    use crate::oracle::model::Model;

    /// Returns a model with auth enabled, in which the user `ann` may read the key `a`.
    fn model_with_auth() -> Model {
        let user = |name: &str| {
            let add = pb::AuthUserAddRequest {
                name: name.to_owned(),
                ..Default::default()
            };
            request(|it| it.auth_user_add = Some(add))
        };
        let grant = |user: &str, role: &str| {
            let (user, role) = (user.to_owned(), role.to_owned());
            request(|it| {
                it.auth_user_grant_role = Some(pb::AuthUserGrantRoleRequest { user, role })
            })
        };
        let (name, perm) = ("reader".to_owned(), Some(read_permission("a")));
        let role = pb::AuthRoleAddRequest { name: name.clone() };
        let permission = pb::AuthRoleGrantPermissionRequest { name, perm };
        let ledger = ledger_of([
            user("root"),
            user("ann"),
            grant("root", "root"),
            request(|it| it.auth_role_add = Some(role)),
            request(|it| it.auth_role_grant_permission = Some(permission)),
            grant("ann", "reader"),
            request(|it| it.auth_enable = Some(pb::AuthEnableRequest {})),
        ]);
        assert!((1..=7).all(|index| ledger.at(index).response().is_some()));
        ledger.model().clone()
    }

    fn ann() -> Identity {
        let user = "ann".to_owned();
        Identity { user, revision: 7 }
    }

    fn read_permission(key: &'static str) -> Permission {
        Permission {
            perm_type: 0,
            key: key.into(),
            range_end: "".into(),
        }
    }

    fn contents(key: &'static str) -> AuthContents {
        let user = |name: &'static str, role: &str| User {
            name: name.into(),
            roles: vec![role.to_owned()],
            ..User::default()
        };
        AuthContents {
            enabled: Some(true),
            revision: 7,
            users: vec![user("ann", "reader"), user("root", "root")],
            roles: vec![Role {
                name: "reader".into(),
                key_permission: vec![read_permission(key)],
            }],
        }
    }

    #[test]
    fn stopped_error_is_not_an_auth_decision() {
        let denied = Err(RequestError::PermissionDenied);
        let check = |decision| {
            check_permit(&mut Facts::new(), A, (&decision, &denied), &ann(), Some(7)).is_ok()
        };
        assert!(check(denied.clone()) && check(Err(RequestError::Stopped)));
        assert!(!check(Ok(())) && !check(Err(RequestError::UserNotFound)));
    }

    #[test]
    fn detects_wrong_auth_decision() {
        let model = model_with_auth();
        let decide = |contents: AuthContents| {
            let store = Store::restore(contents);
            let rules = (store.rules(), model.auth_at(7));
            check_read(&mut Facts::new(), A, rules, &ann(), (b"a", b""))
        };
        assert_eq!(decide(contents("a")), Ok(Ok(())));
        assert_eq!(violated(decide(contents("b"))), "auth.decision");
        let before = model.auth_at(6);
        assert!(!before.enabled && model.auth_at(7).enabled);
        let store = Store::restore(contents("a"));
        let mut facts = Facts::new();
        check_rules(&mut facts, A, store.rules(), model.auth_at(7)).unwrap();
        let early = check_rules(&mut facts, A, store.rules(), before);
        assert_eq!(violated(early), "auth.decision");
    }

    #[test]
    fn detects_wrong_auth_data_in_checkpoint() {
        let model = model_with_auth();
        let check = |contents: &AuthContents| {
            check_stored(&mut Facts::new(), A, 7, contents, model.auth_at(7)).is_ok()
        };
        assert!(check(&contents("a")));
        assert!(!check(&contents("b")), "wrong permission");
        let mut without_users = contents("a");
        without_users.users.clear();
        assert!(!check(&without_users));
    }
}
