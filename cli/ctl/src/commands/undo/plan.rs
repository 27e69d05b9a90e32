//! The plan: the keys that differ from the earlier state, each with its action.
//!
//! The plan is a contract. A key is written exactly as it is listed, or skipped and reported.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use prost::{Enumeration, Message};
use quorate_etcd_cli::keys::KeyFilter;
use quorate_proto::mvccpb::KeyValue;
use serde::Serialize;

use super::error::UndoError;
use super::spool::Spool;
use crate::conditional::Write;

/// The treatment of a key, in the order of application. Plan files store the numbers of the writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Action {
    Restore = 1,
    MakePermanent = 2,
    Revert = 3,
    /// Restores or reverts a key that had a lease or has one now.
    WriteLeased = 4,
    Delete = 5,
    DeleteLeased = 6,
    SkipModified = 100,
    SkipNew = 101,
    SkipLeased = 102,
    SkipLeaseGone = 103,
    SkipChanged = 104,
    /// Occurs only while the plan is applied, because a server does not publish its limit.
    SkipTooLarge = 105,
    SkipDeletedLater = 106,
    /// A run was killed before it learned whether it had written the key.
    SkipInDoubt = 107,
    /// Kubernetes would delete the object again.
    SkipDoomed = 108,
}

impl Action {
    pub(super) fn is_write(self) -> bool {
        self < Self::SkipModified
    }

    pub(super) fn is_delete(self) -> bool {
        matches!(self, Self::Delete | Self::DeleteLeased)
    }
}

/// The place from which the earlier state was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
pub(super) enum Source {
    Cluster = 1,
    Backup = 2,
    Snapshot = 3,
}

/// The question that a plan answers.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Subject {
    #[prost(uint64, tag = "1")]
    pub(super) cluster_id: u64,
    /// The selected key or prefix.
    #[prost(bytes = "vec", tag = "2")]
    pub(super) key: Vec<u8>,
    #[prost(bool, tag = "3")]
    pub(super) is_prefix: bool,
    /// The revision to return to.
    #[prost(int64, tag = "4")]
    pub(super) revision: i64,
    #[prost(enumeration = "Source", tag = "5")]
    pub(super) source: i32,
    /// Keys that changed after this revision are not written.
    #[prost(int64, tag = "6")]
    pub(super) unchanged_since: i64,
    /// A hash of the flags that made the plan. Empty in a file that the operator has named.
    #[prost(string, tag = "7")]
    pub(super) request: String,
    /// The number of keys that the operator expected to be written, but that the file lacks.
    #[prost(uint64, tag = "8")]
    pub(super) left_out_count: u64,
}

impl Subject {
    /// Returns a filter that includes all planned keys.
    pub(super) fn filter(&self) -> KeyFilter {
        KeyFilter {
            key: self.key.clone(),
            is_prefix: self.is_prefix,
            ..KeyFilter::default()
        }
    }
}

/// One key of a plan.
#[derive(Clone, PartialEq, Message)]
pub(super) struct PlannedKey {
    #[prost(enumeration = "Action", tag = "1")]
    pub(super) action: i32,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) key: Bytes,
    /// The earlier value. A skipped key keeps it only if it has changed, because the value may name
    /// an owner.
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) value: Bytes,
    /// The earlier lease.
    #[prost(int64, tag = "4")]
    pub(super) lease: i64,
    /// The version that the plan replaces, or `None` if the key was absent.
    #[prost(message, optional, tag = "5")]
    pub(super) seen: Option<Version>,
    /// The revision that deleted an absent key, or 0 if it is unknown.
    #[prost(int64, tag = "6")]
    pub(super) deleted_at: i64,
    /// Names the key in the records of progress. [`Plan::add`] replaces 0 with the key's position.
    #[prost(uint64, tag = "7")]
    pub(super) id: u64,
    /// The key is written only after all keys of lower stages.
    #[prost(uint32, tag = "8")]
    pub(super) stage: u32,
}

/// Identifies a version of a key, even in a cluster that was restored and reuses its revisions.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Version {
    #[prost(int64, tag = "1")]
    mod_revision: i64,
    #[prost(int64, tag = "2")]
    lease: i64,
    #[prost(bytes = "vec", tag = "3")]
    value_sha256: Vec<u8>,
}

impl Version {
    pub(super) fn mod_revision(&self) -> i64 {
        self.mod_revision
    }

    pub(super) fn of(kv: &KeyValue) -> Self {
        Self {
            mod_revision: kv.mod_revision,
            lease: kv.lease,
            value_sha256: digest(&SHA256, &kv.value).as_ref().to_vec(),
        }
    }
}

impl PlannedKey {
    /// Returns whether the key is absent, and is to be written or would be if it had not changed.
    pub(super) fn is_deleted(&self) -> bool {
        self.seen.is_none() && (self.action().is_write() || self.action() == Action::SkipChanged)
    }

    /// Returns the lease to list with the key: the earlier one, or else the current one.
    pub(super) fn listed_lease(&self) -> i64 {
        match (self.lease, &self.seen) {
            (0, Some(seen)) => seen.lease,
            (lease, _) => lease,
        }
    }

    pub(super) fn to_write(&self) -> Write {
        let action = self.action();
        let keeps_lease = action != Action::MakePermanent;
        Write {
            key: self.key.clone(),
            seen: self.seen.as_ref().map_or(0, |seen| seen.mod_revision),
            value: (!action.is_delete()).then(|| self.value.clone()),
            lease: Some(if keeps_lease { self.lease } else { 0 }),
        }
    }
}

/// The keys that differ from the earlier state.
pub(super) struct Plan {
    pub(super) subject: Subject,
    pub(super) keys: BTreeMap<Action, Spool>,
    /// The number of skipped keys that the operator expects to be written.
    pub(super) missed_count: u64,
    /// The revision after which deleted keys were skipped, although the operator has named none.
    pub(super) assumed_end: Option<i64>,
    /// The compacted revision, if it hides which revision deleted one of the keys.
    pub(super) unknown_until: Option<i64>,
    /// Whether an absent key is to be written, or would be if it had not changed.
    pub(super) has_deleted_keys: bool,
    /// The combinations of stage and action that the writes have.
    passes: BTreeSet<(u32, Action)>,
}

impl Plan {
    pub(super) fn new(subject: Subject) -> Self {
        Self {
            subject,
            keys: BTreeMap::new(),
            missed_count: 0,
            assumed_end: None,
            unknown_until: None,
            has_deleted_keys: false,
            passes: BTreeSet::new(),
        }
    }

    pub(super) fn count(&self, action: Action) -> u64 {
        self.keys.get(&action).map_or(0, Spool::count)
    }

    /// Returns the stages and actions in the order of application. Deletions come last.
    pub(super) fn passes(&self) -> Vec<(u32, Action)> {
        let mut passes = Vec::from_iter(self.passes.iter().copied());
        passes.sort_by_key(|(_, action)| action.is_delete());
        passes
    }

    /// Returns the value of `--unchanged-since` that makes this plan again.
    pub(super) fn end(&self) -> i64 {
        self.assumed_end.unwrap_or(self.subject.unchanged_since)
    }

    /// Passes each key to `change`, which may also give it another action.
    pub(super) fn revise(
        &mut self,
        mut change: impl FnMut(&mut PlannedKey),
    ) -> Result<(), UndoError> {
        self.passes.clear();
        for mut keys in std::mem::take(&mut self.keys).into_values() {
            for key in keys.read()? {
                let mut key = key?;
                change(&mut key);
                self.add(key.action(), key)?;
            }
        }
        Ok(())
    }

    pub(super) fn write_count(&self) -> u64 {
        let writes = self.keys.iter().filter(|(action, _)| action.is_write());
        writes.map(|(_, keys)| keys.count()).sum()
    }

    /// Returns the keys to write, grouped by action.
    pub(super) fn writes(&mut self) -> impl Iterator<Item = (Action, &mut Spool)> {
        let all = self.keys.iter_mut().map(|(action, keys)| (*action, keys));
        all.filter(|(action, _)| action.is_write())
    }

    /// Adds a skipped key that the operator expects to be written.
    pub(super) fn add_missed(&mut self, reason: Action, key: PlannedKey) -> Result<(), UndoError> {
        self.missed_count += 1;
        self.add(reason, key)
    }

    pub(super) fn add(&mut self, action: Action, mut key: PlannedKey) -> Result<(), UndoError> {
        key.set_action(action);
        if key.id == 0 {
            key.id = 1 + self.keys.values().map(Spool::count).sum::<u64>();
        }
        self.has_deleted_keys |= key.is_deleted();
        if action.is_write() {
            self.passes.insert((key.stage, action));
        } else if !matches!(
            action,
            Action::SkipModified | Action::SkipChanged | Action::SkipDeletedLater
        ) {
            key.value = Bytes::new();
        }
        match self.keys.entry(action) {
            Entry::Occupied(keys) => keys.into_mut().push(&key),
            Entry::Vacant(keys) => keys.insert(Spool::new()?).push(&key),
        }
    }
}
