//! Limits a plan to the keys that one mistake has deleted.
//!
//! Nothing in the history tells a loop of deletes from a mistake that a deliberate deletion
//! follows. The plan therefore never spans several deleting revisions on a guess: the operator
//! names the mistake's last revision with `--unchanged-since`.

use std::collections::BTreeSet;

use quorate_etcd_cli::internal::KeyFilter;
use quorate_proto::mvccpb::event::EventType;

use super::error::UndoError;
use super::past_deletions::PastDeletions;
use super::plan::{Action, Plan, PlannedKey, Source};

/// The operator's description of the mistake.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Extent {
    /// `--unchanged-since` names its last revision.
    EndsAt(i64),
    /// `--rev` names the revision before it.
    StartsNext,
    /// It follows a time or a snapshot.
    Unknown,
}

/// Records the deleting revision of each absent key, and skips the keys that were deleted later.
pub(super) fn limit(
    plan: &mut Plan,
    filter: &KeyFilter,
    deletions: &PastDeletions<'_>,
    extent: Extent,
) -> Result<(), UndoError> {
    match extent {
        Extent::EndsAt(end) => limit_to_named_end(plan, deletions, end),
        Extent::StartsNext | Extent::Unknown => {
            let end = find_end(plan, filter, deletions, extent)?;
            limit_to_found_end(plan, deletions, end)
        }
    }
}

fn limit_to_named_end(
    plan: &mut Plan,
    deletions: &PastDeletions<'_>,
    end: i64,
) -> Result<(), UndoError> {
    // Otherwise the flags leave no revision for a mistake, which must not pass as a success.
    let is_plausible = end > plan.subject.revision;
    let missed_before = plan.count(Action::SkipChanged);
    plan.revise(|key| {
        if !key.is_deleted() {
            return;
        }
        let deleted = deletions.of(&key.key);
        key.deleted_at = deleted.map_or(0, |it| it.last);
        if is_plausible && deleted.is_some_and(|it| it.first > end) {
            key.set_action(Action::SkipDeletedLater);
        } else if deleted.map_or(deletions.compacted, |it| it.last) > end {
            key.set_action(Action::SkipChanged);
        }
    })?;
    plan.missed_count = plan.missed_count + plan.count(Action::SkipChanged) - missed_before;
    Ok(())
}

fn limit_to_found_end(
    plan: &mut Plan,
    deletions: &PastDeletions<'_>,
    end: Option<i64>,
) -> Result<(), UndoError> {
    let unknown = latest_unknown(plan, deletions);
    plan.revise(|key| {
        if is_restored(key) {
            let last = deletions.of(&key.key).map(|it| it.last);
            key.deleted_at = last.unwrap_or(0);
            if end.is_none_or(|end| last.unwrap_or(unknown) > end) {
                key.set_action(Action::SkipDeletedLater);
            }
        }
    })?;
    let undecided = plan.count(Action::SkipDeletedLater);
    if undecided > 0 {
        plan.missed_count += undecided;
        plan.assumed_end = Some(end.unwrap_or(plan.subject.revision));
    }
    Ok(())
}

/// Returns the last revision of the mistake, or `None` if there are several candidates.
fn find_end(
    plan: &mut Plan,
    filter: &KeyFilter,
    deletions: &PastDeletions<'_>,
    extent: Extent,
) -> Result<Option<i64>, UndoError> {
    let (unknown, namespace) = (latest_unknown(plan, deletions), filter.namespace_key());
    let mut revisions = BTreeSet::new();
    for (_, keys) in plan.writes() {
        for key in keys.read()? {
            let key = key?;
            let deleted = deletions.of(&key.key);
            let [first, last] = deleted.map_or([unknown; 2], |it| [it.first, it.last]);
            if is_restored(&key) && namespace.as_deref() == Some(&key.key[..]) {
                // Kubernetes deletes a namespace after all of its objects.
                return Ok(Some(first));
            }
            // Two revisions are enough to show that there are several.
            if is_restored(&key) && revisions.len() < 2 {
                revisions.extend([first, last]);
            }
        }
    }
    let is_next_the_mistake = match deletions.next_change {
        Some(EventType::Delete) => true,
        // The operator has asked for this very key, whatever preceded its deletion.
        Some(EventType::Put) => filter.is_prefix,
        None => false,
    };
    if extent == Extent::StartsNext && is_next_the_mistake {
        return Ok(Some(plan.subject.revision + 1));
    }
    let only = revisions.pop_first().filter(|_| revisions.is_empty());
    Ok(only.filter(|revision| *revision != i64::MAX))
}

/// Returns the latest revision that may have deleted a key whose deletion was not found.
fn latest_unknown(plan: &Plan, deletions: &PastDeletions<'_>) -> i64 {
    match plan.subject.source() {
        // The cluster has every deletion, but a proxy or an old etcd may be slow to send it.
        Source::Cluster => i64::MAX,
        Source::Backup | Source::Snapshot => deletions.compacted,
    }
}

fn is_restored(key: &PlannedKey) -> bool {
    key.action().is_write() && key.seen.is_none()
}
