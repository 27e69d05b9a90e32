//! The dimensions of the Auth service: users, roles and permissions.
//!
//! In every fixture, [`USER`] has the role [`ROLE`], which may read and write the dataset. Each
//! dimension grows one side of that relation, because a server may cache permissions per user.

use quorate_proto::authpb::UserAddOptions;
use quorate_proto::authpb::permission::Type;
use quorate_proto::etcdserverpb as pb;
use quorate_testkit::requests;

use super::{Case, Dataset, Dimension, store};
use crate::benchmarks::scaling::calls::{FEW, MANY, check, repeat, sequential};
use crate::benchmarks::scaling::fixture::Fixture;
use crate::benchmarks::scaling::watch_stream::{WatchStream, watcher};
use crate::http2::Connection;

pub(super) const USER: &str = "alice";
const ROLE: &str = "shared";
/// The number of repetitions of an auth change. etcd rebuilds all cached permissions for each.
const CHANGES: usize = 10;
/// The number of concurrent auth changes during setup. It is small enough that queued changes do
/// not time out.
const IN_FLIGHT: usize = 16;

/// `size` more users have [`ROLE`].
pub(super) const USERS: Dimension = Dimension {
    name: "users",
    base_size: 100,
    fill: |it| fill(it, add_users),
    cases: &[
        ACCESS,
        LOG_IN,
        Case::linear("UserList", |it| {
            let listed: pb::AuthUserListResponse = it
                .measure(|root| repeat(root, "Auth/UserList", MANY, &pb::AuthUserListRequest {}))?;
            check("users", listed.users.len(), it.size + 2)
        }),
        Case::constant("UserGet", |it| get_user(it, 1)),
        CHANGE_USERS,
        CHANGE_ROLES,
        CHANGE_PERMISSIONS,
        store::RESTART,
        TOGGLE,
        Case::linear("delete the role of all users", delete_role),
    ],
};

/// [`USER`] has `size` more roles, each with one permission.
pub(super) const ROLES: Dimension = Dimension {
    name: "roles",
    base_size: 100,
    fill: |it| fill(it, add_roles),
    cases: &[
        ACCESS,
        LOG_IN,
        Case::linear("RoleList", |it| {
            let listed: pb::AuthRoleListResponse = it
                .measure(|root| repeat(root, "Auth/RoleList", MANY, &pb::AuthRoleListRequest {}))?;
            check("roles", listed.roles.len(), it.size + 1)
        }),
        Case::linear("UserGet", |it| get_user(it, it.size + 1)),
        CHANGE_USERS,
        CHANGE_ROLES,
        CHANGE_PERMISSIONS,
        store::RESTART,
        TOGGLE,
    ],
};

/// [`ROLE`] has `size` more permissions.
pub(super) const PERMISSIONS: Dimension = Dimension {
    name: "permissions",
    base_size: 200,
    fill: |it| fill(it, add_permissions),
    cases: &[
        ACCESS,
        Case::linear("range that needs all permissions", read_across_permissions),
        Case::linear("RoleGet", |it| {
            let request = pb::AuthRoleGetRequest { role: ROLE.into() };
            let role: pb::AuthRoleGetResponse =
                it.measure(|root| repeat(root, "Auth/RoleGet", FEW, &request))?;
            check("permissions", role.perm.len(), it.size + 1)
        }),
        CHANGE_USERS,
        CHANGE_ROLES,
        CHANGE_PERMISSIONS,
        store::RESTART,
        store::SNAPSHOT,
        TOGGLE,
    ],
};

const ACCESS: Case = Case::constant("put, get and watch, non-root", access);
const LOG_IN: Case = Case::constant("Authenticate, AuthStatus", log_in);
const CHANGE_USERS: Case = Case::constant("add, change and delete users", change_users);
const CHANGE_ROLES: Case = Case::constant("add, grant, revoke, delete roles", change_roles);
const CHANGE_PERMISSIONS: Case = Case::constant("grant and revoke permissions", change_permissions);
const TOGGLE: Case = Case::linear("disable and enable auth", toggle);

fn fill(
    fixture: &mut Fixture,
    grow: fn(&mut Connection, usize) -> Result<(), String>,
) -> Result<(), String> {
    store::fill(fixture, Dataset::small(1))?;
    create_accounts(fixture)?;
    grow(&mut fixture.connect()?, fixture.size)?;
    enable(fixture)
}

/// Creates `root`, [`USER`] and [`ROLE`].
pub(super) fn create_accounts(fixture: &Fixture) -> Result<(), String> {
    let connection = &mut fixture.connect()?;
    let accounts = [("root", "root"), (USER, ROLE)];
    sequential(connection, "Auth/RoleAdd", 1, |_| requests::role_add(ROLE))?;
    let permission = |_| requests::role_grant(ROLE, Type::Readwrite, "k/", "k0");
    sequential(connection, "Auth/RoleGrantPermission", 1, permission)?;
    for (user, role) in accounts {
        sequential(connection, "Auth/UserAdd", 1, |_| requests::user_add(user))?;
        sequential(connection, "Auth/UserGrantRole", 1, |_| {
            requests::user_grant(user, role)
        })?;
    }
    Ok(())
}

pub(super) fn enable(fixture: &mut Fixture) -> Result<(), String> {
    sequential(&mut fixture.connect()?, "Auth/AuthEnable", 1, |_| {
        pb::AuthEnableRequest {}
    })?;
    fixture.log_in_as_root()
}

fn name(index: usize) -> String {
    format!("name{index:08}")
}

/// Returns the name of a user or role that a case adds and removes again.
fn extra_name(index: usize) -> String {
    format!("extra{index}")
}

/// Builds a request that lets `role` read one range. Consecutive indexes give adjacent ranges.
fn permission(role: &str, index: usize) -> pb::AuthRoleGrantPermissionRequest {
    requests::role_grant(role, Type::Read, &name(index), &name(index + 1))
}

fn add_users(connection: &mut Connection, count: usize) -> Result<(), String> {
    connection.call_each("Auth/UserAdd", count, IN_FLIGHT, |index| {
        pb::AuthUserAddRequest {
            name: name(index),
            options: Some(UserAddOptions { no_password: true }),
            ..Default::default()
        }
    })?;
    let grant = |index| requests::user_grant(&name(index), ROLE);
    connection.call_each("Auth/UserGrantRole", count, IN_FLIGHT, grant)?;
    Ok(())
}

fn add_roles(connection: &mut Connection, count: usize) -> Result<(), String> {
    let add = |index| requests::role_add(&name(index));
    connection.call_each("Auth/RoleAdd", count, IN_FLIGHT, add)?;
    let permit = |index| permission(&name(index), index);
    connection.call_each("Auth/RoleGrantPermission", count, IN_FLIGHT, permit)?;
    let grant = |index| requests::user_grant(USER, &name(index));
    connection.call_each("Auth/UserGrantRole", count, IN_FLIGHT, grant)?;
    Ok(())
}

fn add_permissions(connection: &mut Connection, count: usize) -> Result<(), String> {
    let permit = |index| permission(ROLE, index);
    connection.call_each("Auth/RoleGrantPermission", count, IN_FLIGHT, permit)?;
    Ok(())
}

fn access(fixture: &mut Fixture) -> Result<(), String> {
    let (data, mut user) = (fixture.dataset, fixture.connect_as(USER)?);
    let mut stream = WatchStream::new(fixture.connect_as(USER)?);
    fixture.measure(|_| {
        sequential(&mut user, "KV/Put", MANY, |_| data.put(0))?;
        let read: pb::RangeResponse = repeat(&mut user, "KV/Range", MANY, &data.all())?;
        check("keys", read.kvs.len(), 1)?;
        stream.create(MANY, |_| watcher(data.all()));
        stream.expect_created(MANY)
    })?;
    let forbidden = user.unary::<pb::PutResponse>("KV/Put", &requests::put("other", ""));
    check("rejects a forbidden put", forbidden.is_err(), true)
}

fn read_across_permissions(fixture: &mut Fixture) -> Result<(), String> {
    let mut user = fixture.connect_as(USER)?;
    let range = |_| requests::range(&name(0), &name(fixture.size));
    fixture.measure(|_| sequential(&mut user, "KV/Range", MANY, range))
}

fn log_in(fixture: &mut Fixture) -> Result<(), String> {
    let request = requests::authenticate(USER, &requests::password(USER));
    fixture.measure(|it| {
        let login: pb::AuthenticateResponse = repeat(it, "Auth/Authenticate", FEW, &request)?;
        check("has a token", !login.token.is_empty(), true)?;
        check_enabled(it, FEW)
    })
}

fn check_enabled(connection: &mut Connection, repetitions: usize) -> Result<(), String> {
    let request = pb::AuthStatusRequest {};
    let status: pb::AuthStatusResponse =
        repeat(connection, "Auth/AuthStatus", repetitions, &request)?;
    check("auth is enabled", status.enabled, true)
}

fn user_roles(connection: &mut Connection, repetitions: usize) -> Result<usize, String> {
    let request = pb::AuthUserGetRequest { name: USER.into() };
    let user: pb::AuthUserGetResponse = repeat(connection, "Auth/UserGet", repetitions, &request)?;
    Ok(user.roles.len())
}

fn get_user(fixture: &Fixture, roles: usize) -> Result<(), String> {
    check("roles", fixture.measure(|it| user_roles(it, MANY))?, roles)
}

// In the next three cases, the server rejects each step unless the previous step took effect.

fn change_users(fixture: &mut Fixture) -> Result<(), String> {
    let add = |index| requests::user_add(&extra_name(index));
    let grant = |index| requests::user_grant(&extra_name(index), ROLE);
    let reset = |index| requests::password_reset(&extra_name(index));
    let delete = |index| pb::AuthUserDeleteRequest {
        name: extra_name(index),
    };
    fixture.measure(|it| {
        sequential(it, "Auth/UserAdd", CHANGES, add)?;
        sequential(it, "Auth/UserGrantRole", CHANGES, grant)?;
        sequential(it, "Auth/UserChangePassword", CHANGES, reset)?;
        sequential(it, "Auth/UserDelete", CHANGES, delete)
    })
}

fn change_roles(fixture: &mut Fixture) -> Result<(), String> {
    let add = |index| requests::role_add(&extra_name(index));
    let grant = |index| requests::user_grant(USER, &extra_name(index));
    let revoke = |index| pb::AuthUserRevokeRoleRequest {
        name: USER.into(),
        role: extra_name(index),
    };
    let delete = |index| pb::AuthRoleDeleteRequest {
        role: extra_name(index),
    };
    fixture.measure(|it| {
        sequential(it, "Auth/RoleAdd", CHANGES, add)?;
        sequential(it, "Auth/UserGrantRole", CHANGES, grant)?;
        sequential(it, "Auth/UserRevokeRole", CHANGES, revoke)?;
        sequential(it, "Auth/RoleDelete", CHANGES, delete)
    })
}

/// Changes the permissions of [`ROLE`]. A read by [`USER`] follows each change, so that a server
/// that rebuilds its caches lazily also pays for the rebuild.
fn change_permissions(fixture: &mut Fixture) -> Result<(), String> {
    let mut user = fixture.connect_as(USER)?;
    let mut may_read = |key: &str| {
        let response = user.unary::<pb::RangeResponse>("KV/Range", &requests::get(key));
        response.is_ok()
    };
    fixture.measure(|it| {
        for key in (0..CHANGES).map(extra_name) {
            let grant = |_| requests::role_grant(ROLE, Type::Read, &key, "");
            sequential(it, "Auth/RoleGrantPermission", 1, grant)?;
            check("may read after the grant", may_read(&key), true)?;
            let revoke = |_| pb::AuthRoleRevokePermissionRequest {
                role: ROLE.into(),
                key: key.clone().into(),
                ..Default::default()
            };
            sequential(it, "Auth/RoleRevokePermission", 1, revoke)?;
            check("may read after the revocation", may_read(&key), false)?;
        }
        Ok(())
    })
}

fn toggle(fixture: &mut Fixture) -> Result<(), String> {
    // Disabling auth would invalidate the probe's token.
    fixture.measure_without_probe(|it| {
        sequential(it, "Auth/AuthDisable", 1, |_| pb::AuthDisableRequest {})?;
        it.set_token(None);
        sequential(it, "Auth/AuthEnable", 1, |_| pb::AuthEnableRequest {})
    })?;
    fixture.log_in_as_root()?;
    check_enabled(&mut fixture.connect()?, 1)
}

fn delete_role(fixture: &mut Fixture) -> Result<(), String> {
    let delete = |_| pb::AuthRoleDeleteRequest { role: ROLE.into() };
    fixture.measure(|it| sequential(it, "Auth/RoleDelete", 1, delete))?;
    check("roles", user_roles(&mut fixture.connect()?, 1)?, 0)
}
