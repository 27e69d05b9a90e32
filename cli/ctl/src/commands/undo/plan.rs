//! The plan: the keys that differ from the earlier state, each with its action.
//!
//! The plan is a contract. A key is written exactly as it is listed, or skipped and reported.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use prost::{Enumeration, Message};
use quorate_etcd_cli::internal::KeyFilter;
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
    /// The earlier value. Empty for a skipped key.
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) value: Bytes,
    /// The earlier lease.
    #[prost(int64, tag = "4")]
    pub(super) lease: i64,
    /// The version that the plan replaces, or `None` if the key was absent.
    #[prost(message, optional, tag = "5")]
    pub(super) seen: Option<Version>,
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
    pub(super) fn of(kv: &KeyValue) -> Self {
        Self {
            mod_revision: kv.mod_revision,
            lease: kv.lease,
            value_sha256: digest(&SHA256, &kv.value).as_ref().to_vec(),
        }
    }
}

impl PlannedKey {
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
}

impl Plan {
    pub(super) fn new(subject: Subject) -> Self {
        Self {
            subject,
            keys: BTreeMap::new(),
            missed_count: 0,
        }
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

    pub(super) fn add(&mut self, action: Action, mut key: PlannedKey) -> Result<(), UndoError> {
        key.set_action(action);
        if !action.is_write() {
            key.value = Bytes::new();
        }
        match self.keys.entry(action) {
            Entry::Occupied(keys) => keys.into_mut().push(&key),
            Entry::Vacant(keys) => keys.insert(Spool::new()?).push(&key),
        }
    }
}
