//! An immutable set of users and roles, and the permission checks against it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::authpb::permission::Type;
use quorate_proto::authpb::{Permission, Role, User};

use super::ROOT;
use super::ranges::KeyRanges;
use crate::checkpoint::AuthContents;
use crate::error::RequestError;
use crate::museum::failpoint;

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

/// The users and roles at one auth revision. A change creates a new copy (copy-on-write).
#[derive(Clone, Debug, PartialEq)]
pub struct Rules {
    /// Whether authentication is enabled, or `None` if it has never been enabled. While this field
    /// is `None`, checkpoints omit etcd's `authEnabled` key.
    pub(super) enabled: Option<bool>,
    pub(super) revision: u64,
    pub(super) users: BTreeMap<Bytes, Arc<Account>>,
    pub(super) roles: BTreeMap<Bytes, Arc<Role>>,
}

/// A user and the key ranges that the user can read and write. The ranges are the union of the
/// permissions of all the user's roles.
#[derive(Debug, PartialEq)]
pub(super) struct Account {
    pub(super) user: User,
    reads: KeyRanges,
    writes: KeyRanges,
}

/// The kind of access to keys that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    Write,
}

impl Rules {
    pub(super) fn restore(contents: AuthContents) -> Self {
        let by_name = |role: Role| (role.name.clone(), Arc::new(role));
        let roles = contents.roles.into_iter().map(by_name).collect();
        Self {
            enabled: contents.enabled,
            revision: contents.revision,
            users: accounts(contents.users, &roles),
            roles,
        }
    }

    pub(super) fn export(&self) -> AuthContents {
        AuthContents {
            enabled: self.enabled,
            revision: self.revision,
            users: self
                .users
                .values()
                .map(|account| account.user.clone())
                .collect(),
            roles: self.roles.values().map(|role| (**role).clone()).collect(),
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
        self.users.get(name.as_bytes()).map(|account| &account.user)
    }

    /// Returns whether `role` would have more access than requested after `granted` is applied,
    /// because an old permission for the same range stays in effect.
    ///
    /// A role can have several permissions with the same start key, and etcd updates only the first
    /// of them. If a later one has the same range as `granted` but a different type, etcd keeps the
    /// old permission and adds `granted` as a duplicate. Quorate must do the same, so that members
    /// do not diverge.
    pub fn grant_leaves_stale_permission(&self, role: &str, granted: &Permission) -> bool {
        let Some(role) = self.roles.get(role.as_bytes()) else {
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
        if !self.is_enabled() {
            return Ok(());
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
        let ranges = match access {
            Access::Read => &account.reads,
            Access::Write => &account.writes,
        };
        if has_role(&account.user, ROOT) || ranges.covers(key, range_end) {
            Ok(())
        } else {
            Err(RequestError::PermissionDenied)
        }
    }

    /// Inserts or replaces a user, and recomputes its key ranges from its roles.
    pub(super) fn put_user(&mut self, user: User) {
        let account = Account::new(user, &self.roles);
        self.users
            .insert(account.user.name.clone(), Arc::new(account));
    }

    /// Inserts or replaces a role, and recomputes the key ranges of the users that hold it.
    pub(super) fn put_role(&mut self, role: Role) {
        let name = role.name.clone();
        self.roles.insert(name.clone(), Arc::new(role));
        for user in self.users_with(&name) {
            self.put_user(user);
        }
    }

    pub(super) fn users_with(&self, role: &[u8]) -> Vec<User> {
        let holds_role = |user: &User| user.roles.iter().any(|name| name.as_bytes() == role);
        self.users
            .values()
            .filter(|account| holds_role(&account.user))
            .map(|account| account.user.clone())
            .collect()
    }

    /// Checks the invariants, and panics with the name of a violated one.
    pub fn check(&self) {
        for (name, account) in &self.users {
            assert_eq!(*name, account.user.name, "users_are_stored_by_name");
            let fresh = Account::new(account.user.clone(), &self.roles);
            assert_eq!(fresh, **account, "merged_permissions_follow_from_the_roles");
        }
        for (name, role) in &self.roles {
            assert_eq!(*name, role.name, "roles_are_stored_by_name");
        }
        if self.is_enabled() {
            assert!(
                self.user(ROOT).is_some_and(|root| has_role(root, ROOT)),
                "root_can_always_log_in_while_auth_is_on"
            );
        }
    }
}

impl Account {
    /// Merges the permissions of the user's roles. Roles that do not exist are skipped, because
    /// etcd allows granting the role `root` to a user before that role is created.
    fn new(user: User, roles: &BTreeMap<Bytes, Arc<Role>>) -> Self {
        let permissions: Vec<&Permission> = user
            .roles
            .iter()
            .filter_map(|name| roles.get(name.as_bytes()))
            .flat_map(|role| &role.key_permission)
            .collect();
        let allows = |wanted: Type| {
            let matches_type =
                move |permission: &&&Permission| match Type::try_from(permission.perm_type) {
                    Ok(kind) => kind == wanted || kind == Type::Readwrite,
                    Err(_) => false,
                };
            KeyRanges::union(permissions.iter().filter(matches_type).copied())
        };
        Self {
            reads: allows(Type::Read),
            writes: allows(Type::Write),
            user,
        }
    }
}

/// Maps each user name to an `Account`. An account holds the user and the key ranges that the user
/// may read and write, merged from all of the user's roles.
fn accounts(users: Vec<User>, roles: &BTreeMap<Bytes, Arc<Role>>) -> BTreeMap<Bytes, Arc<Account>> {
    failpoint!(PermissionsUnmerged if !users.is_empty() => let roles = &BTreeMap::new());
    let account = |user: User| (user.name.clone(), Arc::new(Account::new(user, roles)));
    users.into_iter().map(account).collect()
}

/// Returns whether `user` holds `role`. Requires `user.roles` to be sorted.
pub(super) fn has_role(user: &User, role: &str) -> bool {
    user.roles
        .binary_search_by(|name| name.as_str().cmp(role))
        .is_ok()
}
