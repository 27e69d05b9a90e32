//! Reference model of etcd's role-based access control: users, roles and the auth-enabled flag.
//!
//! The checks run in the same order as in etcd, because the order determines the error. Nothing is
//! merged or cached: each check scans all permissions of all of the user's roles.

mod login;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_core::files::checkpoint::AuthContents;
use quorate_core::primitives::error::RequestError;
use quorate_core::protocol::interface::Response;
use quorate_proto::authpb::Permission;
use quorate_proto::authpb::permission::Type;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;

use super::{Applied, header};

pub use login::unreadable_password;

/// The name of both the superuser and the role that grants all permissions.
const ROOT: &str = "root";

/// The auth state at one log index.
#[derive(Clone, Debug, PartialEq)]
pub struct Auth {
    /// Whether authentication is enabled.
    pub enabled: bool,
    /// The auth revision. Every auth change increments it, except enabling auth.
    pub revision: u64,
    users: BTreeMap<String, User>,
    roles: BTreeMap<String, Vec<Permission>>,
}

/// A user's roles and credentials.
#[derive(Clone, Debug, Default, PartialEq)]
struct User {
    roles: BTreeSet<String>,
    /// The password hash.
    password: Bytes,
    /// Whether the user has no password and authenticates with a client certificate.
    no_password: bool,
}

/// The user that sent a request, and the auth revision at which its credentials were verified.
#[derive(Clone, Copy, Debug)]
pub struct AuthCaller<'a> {
    /// The user name, or an empty string for an anonymous client.
    pub user: &'a str,
    /// The auth revision of the credentials, or 0 for an anonymous client.
    pub revision: u64,
}

/// The keys attached to each lease.
type Leases = BTreeMap<i64, BTreeSet<Bytes>>;
type Permitted = Result<(), RequestError>;
/// The result of a request that modifies users or roles. `Ok(true)` means that the auth state
/// changed.
type Changed = Result<bool, RequestError>;

impl Default for Auth {
    fn default() -> Self {
        Self {
            enabled: false,
            revision: 1,
            users: BTreeMap::new(),
            roles: BTreeMap::new(),
        }
    }
}

impl Auth {
    /// Checks that a user may read a range, or write it if `writes` is set. An empty `end` selects
    /// the single key.
    pub fn permits(
        &self,
        caller: AuthCaller<'_>,
        key: &[u8],
        end: &[u8],
        writes: bool,
    ) -> Permitted {
        if !self.enabled {
            return Ok(());
        }
        if caller.revision == 0 {
            return Err(RequestError::UserEmpty);
        }
        if caller.revision < self.revision {
            return Err(RequestError::AuthOldRevision);
        }
        let user = self.users.get(caller.user);
        let roles = &user.ok_or(RequestError::PermissionDenied)?.roles;
        if roles.contains(ROOT) || self.covers(roles, key, end, writes) {
            return Ok(());
        }
        Err(RequestError::PermissionDenied)
    }

    /// Returns whether the permissions of `roles` together cover the range from `key` to `end`.
    ///
    /// The check moves a cursor through the range, starting at `key`. Each step finds the
    /// permissions whose ranges contain the cursor, and moves the cursor to the furthest end of
    /// those ranges.
    fn covers(&self, roles: &BTreeSet<String>, key: &[u8], end: &[u8], writes: bool) -> bool {
        let allows = |permission: &&Permission| {
            let kind = permission.perm_type();
            kind == Type::Readwrite || (kind == Type::Write) == writes
        };
        let granted: Vec<_> = roles
            .iter()
            .filter_map(|role| self.roles.get(role))
            .flatten()
            .filter(allows)
            .map(|permission| (&permission.key[..], permission_end(permission)))
            .collect();
        let mut cursor = key.to_vec();
        loop {
            let covering = granted.iter().filter(|(begin, end)| {
                !begin.is_empty() && *begin <= &cursor[..] && is_before_end(end, &cursor)
            });
            // Pick the permission that reaches furthest. An end of `None` is unbounded, so it ranks
            // above all others.
            let Some((_, furthest)) = covering.max_by_key(|(_, end)| (end.is_none(), end.clone()))
            else {
                return false;
            };
            let Some(furthest) = furthest else {
                return true;
            };
            // The permissions cover everything from `key` up to `furthest`. The request is allowed
            // if its range ends at or before `furthest`. That includes an `end` that is empty or
            // sorts before `key`, because then only `key` itself needs permission. An `end` of `\0`
            // means an unbounded range, which is not covered yet.
            if end != b"\0" && (end.is_empty() || end <= &furthest[..]) {
                return true;
            }
            cursor.clone_from(furthest);
        }
    }

    /// Checks that a user may manage users and roles.
    fn permits_admin(&self, caller: AuthCaller<'_>) -> Permitted {
        if !self.enabled {
            return Ok(());
        }
        if caller.user.is_empty() {
            return Err(RequestError::UserEmpty);
        }
        let user = self.users.get(caller.user);
        let user = user.ok_or(RequestError::UserNotFound)?;
        match user.roles.contains(ROOT) {
            true => Ok(()),
            false => Err(RequestError::PermissionDenied),
        }
    }

    /// Checks that the user in the request's header may execute the request.
    pub(super) fn check(&self, request: &pb::InternalRaftRequest, leases: &Leases) -> Permitted {
        if !self.enabled {
            return Ok(());
        }
        let header = request.header.as_ref();
        let caller = AuthCaller {
            user: header.map_or("", |header| &header.username),
            revision: header.map_or(0, |header| header.auth_revision),
        };
        if requires_admin(request) {
            return self.permits_admin(caller);
        }
        if let Some(put) = &request.put {
            return self.check_put(caller, put, leases);
        }
        if let Some(delete) = &request.delete_range {
            self.permits(caller, &delete.key, &delete.range_end, true)?;
            return self.check_prev_kv(caller, delete);
        }
        if let Some(txn) = &request.txn {
            return self.check_txn(caller, txn, leases);
        }
        if let Some(revoke) = &request.lease_revoke {
            return self.check_lease(caller, revoke.id, leases, true);
        }
        let has_role = |role: &String| {
            let user = self.users.get(caller.user);
            user.is_some_and(|user| user.roles.contains(role))
        };
        match (&request.auth_user_get, &request.auth_role_get) {
            (Some(get), _) if get.name != caller.user => self.permits_admin(caller),
            (_, Some(get)) if !has_role(&get.role) => self.permits_admin(caller),
            _ => Ok(()),
        }
    }

    fn check_put(
        &self,
        caller: AuthCaller<'_>,
        put: &pb::PutRequest,
        leases: &Leases,
    ) -> Permitted {
        self.permits(caller, &put.key, b"", true)?;
        self.check_lease(caller, put.lease, leases, true)?;
        match put.prev_kv {
            true => self.permits(caller, &put.key, b"", false),
            false => Ok(()),
        }
    }

    /// Checks that `caller` has permission for every key attached to `lease`: write permission if
    /// `writes` is set, and read permission otherwise. Access to a lease depends on its keys,
    /// because revoking the lease deletes them.
    pub(super) fn check_lease(
        &self,
        caller: AuthCaller<'_>,
        lease: i64,
        leases: &Leases,
        writes: bool,
    ) -> Permitted {
        if self.permits_admin(caller).is_ok() {
            return Ok(());
        }
        let mut keys = leases.get(&lease).into_iter().flatten();
        keys.try_for_each(|key| self.permits(caller, key, b"", writes))
    }

    fn check_prev_kv(&self, caller: AuthCaller<'_>, delete: &pb::DeleteRangeRequest) -> Permitted {
        match delete.prev_kv {
            true => self.permits(caller, &delete.key, &delete.range_end, false),
            false => Ok(()),
        }
    }

    fn check_txn(
        &self,
        caller: AuthCaller<'_>,
        txn: &pb::TxnRequest,
        leases: &Leases,
    ) -> Permitted {
        for compare in &txn.compare {
            self.permits(caller, &compare.key, &compare.range_end, false)?;
        }
        let operations = txn.success.iter().chain(&txn.failure);
        for operation in operations.filter_map(|it| it.request.as_ref()) {
            match operation {
                Request::RequestRange(range) => {
                    self.permits(caller, &range.key, &range.range_end, false)?;
                }
                Request::RequestPut(put) => self.check_put(caller, put, leases)?,
                Request::RequestDeleteRange(delete) => {
                    self.check_prev_kv(caller, delete)?;
                    self.permits(caller, &delete.key, &delete.range_end, true)?;
                }
                Request::RequestTxn(txn) => self.check_txn(caller, txn, leases)?,
            }
        }
        Ok(())
    }

    /// Returns whether a request belongs to etcd's Auth service.
    pub fn is_auth_request(request: &pb::InternalRaftRequest) -> bool {
        requires_admin(request)
            || request.auth_user_get.is_some()
            || request.auth_role_get.is_some()
            || request.auth_status.is_some()
            || request.authenticate.is_some()
    }

    /// Applies an Auth service request. Returns `None` for any other request.
    pub(super) fn apply(
        &mut self,
        index: u64,
        request: &pb::InternalRaftRequest,
        revision: i64,
    ) -> Option<Applied> {
        let response_header = header(revision);
        if let Some(response) = self.apply_query(index, request, response_header) {
            return Some(response);
        }
        if request.auth_enable.is_some() {
            let response = Response::AuthChanged(response_header);
            return Some(self.enable().map(|()| response));
        }
        let changed = self.apply_change(request)?;
        if changed == Ok(true) {
            self.revision += 1;
        }
        Some(changed.map(|_| Response::AuthChanged(response_header)))
    }

    fn enable(&mut self) -> Permitted {
        if !self.enabled {
            let root = self.users.get(ROOT).ok_or(RequestError::RootUserNotExist)?;
            if !root.roles.contains(ROOT) {
                return Err(RequestError::RootRoleNotExist);
            }
            self.enabled = true;
        }
        Ok(())
    }

    /// Applies a request that disables auth or modifies users or roles, and returns whether the
    /// state changed. Returns `None` for any other request.
    fn apply_change(&mut self, request: &pb::InternalRaftRequest) -> Option<Changed> {
        if request.auth_disable.is_some() {
            return Some(Ok(std::mem::take(&mut self.enabled)));
        }
        if let Some(add) = &request.auth_user_add {
            return Some(self.add_user(add));
        }
        if let Some(change) = &request.auth_user_change_password {
            return Some(self.change_password(change));
        }
        if let Some(add) = &request.auth_role_add {
            let errors = (RequestError::RoleEmpty, RequestError::RoleAlreadyExist);
            return Some(insert_new(&mut self.roles, &add.name, Vec::new(), errors));
        }
        if let Some(delete) = &request.auth_user_delete {
            return Some(self.delete_user(&delete.name));
        }
        if let Some(delete) = &request.auth_role_delete {
            return Some(self.delete_role(&delete.role));
        }
        if let Some(grant) = &request.auth_user_grant_role {
            return Some(self.grant_role(&grant.user, &grant.role));
        }
        if let Some(revoke) = &request.auth_user_revoke_role {
            return Some(self.revoke_role(&revoke.name, &revoke.role));
        }
        if let Some(grant) = &request.auth_role_grant_permission {
            return Some(self.grant_permission(grant));
        }
        let revoke = request.auth_role_revoke_permission.as_ref()?;
        Some(self.revoke_permission(revoke))
    }

    fn delete_user(&mut self, name: &str) -> Changed {
        if self.enabled && name == ROOT {
            return Err(RequestError::InvalidAuthMgmt);
        }
        let removed = self.users.remove(name);
        removed.map(|_| true).ok_or(RequestError::UserNotFound)
    }

    fn delete_role(&mut self, name: &str) -> Changed {
        if self.enabled && name == ROOT {
            return Err(RequestError::InvalidAuthMgmt);
        }
        self.roles.remove(name).ok_or(RequestError::RoleNotFound)?;
        for user in self.users.values_mut() {
            user.roles.remove(name);
        }
        Ok(true)
    }

    /// Grants a role to a user. The `root` role can be granted without being created first.
    fn grant_role(&mut self, user: &str, role: &str) -> Changed {
        let user = self.users.get_mut(user);
        let roles = &mut user.ok_or(RequestError::UserNotFound)?.roles;
        if role != ROOT && !self.roles.contains_key(role) {
            return Err(RequestError::RoleNotFound);
        }
        Ok(roles.insert(role.to_owned()))
    }

    fn revoke_role(&mut self, user: &str, role: &str) -> Changed {
        if self.enabled && user == ROOT && role == ROOT {
            return Err(RequestError::InvalidAuthMgmt);
        }
        let user = self.users.get_mut(user);
        let roles = &mut user.ok_or(RequestError::UserNotFound)?.roles;
        let had = roles.remove(role);
        had.then_some(true).ok_or(RequestError::RoleNotGranted)
    }

    /// Grants a permission to a role. The new permission is compared only with the first existing
    /// permission that has the same start key. If the two also have the same range end, the
    /// existing permission takes the new type. Otherwise, the new permission is inserted after all
    /// permissions with that start key, even if one of them already covers exactly the same range.
    fn grant_permission(&mut self, grant: &pb::AuthRoleGrantPermissionRequest) -> Changed {
        let permission = grant.perm.clone();
        let permission = permission.ok_or(RequestError::PermissionNotGiven)?;
        let is_range = permission.range_end.is_empty()
            || &permission.range_end[..] == b"\0"
            || permission.key < permission.range_end;
        if permission.key.is_empty() || !is_range {
            return Err(RequestError::InvalidAuthMgmt);
        }
        let permissions = self.roles.get_mut(&grant.name);
        let permissions = permissions.ok_or(RequestError::RoleNotFound)?;
        let first = permissions.iter_mut().find(|it| it.key == permission.key);
        match first.filter(|it| it.range_end == permission.range_end) {
            Some(same) => same.perm_type = permission.perm_type,
            None => {
                permissions.push(permission);
                permissions.sort_by(|one, two| one.key.cmp(&two.key));
            }
        }
        Ok(true)
    }

    fn revoke_permission(&mut self, revoke: &pb::AuthRoleRevokePermissionRequest) -> Changed {
        let permissions = self.roles.get_mut(&revoke.role);
        let permissions = permissions.ok_or(RequestError::RoleNotFound)?;
        let before = permissions.len();
        permissions.retain(|it| (&it.key, &it.range_end) != (&revoke.key, &revoke.range_end));
        let had = permissions.len() < before;
        had.then_some(true)
            .ok_or(RequestError::PermissionNotGranted)
    }

    /// Returns whether the auth data from a checkpoint equals this state.
    pub fn matches_stored(&self, contents: &AuthContents) -> bool {
        let users = contents.users.iter().map(|user| {
            let name = String::from_utf8_lossy(&user.name).into_owned();
            let stored = User {
                roles: user.roles.iter().cloned().collect(),
                password: user.password.clone(),
                no_password: user.options.is_some_and(|options| options.no_password),
            };
            (name, stored)
        });
        let roles = contents.roles.iter().map(|role| {
            let name = String::from_utf8_lossy(&role.name).into_owned();
            (name, role.key_permission.clone())
        });
        *self
            == Self {
                enabled: contents.enabled == Some(true),
                revision: contents.revision,
                users: users.collect(),
                roles: roles.collect(),
            }
    }
}

/// Returns the exclusive end of a permission's key range, or `None` if the range is unbounded.
fn permission_end(permission: &Permission) -> Option<Vec<u8>> {
    match &permission.range_end[..] {
        [] => Some([&permission.key[..], b"\0"].concat()),
        [0] => None,
        end => Some(end.to_vec()),
    }
}

fn is_before_end(end: &Option<Vec<u8>>, at: &[u8]) -> bool {
    end.as_ref().is_none_or(|end| at < &end[..])
}

fn insert_new<T>(
    map: &mut BTreeMap<String, T>,
    name: &str,
    new: T,
    (empty, exists): (RequestError, RequestError),
) -> Changed {
    if name.is_empty() {
        return Err(empty);
    }
    if map.contains_key(name) {
        return Err(exists);
    }
    map.insert(name.to_owned(), new);
    Ok(true)
}

/// Returns whether a request always requires the `root` role.
fn requires_admin(request: &pb::InternalRaftRequest) -> bool {
    request.auth_enable.is_some()
        || request.auth_disable.is_some()
        || request.auth_user_add.is_some()
        || request.auth_user_delete.is_some()
        || request.auth_user_grant_role.is_some()
        || request.auth_user_revoke_role.is_some()
        || request.auth_role_add.is_some()
        || request.auth_role_delete.is_some()
        || request.auth_role_grant_permission.is_some()
        || request.auth_role_revoke_permission.is_some()
        || request.auth_user_change_password.is_some()
        || request.auth_user_list.is_some()
        || request.auth_role_list.is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn granted(key: &'static str, end: &'static str, kind: Type) -> Permission {
        Permission {
            perm_type: kind as i32,
            key: key.into(),
            range_end: end.into(),
        }
    }

    #[test]
    fn adjacent_permissions_from_several_roles_combine() {
        let one = vec![
            granted("a", "c", Type::Read),
            granted("c", "", Type::Readwrite),
        ];
        let two = vec![
            granted("c\0", "f", Type::Read),
            granted("x", "\0", Type::Write),
        ];
        let user = User {
            roles: ["one", "two"].map(String::from).into(),
            ..User::default()
        };
        let auth = Auth {
            enabled: true,
            users: BTreeMap::from([("ann".to_owned(), user)]),
            roles: BTreeMap::from([("one".to_owned(), one), ("two".to_owned(), two)]),
            ..Auth::default()
        };
        let ann = AuthCaller {
            user: "ann",
            revision: 1,
        };
        let reads = |key: &[u8], end: &[u8]| auth.permits(ann, key, end, false).is_ok();
        assert!(reads(b"a", b"") && reads(b"a", b"f") && reads(b"e", b""));
        assert!(!reads(b"a", b"g") && !reads(b"f", b"") && !reads(b"a", b"\0"));
        assert!(
            reads(b"e", b"b"),
            "an inverted range needs only its start key"
        );
        let writes = |key: &str, end: &str| auth.permits(ann, key.as_bytes(), end.as_bytes(), true);
        assert_eq!(writes("c", ""), Ok(()));
        assert_eq!(writes("z", "\0"), Ok(()));
        assert_eq!(writes("a", ""), Err(RequestError::PermissionDenied));
        let late = AuthCaller { revision: 0, ..ann };
        let denied = auth.permits(late, b"a", b"", false);
        assert_eq!(denied, Err(RequestError::UserEmpty));
    }
}
