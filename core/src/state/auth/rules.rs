//! The set of users and roles, and the permission checks against it.
//!
//! Roles and users cache their key ranges. A permission check fills the caches that it needs, and a
//! change only clears the caches that it affects.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use quorate_proto::authpb::permission::Type;
use quorate_proto::authpb::{Permission, Role, User};

use super::ROOT;
use super::ranges::{Access, RoleRanges, UserRanges};
use crate::bugs::failpoint;
use crate::files::checkpoint::AuthContents;
use crate::primitives::error::RequestError;

/// The user who sent a request, and the auth revision at which the credentials were verified. The
/// default value is an anonymous caller.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    /// The user name, or empty for an anonymous caller.
    pub user: String,
    /// The revision of the auth store at which the user's credentials were verified, or 0 for an
    /// anonymous caller.
    pub revision: u64,
}

/// The users and roles at one auth revision. A reader never sees them change (copy-on-write).
#[derive(Clone, Debug, PartialEq)]
pub struct Rules {
    /// Whether authentication is enabled, or `None` if it has never been enabled. While this field
    /// is `None`, checkpoints omit etcd's `authEnabled` key.
    pub(super) enabled: Option<bool>,
    pub(super) revision: u64,
    pub(super) users: BTreeMap<Bytes, Account>,
    pub(super) roles: BTreeMap<Bytes, Arc<StoredRole>>,
    /// The names of the users that hold each role. Has no entry for a role that no user holds.
    holders: BTreeMap<Bytes, Arc<BTreeSet<Bytes>>>,
}

/// A user and the key ranges that the user can read and write.
///
/// Copies of [`Rules`] must not share an account, because they can differ in the permissions of the
/// user's roles, and a reader of either copy can fill the cache.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Account {
    user: Arc<User>,
    ranges: Cache<UserRanges>,
}

/// A role and the key ranges that it permits.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct StoredRole {
    role: Role,
    /// If this cache is empty, so are the caches of all users that hold the role.
    ranges: Cache<Arc<RoleRanges>>,
}

/// A value that is computed on first use. It is derived state, so comparisons ignore it.
#[derive(Clone, Debug)]
struct Cache<T>(OnceLock<T>);

impl Rules {
    pub(super) fn restore(contents: AuthContents) -> Self {
        let by_name = |role: Role| (role.name.clone(), StoredRole::new(role));
        let users = accounts(contents.users);
        Self {
            enabled: contents.enabled,
            revision: contents.revision,
            holders: holders(&users),
            users,
            roles: contents.roles.into_iter().map(by_name).collect(),
        }
    }

    pub(super) fn export(&self) -> AuthContents {
        AuthContents {
            enabled: self.enabled,
            revision: self.revision,
            users: self
                .users
                .values()
                .map(|account| User::clone(&account.user))
                .collect(),
            roles: self
                .roles
                .values()
                .map(|stored| stored.role.clone())
                .collect(),
        }
    }

    /// Returns whether authentication is enabled.
    pub fn is_enabled(&self) -> bool {
        self.enabled == Some(true)
    }

    /// Returns the auth revision, which increases with every change to users or roles.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the stored record of the named user.
    pub fn user(&self, name: &str) -> Option<&User> {
        self.users
            .get(name.as_bytes())
            .map(|account| &*account.user)
    }

    pub(super) fn role(&self, name: &str) -> Option<&Role> {
        self.roles.get(name.as_bytes()).map(|stored| &stored.role)
    }

    /// Returns whether `role` would have more access than requested after `granted` is applied,
    /// because an old permission for the same range stays in effect.
    ///
    /// A role can have several permissions with the same start key, and etcd updates only the first
    /// of them. If a later one has the same range as `granted` but a different type, etcd keeps the
    /// old permission and adds `granted` as a duplicate. Quorate must do the same, so that members
    /// do not diverge.
    pub fn grant_leaves_stale_permission(&self, role: &str, granted: &Permission) -> bool {
        let Some(role) = self.role(role) else {
            return false;
        };
        let permissions = role.key_permission.iter();
        let mut after_first = permissions
            .filter(|existing| existing.key == granted.key)
            .skip(1);
        granted.perm_type != Type::Readwrite as i32
            && after_first.any(|existing| {
                existing.range_end == granted.range_end && existing.perm_type != granted.perm_type
            })
    }

    /// Checks that the user has the `root` role. Always passes if authentication is disabled.
    pub fn permit_admin(&self, identity: &Identity) -> Result<(), RequestError> {
        if !self.is_enabled() {
            return Ok(());
        }
        if identity.user.is_empty() {
            return Err(RequestError::UserEmpty);
        }
        let user = self
            .user(&identity.user)
            .ok_or(RequestError::UserNotFound)?;
        if has_role(user, ROOT) {
            Ok(())
        } else {
            Err(RequestError::PermissionDenied)
        }
    }

    /// Checks that the user may read a range. An empty `range_end` means a single key.
    pub fn permit_range(
        &self,
        identity: &Identity,
        key: &[u8],
        range_end: &[u8],
    ) -> Result<(), RequestError> {
        self.permit(identity, key, range_end, Access::Read)
    }

    pub(super) fn permit(
        &self,
        identity: &Identity,
        key: &[u8],
        range_end: &[u8],
        access: Access,
    ) -> Result<(), RequestError> {
        match self.ranges_of(identity)? {
            Some(ranges) if !ranges.covers(key, range_end, access) => {
                Err(RequestError::PermissionDenied)
            }
            _ => Ok(()),
        }
    }

    /// Returns the key ranges to which `identity` is restricted, or `None` if it may access all
    /// keys.
    pub(super) fn ranges_of(
        &self,
        identity: &Identity,
    ) -> Result<Option<&UserRanges>, RequestError> {
        if !self.is_enabled() {
            return Ok(None);
        }
        if identity.revision == 0 {
            return Err(RequestError::UserEmpty);
        }
        if identity.revision < self.revision {
            return Err(RequestError::AuthOldRevision);
        }
        let account = self
            .users
            .get(identity.user.as_bytes())
            .ok_or(RequestError::PermissionDenied)?;
        if has_role(&account.user, ROOT) {
            return Ok(None);
        }
        let merge = || self.merge_roles(&account.user);
        Ok(Some(account.ranges.0.get_or_init(merge)))
    }

    /// Combines the ranges of the user's roles. Roles that do not exist are skipped, because etcd
    /// allows granting the role `root` to a user before that role is created.
    fn merge_roles(&self, user: &User) -> UserRanges {
        let names = user.roles.iter();
        let roles = names.filter_map(|name| self.roles.get(name.as_bytes()));
        UserRanges::new(roles.map(|role| role.ranges()).collect())
    }

    /// Inserts a new user, who must have no roles.
    pub(super) fn insert_user(&mut self, user: User) {
        self.users.insert(user.name.clone(), Account::new(user));
    }

    pub(super) fn remove_user(&mut self, name: &str) -> Option<()> {
        let account = self.users.remove(name.as_bytes())?;
        for role in &account.user.roles {
            self.remove_holder(role, name);
        }
        Some(())
    }

    /// Sets the password hash of an existing user.
    pub(super) fn set_password(&mut self, name: &str, hash: Bytes) {
        Arc::make_mut(&mut self.account_mut(name.as_bytes()).user).password = hash;
    }

    /// Grants `role` to an existing user. `at` is its position in the user's sorted list of roles.
    pub(super) fn link_role(&mut self, name: &str, role: &str, at: usize) {
        let account = self.account_mut(name.as_bytes());
        account.roles_mut().insert(at, role.to_string());
        let name = account.user.name.clone();
        let holders = self.holders.entry(Bytes::copy_from_slice(role.as_bytes()));
        Arc::make_mut(holders.or_default()).insert(name);
    }

    /// Revokes `role` from an existing user.
    pub(super) fn unlink_role(&mut self, name: &str, role: &str) {
        let roles = self.account_mut(name.as_bytes()).roles_mut();
        roles.retain(|existing| existing != role);
        self.remove_holder(role, name);
    }

    /// Inserts a new role. Users can hold it already, if it is the `root` role.
    pub(super) fn insert_role(&mut self, role: Role) {
        self.clear_ranges_of_holders(&role.name);
        self.roles.insert(role.name.clone(), StoredRole::new(role));
    }

    /// Removes a role, and revokes it from all users.
    pub(super) fn remove_role(&mut self, name: &str) -> Option<()> {
        self.roles.remove(name.as_bytes())?;
        let holders = self.holders.remove(name.as_bytes()).unwrap_or_default();
        for user in holders.iter() {
            let roles = self.account_mut(user).roles_mut();
            roles.retain(|existing| existing != name);
        }
        Some(())
    }

    /// Returns the permissions of an existing role, and clears the caches that depend on them.
    pub(super) fn permissions_mut(&mut self, role: &str) -> &mut Vec<Permission> {
        if self.roles[role.as_bytes()].ranges.0.get().is_some() {
            self.clear_ranges_of_holders(role.as_bytes());
        }
        let stored = self.roles.get_mut(role.as_bytes());
        let stored = Arc::make_mut(stored.expect("the role exists"));
        stored.ranges.0.take();
        &mut stored.role.key_permission
    }

    fn account_mut(&mut self, name: &[u8]) -> &mut Account {
        #[cfg(test)]
        super::tests::count_steps(1);
        self.users.get_mut(name).expect("the user exists")
    }

    fn clear_ranges_of_holders(&mut self, role: &[u8]) {
        if let Some(holders) = self.holders.get(role).cloned() {
            for user in holders.iter() {
                self.account_mut(user).ranges.0.take();
            }
        }
    }

    fn remove_holder(&mut self, role: &str, user: &str) {
        if let Some(holders) = self.holders.get_mut(role.as_bytes()) {
            Arc::make_mut(holders).remove(user.as_bytes());
            if holders.is_empty() {
                self.holders.remove(role.as_bytes());
            }
        }
    }

    /// Checks the invariants, and panics with the name of a violated one.
    pub fn check(&self) {
        for (name, account) in &self.users {
            assert_eq!(*name, account.user.name, "users_are_stored_by_name");
            if let Some(cached) = account.ranges.0.get() {
                let fresh = self.merge_roles(&account.user);
                assert_eq!(fresh, *cached, "merged_permissions_follow_from_the_roles");
            }
        }
        for (name, stored) in &self.roles {
            assert_eq!(*name, stored.role.name, "roles_are_stored_by_name");
            if let Some(cached) = stored.ranges.0.get() {
                let fresh = RoleRanges::new(&stored.role.key_permission);
                assert_eq!(fresh, **cached, "merged_permissions_follow_from_the_roles");
            }
        }
        assert_eq!(
            self.holders,
            holders(&self.users),
            "holders_follow_from_the_users"
        );
        if self.is_enabled() {
            assert!(
                self.user(ROOT).is_some_and(|root| has_role(root, ROOT)),
                "root_can_always_log_in_while_auth_is_on"
            );
        }
    }
}

impl Account {
    fn new(user: User) -> Self {
        Self {
            user: Arc::new(user),
            ranges: Cache(OnceLock::new()),
        }
    }

    /// Returns the names of the user's roles, and clears the cache that depends on them.
    fn roles_mut(&mut self) -> &mut Vec<String> {
        self.ranges.0.take();
        &mut Arc::make_mut(&mut self.user).roles
    }
}

impl StoredRole {
    fn new(role: Role) -> Arc<Self> {
        let ranges = Cache(OnceLock::new());
        Arc::new(Self { role, ranges })
    }

    fn ranges(&self) -> Arc<RoleRanges> {
        let merge = || Arc::new(RoleRanges::new(&self.role.key_permission));
        Arc::clone(self.ranges.0.get_or_init(merge))
    }
}

impl<T> PartialEq for Cache<T> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

/// Maps each user name to an `Account`.
fn accounts(users: Vec<User>) -> BTreeMap<Bytes, Account> {
    let ranges = OnceLock::new();
    failpoint!(PermissionsUnmerged if !users.is_empty() => let ranges = OnceLock::from(UserRanges::default()));
    let account = |user: User| {
        let (user, ranges) = (Arc::new(user), Cache(ranges.clone()));
        (user.name.clone(), Account { user, ranges })
    };
    users.into_iter().map(account).collect()
}

/// Maps each role name to the names of the users that hold the role.
fn holders(users: &BTreeMap<Bytes, Account>) -> BTreeMap<Bytes, Arc<BTreeSet<Bytes>>> {
    let mut holders = BTreeMap::<&str, BTreeSet<Bytes>>::new();
    for (name, account) in users {
        for role in &account.user.roles {
            holders.entry(role).or_default().insert(name.clone());
        }
    }
    let entry =
        |(role, users): (&str, _)| (Bytes::copy_from_slice(role.as_bytes()), Arc::new(users));
    holders.into_iter().map(entry).collect()
}

/// Returns whether `user` holds `role`. Requires `user.roles` to be sorted.
pub(super) fn has_role(user: &User, role: &str) -> bool {
    user.roles
        .binary_search_by(|name| name.as_str().cmp(role))
        .is_ok()
}
