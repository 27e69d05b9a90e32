//! Makes the plan: a merge join of the earlier and the current keys, and a decision for each key
//! that differs. Planning never writes to the cluster.

use bytes::Bytes;
use clap::Args;
use quorate_etcd_cli::keys::{KeyFilter, escape_for_terminal};
use quorate_net::client::Client;
use quorate_proto::mvccpb::KeyValue;

use super::backup::Export;
use super::deletions::Deletions;
use super::error::UndoError;
use super::plan::{Action, Plan, PlannedKey, Source, Subject, Version};
use super::scan::Scan;
use crate::leased::{LeaseChange, Leases};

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
    /// Also write keys that had a lease or have one now, such as locks and elections
    #[arg(long)]
    with_leases: bool,
    /// Write keys whose lease is gone without a lease, instead of skipping them
    #[arg(long)]
    make_permanent: bool,
}

impl Policy {
    pub(super) fn is_given(self) -> bool {
        self.overwrite || self.delete_new || self.with_leases || self.make_permanent
    }
}

/// The source of the earlier state.
pub(super) enum Past<'c> {
    Cluster(Box<Scan<'c>>),
    Backup(Box<Export<'c>>),
}

impl Past<'_> {
    fn revision(&self) -> i64 {
        match self {
            Self::Cluster(scan) => scan.revision(),
            Self::Backup(export) => export.revision(),
        }
    }

    fn source(&self) -> Source {
        match self {
            Self::Cluster(_) => Source::Cluster,
            Self::Backup(export) => export.source(),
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
    pub(super) cluster_id: u64,
    pub(super) filter: &'c KeyFilter,
    pub(super) policy: Policy,
    /// Keys that changed after this revision are skipped.
    pub(super) unchanged_since: i64,
    pub(super) deletions: &'a Deletions<'c>,
    /// Whether to reject an earlier state that cannot have led to the current one.
    pub(super) checks_history: bool,
}

impl Planner<'_, '_> {
    pub(super) async fn plan(&self, mut source: Past<'_>) -> Result<Plan, UndoError> {
        let (revision, since) = (source.revision(), self.unchanged_since);
        let checks_history = self.checks_history && source.source() != Source::Cluster;
        let mut plan = Plan::new(Subject {
            cluster_id: self.cluster_id,
            key: self.filter.key.clone(),
            is_prefix: self.filter.is_prefix,
            revision,
            source: source.source().into(),
            unchanged_since: since,
            ..Subject::default()
        });
        let mut scan = Scan::new(self.client, self.filter, 0);
        let mut leases = Leases::default();
        let (mut past, mut current) = (source.next().await?, scan.next().await?);
        if let (None, None, Some(namespace)) = (&past, &current, &self.filter.namespace) {
            return Err(UndoError::NoNamespace(namespace.clone()));
        }
        while let Some(versions) = Versions::take_first(&mut past, &mut current) {
            if versions.past.is_some() {
                past = source.next().await?;
            }
            if versions.current.is_some() {
                current = scan.next().await?;
            }
            if checks_history && versions.conflict_at(revision) {
                let key = escape_for_terminal(&versions.key);
                let evidence = format!("the two disagree about {key}");
                return Err(UndoError::OtherHistory(source.source(), evidence));
            }
            let [past_lease, current_lease] = versions.leases();
            let lease = leases.compare(self.client, past_lease, current_lease);
            let lease = lease.await?;
            let later = match &versions.current {
                Some(current) if current.create_revision > since => Later::Created,
                Some(current) if current.mod_revision > since => Later::Changed,
                None if self.deletions.contains(&versions.key) => Later::Changed,
                _ => Later::Unchanged,
            };
            if let Some(action) = versions.decide(self.policy, later, lease) {
                plan.missed_count += u64::from(action == Action::SkipChanged);
                plan.add(action, versions.into_planned())?;
            }
        }
        Ok(plan)
    }
}

/// The fate of a key after the revision of `--unchanged-since`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Later {
    Unchanged,
    Changed,
    Created,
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

    /// Returns the key's earlier and current lease, where 0 means none.
    fn leases(&self) -> [i64; 2] {
        [&self.past, &self.current].map(|it| it.as_ref().map_or(0, |kv| kv.lease))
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
    fn decide(&self, policy: Policy, later: Later, lease: LeaseChange) -> Option<Action> {
        let wanted = match (&self.past, &self.current) {
            (Some(past), Some(current)) if past.value == current.value && lease.is_settled() => {
                return None;
            }
            (Some(_), None) => Action::Restore,
            (Some(_), Some(_)) if policy.overwrite => Action::Revert,
            // An earlier plan with the same `--unchanged-since` has listed this key as deleted.
            (Some(_), Some(_)) if later == Later::Created => Action::Restore,
            (Some(_), Some(_)) => return Some(Action::SkipModified),
            (None, _) if policy.delete_new => Action::Delete,
            (None, _) => return Some(Action::SkipNew),
        };
        Some(if lease.is_gone && !policy.make_permanent {
            Action::SkipLeaseGone
        } else if lease.restores_lease() && !policy.with_leases {
            Action::SkipLeased
        } else if later != Later::Unchanged {
            Action::SkipChanged
        } else if lease.involves_lease() && !policy.with_leases {
            Action::SkipLeased
        } else if lease.is_gone {
            Action::MakePermanent
        } else if !lease.involves_lease() {
            wanted
        } else if wanted == Action::Delete {
            Action::DeleteLeased
        } else {
            Action::WriteLeased
        })
    }

    fn into_planned(self) -> PlannedKey {
        let past = self.past.unwrap_or_default();
        PlannedKey {
            key: self.key,
            value: past.value,
            lease: past.lease,
            seen: self.current.as_ref().map(Version::of),
            ..PlannedKey::default()
        }
    }
}
