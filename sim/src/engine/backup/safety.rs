//! The properties that hold at every instant, whatever faults are active:
//!
//! - A restore that succeeds equals the model (see `restore`).
//! - A state that was reported as backed up is restorable (see `promises`).
//! - The revisions and times that `backup list` offers are restorable.
//! - A restore of the latest state, or of a time, is neither too old nor too new.
//! - A writer reports a lost object only if one was lost.

use quorate_backup::writer::Notice;
use quorate_backup::{Moment, NoRecipe, RestoreError, RestorePoint, Summary};

use super::promises;
use super::restore::{Listing, RestoreResult, Verified};
use super::site::{START_UNIX_MS, wall_clock};
use super::state::{Backups, TICK_MS};
use crate::engine::check::exemptions;
use crate::engine::check::outcome::{Checked, violation};

/// The documented accuracy of `--time`, apart from clock skew.
const TIME_PRECISION_MS: u64 = 1_000;
/// The documented limit on the writes that a restore may omit with only a warning.
const WARNED_LAG_MAX_MS: u64 = 10_000;

pub(super) fn check(backups: &mut Backups) -> Checked {
    let listing = Listing::of(backups);
    promises::check(backups, &listing)?;
    for summary in listing.timelines() {
        check_listing(backups, &listing, summary)?;
    }
    let newest = listing.restore(backups, RestorePoint::Newest, None)?;
    if backups.sites.len() == 1 {
        check_newest(backups, &newest)?;
        let age_max_ms = backups.sites[0]
            .schedule
            .retention_ms
            .saturating_add(10_000);
        let age_ms = backups.random.below(age_max_ms.min(backups.now_ms));
        for time_ms in [backups.now_ms - age_ms, backups.now_ms] {
            restore_time(backups, &listing, time_ms, None).map(drop)?;
        }
    }
    backups.journal.pass("backup.alarms");
    check_no_false_loss(backups)
}

/// Restores a revision and a time from the range that the listing shows for a timeline.
fn check_listing(backups: &mut Backups, listing: &Listing, summary: &Summary) -> Checked {
    let (name, timeline) = (summary.name(), &summary.timeline);
    drop(listing.restore(backups, RestorePoint::Newest, Some(name))?);
    let (Some(earliest), Some(latest), None) =
        (summary.earliest(), summary.latest(), summary.missing())
    else {
        return Ok(());
    };
    // A snapshot can be uploaded before the segments that precede it. Until they arrive, only the
    // states up to the end of the log, and that snapshot itself, are on offer.
    // As in the listing, the segment with the last entry counts. A shorter one that overlaps it can
    // have a higher bound on its revision.
    let last = timeline
        .segments
        .iter()
        .max_by_key(|it| (it.last(), it.time));
    let log_end = last.map_or(0, |it| it.revision).max(earliest.0);
    let between = backups.random.between(earliest.0 as u64, log_end as u64) as i64;
    for revision in [earliest.0, between, latest.0] {
        let point = RestorePoint::Revision(revision);
        match listing.restore(backups, point, Some(name))? {
            Ok(_) | Err(RestoreError::Damaged(_) | RestoreError::Diverged { .. }) => {
                backups.journal.pass("backup.offered")
            }
            Err(RestoreError::NoRecipe(NoRecipe::TooNew { .. }))
                if revision <= log_end && ends_at_purge(backups, summary) =>
            {
                backups.journal.count(exemptions::TRUNCATED_TIMELINE);
            }
            Err(error) => return false_offer(name, point, &error),
        }
    }
    let until = summary.complete.map_or(latest.1, |it| it.min(latest.1));
    if !backups.is_target_undisturbed() || until < earliest.1 {
        return Ok(());
    }
    let elapsed_ms = |time: Moment| (time.0 - START_UNIX_MS) as u64;
    let time_ms = (backups.random).between(elapsed_ms(earliest.1), elapsed_ms(until));
    match restore_time(backups, listing, time_ms, Some(name))? {
        Ok(_) => backups.journal.pass("backup.offered"),
        Err(RestoreError::UnknownTime { .. } | RestoreError::ClockWentBack { .. })
            if backups.has_disturbed_members =>
        {
            backups.journal.count(exemptions::AMBIGUOUS_TIME);
        }
        Err(error) => return false_offer(name, RestorePoint::Moment(wall_clock(time_ms)), &error),
    }
    Ok(())
}

/// Returns whether the entry after the timeline's log was purged before a leader could copy it.
/// Leaders only sample their revision, so the name of the last segment then has an upper bound.
fn ends_at_purge(backups: &Backups, summary: &Summary) -> bool {
    let end = summary.timeline.segments.iter().map(|it| it.last()).max();
    let purged = format!("entry {} was purged", end.unwrap_or(0) + 1);
    let mut notices = backups.sites.iter().flat_map(|it| &it.notices);
    notices.any(|it| matches!(it, Notice::Lost(why) if why.starts_with(&purged)))
}

fn false_offer(timeline: &str, point: RestorePoint, error: &RestoreError) -> Checked {
    let evidence =
        format!("the listing of {timeline} offers {point:?}, but its restore fails: {error}");
    violation("backup.offered", evidence)
}

/// Checks that a restore without options returns the last state that was reported as backed up.
fn check_newest(backups: &Backups, newest: &RestoreResult) -> Checked {
    let site = &backups.sites[0];
    let promised = site.promises.values().map(|it| it.last).max();
    let is_lossless = backups.store.borrow().tampered.is_empty();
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
            violation("backup.restore", evidence)
        }
        Err(error) if backups.skew_max_ms == 0 && is_up_to_date => {
            let evidence = format!(
                "the leader reports a complete backup, but a restore of the latest state fails: \
                 {error}"
            );
            violation("backup.offered", evidence)
        }
        _ => Ok(()),
    }
}

/// Restores the only cluster to `time_ms`, and checks that a successful restore has the writes up
/// to that time and no others.
fn restore_time(
    backups: &mut Backups,
    listing: &Listing,
    time_ms: u64,
    timeline: Option<&str>,
) -> Checked<RestoreResult> {
    let point = RestorePoint::Moment(wall_clock(time_ms));
    let result = listing.restore(backups, point, timeline)?;
    let Ok(restored) = &result else {
        return Ok(result);
    };
    backups.journal.count("restores to a time");
    let history = &backups.sites[0].history;
    let revision_at = |time_ms| history.revision(history.index_at(time_ms));
    let has_warned = |text| restored.state.warnings.iter().any(|it| it.contains(text));
    let lag_ms = match (has_warned("may omit"), has_warned("only until")) {
        (true, _) => time_ms,
        (false, true) => WARNED_LAG_MAX_MS,
        (false, false) => 0,
    };
    let slack_ms = lag_ms + TIME_PRECISION_MS + TICK_MS + backups.skew_max_ms;
    let lowest = revision_at(time_ms.saturating_sub(slack_ms));
    let highest = revision_at(time_ms + backups.skew_max_ms);
    let revision = restored.revision();
    if (lowest..=highest).contains(&revision) {
        return Ok(result);
    }
    let evidence = format!(
        "the restore to {} ({time_ms} ms) returned revision {revision}, but the cluster was \
         between revisions {lowest} and {highest} at that time",
        wall_clock(time_ms)
    );
    violation("backup.restore", evidence)
}

fn check_no_false_loss(backups: &Backups) -> Checked {
    let is_missing = |it: &&Notice| matches!(it, Notice::Lost(why) if why.contains("missing"));
    match backups.sites[0].notices.iter().find(is_missing) {
        Some(notice) if backups.is_target_undisturbed() => {
            let evidence = format!("the store lost nothing, but a leader reported {notice:?}");
            violation("backup.alarms", evidence)
        }
        _ => Ok(()),
    }
}
