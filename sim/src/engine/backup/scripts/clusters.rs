//! Scripts in which a second cluster with the same ID, site 1, shares the backup target.

use quorate_backup::writer::Writer;
use quorate_backup::{Marker, RestoreError, RestorePoint};

use super::steps::MEMBERS;
use crate::engine::backup::restore::Listing;
use crate::engine::backup::site::{Schedule, wall_clock};
use crate::engine::backup::state::{Backups, TICK_MS};
use crate::engine::backup::{clones, safety};
use crate::engine::check::outcome::{Checked, OrViolation, violation};
use crate::engine::check::restored::expect_equal;
use crate::engine::check::symptoms::Symptom;

const CONFLICT: (&str, fn(&Writer) -> bool) = ("a conflict", Writer::has_conflict);
const UNRELATED: (&str, fn(&Writer) -> bool) = ("an unrelated history", Writer::is_unrelated);
/// Longer than the interval at which an idle leader rewrites its head.
const HEARTBEAT_MS: u64 = 6_000;
/// The interval at which a leader lists a small backup.
const AUDIT_MS: u64 = 10_000;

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
    backups.expect_latest_in(0, Some(&original))?;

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
        // The original's members overwrite the markers of their copies.
        let store = backups.store.borrow();
        let objects = store.objects.iter();
        let objects = objects.filter(|(path, _)| Marker::parse(path).is_none());
        objects.filter(|(_, it)| it.writer.site == 1).count()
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

/// A successor that starts from an older state reuses revisions, so the operator must choose. If
/// the original is gone, a restore does not hide the loss of the successor's objects.
pub(super) async fn reused_revisions(backups: &mut Backups) -> Checked {
    start_restored(backups, u64::MAX).await?;
    backups.sites[1].is_alive = false;
    backups.write_for(&[0], 8).await;
    backups.await_backup(0).await?;
    destroy(backups, 0);
    backups.sites[1].is_alive = true;
    backups.await_backup(1).await?;
    backups.write_for(&[1], 3).await;
    let timelines = expect_a_choice(backups).await?;
    backups.lose(&format!("/{}/", timelines[0]));
    backups.expect_latest(1)?;
    backups.lose(&format!("{}/log-", timelines[1]));
    let latest = RestorePoint::Revision(backups.sites[1].revision());
    backups.expect_restore(latest, "a gap", Result::is_err)?;
    backups.lose(&format!("{}/image-", timelines[1]));
    backups.expect_restore(RestorePoint::Newest, "a missing snapshot", Result::is_err)
}

/// Members that restart on empty disks neither replace nor expire the lost cluster's backup, even
/// if they pass its revision before they reach the store.
pub(super) async fn restart_on_empty_disks(backups: &mut Backups) -> Checked {
    backups.await_backup(0).await?;
    destroy(backups, 0);
    let outage_seconds = *backups.random.pick(&[0, 12]);
    backups.store.borrow_mut().outage_until_ms = u64::MAX;
    clones::bootstrap(backups);
    backups.run(TICK_MS).await;
    backups.await_leader(1).await?;
    backups.write_for(&[1], outage_seconds).await;
    backups.store.borrow_mut().outage_until_ms = 0;
    backups.write_for(&[1], 45).await;
    let timelines = expect_a_choice(backups).await?;
    backups.lose(&format!("/{}/", timelines[0]));
    backups.run(2 * AUDIT_MS).await;
    backups.expect_alarm(1, UNRELATED, false)?;
    backups.expect_latest(1)
}

/// Checks that a restore refuses to choose between the two sites, that each can be restored by the
/// name of its timeline, and that site 1 raises the alarm. Returns those names.
async fn expect_a_choice(backups: &mut Backups) -> Checked<Vec<String>> {
    backups.await_backup(1).await?;
    backups.run(2 * AUDIT_MS).await;
    backups.expect_alarm(1, UNRELATED, true)?;
    backups.expect_alarm(1, CONFLICT, false)?;
    let revisions = [0, 1].map(|it| RestorePoint::Revision(backups.sites[it].revision()));
    for point in revisions.into_iter().chain([RestorePoint::Newest]) {
        backups.expect_restore(point, "a choice of timelines", |result| {
            matches!(result, Err(RestoreError::Unrelated))
        })?;
    }
    backups.expect_timelines(2)?;
    let listing = Listing::of(backups);
    let names = listing.timelines().iter().map(|it| it.name().to_owned());
    let names: Vec<_> = names.collect();
    for (site, name) in names.iter().enumerate() {
        backups.expect_latest_in(site, Some(name))?;
    }
    Ok(names)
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
