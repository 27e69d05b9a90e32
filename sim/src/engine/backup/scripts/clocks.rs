//! Scripts for restores to a time, and for clock jumps.

use quorate_backup::writer::Notice;
use quorate_backup::{RestoreError, RestorePoint};

use super::steps::MEMBERS;
use crate::engine::backup::site::wall_clock;
use crate::engine::backup::state::Backups;
use crate::engine::check::outcome::Checked;

const HOUR_MS: i64 = 3_600_000;

/// Every time is restorable exactly, although the leader that uploads an entry is not the one that
/// acknowledged it, and although the cluster then goes idle.
pub(super) async fn times_across_an_outage(backups: &mut Backups) -> Checked {
    backups.store.borrow_mut().outage_until_ms = backups.now_ms + 20_000;
    let mut states = Vec::new();
    for second in 0..36 {
        if second % 7 == 0 {
            backups.change_leader().await?;
            backups.run(1_000).await;
        }
        match second < 24 {
            true => backups.write_for(&[0], 1).await,
            false => backups.run(1_000).await,
        }
        states.push((
            wall_clock(backups.now_ms - 500),
            backups.sites[0].revision(),
        ));
    }
    // An idle leader extends the backup's time range with its next heartbeat.
    backups.run(6_000).await;
    for (time, revision) in states {
        let expected = format!("revision {revision} without warnings");
        backups.expect_restore(RestorePoint::Moment(time), &expected, |result| {
            let restored = result.as_ref();
            restored.is_ok_and(|it| it.revision() == revision && it.state.warnings.is_empty())
        })?;
    }
    backups.expect_timelines(1)
}

/// A time is rejected while its writes are missing, and also once they are uploaded without their
/// timestamps.
pub(super) async fn undated_writes(backups: &mut Backups) -> Checked {
    backups.store.borrow_mut().outage_until_ms = backups.now_ms + 22_000;
    backups.write_for(&[0], 20).await;
    let time = RestorePoint::Moment(wall_clock(backups.now_ms));
    backups.expect_restore(time, "an incomplete backup", |result| {
        matches!(result, Err(RestoreError::Incomplete { .. }))
    })?;
    (0..MEMBERS).for_each(|member| backups.sites[0].crash(member, backups.now_ms + 2_000));
    backups.await_backup(0).await?;
    backups.expect_restore(time, "writes at unknown times", |result| {
        matches!(result, Err(RestoreError::UnknownTime { .. }))
    })
}

/// A time is rejected if the leader that uploads its writes was cut off when they were made.
pub(super) async fn late_follower(backups: &mut Backups) -> Checked {
    let follower = (backups.await_leader(0).await? + 1) % MEMBERS;
    backups.store.borrow_mut().outage_until_ms = u64::MAX;
    backups.sites[0].isolate(follower, backups.now_ms + 8_000);
    let time = RestorePoint::Moment(wall_clock(backups.now_ms + 4_000));
    backups.write_for(&[0], 9).await;
    backups.elect(follower).await?;
    backups.store.borrow_mut().outage_until_ms = 0;
    backups.await_backup(0).await?;
    backups.expect_restore(time, "writes at unknown times", |result| {
        matches!(result, Err(RestoreError::UnknownTime { .. }))
    })
}

/// A time that the leader's clock has passed twice is rejected.
pub(super) async fn backward_jump(backups: &mut Backups) -> Checked {
    backups.write_for(&[0], 25).await;
    let time = wall_clock(backups.now_ms - backups.random.between(5_000, 15_000));
    jump_clock(backups, -20_000).await?;
    backups.write_for(&[0], 25).await;
    backups.expect_restore(RestorePoint::Moment(time), "an ambiguous time", |result| {
        matches!(result, Err(RestoreError::ClockWentBack { .. }))
    })?;
    backups.expect_notice("the clock jump", |it| *it == Notice::ClockStep(-20_000))
}

/// A forward jump expires states at most one snapshot interval early.
pub(super) async fn forward_jump(backups: &mut Backups) -> Checked {
    backups.write_for(&[0], 20).await;
    let revision = backups.sites[0].revision();
    backups.write_for(&[0], 25).await;
    jump_clock(backups, HOUR_MS).await?;
    // The revision is then 50 s old, which is within 80 s of retention less one interval of 20 s.
    backups.write_for(&[0], 25).await;
    let point = RestorePoint::Revision(revision);
    backups.expect_restore(point, "that revision", Result::is_ok)
}

async fn jump_clock(backups: &mut Backups, skew_ms: i64) -> Checked {
    let leader = backups.await_leader(0).await?;
    backups.sites[0].members[leader].clock_skew_ms = skew_ms;
    backups.skew_max_ms = skew_ms.unsigned_abs();
    backups.log(format!("the leader's clock jumps by {skew_ms} ms"));
    Ok(())
}
