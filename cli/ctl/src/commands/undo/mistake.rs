//! Limits a plan to the keys that one mistake has deleted.
//!
//! Nothing in the history tells a loop of deletes from a mistake that a deliberate deletion
//! follows. The plan therefore never spans several deleting revisions on a guess: the operator
//! names the mistake's last revision with `--unchanged-since`.

use std::collections::BTreeSet;

use quorate_etcd_cli::keys::KeyFilter;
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
    let unknown_count = count_unknown(plan, deletions)?;
    plan.unknown_until = Some(deletions.compacted).filter(|it| *it > 0 && unknown_count > 0);
    match extent {
        Extent::EndsAt(end) => limit_to_named_end(plan, deletions, end),
        Extent::StartsNext | Extent::Unknown => {
            let end = find_end(plan, filter, deletions, extent, unknown_count)?;
            limit_to_found_end(plan, deletions, end)
        }
    }
}

/// Returns the number of absent keys whose deletion was not found.
fn count_unknown(plan: &mut Plan, deletions: &PastDeletions<'_>) -> Result<u64, UndoError> {
    let mut count = 0;
    for keys in plan.keys.values_mut() {
        for key in keys.read()? {
            let key = key?;
            count += u64::from(key.is_deleted() && deletions.of(&key.key).is_none());
        }
    }
    Ok(count)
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
    if undecided == 0 {
        return Ok(());
    }
    // A plan that ends at a revision must not revert the later changes either.
    let end = end.unwrap_or(plan.subject.revision);
    let mut later = 0;
    plan.revise(|key| {
        let seen = key.seen.as_ref().filter(|_| key.action().is_write());
        if seen.is_some_and(|it| it.mod_revision() > end) {
            key.set_action(Action::SkipChanged);
            later += 1;
        }
    })?;
    plan.missed_count += undecided + later;
    plan.assumed_end = Some(end);
    Ok(())
}

/// Returns the last revision of the mistake, or `None` if there are several candidates.
fn find_end(
    plan: &mut Plan,
    filter: &KeyFilter,
    deletions: &PastDeletions<'_>,
    extent: Extent,
    unknown_count: u64,
) -> Result<Option<i64>, UndoError> {
    let (unknown, namespace) = (latest_unknown(plan, deletions), filter.namespace_key());
    // Kubernetes deletes a namespace after all of its objects. It may have been created again.
    if let Some(deleted) = namespace.as_ref().and_then(|key| deletions.of(key)) {
        return Ok(Some(deleted.first));
    }
    let (mut revisions, mut first_reverted) = (BTreeSet::new(), i64::MAX);
    for (_, keys) in plan.writes() {
        for key in keys.read()? {
            let key = key?;
            let deleted = deletions.of(&key.key);
            let [first, last] = deleted.map_or([unknown; 2], |it| [it.first, it.last]);
            if is_restored(&key) && namespace.as_deref() == Some(&key.key[..]) {
                return Ok(Some(first));
            }
            if let Some(seen) = &key.seen {
                first_reverted = first_reverted.min(seen.mod_revision());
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
    // Unlike a snapshot, an automatic backup is expected to tell the deletions apart.
    let lacks_deletions = plan.subject.source() == Source::Backup && unknown_count > 1;
    if lacks_deletions && plan.unknown_until.is_some() {
        return Ok(None);
    }
    let only = revisions.pop_first().filter(|_| revisions.is_empty());
    // If the plan reverts an earlier change, that may be the whole mistake.
    let may_be_first = |revision: i64| unknown_count > 0 || revision <= first_reverted;
    Ok(only.filter(|revision| *revision != i64::MAX && may_be_first(*revision)))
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
