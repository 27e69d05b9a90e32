//! The properties that hold soon after the faults have healed:
//!
//! - The backup catches up, and a restore without options returns the cluster's latest state.
//! - The conflict alarm clears, unless another cluster's backup really makes a restore ambiguous.
//! - Expired objects are deleted, and snapshots keep being taken.
//! - The loss of an object that the latest state needs is reported and repaired.

use quorate_backup::writer::Notice;
use quorate_backup::{RestoreError, RestorePoint, Summary};

use super::restore::Backups;
use super::safety;
use super::site::{MEMBERS, wall_clock};
use super::store::DELAY_MAX_MS;
use super::world::World;
use crate::disaster::component::{BACKUP, RETENTION, WRITER};
use crate::disaster::journal::{Checked, violation};
use crate::disaster::workload::put;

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

pub(super) fn check(world: &mut World) -> Checked {
    // Requests that are in flight can still disturb the backup.
    world.run(DELAY_MAX_MS)?;
    restart_writers_that_failed_to_remove(world);
    await_recovery(world)?;
    safety::check(world)?;
    let losses = [
        Loss::Timeline,
        Loss::Snapshots,
        Loss::LastSegment,
        Loss::AnySegment,
    ];
    let loss = *world.random.pick(&losses);
    check_loss_detection(world, loss)
}

/// A writer retries a failed deletion only after ten minutes, which would triple the cost of a run.
fn restart_writers_that_failed_to_remove(world: &mut World) {
    let production = world.production();
    let site = &mut world.sites[production];
    for member in 0..MEMBERS {
        let process = site.members[member].process.as_ref();
        if process.is_some_and(|it| it.has_failed_to_remove) {
            site.crash(member, 0);
            world.has_disturbed_members = true;
        }
    }
}

fn await_recovery(world: &mut World) -> Checked {
    let production = world.production();
    let schedule = world.sites[production].schedule;
    // A snapshot with a timestamp from a wrong clock expires only after a later one has.
    let expiry_ms = schedule.retention_ms + 2 * schedule.snapshot_interval_ms;
    let timeout_ms = WRITER_TIMERS_MS + expiry_ms;
    let mut waited_ms = 0;
    loop {
        if waited_ms % WRITE_INTERVAL_MS == 0 {
            world.sites[production].propose(put("healed", waited_ms.to_string().into(), 0));
        }
        world.run(POLL_INTERVAL_MS)?;
        waited_ms += POLL_INTERVAL_MS;
        match has_recovered(world)? {
            Ok(()) => return Ok(()),
            // Report only from the last poll before a write, when the backup has had time for the
            // previous one.
            Err(mut finding) if waited_ms >= timeout_ms && waited_ms % WRITE_INTERVAL_MS == 0 => {
                let seconds = (DELAY_MAX_MS + waited_ms) / 1000;
                finding.evidence += &format!(", {seconds} s after all faults healed");
                return Err(finding);
            }
            Err(_) => {}
        }
    }
}

/// The outer result fails on a safety violation, and the inner one if recovery is incomplete.
fn has_recovered(world: &mut World) -> Checked<Checked> {
    let backups = Backups::list(world);
    let newest = backups.restore(world, RestorePoint::Newest, None)?;
    let site = &world.sites[world.production()];
    let leader = match site.healthy_leader(world.now_ms) {
        Ok(leader) => leader,
        Err(finding) => return Ok(Err(finding)),
    };
    let own = own_timeline(world, &backups).filter(|_| leader.driver.is_up_to_date());
    let Some(own) = own else {
        let evidence = "the leader's backup is still behind".to_owned();
        return Ok(violation("Stalled backup", WRITER, evidence));
    };
    let is_ambiguous = matches!(newest, Err(RestoreError::Rivals(..)));
    let latest = newest.map_err(|it| it.to_string());
    let latest = latest.and_then(|it| it.expect_latest(site));
    Ok(match (latest, leader.driver.writer.has_conflict()) {
        (Ok(()), false) => check_retention(world, own),
        (Err(_), true) if is_ambiguous && !world.is_target_undisturbed() => {
            check_retention(world, own)
        }
        (Ok(()), true) => {
            let evidence = "the leader reports a conflict, but a restore selects its backup";
            violation("Stuck alarm", WRITER, evidence.to_owned())
        }
        (Err(problem), _) => {
            let evidence = format!("a restore does not return the latest state ({problem})");
            violation("Unrestorable backup", BACKUP, evidence)
        }
    })
}

fn own_timeline<'a>(world: &World, backups: &'a Backups) -> Option<&'a Summary> {
    let leader = world.sites[world.production()].leader_process()?;
    let path = leader.timeline.as_ref()?;
    let mut timelines = backups.timelines().iter();
    timelines.find(|it| it.timeline.path == *path)
}

/// Checks that the leader's timeline has a recent snapshot, and no expired objects.
fn check_retention(world: &World, own: &Summary) -> Checked {
    let schedule = world.sites[world.production()].schedule;
    let (name, timeline) = (own.name(), &own.timeline);
    let age_ms = |time| wall_clock(world.now_ms).since(time).as_millis() as u64;
    let youngest_ms = timeline.images.iter().map(|it| age_ms(it.time)).min();
    if youngest_ms.is_none_or(|it| it > schedule.snapshot_interval_ms) {
        let evidence = format!("{name} has no snapshot from the last snapshot interval");
        return violation("Stalled backup", WRITER, evidence);
    }
    // Retention keeps one snapshot per interval, and the one that the oldest state needs.
    let kept_max = schedule
        .retention_ms
        .div_ceil(schedule.snapshot_interval_ms) as usize
        + 2;
    let (oldest, store) = (&timeline.images[0], world.store.borrow());
    let is_expired = age_ms(oldest.time) > schedule.retention_ms + schedule.snapshot_interval_ms;
    let mut segments = timeline.segments.iter();
    let heads = store.paths(&format!("/heads/{name}."));
    let leak = if timeline.images.len() > kept_max {
        format!("{name} has {} snapshots", timeline.images.len())
    } else if let Some(segment) = segments.find(|it| is_expired && it.last() <= oldest.last()) {
        format!("{} precedes the oldest snapshot", segment.path)
    } else if heads.len() > 1 {
        format!("{name} still has the heads of earlier leaders")
    } else {
        return Ok(());
    };
    violation("Storage leak", RETENTION, leak)
}

/// Loses objects that the latest state may need, while the cluster is idle and healthy. Checks that
/// no restore hides the loss, and that the leader reports and repairs it.
pub(super) fn check_loss_detection(world: &mut World, loss: Loss) -> Checked {
    // The leader records the end of its log right after an upload.
    world.run(1_000)?;
    let backups = Backups::list(world);
    // A leader reports only the first gap of its timeline.
    let Some(own) = own_timeline(world, &backups).filter(|it| it.missing().is_none()) else {
        return Ok(());
    };
    let (name, timeline) = (own.name(), &own.timeline);
    let newest = timeline.images.last().map_or(0, |it| it.last());
    let needed = timeline.segments.iter().filter(|it| it.last() > newest);
    let needed: Vec<_> = needed.map(|it| it.path.clone()).collect();
    let lost = match (loss, needed.last()) {
        (Loss::Timeline, _) => world.store.borrow().paths(name),
        (Loss::LastSegment, Some(last)) => vec![last.clone()],
        (Loss::AnySegment, Some(_)) => vec![world.random.pick(&needed).clone()],
        _ => timeline.images.iter().map(|it| it.path.clone()).collect(),
    };
    for path in lost {
        world.log(format!("the store loses {path}"));
        world.store.borrow_mut().lose(&path);
    }
    let is_restorable = |world: &mut World| {
        let restored = Backups::list(world).restore(world, RestorePoint::Newest, Some(name))?;
        let site = &world.sites[world.production()];
        match restored.map(|it| it.expect_latest(site)) {
            Ok(Err(problem)) => {
                let evidence = format!("a restore of {name} ignores a lost object: {problem}");
                violation("Silent data loss", BACKUP, evidence)
            }
            result => Ok(result.is_ok()),
        }
    };
    if is_restorable(world)? {
        return Ok(());
    }
    let production = world.production();
    let notices_before = world.sites[production].notices.len();
    let is_reported = |world: &World| {
        let mut notices = world.sites[production].notices[notices_before..].iter();
        notices.any(|it| matches!(it, Notice::Lost(_)))
    };
    for _ in 0..LOSS_TIMEOUT_MS / POLL_INTERVAL_MS {
        world.run(POLL_INTERVAL_MS)?;
        if is_reported(world) && is_restorable(world)? {
            world.journal.count("losses repaired");
            return Ok(());
        }
    }
    world.sites[production].healthy_leader(world.now_ms)?;
    let (anomaly, omission) = match is_reported(world) {
        true => ("Stalled backup", "repair"),
        false => ("Silent data loss", "report"),
    };
    let evidence = format!(
        "the store lost an object that the latest state of {name} needs, but the leader did not \
         {omission} that within {} s",
        LOSS_TIMEOUT_MS / 1000
    );
    violation(anomaly, WRITER, evidence)
}
