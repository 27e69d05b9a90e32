//! Checks durability: a state that a production leader reported as backed up stays restorable for
//! the retention period, unless the store itself lost or damaged a necessary object.

use quorate_backup::{Catalog, Kind, RestoreError, RestorePoint};

use super::restore::Listing;
use super::state::Backups;
use super::store::Store;
use crate::engine::check::exemptions;
use crate::engine::check::outcome::{Checked, violation};

/// Restores the oldest, the newest and a random promised state of each timeline.
pub(super) fn check(backups: &mut Backups, listing: &Listing) -> Checked {
    for number in 0..backups.sites.len() {
        let site = &backups.sites[number];
        if !site.is_production {
            continue;
        }
        // One wrong clock may have dated the snapshot, and another may decide that it has expired.
        let horizon_ms = backups.now_ms + 2 * backups.skew_max_ms;
        let horizon_ms = horizon_ms.saturating_sub(site.schedule.retention_ms);
        let oldest = site.history.index_at(horizon_ms);
        let known = site.history.last_index();
        for (timeline, promise) in site.promises.clone() {
            let (first, last) = (promise.first.max(oldest), promise.last.min(known));
            if promise.at_ms <= horizon_ms || first > last {
                continue;
            }
            for index in [first, backups.random.between(first, last), last] {
                check_index(backups, listing, number, &timeline, index)?;
            }
        }
    }
    Ok(())
}

fn check_index(
    backups: &mut Backups,
    listing: &Listing,
    site: usize,
    timeline: &str,
    index: u64,
) -> Checked {
    let revision = backups.sites[site].history.revision(index);
    let restored = listing.restore(backups, RestorePoint::Revision(revision), Some(timeline))?;
    let history = &backups.sites[site].history;
    let problem = match restored {
        Ok(restored) => history
            .compare_keys(&restored.state.replay.view(), revision, revision)
            .err(),
        Err(RestoreError::Damaged(_)) => {
            backups.journal.count(exemptions::DAMAGED_BACKUP);
            return Ok(());
        }
        Err(error) => Some(error.to_string()),
    };
    let Some(problem) = problem else {
        backups.journal.count("promise: kept");
        backups.journal.pass("backup.kept");
        return Ok(());
    };
    let store = backups.store.borrow();
    let (_, name) = timeline.rsplit_once('/').unwrap_or_default();
    if store.tampered.iter().any(|path| path.contains(name)) {
        backups.journal.count(exemptions::DAMAGED_BACKUP);
        return Ok(());
    }
    let cause = explain(&store, timeline, index);
    let evidence = format!(
        "c{} reported revision {revision} (index {index}) as backed up in {timeline}, and it is \
         within the retention period, but its restore fails: {problem}. {cause}",
        site + 1
    );
    violation("backup.kept", evidence)
}

/// Returns the reason why `index` is unrestorable.
fn explain(store: &Store, timeline: &str, index: u64) -> String {
    let mut paths: Vec<_> = store.objects.keys().collect();
    if covers(&paths, timeline, index) {
        return "The store has every necessary object".to_owned();
    }
    // Undo the deletions, from the last object to the first, until the state is back.
    for (path, host) in store.removed.iter().rev() {
        paths.push(path);
        if covers(&paths, timeline, index) {
            return format!("Retention on {host} deleted {path}");
        }
    }
    "The necessary objects were never uploaded".to_owned()
}

/// Returns whether `paths` include a snapshot of `timeline` and its log from there up to `index`.
fn covers(paths: &[&String], timeline: &str, index: u64) -> bool {
    let paths = paths.iter().filter(|path| path.starts_with(timeline));
    let catalog = Catalog::new(paths.map(|path| ((*path).clone(), 0)));
    let mut timelines = catalog.clusters.iter().flat_map(|it| &it.timelines);
    timelines.any(|timeline| {
        let snapshots = timeline.snapshots.iter().map(|it| it.last());
        let Some(base) = snapshots.filter(|it| *it <= index).max() else {
            return false;
        };
        let has = |wanted: u64| {
            timeline.segments.iter().any(|it| match it.kind {
                Kind::Segment { first, last } => (first..=last).contains(&wanted),
                Kind::Snapshot { .. } => false,
            })
        };
        (base + 1..=index).all(has)
    })
}
