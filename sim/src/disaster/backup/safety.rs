//! The properties that hold at every instant, whatever faults are active:
//!
//! - A restore that succeeds equals the model (see `restore`).
//! - A state that was reported as backed up is restorable (see `promises`).
//! - The revisions and times that `backup list` offers are restorable.
//! - A restore of the latest state, or of a time, is neither too old nor too new.
//! - A writer reports a lost object only if one was lost.

use quorate_backup::writer::Notice;
use quorate_backup::{Moment, RestoreError, RestorePoint, Summary};

use super::promises;
use super::restore::{Backups, RestoreResult, Verified};
use super::site::{START_UNIX_MS, wall_clock};
use super::world::{TICK_MS, World};
use crate::disaster::component::{BACKUP, RESTORE};
use crate::disaster::journal::{Checked, violation};

/// The documented accuracy of `--time`, apart from clock skew.
const TIME_PRECISION_MS: u64 = 1_000;
/// The documented limit on the writes that a restore may omit with only a warning.
const WARNED_LAG_MAX_MS: u64 = 10_000;

pub(super) fn check(world: &mut World) -> Checked {
    let backups = Backups::list(world);
    promises::check(world, &backups)?;
    for summary in backups.timelines() {
        check_listing(world, &backups, summary)?;
    }
    let newest = backups.restore(world, RestorePoint::Newest, None)?;
    if world.sites.len() == 1 {
        check_newest(world, &newest)?;
        let age_max_ms = world.sites[0].schedule.retention_ms.saturating_add(10_000);
        let age_ms = world.random.below(age_max_ms.min(world.now_ms));
        for time_ms in [world.now_ms - age_ms, world.now_ms] {
            restore_time(world, &backups, time_ms, None).map(drop)?;
        }
    }
    check_no_false_loss(world)
}

/// Restores a revision and a time from the range that the listing shows for a timeline.
fn check_listing(world: &mut World, backups: &Backups, summary: &Summary) -> Checked {
    let (name, timeline) = (summary.name(), &summary.timeline);
    backups
        .restore(world, RestorePoint::Newest, Some(name))
        .map(drop)?;
    let (Some(earliest), Some(latest), None) =
        (summary.earliest(), summary.latest(), summary.missing())
    else {
        return Ok(());
    };
    // A snapshot can be uploaded before the segments that precede it. Until they arrive, only the
    // states up to the end of the log, and that snapshot itself, are on offer.
    let log_end = timeline.segments.iter().map(|it| it.revision).max();
    let log_end = log_end.unwrap_or(0).max(earliest.0);
    let between = world.random.between(earliest.0 as u64, log_end as u64) as i64;
    for revision in [earliest.0, between, latest.0] {
        let point = RestorePoint::Revision(revision);
        match backups.restore(world, point, Some(name))? {
            Ok(_) | Err(RestoreError::Damaged(_)) => world.journal.count("listed revisions"),
            Err(error) => return false_offer(name, point, &error),
        }
    }
    let until = summary.complete.map_or(latest.1, |it| it.min(latest.1));
    if !world.is_target_undisturbed() || until < earliest.1 {
        return Ok(());
    }
    let elapsed_ms = |time: Moment| (time.0 - START_UNIX_MS) as u64;
    let time_ms = (world.random).between(elapsed_ms(earliest.1), elapsed_ms(until));
    match restore_time(world, backups, time_ms, Some(name))? {
        Ok(_) => world.journal.count("listed times"),
        Err(RestoreError::UnknownTime { .. } | RestoreError::ClockWentBack { .. })
            if world.has_disturbed_members =>
        {
            world.journal.count("listed times: ambiguous");
        }
        Err(error) => return false_offer(name, RestorePoint::Moment(wall_clock(time_ms)), &error),
    }
    Ok(())
}

fn false_offer(timeline: &str, point: RestorePoint, error: &RestoreError) -> Checked {
    let evidence =
        format!("the listing of {timeline} offers {point:?}, but its restore fails: {error}");
    violation("Unrestorable backup", BACKUP, evidence)
}

/// Checks that a restore without options returns the last state that was reported as backed up.
fn check_newest(world: &World, newest: &RestoreResult) -> Checked {
    let site = &world.sites[0];
    let promised = site.promises.values().map(|it| it.last).max();
    let is_lossless = world.store.borrow().tampered.is_empty();
    let Some(promised) = promised.filter(|_| is_lossless) else {
        return Ok(());
    };
    let promised = site.history.revision(promised);
    let leader = site.leader_process();
    let is_up_to_date = leader.is_some_and(|it| it.driver.is_up_to_date());
    // A leader that cannot verify the newest timeline may resume an older one. Until it has caught
    // up there, it reports a lag and the restore names the other timeline in a warning.
    let has_alarm = |restored: &Verified| {
        let mut warnings = restored.state.warnings.iter();
        !is_up_to_date && warnings.any(|it| it.contains("--timeline"))
    };
    match newest {
        Ok(restored) if restored.revision() < promised && !has_alarm(restored) => {
            let evidence = format!(
                "the latest state in the backup has revision {}, but revision {promised} was \
                 reported as backed up",
                restored.revision()
            );
            violation("Stale restore", BACKUP, evidence)
        }
        Err(error) if world.skew_max_ms == 0 && is_up_to_date => {
            let evidence = format!(
                "the leader reports a complete backup, but a restore of the latest state fails: \
                 {error}"
            );
            violation("Unrestorable backup", BACKUP, evidence)
        }
        _ => Ok(()),
    }
}

/// Restores the only cluster to `time_ms`, and checks that a successful restore has the writes up
/// to that time and no others.
fn restore_time(
    world: &mut World,
    backups: &Backups,
    time_ms: u64,
    timeline: Option<&str>,
) -> Checked<RestoreResult> {
    let point = RestorePoint::Moment(wall_clock(time_ms));
    let result = backups.restore(world, point, timeline)?;
    let Ok(restored) = &result else {
        return Ok(result);
    };
    world.journal.count("restores to a time");
    let history = &world.sites[0].history;
    let revision_at = |time_ms| history.revision(history.index_at(time_ms));
    let has_warned = |text| restored.state.warnings.iter().any(|it| it.contains(text));
    let lag_ms = match (has_warned("may omit"), has_warned("only until")) {
        (true, _) => time_ms,
        (false, true) => WARNED_LAG_MAX_MS,
        (false, false) => 0,
    };
    let slack_ms = lag_ms + TIME_PRECISION_MS + TICK_MS + world.skew_max_ms;
    let lowest = revision_at(time_ms.saturating_sub(slack_ms));
    let highest = revision_at(time_ms + world.skew_max_ms);
    let revision = restored.revision();
    if (lowest..=highest).contains(&revision) {
        return Ok(result);
    }
    let evidence = format!(
        "the restore to {} ({time_ms} ms) returned revision {revision}, but the cluster was \
         between revisions {lowest} and {highest} at that time",
        wall_clock(time_ms)
    );
    // The audit has verified that no timestamp is too early.
    let component = if revision > highest { RESTORE } else { BACKUP };
    violation("Wrong restore time", component, evidence)
}

fn check_no_false_loss(world: &World) -> Checked {
    let is_missing = |it: &&Notice| matches!(it, Notice::Lost(why) if why.contains("missing"));
    match world.sites[0].notices.iter().find(is_missing) {
        Some(notice) if world.is_target_undisturbed() => {
            let evidence = format!("the store lost nothing, but a leader reported {notice:?}");
            violation("False alarm", BACKUP, evidence)
        }
        _ => Ok(()),
    }
}
