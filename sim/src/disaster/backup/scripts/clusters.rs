//! Scripts in which a second cluster with the same ID, site 1, shares the backup target.

use quorate_backup::writer::Writer;
use quorate_backup::{RestoreError, RestorePoint};

use crate::disaster::backup::restore::Backups;
use crate::disaster::backup::site::{MEMBERS, Schedule, wall_clock};
use crate::disaster::backup::world::World;
use crate::disaster::backup::{clones, safety};
use crate::disaster::component::{BACKUP, UNKNOWN, WRITER};
use crate::disaster::history::expect_equal;
use crate::disaster::journal::{Checked, OrViolation as _, violation};

const CONFLICT: (&str, fn(&Writer) -> bool) = ("a conflict", Writer::has_conflict);
/// Longer than the interval at which an idle leader rewrites its head.
const HEARTBEAT_MS: u64 = 6_000;

/// A drill raises a conflict for a while, and never hides the backup of an idle cluster.
pub(super) fn short_drill(world: &mut World) -> Checked {
    start_restored(world, 30_000)?;
    world.await_backup(1)?;
    world.write_for(&[1], 4)?;
    let drilled = RestorePoint::Revision(world.sites[1].revision());
    destroy(world, 1);
    world.run(HEARTBEAT_MS)?;
    world.expect_alarm(0, CONFLICT, true)?;
    for _ in 0..7 {
        world.expect_latest(0)?;
        world.expect_restore(drilled, "an error", Result::is_err)?;
        world.run(10_000)?;
    }
    world.expect_alarm(0, CONFLICT, false)
}

/// A cluster that starts after the original has stopped is its successor, even if its clock is
/// behind. The original's states stay restorable.
pub(super) fn successor(world: &mut World) -> Checked {
    let (old_time, old_revision) = (wall_clock(world.now_ms), world.sites[0].revision());
    world.run(2_000)?;
    world.write_for(&[0], 10)?;
    start_restored(world, 1_000)?;
    destroy(world, 0);
    let is_clock_behind = world.random.chance(500_000);
    if is_clock_behind {
        world.skew_max_ms = 3_600_000;
        (world.sites[1].members.iter_mut()).for_each(|it| it.clock_skew_ms = -3_600_000);
    }
    world.await_backup(1)?;
    world.expect_latest(1)?;
    // A new leader starts to delete expired objects after 20 s, at its next audit.
    world.write_for(&[1], 35)?;
    world.await_backup(1)?;
    world.expect_latest(1)?;
    world.expect_alarm(1, CONFLICT, false)?;
    let by_time = (!is_clock_behind).then_some(RestorePoint::Moment(old_time));
    for point in by_time
        .into_iter()
        .chain([RestorePoint::Revision(old_revision)])
    {
        world.expect_restore(point, "the original's state", |result| {
            result
                .as_ref()
                .is_ok_and(|it| it.revision() == old_revision)
        })?;
    }
    Ok(())
}

/// The operator must choose between a clone and an original that it has outlived, even if the two
/// overlapped for only one heartbeat. Deleting the original's directory resolves the conflict.
pub(super) fn clone_outlives_the_original(world: &mut World) -> Checked {
    start_restored(world, 1_000)?;
    world.await_backup(1)?;
    let overlap = *world.random.pick(&[8, 20]);
    world.write_for(&[0, 1], overlap)?;
    world.await_backup(0)?;
    world.expect_latest(0)?;
    let original = Backups::list(world).timelines()[0].name().to_owned();
    destroy(world, 0);
    world.write_for(&[1], 35)?;
    world.expect_restore(RestorePoint::Newest, "a choice of timelines", |result| {
        matches!(result, Err(RestoreError::Rivals(..)))
    })?;
    world.expect_alarm(1, CONFLICT, true)?;
    let restored = Backups::list(world).restore(world, RestorePoint::Newest, Some(&original))?;
    let restored = restored.map_err(|it| it.to_string());
    let latest = restored.and_then(|it| it.expect_latest(&world.sites[0]));
    let latest = latest.map_err(|it| format!("the restore of timeline {original} fails: {it}"));
    latest.or_violation("Lost backup", BACKUP)?;

    world.lose(&format!("/{original}/"));
    world.await_backup(1)?;
    world.expect_latest(1)
}

/// A copy of the data can take over the original's timeline. The original reclaims the backup, and
/// no restore returns the copy's writes unless the operator asks for them.
pub(super) fn copy_of_the_data(world: &mut World) -> Checked {
    start_copy(world)?;
    // The copy takes over only if the original announces no further entries until then.
    world.idle_up_to(10_000)?;
    world.write_for(&[0, 1], 25)?;
    world.await_backup(0)?;
    world.expect_latest(0)?;
    for revision in 1..world.sites[0].revision() {
        let Ok(restored) = world.restore(RestorePoint::Revision(revision))? else {
            continue;
        };
        let (history, view) = (&world.sites[0].history, restored.state.replay.view());
        let compared = history.compare_keys(&view, revision, revision);
        let compared = compared.map_err(|it| format!("a restore returns the copy's data: {it}"));
        compared.or_violation("Wrong restore", BACKUP)?;
    }
    Ok(())
}

/// Retention keeps the objects that a copy has added to the original's timeline.
pub(super) fn retention_after_a_takeover(world: &mut World) -> Checked {
    world.await_backup(0)?;
    start_copy(world)?;
    world.await_leader(1)?;
    world.write_for(&[1], 4)?;
    destroy(world, 1);
    let foreign = |world: &World| {
        let store = world.store.borrow();
        store
            .objects
            .values()
            .filter(|it| it.writer.site == 1)
            .count()
    };
    let before = foreign(world);
    world.write_for(&[0], 40)?;
    let is_kept = expect_equal("number of the copy's objects", &foreign(world), &before);
    is_kept.or_violation("Lost backup", WRITER)
}

/// Two leaders with the same term claim one timeline at the same time, and must not both get it.
pub(super) fn simultaneous_leaders(world: &mut World) -> Checked {
    world.await_backup(0)?;
    start_copy(world)?;
    let until_ms = world.now_ms + 8_000;
    for member in 0..MEMBERS {
        world.stall(0, member, until_ms);
        world.stall(1, member, until_ms);
    }
    world.change_leader()?;
    for _ in 0..5 {
        world.write_for(&[0, 1], 4)?;
        safety::check(world)?;
    }
    Ok(())
}

/// A successor reuses revisions. A restore falls back to the original for a revision that the
/// successor never had, but not for a state whose objects were lost.
pub(super) fn reused_revisions(world: &mut World) -> Checked {
    start_restored(world, u64::MAX)?;
    world.sites[1].is_alive = false;
    world.write_for(&[0], 8)?;
    world.await_backup(0)?;
    destroy(world, 0);
    world.sites[1].is_alive = true;
    world.await_backup(1)?;
    world.write_for(&[1], 3)?;
    world.await_backup(1)?;
    let points = [0, 1].map(|it| RestorePoint::Revision(world.sites[it].revision()));
    for (site, point) in points.into_iter().enumerate() {
        world.expect_restore(point, &format!("the state of c{}", site + 1), |result| {
            result.as_ref().is_ok_and(|it| it.site == site)
        })?;
    }
    let timeline = Backups::list(world)
        .timelines()
        .last()
        .map(|it| it.name().to_owned());
    let timeline = timeline.expect("two revisions were just restored");
    world.lose(&format!("{timeline}/log-"));
    world.expect_restore(points[1], "a gap", Result::is_err)?;
    world.lose(&format!("{timeline}/image-"));
    world.expect_restore(RestorePoint::Newest, "a missing snapshot", Result::is_err)
}

/// Copies all data directories, or one with `--force-new-cluster`, as site 1.
fn start_copy(world: &mut World) -> Checked {
    let only = (world.random.chance(500_000)).then(|| world.random.below(MEMBERS as u64) as usize);
    world.log("c2 starts on a copy of the data".to_owned());
    if !clones::copy(world, 0, only) {
        let evidence = "a running member has no committed entries on its disk".to_owned();
        return violation("Lost write", UNKNOWN, evidence);
    }
    Ok(())
}

/// Restores the latest state as site 1, which starts at the next tick.
fn start_restored(world: &mut World, retention_ms: u64) -> Checked {
    world.await_backup(0)?;
    world.expect_latest(0)?;
    world.log("c2 is restored from the backup".to_owned());
    clones::restore(world, Schedule::keeping(retention_ms)).map(drop)
}

fn destroy(world: &mut World, site: usize) {
    world.log(format!("c{} is destroyed", site + 1));
    world.sites[site].destroy();
}
