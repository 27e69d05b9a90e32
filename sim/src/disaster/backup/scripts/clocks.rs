//! Scripts for restores to a time, and for clock jumps.

use quorate_backup::writer::Notice;
use quorate_backup::{RestoreError, RestorePoint};

use crate::disaster::backup::site::{MEMBERS, wall_clock};
use crate::disaster::backup::world::World;
use crate::disaster::journal::Checked;

const HOUR_MS: i64 = 3_600_000;

/// Every time is restorable exactly, although the leader that uploads an entry is not the one that
/// acknowledged it, and although the cluster then goes idle.
pub(super) fn times_across_an_outage(world: &mut World) -> Checked {
    world.store.borrow_mut().outage_until_ms = world.now_ms + 20_000;
    let mut states = Vec::new();
    for second in 0..36 {
        if second % 7 == 0 {
            world.change_leader()?;
            world.run(1_000)?;
        }
        match second < 24 {
            true => world.write_for(&[0], 1)?,
            false => world.run(1_000)?,
        }
        states.push((wall_clock(world.now_ms - 500), world.sites[0].revision()));
    }
    // An idle leader extends the backup's time range with its next heartbeat.
    world.run(6_000)?;
    for (time, revision) in states {
        let expected = format!("revision {revision} without warnings");
        world.expect_restore(RestorePoint::Moment(time), &expected, |result| {
            let restored = result.as_ref();
            restored.is_ok_and(|it| it.revision() == revision && it.state.warnings.is_empty())
        })?;
    }
    world.expect_timelines(1)
}

/// A time is rejected while its writes are missing, and also once they are uploaded without their
/// timestamps.
pub(super) fn undated_writes(world: &mut World) -> Checked {
    world.store.borrow_mut().outage_until_ms = world.now_ms + 22_000;
    world.write_for(&[0], 20)?;
    let time = RestorePoint::Moment(wall_clock(world.now_ms));
    world.expect_restore(time, "an incomplete backup", |result| {
        matches!(result, Err(RestoreError::Incomplete { .. }))
    })?;
    (0..MEMBERS).for_each(|member| world.sites[0].crash(member, world.now_ms + 2_000));
    world.await_backup(0)?;
    world.expect_restore(time, "writes at unknown times", |result| {
        matches!(result, Err(RestoreError::UnknownTime { .. }))
    })
}

/// A time is rejected if the leader that uploads its writes was cut off when they were made.
pub(super) fn late_follower(world: &mut World) -> Checked {
    let follower = (world.await_leader(0)? + 1) % MEMBERS;
    world.store.borrow_mut().outage_until_ms = u64::MAX;
    world.sites[0].members[follower].partitioned_until_ms = world.now_ms + 8_000;
    let time = RestorePoint::Moment(wall_clock(world.now_ms + 4_000));
    world.write_for(&[0], 9)?;
    world.elect(follower)?;
    world.store.borrow_mut().outage_until_ms = 0;
    world.await_backup(0)?;
    world.expect_restore(time, "writes at unknown times", |result| {
        matches!(result, Err(RestoreError::UnknownTime { .. }))
    })
}

/// A time that the leader's clock has passed twice is rejected.
pub(super) fn backward_jump(world: &mut World) -> Checked {
    world.write_for(&[0], 25)?;
    let time = wall_clock(world.now_ms - world.random.between(5_000, 15_000));
    jump_clock(world, -20_000)?;
    world.write_for(&[0], 25)?;
    world.expect_restore(RestorePoint::Moment(time), "an ambiguous time", |result| {
        matches!(result, Err(RestoreError::ClockWentBack { .. }))
    })?;
    world.expect_notice("the clock jump", |it| *it == Notice::ClockStep(-20_000))
}

/// A forward jump expires states at most one snapshot interval early.
pub(super) fn forward_jump(world: &mut World) -> Checked {
    world.write_for(&[0], 20)?;
    let revision = world.sites[0].revision();
    world.write_for(&[0], 25)?;
    jump_clock(world, HOUR_MS)?;
    // The revision is then 50 s old, which is within 80 s of retention less one interval of 20 s.
    world.write_for(&[0], 25)?;
    let point = RestorePoint::Revision(revision);
    world.expect_restore(point, "that revision", Result::is_ok)
}

fn jump_clock(world: &mut World, skew_ms: i64) -> Checked {
    let leader = world.await_leader(0)?;
    world.sites[0].members[leader].clock_skew_ms = skew_ms;
    world.skew_max_ms = skew_ms.unsigned_abs();
    world.log(format!("the leader's clock jumps by {skew_ms} ms"));
    Ok(())
}
