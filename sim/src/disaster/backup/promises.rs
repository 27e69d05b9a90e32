//! Checks durability: a state that a production leader reported as backed up stays restorable for
//! the retention period, unless the store itself lost or damaged a necessary object.

use quorate_backup::{Catalog, Kind, RestoreError, RestorePoint};

use super::restore::Backups;
use super::store::Store;
use super::world::World;
use crate::disaster::component::{BACKUP, RETENTION, WRITER};
use crate::disaster::journal::{Checked, violation};

/// Restores the oldest, the newest and a random promised state of each timeline.
pub(super) fn check(world: &mut World, backups: &Backups) -> Checked {
    for number in 0..world.sites.len() {
        let site = &world.sites[number];
        if !site.is_production {
            continue;
        }
        // One wrong clock may have dated the snapshot, and another may decide that it has expired.
        let horizon_ms = world.now_ms + 2 * world.skew_max_ms;
        let horizon_ms = horizon_ms.saturating_sub(site.schedule.retention_ms);
        let oldest = site.history.index_at(horizon_ms);
        let known = site.history.last_index();
        for (timeline, promise) in site.promises.clone() {
            let (first, last) = (promise.first.max(oldest), promise.last.min(known));
            if promise.at_ms <= horizon_ms || first > last {
                continue;
            }
            for index in [first, world.random.between(first, last), last] {
                check_index(world, backups, number, &timeline, index)?;
            }
        }
    }
    Ok(())
}

fn check_index(
    world: &mut World,
    backups: &Backups,
    site: usize,
    timeline: &str,
    index: u64,
) -> Checked {
    let revision = world.sites[site].history.revision(index);
    let restored = backups.restore(world, RestorePoint::Revision(revision), Some(timeline))?;
    let history = &world.sites[site].history;
    let problem = match restored {
        Ok(restored) => history
            .compare_keys(&restored.state.replay.view(), revision, revision)
            .err(),
        Err(RestoreError::Damaged(_)) => {
            world.journal.count("promise: damage reported");
            return Ok(());
        }
        Err(error) => Some(error.to_string()),
    };
    let Some(problem) = problem else {
        world.journal.count("promise: kept");
        return Ok(());
    };
    let store = world.store.borrow();
    let (_, name) = timeline.rsplit_once('/').unwrap_or_default();
    if store.tampered.iter().any(|path| path.contains(name)) {
        world.journal.count("promise: loss reported");
        return Ok(());
    }
    let (component, cause) = explain(&store, timeline, index);
    let evidence = format!(
        "c{} reported revision {revision} (index {index}) as backed up in {timeline}, and it is \
         within the retention period, but its restore fails: {problem}. {cause}",
        site + 1
    );
    violation("Lost backup", component, evidence)
}

/// Returns the component that made `index` unrestorable, and the reason for that conclusion.
fn explain(store: &Store, timeline: &str, index: u64) -> (&'static str, String) {
    let mut paths: Vec<_> = store.objects.keys().collect();
    if covers(&paths, timeline, index) {
        return (BACKUP, "The store has every necessary object".to_owned());
    }
    // Undo the deletions, from the last object to the first, until the state is back.
    for (path, host) in store.removed.iter().rev() {
        paths.push(path);
        if covers(&paths, timeline, index) {
            return (RETENTION, format!("{host} deleted {path}"));
        }
    }
    let cause = "The necessary objects were never uploaded";
    (WRITER, cause.to_owned())
}

/// Returns whether `paths` include a snapshot of `timeline` and its log from there up to `index`.
fn covers(paths: &[&String], timeline: &str, index: u64) -> bool {
    let paths = paths.iter().filter(|path| path.starts_with(timeline));
    let catalog = Catalog::new(paths.map(|path| ((*path).clone(), 0)));
    let mut timelines = catalog.clusters.iter().flat_map(|it| &it.timelines);
    timelines.any(|timeline| {
        let snapshots = timeline.images.iter().map(|it| it.last());
        let Some(base) = snapshots.filter(|it| *it <= index).max() else {
            return false;
        };
        let has = |wanted: u64| {
            timeline.segments.iter().any(|it| match it.kind {
                Kind::Segment { first, last } => (first..=last).contains(&wanted),
                Kind::Image { .. } => false,
            })
        };
        (base + 1..=index).all(has)
    })
}
