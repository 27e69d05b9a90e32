//! The auth workload: clients manage users and roles, enable and disable auth, and send permitted
//! and forbidden requests.
//!
//! Each client of this workload first creates the root user, enables auth, and gives another user a
//! role with some permissions.
//!
//! While auth is enabled, the clients of all other workloads send their requests as root.

use quorate_proto::authpb::{Permission, UserAddOptions};
use quorate_proto::etcdserverpb as pb;

use super::call::{Call, delete, propose, put, txn};
use super::client::Client;
use super::sampling::LEASES_PER_CLIENT;
use crate::case::load::Work;

pub(crate) const ROOT: &str = "root";
/// The users that clients act as. The empty name is an anonymous caller.
const USERS: [&str; 3] = ["ann", "bob", ""];
const ROLES: [&str; 3] = ["one", "two", "three"];
/// The base64-encoded password hash that `add_user` gives every user.
const PASSWORD_HASH: &str = "cGFzc3dvcmQ=";
/// Base64-encoded password hashes for the login workload. Two of them test edge cases in etcd:
///
/// - A hash with a line break is valid, because Go's base64 decoder skips line breaks.
/// - A hash with invalid characters leaves the user without a password.
const PASSWORD_HASHES: [&str; 5] = [PASSWORD_HASH, "bmV3", "b2xk\r\nZXI=", "", "?"];

impl Client {
    /// Generates the next operation of a client in the auth workload, and chooses the user that
    /// sends the operation.
    pub(crate) fn sample_auth_call(&mut self) -> Call {
        self.user = ROOT;
        let user = USERS[self.number as usize % 2];
        let role = ROLES[self.number as usize % ROLES.len()].to_owned();
        match self.operation {
            1 => return add_user(ROOT),
            2 => return grant_role(ROOT, ROOT),
            3 => return propose(|it| it.auth_enable = Some(pb::AuthEnableRequest {})),
            4 => {
                return propose(|it| {
                    it.auth_role_add = Some(pb::AuthRoleAddRequest { name: role })
                });
            }
            5 => return add_user(user),
            6 => return grant_role(user, &role),
            7 | 8 => return self.sample_grant(role),
            _ => {}
        }
        if !self.kv.stream.chance(400_000) {
            self.user = *self.kv.stream.pick(&USERS);
        }
        if self.group.work == Work::Login && self.operation.is_multiple_of(6) {
            return self.sample_lease_permission();
        }
        match self.kv.stream.below(13) {
            0 | 1 if self.group.work == Work::Login => self.sample_login_call(),
            0..=3 => self.sample_admin_call(),
            4 => Call::SerializableRead(self.kv.sample_range()),
            5 => Call::Read(self.kv.sample_range()),
            6 => delete(self.kv.sample_delete()),
            7 => txn(self.kv.sample_txn()),
            8 => Call::ReadTxn(self.kv.sample_read_txn()),
            9 | 10 => self.sample_lease_call(2),
            _ => put(self.kv.sample_put()),
        }
    }

    /// Generates a lease permission check, like the one that the server makes before it lists,
    /// inspects or renews leases. The check covers either all leases or a single lease. For a
    /// single lease, picks one of the first three clients, and then one of that client's first
    /// eight lease IDs.
    fn sample_lease_permission(&mut self) -> Call {
        let stream = &mut self.kv.stream;
        let (client, lease) = (stream.between(1, 3), stream.between(1, 8));
        let is_single_lease = stream.chance(800_000);
        let lease = is_single_lease.then_some((client * LEASES_PER_CLIENT + lease) as i64);
        Call::Permit(lease, is_single_lease && stream.chance(500_000))
    }

    fn sample_admin_call(&mut self) -> Call {
        let stream = &mut self.kv.stream;
        let (mut user, mut role) = (
            *stream.pick(&["ann", "bob", "bob", ROOT]),
            *stream.pick(&ROLES),
        );
        match stream.below(20) {
            0 => user = "",
            1 => role = "",
            2 | 3 => role = ROOT,
            _ => {}
        }
        let (name, role) = (user.to_owned(), role.to_owned());
        match stream.below(16) {
            0 | 1 => add_user(user),
            2 => propose(|it| it.auth_user_delete = Some(pb::AuthUserDeleteRequest { name })),
            3..=5 => grant_role(user, &role),
            6 => propose(|it| {
                it.auth_user_revoke_role = Some(pb::AuthUserRevokeRoleRequest { name, role })
            }),
            7 => propose(|it| it.auth_role_add = Some(pb::AuthRoleAddRequest { name: role })),
            8 => propose(|it| it.auth_role_delete = Some(pb::AuthRoleDeleteRequest { role })),
            9..=11 => self.sample_grant(role),
            12 => {
                let (key, range_end) = self.kv.sample_key_range();
                let revoke = pb::AuthRoleRevokePermissionRequest {
                    role,
                    key,
                    range_end,
                };
                propose(|it| it.auth_role_revoke_permission = Some(revoke))
            }
            13 => propose(|it| it.auth_user_get = Some(pb::AuthUserGetRequest { name })),
            14 => propose(|it| it.auth_enable = Some(pb::AuthEnableRequest {})),
            _ if self.kv.stream.chance(300_000) => {
                propose(|it| it.auth_disable = Some(pb::AuthDisableRequest {}))
            }
            _ => propose(|it| it.auth_role_add = Some(pb::AuthRoleAddRequest { name: role })),
        }
    }

    /// Generates a request that sets a password, authenticates, or queries users and roles.
    fn sample_login_call(&mut self) -> Call {
        let stream = &mut self.kv.stream;
        let name = (*stream.pick(&["ann", "bob", "bob", "eve", ROOT])).to_owned();
        let role = (*stream.pick(&["one", "two", ROOT])).to_owned();
        let hashed_password = (*stream.pick(&PASSWORD_HASHES)).to_owned();
        match stream.below(12) {
            0 | 1 => {
                let no_password = stream.chance(500_000);
                let options = stream
                    .chance(800_000)
                    .then_some(UserAddOptions { no_password });
                let add = pb::AuthUserAddRequest {
                    name,
                    hashed_password,
                    options,
                    ..pb::AuthUserAddRequest::default()
                };
                propose(|it| it.auth_user_add = Some(add))
            }
            2 | 3 => {
                let change = pb::AuthUserChangePasswordRequest {
                    name,
                    hashed_password,
                    ..pb::AuthUserChangePasswordRequest::default()
                };
                propose(|it| it.auth_user_change_password = Some(change))
            }
            4 | 5 => {
                let authenticate = pb::InternalAuthenticateRequest {
                    name,
                    simple_token: format!("{}.{}", self.number, self.operation),
                    ..pb::InternalAuthenticateRequest::default()
                };
                propose(|it| it.authenticate = Some(authenticate))
            }
            6 => propose(|it| it.auth_user_get = Some(pb::AuthUserGetRequest { name })),
            7 => propose(|it| it.auth_user_list = Some(pb::AuthUserListRequest {})),
            8 | 9 => propose(|it| it.auth_role_get = Some(pb::AuthRoleGetRequest { role })),
            10 => propose(|it| it.auth_role_list = Some(pb::AuthRoleListRequest {})),
            _ if stream.chance(500_000) => {
                propose(|it| it.auth_status = Some(pb::AuthStatusRequest {}))
            }
            _ => propose(|it| it.auth_role_add = Some(pb::AuthRoleAddRequest { name: role })),
        }
    }

    fn sample_grant(&mut self, name: String) -> Call {
        let (mut key, mut range_end) = self.kv.sample_key_range();
        if range_end.len() > 1 && self.operation.is_multiple_of(3) {
            std::mem::swap(&mut key, &mut range_end); // Swapping the bounds makes the range invalid, so the member must reject it.
        }
        let mut perm = Some(Permission {
            perm_type: self.kv.stream.below(3) as i32,
            key,
            range_end,
        });
        match (self.kv.stream.below(40), &mut perm) {
            (0, _) => perm = None,
            (1, Some(perm)) => perm.key.clear(),
            (2 | 3, Some(perm)) => {
                perm.key = "\0".into();
                perm.range_end = "\0".into();
            }
            _ => {}
        }
        let grant = pb::AuthRoleGrantPermissionRequest { name, perm };
        propose(|it| it.auth_role_grant_permission = Some(grant))
    }
}

fn add_user(name: &str) -> Call {
    let add = pb::AuthUserAddRequest {
        name: name.to_owned(),
        hashed_password: PASSWORD_HASH.to_owned(),
        ..pb::AuthUserAddRequest::default()
    };
    propose(|it| it.auth_user_add = Some(add))
}

fn grant_role(user: &str, role: &str) -> Call {
    let (user, role) = (user.to_owned(), role.to_owned());
    propose(|it| it.auth_user_grant_role = Some(pb::AuthUserGrantRoleRequest { user, role }))
}
