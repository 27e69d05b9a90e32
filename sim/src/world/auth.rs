//! The auth workload and its checks: clients manage users and roles, enable and disable auth, and
//! send permitted and forbidden requests.
//!
//! The first three operations of each auth client create the root user and enable auth. All other
//! clients then act as root.

use bytes::Bytes;
use quorate_core::auth::Identity;
use quorate_core::boundary::Response;
use quorate_core::error::RequestError;
use quorate_core::types::MemberId;
use quorate_proto::authpb::{Permission, UserAddOptions};
use quorate_proto::etcdserverpb as pb;

use super::World;
use super::clients::Client;
use super::workload::{Call, LEASES_PER_CLIENT, propose};
use crate::check::{Violation, auth};
use crate::load::Work;
use crate::model::{Auth, AuthCaller};

const ROOT: &str = "root";
/// The users that clients act as. The empty name is an anonymous caller.
const USERS: [&str; 3] = ["ann", "bob", ""];
const ROLES: [&str; 3] = ["one", "two", "three"];
/// The base64-encoded password hash that `add_user` gives every user.
const PASSWORD_HASH: &str = "cGFzc3dvcmQ=";
/// Password hashes for the login workload, including etcd's edge cases: Go's base64 decoder skips
/// line breaks, and invalid characters result in no password.
const PASSWORD_HASHES: [&str; 5] = [PASSWORD_HASH, "bmV3", "b2xk\r\nZXI=", "", "?"];

impl Client {
    /// Generates an auth client's next operation and chooses the user that sends it.
    pub(super) fn sample_auth_call(&mut self) -> Call {
        let setup = match self.operation {
            1 => Some(add_user(ROOT)),
            2 => Some(grant_role(ROOT, ROOT)),
            3 => Some(propose(|it| {
                it.auth_enable = Some(pb::AuthEnableRequest {})
            })),
            _ => None,
        };
        self.user = ROOT;
        if let Some(call) = setup {
            return call;
        }
        if !self.stream.chance(400_000) {
            self.user = *self.stream.pick(&USERS);
        }
        if self.group.work == Work::Login && self.operation.is_multiple_of(6) {
            return self.sample_lease_permission();
        }
        match self.stream.below(10) {
            0 | 1 if self.group.work == Work::Login => self.sample_login_call(),
            0..=3 => self.sample_admin_call(),
            4 => Call::SerializableRead(self.sample_range()),
            5 => Call::Read(self.sample_range()),
            6 => super::workload::delete(self.sample_delete()),
            7 => super::workload::txn(self.sample_txn()),
            _ => super::workload::put(self.sample_put()),
        }
    }

    /// Generates the permission check that the server makes before it lists, inspects or renews
    /// leases. The lease ID comes from the ranges of the first three clients.
    fn sample_lease_permission(&mut self) -> Call {
        let stream = &mut self.stream;
        let (client, lease) = (stream.between(1, 3), stream.between(1, 8));
        let is_single_lease = stream.chance(800_000);
        let lease = is_single_lease.then_some((client * LEASES_PER_CLIENT + lease) as i64);
        Call::Permit(lease, is_single_lease && stream.chance(500_000))
    }

    fn sample_admin_call(&mut self) -> Call {
        let stream = &mut self.stream;
        let user = *stream.pick(&["ann", "bob", "bob", ROOT]);
        let role = (*stream.pick(&ROLES)).to_owned();
        match stream.below(16) {
            0 | 1 => add_user(user),
            2 => propose(|it| {
                let name = user.to_owned();
                it.auth_user_delete = Some(pb::AuthUserDeleteRequest { name });
            }),
            3..=5 => grant_role(user, &role),
            6 => propose(|it| {
                let name = user.to_owned();
                it.auth_user_revoke_role = Some(pb::AuthUserRevokeRoleRequest { name, role });
            }),
            7 => propose(|it| it.auth_role_add = Some(pb::AuthRoleAddRequest { name: role })),
            8 => propose(|it| it.auth_role_delete = Some(pb::AuthRoleDeleteRequest { role })),
            9..=11 => self.sample_grant(role),
            12 => {
                let (key, range_end) = self.sample_key_range();
                let revoke = pb::AuthRoleRevokePermissionRequest {
                    role,
                    key,
                    range_end,
                };
                propose(|it| it.auth_role_revoke_permission = Some(revoke))
            }
            13 => propose(|it| {
                let name = user.to_owned();
                it.auth_user_get = Some(pb::AuthUserGetRequest { name });
            }),
            14 => propose(|it| it.auth_enable = Some(pb::AuthEnableRequest {})),
            _ if self.stream.chance(300_000) => {
                propose(|it| it.auth_disable = Some(pb::AuthDisableRequest {}))
            }
            _ => propose(|it| it.auth_role_add = Some(pb::AuthRoleAddRequest { name: role })),
        }
    }

    /// Generates a request that sets a password, authenticates, or queries users and roles.
    fn sample_login_call(&mut self) -> Call {
        let stream = &mut self.stream;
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
        let (mut key, mut range_end) = self.sample_key_range();
        if range_end.len() > 1 && self.operation.is_multiple_of(3) {
            std::mem::swap(&mut key, &mut range_end); // An inverted range must be rejected.
        }
        let perm = Some(Permission {
            perm_type: self.stream.below(3) as i32,
            key,
            range_end,
        });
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

/// Returns whether `request` belongs to the Auth API.
pub(super) fn is_auth_request(request: &pb::InternalRaftRequest) -> bool {
    Auth::is_auth_request(request)
}

impl World {
    /// Returns the identity that `member` assigns to the client's request, based on its current
    /// auth state.
    pub(super) fn identity(&self, member: MemberId, client: usize) -> Identity {
        if !self.options.load.has_auth() {
            return Identity::default();
        }
        let process = self.machines[&member].process.as_ref();
        let rules = process.expect("the member is running").node.auth().rules();
        let client = self.clients.get(client);
        let with_user = client.filter(|it| it.group.work.has_users());
        let user = with_user.map_or(ROOT, |client| client.user);
        if !rules.is_enabled() || user.is_empty() {
            return Identity::default();
        }
        Identity {
            user: user.to_owned(),
            revision: rules.revision(),
        }
    }

    /// Returns the member's decision on whether `identity` may read the range, after checking it
    /// against the reference model.
    pub(super) fn check_read_permission(
        &mut self,
        member: MemberId,
        identity: &Identity,
        request: &pb::RangeRequest,
    ) -> Result<Result<(), RequestError>, Violation> {
        if !self.options.load.has_auth() {
            return Ok(Ok(()));
        }
        let process = self.machines[&member].process.as_ref();
        let node = &process.expect("the member is running").node;
        let rules = node.auth().rules();
        let expected = self.ledger.model().auth_at(node.applied().0);
        let range = (&request.key[..], &request.range_end[..]);
        let decided =
            auth::check_read(&mut self.facts, member, (&rules, expected), identity, range)?;
        if let Err(error) = &decided {
            self.cover_auth_error(error);
        }
        Ok(decided)
    }

    /// Checks a member's lease permission decision against the reference model. The check is
    /// skipped unless the member had applied the whole committed log before this step, because the
    /// lease's keys at decision time are otherwise unknown.
    pub(super) fn check_lease_permission(
        &mut self,
        member: MemberId,
        identity: &Identity,
        (lease, writes): (Option<i64>, bool),
        result: &Result<Response, RequestError>,
    ) -> Result<(), Violation> {
        let process = self.machines[&member].process.as_ref();
        if process.expect("the member is running").applied_before != self.ledger.last() {
            return Ok(());
        }
        let caller = AuthCaller {
            user: &identity.user,
            revision: identity.revision,
        };
        let expected = self.ledger.model().permits_lease(caller, lease, writes);
        let decided = result.as_ref().map(|_| ()).map_err(Clone::clone);
        auth::check_permit(
            &mut self.facts,
            member,
            (&decided, &expected),
            identity,
            lease,
        )
    }

    /// Checks a member's auth state against the reference model, including each user's read
    /// permission for a sample of keys and ranges.
    pub(super) fn audit_auth(&mut self, member: MemberId) -> Result<(), Violation> {
        if !self.options.load.has_auth() {
            return Ok(());
        }
        let process = self.machines[&member].process.as_ref();
        let node = &process.expect("the member is running").node;
        let rules = node.auth().rules();
        let expected = self.ledger.model().auth_at(node.applied().0);
        let facts = &mut self.facts;
        auth::check_rules(facts, member, &rules, expected)?;
        for user in [ROOT, "ann", "bob"] {
            let identity = Identity {
                user: user.to_owned(),
                revision: expected.revision,
            };
            for number in 0..4 {
                let (key, end) = (
                    super::workload::key(number),
                    super::workload::key(number + 3),
                );
                for end in [Bytes::new(), end] {
                    let range = (&key[..], &end[..]);
                    auth::check_read(facts, member, (&rules, expected), &identity, range)?
                        .unwrap_or_default();
                }
            }
        }
        Ok(())
    }
}
