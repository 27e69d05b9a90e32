//! The properties that hold soon after the faults have healed:
//!
//! - The backup catches up, and a restore without options returns the cluster's latest state.
//! - The conflict alarm clears, unless another cluster's backup really makes a restore ambiguous.
//! - The same holds for the alarm of an unrelated history, and no follower reports a lag.
//! - Expired objects are deleted, and snapshots keep being taken.
//! - The loss of an object that the latest state needs is reported and repaired.

use quorate_backup::writer::Notice;
use quorate_backup::{RestoreError, RestorePoint, Summary};

use super::restore::Listing;
use super::safety;
use super::site::{Site, wall_clock};
use super::state::Backups;
use super::store::DELAY_MAX_MS;
use crate::engine::backup::writes::put;
use crate::engine::check::outcome::{Checked, violation};
use crate::engine::check::symptoms::Symptom;

const POLL_INTERVAL_MS: u64 = 2_500;
/// Longer than a writer takes to upload a write, so that the backup is complete at some polls.
const WRITE_INTERVAL_MS: u64 = 10_000;
/// The sum of the writer's timers: 30 s of snapshot backoff, 60 s until a conflict is forgotten,
/// 20 s before a new leader deletes anything, and two audits at 10 s each.
const WRITER_TIMERS_MS: u64 = 130_000;
/// Three audit intervals: one audit may be under way, and a concurrent snapshot voids another. The
/// rest is for uploading a new snapshot.
const LOSS_TIMEOUT_MS: u64 = 35_000;

/// The objects of the leader's timeline that the store loses.
#[derive(Clone, Copy)]
pub(super) enum Loss {
    Timeline,
    Snapshots,
    LastSegment,
    AnySegment,
}

pub(super) async fn check(backups: &mut Backups) -> Checked {
    // Requests that are in flight can still disturb the backup.
    backups.run(DELAY_MAX_MS).await;
    restart_writers_that_failed_to_remove(backups);
    await_recovery(backups).await?;
    backups.journal.pass("backup.live");
    backups.journal.pass("backup.retention");
    safety::check(backups)?;
    let losses = [
        Loss::Timeline,
        Loss::Snapshots,
        Loss::LastSegment,
        Loss::AnySegment,
    ];
    let loss = *backups.random.pick(&losses);
    check_loss_detection(backups, loss).await
}

/// A writer retries a failed deletion only after ten minutes, which would triple the cost of a run.
fn restart_writers_that_failed_to_remove(backups: &mut Backups) {
    let production = backups.production();
    let site = &mut backups.sites[production];
    for member in 0..site.members.len() {
        let process = site.members[member].process.as_ref();
        if process.is_some_and(|it| it.has_failed_to_remove) {
            site.crash(member, 0);
        }
    }
}

async fn await_recovery(backups: &mut Backups) -> Checked {
    let production = backups.production();
    let schedule = backups.sites[production].schedule;
    // A snapshot with a timestamp from a wrong clock expires only after a later one has.
    let expiry_ms = schedule.retention_ms + 2 * schedule.snapshot_interval_ms;
    let timeout_ms = WRITER_TIMERS_MS + expiry_ms;
    let mut waited_ms = 0;
    loop {
        if waited_ms % WRITE_INTERVAL_MS == 0 {
            backups.sites[production].propose(put("healed", waited_ms.to_string().into(), 0));
        }
        backups.run(POLL_INTERVAL_MS).await;
        waited_ms += POLL_INTERVAL_MS;
        match has_recovered(backups)? {
            Ok(()) => return Ok(()),
            // Report only from the last poll before a write, when the backup has had time for the
            // previous one.
            Err(mut violation) if waited_ms >= timeout_ms && waited_ms % WRITE_INTERVAL_MS == 0 => {
                let seconds = (DELAY_MAX_MS + waited_ms) / 1000;
                violation.detail += &format!(", {seconds} s after all faults healed");
                return Err(violation);
            }
            Err(_) => {}
        }
    }
}

/// The outer result fails on a safety violation, and the inner one if recovery is incomplete.
fn has_recovered(backups: &mut Backups) -> Checked<Checked> {
    let listing = Listing::of(backups);
    let newest = listing.restore(backups, RestorePoint::Newest, None)?;
    let site = &backups.sites[backups.production()];
    let leader = match site.healthy_leader(backups.now_ms) {
        Ok(leader) => leader,
        Err(violation) => return Ok(Err(violation)),
    };
    let own = own_timeline(backups, &listing).filter(|_| leader.driver.is_up_to_date());
    let Some(own) = own else {
        let evidence = "the leader's backup is still behind".to_owned();
        return Ok(violation("backup.live", evidence));
    };
    if let Some(problem) = find_false_alarm(site, backups.now_ms) {
        return Ok(violation("backup.alarms", problem));
    }
    // A restored or copied cluster that took over may have started from an older state.
    let is_unrelated = backups.sites.len() > 1 && matches!(newest, Err(RestoreError::Unrelated));
    match (is_unrelated, leader.driver.writer.is_unrelated()) {
        (true, true) => return Ok(check_retention(backups, own)),
        (false, true) if newest.is_ok() => {
            let evidence = "the leader reports an unrelated history, but a restore selects it";
            return Ok(violation("backup.alarms", evidence.to_owned()));
        }
        _ => {}
    }
    let is_ambiguous = matches!(newest, Err(RestoreError::Rivals(..)));
    let latest = newest.map_err(|it| it.to_string());
    let latest = latest.and_then(|it| it.expect_latest(site));
    Ok(match (latest, leader.driver.writer.has_conflict()) {
        (Ok(()), false) => check_retention(backups, own),
        (Err(_), true) if is_ambiguous && !backups.is_target_undisturbed() => {
            check_retention(backups, own)
        }
        (Ok(()), true) => {
            let evidence = "the leader reports a conflict, but a restore selects its backup";
            violation("backup.alarms", evidence.to_owned())
        }
        (Err(problem), _) => {
            let evidence = format!("a restore does not return the latest state ({problem})");
            violation(Symptom::LatestStateNotRestorable, evidence)
        }
    })
}

/// Describes a member that has a working leader and a working store, but reports a problem.
fn find_false_alarm(site: &Site, now_ms: u64) -> Option<String> {
    (0..site.members.len()).find_map(|member| {
        let process = site.members[member].process.as_ref()?;
        let writer = &process.driver.writer;
        let is_alarmed = writer.behind_since().is_some() || writer.is_unwritable();
        (process.is_confirmed(now_ms) && is_alarmed)
            .then(|| format!("{} reports a stale or unwritable target", site.host(member)))
    })
}

fn own_timeline<'a>(backups: &Backups, listing: &'a Listing) -> Option<&'a Summary> {
    let leader = backups.sites[backups.production()].leader_process()?;
    let path = leader.timeline.as_ref()?;
    let mut timelines = listing.timelines().iter();
    timelines.find(|it| it.timeline.path == *path)
}

/// Checks that the leader's timeline has a recent snapshot, and no expired objects.
fn check_retention(backups: &Backups, own: &Summary) -> Checked {
    let schedule = backups.sites[backups.production()].schedule;
    let (name, timeline) = (own.name(), &own.timeline);
    let age_ms = |time| wall_clock(backups.now_ms).since(time).as_millis() as u64;
    let youngest_ms = timeline.snapshots.iter().map(|it| age_ms(it.time)).min();
    if youngest_ms.is_none_or(|it| it > schedule.snapshot_interval_ms) {
        let evidence = format!("{name} has no snapshot from the last snapshot interval");
        return violation("backup.live", evidence);
    }
    // Retention keeps one snapshot per interval, and the one that the oldest state needs.
    let kept_max = schedule
        .retention_ms
        .div_ceil(schedule.snapshot_interval_ms) as usize
        + 2;
    let (oldest, store) = (&timeline.snapshots[0], backups.store.borrow());
    let is_expired = age_ms(oldest.time) > schedule.retention_ms + schedule.snapshot_interval_ms;
    let mut segments = timeline.segments.iter();
    let heads = store.paths(&format!("/heads/{name}."));
    let leak = if timeline.snapshots.len() > kept_max {
        format!("{name} has {} snapshots", timeline.snapshots.len())
    } else if let Some(segment) = segments.find(|it| is_expired && it.last() <= oldest.last()) {
        format!("{} precedes the oldest snapshot", segment.path)
    } else if heads.len() > 1 {
        format!("{name} still has the heads of earlier leaders")
    } else {
        return Ok(());
    };
    violation("backup.retention", leak)
}

/// Loses objects that the latest state may need, while the cluster is idle and healthy. Checks that
/// no restore hides the loss, and that the leader reports and repairs it.
pub(super) async fn check_loss_detection(backups: &mut Backups, loss: Loss) -> Checked {
    // The leader records the end of its log right after an upload.
    backups.run(1_000).await;
    let listing = Listing::of(backups);
    // A leader reports only the first gap of its timeline.
    let Some(own) = own_timeline(backups, &listing).filter(|it| it.missing().is_none()) else {
        return Ok(());
    };
    let (name, timeline) = (own.name(), &own.timeline);
    let newest = timeline.snapshots.last().map_or(0, |it| it.last());
    let needed = timeline.segments.iter().filter(|it| it.last() > newest);
    let needed: Vec<_> = needed.map(|it| it.path.clone()).collect();
    let lost = match (loss, needed.last()) {
        (Loss::Timeline, _) => backups.store.borrow().paths(name),
        (Loss::LastSegment, Some(last)) => vec![last.clone()],
        (Loss::AnySegment, Some(_)) => vec![backups.random.pick(&needed).clone()],
        _ => timeline
            .snapshots
            .iter()
            .map(|it| it.path.clone())
            .collect(),
    };
    for path in lost {
        backups.log(format!("the store loses {path}"));
        backups.store.borrow_mut().lose(&path);
    }
    let is_restorable = |backups: &mut Backups| {
        let restored = Listing::of(backups).restore(backups, RestorePoint::Newest, Some(name))?;
        let site = &backups.sites[backups.production()];
        match restored.map(|it| it.expect_latest(site)) {
            Ok(Err(problem)) => {
                let evidence = format!("a restore of {name} ignores a lost object: {problem}");
                violation("backup.restore", evidence)
            }
            result => Ok(result.is_ok()),
        }
    };
    if is_restorable(backups)? {
        return Ok(());
    }
    let production = backups.production();
    let notices_before = backups.sites[production].notices.len();
    let is_reported = |backups: &Backups| {
        let mut notices = backups.sites[production].notices[notices_before..].iter();
        notices.any(|it| matches!(it, Notice::Lost(_)))
    };
    for _ in 0..LOSS_TIMEOUT_MS / POLL_INTERVAL_MS {
        backups.run(POLL_INTERVAL_MS).await;
        if is_reported(backups) && is_restorable(backups)? {
            backups.journal.count("losses repaired");
            return Ok(());
        }
    }
    backups.sites[production].healthy_leader(backups.now_ms)?;
    let (property, omission) = match is_reported(backups) {
        true => ("backup.live", "repair"),
        false => ("backup.alarms", "report"),
    };
    let evidence = format!(
        "the store lost an object that the latest state of {name} needs, but the leader did not \
         {omission} that within {} s",
        LOSS_TIMEOUT_MS / 1000
    );
    violation(property, evidence)
}
