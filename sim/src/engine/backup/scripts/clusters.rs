//! Scripts in which a second cluster with the same ID, site 1, shares the backup target.

use quorate_backup::writer::Writer;
use quorate_backup::{RestoreError, RestorePoint};

use super::steps::MEMBERS;
use crate::check::outcome::{Checked, OrViolation, violation};
use crate::check::restored::expect_equal;
use crate::check::symptoms::Symptom;
use crate::engine::backup::restore::Listing;
use crate::engine::backup::site::{Schedule, wall_clock};
use crate::engine::backup::state::Backups;
use crate::engine::backup::{clones, safety};

const CONFLICT: (&str, fn(&Writer) -> bool) = ("a conflict", Writer::has_conflict);
/// Longer than the interval at which an idle leader rewrites its head.
const HEARTBEAT_MS: u64 = 6_000;

/// A drill raises a conflict for a while, and never hides the backup of an idle cluster.
pub(super) async fn short_drill(backups: &mut Backups) -> Checked {
    start_restored(backups, 30_000).await?;
    backups.await_backup(1).await?;
    backups.write_for(&[1], 4).await;
    let drilled = RestorePoint::Revision(backups.sites[1].revision());
    destroy(backups, 1);
    backups.run(HEARTBEAT_MS).await;
    backups.expect_alarm(0, CONFLICT, true)?;
    for _ in 0..7 {
        backups.expect_latest(0)?;
        backups.expect_restore(drilled, "an error", Result::is_err)?;
        backups.run(10_000).await;
    }
    backups.expect_alarm(0, CONFLICT, false)
}

/// A cluster that starts after the original has stopped is its successor, even if its clock is
/// behind. The original's states stay restorable.
pub(super) async fn successor(backups: &mut Backups) -> Checked {
    let (old_time, old_revision) = (wall_clock(backups.now_ms), backups.sites[0].revision());
    backups.run(2_000).await;
    backups.write_for(&[0], 10).await;
    start_restored(backups, 1_000).await?;
    destroy(backups, 0);
    let is_clock_behind = backups.random.chance(500_000);
    if is_clock_behind {
        backups.skew_max_ms = 3_600_000;
        (backups.sites[1].members.iter_mut()).for_each(|it| it.clock_skew_ms = -3_600_000);
    }
    backups.await_backup(1).await?;
    backups.expect_latest(1)?;
    // A new leader starts to delete expired objects after 20 s, at its next audit.
    backups.write_for(&[1], 35).await;
    backups.await_backup(1).await?;
    backups.expect_latest(1)?;
    backups.expect_alarm(1, CONFLICT, false)?;
    let by_time = (!is_clock_behind).then_some(RestorePoint::Moment(old_time));
    for point in by_time
        .into_iter()
        .chain([RestorePoint::Revision(old_revision)])
    {
        backups.expect_restore(point, "the original's state", |result| {
            result
                .as_ref()
                .is_ok_and(|it| it.revision() == old_revision)
        })?;
    }
    Ok(())
}

/// The operator must choose between a clone and an original that it has outlived, even if the two
/// overlapped for only one heartbeat. Deleting the original's directory resolves the conflict.
pub(super) async fn clone_outlives_the_original(backups: &mut Backups) -> Checked {
    start_restored(backups, 1_000).await?;
    backups.await_backup(1).await?;
    let overlap = *backups.random.pick(&[8, 20]);
    backups.write_for(&[0, 1], overlap).await;
    backups.await_backup(0).await?;
    backups.expect_latest(0)?;
    let original = Listing::of(backups).timelines()[0].name().to_owned();
    destroy(backups, 0);
    backups.write_for(&[1], 35).await;
    backups.expect_restore(RestorePoint::Newest, "a choice of timelines", |result| {
        matches!(result, Err(RestoreError::Rivals(..)))
    })?;
    backups.expect_alarm(1, CONFLICT, true)?;
    let restored = Listing::of(backups).restore(backups, RestorePoint::Newest, Some(&original))?;
    let restored = restored.map_err(|it| it.to_string());
    let latest = restored.and_then(|it| it.expect_latest(&backups.sites[0]));
    let latest = latest.map_err(|it| format!("the restore of timeline {original} fails: {it}"));
    latest.or_violation("backup.kept")?;

    backups.lose(&format!("/{original}/"));
    backups.await_backup(1).await?;
    backups.expect_latest(1)
}

/// A copy of the data can take over the original's timeline. The original reclaims the backup, and
/// no restore returns the copy's writes unless the operator asks for them.
pub(super) async fn copy_of_the_data(backups: &mut Backups) -> Checked {
    start_copy(backups)?;
    // The copy takes over only if the original announces no further entries until then.
    backups.idle_up_to(10_000).await;
    backups.write_for(&[0, 1], 25).await;
    backups.await_backup(0).await?;
    backups.expect_latest(0)?;
    for revision in 1..backups.sites[0].revision() {
        let Ok(restored) = backups.restore(RestorePoint::Revision(revision))? else {
            continue;
        };
        let (history, view) = (&backups.sites[0].history, restored.state.replay.view());
        let compared = history.compare_keys(&view, revision, revision);
        let compared = compared.map_err(|it| format!("a restore returns the copy's data: {it}"));
        compared.or_violation("backup.restore")?;
    }
    Ok(())
}

/// Retention keeps the objects that a copy has added to the original's timeline.
pub(super) async fn retention_after_a_takeover(backups: &mut Backups) -> Checked {
    backups.await_backup(0).await?;
    start_copy(backups)?;
    backups.await_leader(1).await?;
    backups.write_for(&[1], 4).await;
    destroy(backups, 1);
    let foreign = |backups: &Backups| {
        let store = backups.store.borrow();
        store
            .objects
            .values()
            .filter(|it| it.writer.site == 1)
            .count()
    };
    let before = foreign(backups);
    backups.write_for(&[0], 40).await;
    let is_kept = expect_equal("number of the copy's objects", &foreign(backups), &before);
    is_kept.or_violation(Symptom::WrongObjectCount)
}

/// Two leaders with the same term claim one timeline at the same time, and must not both get it.
pub(super) async fn simultaneous_leaders(backups: &mut Backups) -> Checked {
    backups.await_backup(0).await?;
    start_copy(backups)?;
    let until_ms = backups.now_ms + 8_000;
    for site in [0, 1] {
        for member in 0..backups.sites[site].members.len() {
            backups.stall(site, member, until_ms);
        }
    }
    backups.change_leader().await?;
    for _ in 0..5 {
        backups.write_for(&[0, 1], 4).await;
        safety::check(backups)?;
    }
    Ok(())
}

/// A successor reuses revisions. A restore falls back to the original for a revision that the
/// successor never had, but not for a state whose objects were lost.
pub(super) async fn reused_revisions(backups: &mut Backups) -> Checked {
    start_restored(backups, u64::MAX).await?;
    backups.sites[1].is_alive = false;
    backups.write_for(&[0], 8).await;
    backups.await_backup(0).await?;
    destroy(backups, 0);
    backups.sites[1].is_alive = true;
    backups.await_backup(1).await?;
    backups.write_for(&[1], 3).await;
    backups.await_backup(1).await?;
    let points = [0, 1].map(|it| RestorePoint::Revision(backups.sites[it].revision()));
    for (site, point) in points.into_iter().enumerate() {
        backups.expect_restore(point, &format!("the state of c{}", site + 1), |result| {
            result.as_ref().is_ok_and(|it| it.site == site)
        })?;
    }
    let timeline = Listing::of(backups)
        .timelines()
        .last()
        .map(|it| it.name().to_owned());
    let timeline = timeline.expect("two revisions were just restored");
    backups.lose(&format!("{timeline}/log-"));
    backups.expect_restore(points[1], "a gap", Result::is_err)?;
    backups.lose(&format!("{timeline}/image-"));
    backups.expect_restore(RestorePoint::Newest, "a missing snapshot", Result::is_err)
}

/// Copies all data directories, or one with `--force-new-cluster`, as site 1.
fn start_copy(backups: &mut Backups) -> Checked {
    let only =
        (backups.random.chance(500_000)).then(|| backups.random.below(MEMBERS as u64) as usize);
    backups.log("c2 starts on a copy of the data".to_owned());
    if clones::copy(backups, 0, only).is_none() {
        let evidence = "a running member has no committed entries on its disk".to_owned();
        return violation("durable.platter", evidence);
    }
    Ok(())
}

/// Restores the latest state as site 1, which starts at the next tick.
async fn start_restored(backups: &mut Backups, retention_ms: u64) -> Checked {
    backups.await_backup(0).await?;
    backups.expect_latest(0)?;
    backups.log("c2 is restored from the backup".to_owned());
    clones::restore(backups, Schedule::keeping(retention_ms)).map(drop)
}

fn destroy(backups: &mut Backups, site: usize) {
    backups.log(format!("c{} is destroyed", site + 1));
    backups.sites[site].destroy();
}
