//! Authentication and role-based access control: users, roles and key permissions.
//!
//! Only [`Auth`] modifies the auth state, and that state is a deterministic function of the applied
//! Raft entries. The entries already contain the password hashes and the random part of each token.
//! This module therefore never hashes passwords, generates random values or expires tokens.
//! Applying an entry can have two effects:
//!
//! - It changes the [`Rules`], the set of users and roles. A request that goes through the Raft log
//!   is checked against the rules when its entry is applied. Reads, watches and logins are checked
//!   on other threads before they run, through an [`AuthView`].
//! - It emits a [`TokenChange`], with which the server updates its table of valid tokens.
//!
//! Each user has a cache of the key ranges that its roles permit. The cache is filled on first use,
//! is cleared when a role changes, and is never persisted. [`Rules::check`] verifies it.
//!
//! Invariant: new rules are published before the next entry is applied. A read that passed its
//! permission check is therefore still authorized if the auth revision is unchanged when the read
//! ends.

mod change;
mod permit;
mod ranges;
mod rules;
#[cfg(test)]
mod tests;

use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};

use quorate_proto::etcdserverpb as pb;

use crate::files::checkpoint::AuthContents;
use crate::primitives::sync::{AtomicBool, RwLock};

pub(crate) use permit::{permit, permit_admin, permit_lease};
pub use permit::{permit_read_txn, permit_watch};
pub use rules::{Identity, Rules};

/// The name of the superuser, and of the role that grants all permissions.
pub const ROOT: &str = "root";

/// A change to this member's auth tokens, caused by an applied entry. Tokens are not part of the
/// replicated state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenChange {
    /// A user has authenticated with one of the members and received a token. All members accept
    /// that token.
    Assigned {
        /// The new token.
        token: String,
        /// The name of the authenticated user.
        user: String,
    },
    /// The named user was deleted or changed its password, which invalidates its tokens.
    UserChanged(String),
    /// Authentication was disabled, which invalidates all tokens.
    AllVoid,
}

/// The auth store of a member.
#[derive(Debug)]
pub struct Auth {
    /// The current users and roles. `shared` holds the same `Arc` for readers on other threads.
    rules: Arc<Rules>,
    shared: Arc<Shared>,
    /// The auth tokens that applied entries have issued or invalidated. These changes are queued
    /// here until the caller collects them with [`Self::take_token_changes`].
    token_changes: Vec<TokenChange>,
    /// Whether [`Self::check`] has verified the invariants of the current users and roles. Any
    /// change to the users or roles resets this flag. It is atomic only to keep the type `Sync`.
    is_checked: AtomicBool,
}

/// A handle through which other threads can read the users and roles while Raft entries are being
/// applied. Cheap to clone.
#[derive(Clone, Debug)]
pub struct AuthView {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    /// Whether authentication is enabled. Every request reads this flag, so it is outside the lock.
    enabled: AtomicBool,
    /// `None` only while [`Auth::update`] holds the write lock.
    rules: RwLock<Option<Arc<Rules>>>,
}

impl Auth {
    /// Restores the auth store from a checkpoint. To create the store of a new member, pass
    /// `AuthContents::default()`.
    pub fn restore(contents: AuthContents) -> Self {
        let rules = Arc::new(Rules::restore(contents));
        Self {
            shared: Arc::new(Shared {
                enabled: AtomicBool::new(rules.is_enabled()),
                rules: RwLock::new(Some(Arc::clone(&rules))),
            }),
            rules,
            token_changes: Vec::new(),
            is_checked: AtomicBool::new(false),
        }
    }

    /// Replaces all users and roles with those in `contents`, which comes from a snapshot. Existing
    /// [`AuthView`]s see the new users and roles.
    pub fn replace(&mut self, contents: AuthContents) {
        let restored = Arc::new(Rules::restore(contents));
        // Free the old rules after `update` has released the lock.
        drop(self.update(|rules| std::mem::replace(rules, restored)));
    }

    /// Returns the auth data to write to a checkpoint.
    pub fn export(&self) -> AuthContents {
        self.rules.export()
    }

    /// Returns the current users, roles and permissions.
    pub fn rules(&self) -> &Rules {
        &self.rules
    }

    /// Returns a handle for reading the rules from other threads.
    pub fn view(&self) -> AuthView {
        AuthView {
            shared: Arc::clone(&self.shared),
        }
    }

    /// Removes and returns the changes to auth tokens (new tokens and invalidations) since the last
    /// call, in the order in which they were applied.
    pub(crate) fn take_token_changes(&mut self) -> Vec<TokenChange> {
        std::mem::take(&mut self.token_changes)
    }

    /// Returns the header for a request that this member proposes itself, not for a client. Set
    /// `as_root` if the request revokes an expired lease. As in etcd, that request needs root's
    /// permissions, because the lease's keys can belong to any user.
    pub(crate) fn internal_request_header(&self, id: u64, as_root: bool) -> pb::RequestHeader {
        if as_root && self.rules.is_enabled() {
            return pb::RequestHeader {
                id,
                username: ROOT.to_string(),
                auth_revision: self.rules.revision(),
            };
        }
        pb::RequestHeader {
            id,
            ..Default::default()
        }
    }

    /// Checks the invariants, and panics with the name of a violated one.
    pub fn check(&self) {
        if !self.is_checked.swap(true, Ordering::Relaxed) {
            self.rules.check();
        }
        assert!(
            Arc::ptr_eq(&self.view().rules(), &self.rules),
            "readers_see_the_applied_rules"
        );
    }

    /// Runs `change` on the rules and publishes the result. Meanwhile the shared reference is
    /// released, so `Arc::make_mut` copies the rules only if a reader is still using them.
    fn update<T>(&mut self, change: impl FnOnce(&mut Arc<Rules>) -> T) -> T {
        self.is_checked.store(false, Ordering::Relaxed);
        let Shared { enabled, rules } = &*self.shared;
        let mut shared = rules.write().unwrap_or_else(PoisonError::into_inner);
        *shared = None;
        let result = change(&mut self.rules);
        *shared = Some(Arc::clone(&self.rules));
        enabled.store(self.rules.is_enabled(), Ordering::Release);
        result
    }
}

impl Default for Auth {
    fn default() -> Self {
        Self::restore(AuthContents::default())
    }
}

impl AuthView {
    /// Returns whether authentication is enabled.
    pub fn is_enabled(&self) -> bool {
        self.shared.enabled.load(Ordering::Acquire)
    }

    /// Returns the current users, roles and permissions. Drop the result soon, because an auth
    /// change must copy the tables of users and roles while a reader holds them.
    pub fn rules(&self) -> Arc<Rules> {
        let rules = self.shared.rules.read();
        let rules = rules.unwrap_or_else(PoisonError::into_inner);
        Arc::clone(rules.as_ref().expect("no auth change has panicked"))
    }
}
