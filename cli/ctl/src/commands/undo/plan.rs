//! Makes the plan: a merge join of the earlier and the current keys, and a decision for each key
//! that differs. Planning never writes to the cluster.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use bytes::Bytes;
use clap::Args;
use quorate_etcd_cli::internal::KeyFilter;
use quorate_net::client::Client;
use quorate_proto::mvccpb::KeyValue;
use serde::Serialize;

use super::backup::Export;
use super::deletions::Deletions;
use super::error::UndoError;
use super::leases::Leases;
use super::scan::Scan;
use super::spool::Spool;

// The changes that are allowed besides restoring deleted keys. (A doc comment would replace the
// help text of `undo`.)
#[derive(Clone, Copy, Debug, Args)]
pub(super) struct Policy {
    /// Also revert keys that were modified
    #[arg(long)]
    overwrite: bool,
    /// Also delete keys that were created
    #[arg(long)]
    delete_new: bool,
    /// Write keys whose lease is gone without a lease, instead of skipping them
    #[arg(long)]
    pub(super) make_permanent: bool,
}

/// The treatment of a key that differs from the earlier state, in the order of application.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Action {
    Restore,
    MakePermanent,
    Revert,
    Delete,
    SkipModified,
    SkipNew,
    SkipLeaseGone,
    SkipChanged,
    /// Occurs only while the plan is applied, because a server does not publish its limit.
    SkipTooLarge,
}

impl Action {
    pub(super) fn is_write(self) -> bool {
        matches!(
            self,
            Self::Restore | Self::MakePermanent | Self::Revert | Self::Delete
        )
    }
}

/// The keys that differ from the earlier state.
pub(super) struct Plan {
    /// The revision to return to.
    pub(super) revision: i64,
    pub(super) is_from_backup: bool,
    /// Keys that changed after this revision are not written.
    pub(super) unchanged_since: i64,
    /// Each key has its earlier value and lease, but its current `mod_revision`.
    pub(super) keys: BTreeMap<Action, Spool>,
}

impl Plan {
    pub(super) fn write_count(&self) -> u64 {
        let writes = self.keys.iter().filter(|(action, _)| action.is_write());
        writes.map(|(_, keys)| keys.count()).sum()
    }

    fn add(&mut self, action: Action, versions: Versions) -> Result<(), UndoError> {
        let past = versions.past.unwrap_or_default();
        let kv = KeyValue {
            key: versions.key,
            value: if action.is_write() {
                past.value
            } else {
                Bytes::new()
            },
            lease: past.lease,
            mod_revision: versions.current.map_or(0, |it| it.mod_revision),
            ..KeyValue::default()
        };
        match self.keys.entry(action) {
            Entry::Occupied(keys) => keys.into_mut().push(&kv),
            Entry::Vacant(keys) => keys.insert(Spool::new()?).push(&kv),
        }
    }
}

/// The source of the earlier state.
pub(super) enum Past<'c> {
    Cluster(Scan<'c>),
    Backup(Export<'c>),
}

impl Past<'_> {
    fn revision(&self) -> i64 {
        match self {
            Self::Cluster(scan) => scan.revision(),
            Self::Backup(export) => export.revision(),
        }
    }

    async fn next(&mut self) -> Result<Option<KeyValue>, UndoError> {
        match self {
            Self::Cluster(scan) => Ok(scan.next().await?),
            Self::Backup(export) => export.next().await,
        }
    }
}

/// The inputs of a plan, other than the earlier state.
pub(super) struct Planner<'a, 'c> {
    pub(super) client: &'c Client,
    pub(super) filter: &'c KeyFilter,
    pub(super) policy: Policy,
    pub(super) deletions: &'a Deletions<'c>,
    /// Whether to reject an earlier state that cannot have led to the current one.
    pub(super) checks_history: bool,
}

impl Planner<'_, '_> {
    pub(super) async fn plan(&self, mut source: Past<'_>) -> Result<Plan, UndoError> {
        let mut plan = Plan {
            revision: source.revision(),
            is_from_backup: matches!(source, Past::Backup(_)),
            unchanged_since: self.deletions.since(),
            keys: BTreeMap::new(),
        };
        let mut scan = Scan::new(self.client, self.filter, 0);
        let mut leases = Leases::default();
        let (mut past, mut current) = (source.next().await?, scan.next().await?);
        while let Some(versions) = Versions::take_first(&mut past, &mut current) {
            if versions.past.is_some() {
                past = source.next().await?;
            }
            if versions.current.is_some() {
                current = scan.next().await?;
            }
            if plan.is_from_backup && self.checks_history && versions.conflict_at(plan.revision) {
                return Err(UndoError::OtherHistory(Some(versions.key)));
            }
            let is_lease_gone = leases.is_gone(self.client, versions.detached_lease());
            let is_lease_gone = is_lease_gone.await?;
            let has_changed = match &versions.current {
                Some(current) => current.mod_revision > plan.unchanged_since,
                None => self.deletions.contains(&versions.key),
            };
            if let Some(action) = versions.decide(self.policy, has_changed, is_lease_gone) {
                plan.add(action, versions)?;
            }
        }
        Ok(plan)
    }
}

/// The earlier and the current version of one key. At least one of them exists.
struct Versions {
    key: Bytes,
    past: Option<KeyValue>,
    current: Option<KeyValue>,
}

impl Versions {
    /// Takes the versions of the lower key.
    fn take_first(past: &mut Option<KeyValue>, current: &mut Option<KeyValue>) -> Option<Self> {
        let key = past
            .iter()
            .chain(&*current)
            .map(|kv| &kv.key)
            .min()?
            .clone();
        Some(Self {
            past: past.take_if(|kv| kv.key == key),
            current: current.take_if(|kv| kv.key == key),
            key,
        })
    }

    /// Returns the key's earlier lease, or 0 if it had none or still has the same one.
    fn detached_lease(&self) -> i64 {
        let [past, current] = [&self.past, &self.current].map(|it| it.as_ref().map(|kv| kv.lease));
        past.filter(|_| past != current).unwrap_or(0)
    }

    /// Returns whether the current version proves that `past` was not the state at `revision`.
    fn conflict_at(&self, revision: i64) -> bool {
        match (&self.past, &self.current) {
            (past, Some(current)) if current.mod_revision <= revision => {
                past.as_ref() != Some(current)
            }
            (past, Some(current)) if current.create_revision <= revision => {
                past.as_ref().map(|it| it.create_revision) != Some(current.create_revision)
            }
            _ => false,
        }
    }

    /// Returns `None` if the key needs no change, for example after an earlier run.
    fn decide(&self, policy: Policy, has_changed: bool, is_lease_gone: bool) -> Option<Action> {
        Some(match (&self.past, &self.current) {
            (Some(past), Some(current))
                if past.value == current.value
                    && (past.lease == current.lease || is_lease_gone) =>
            {
                return None;
            }
            (Some(_), Some(_)) if !policy.overwrite => Action::SkipModified,
            (None, _) if !policy.delete_new => Action::SkipNew,
            _ if has_changed => Action::SkipChanged,
            (None, _) => Action::Delete,
            _ if is_lease_gone && policy.make_permanent => Action::MakePermanent,
            _ if is_lease_gone => Action::SkipLeaseGone,
            (Some(_), None) => Action::Restore,
            (Some(_), Some(_)) => Action::Revert,
        })
    }
}
