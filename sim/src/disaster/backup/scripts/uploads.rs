//! Scripts in which one cluster's uploads meet leader changes and a faulty store.

use bytes::Bytes;
use quorate_backup::writer::{Notice, Writer};
use quorate_backup::{RestoreError, RestorePoint};

use super::steps::ELECTION_TIMEOUT_MS;
use crate::disaster::backup::liveness::{self, Loss};
use crate::disaster::backup::world::World;
use crate::disaster::component::{RETENTION, WRITER};
use crate::disaster::journal::{Checked, violation};
use crate::disaster::workload::put;

const BEHIND: (&str, fn(&Writer) -> bool) = ("a backup lag", |it| it.behind_since().is_some());

/// A leader that is deposed at any step of its first uploads does not hide its successor's backup.
pub(super) fn deposed_leader(world: &mut World) -> Checked {
    let leader = world.change_leader()?;
    let steps_ms = *world.random.pick(&[100, 1_000]);
    world.idle_up_to(steps_ms)?;
    // The leader is paused until its requests, which are delayed, return its successor's heads.
    let (site, now_ms) = (&mut world.sites[0], world.now_ms);
    site.members[leader].paused_until_ms = now_ms + 15_000;
    site.members[leader].partitioned_until_ms = now_ms + 20_000;
    world.log(format!("c1/m{} is paused and cut off", leader + 1));
    world.stall(0, leader, now_ms + 14_000);
    world.write_for(&[0], 25)?;
    world.await_backup(0)?;
    world.expect_latest(0)?;
    world.expect_timelines(1)
}

/// A leader that inherits a timeline without a snapshot uploads one before it reports a complete
/// backup, even if it cannot list the store.
pub(super) fn crash_before_the_first_snapshot(world: &mut World) -> Checked {
    world.sites[0].destroy();
    world.add_site(world.sites[0].schedule);
    let has_started = |it: &World| {
        it.sites[1]
            .leader_process()
            .is_some_and(|it| it.timeline.is_some())
    };
    world.run_until(ELECTION_TIMEOUT_MS, has_started)?;
    world.store.borrow_mut().listings_stalled_until_ms = world.now_ms + 20_000;
    let leader = world.await_leader(1)?;
    world.log(format!(
        "c2/m{} starts a timeline and loses power",
        leader + 1
    ));
    world.sites[1].crash(leader, u64::MAX);
    world.await_backup(1)?;
    world.expect_latest(1)
}

/// A leader that is elected again ignores the results of the requests from its earlier term.
pub(super) fn reelected_leader(world: &mut World) -> Checked {
    let leader = world.await_leader(0)?;
    world.stall(0, leader, world.now_ms + 12_000);
    world.write_for(&[0], 4)?;
    world.change_leader()?;
    world.write_for(&[0], 4)?;
    world.elect(leader)?;
    world.write_for(&[0], 6)?;
    world.await_backup(0)?;
    world.expect_timelines(1)?;
    world.expect_latest(0)
}

/// A new leader uploads without a listing, and an idle one reports a target that hangs.
pub(super) fn hanging_requests(world: &mut World) -> Checked {
    world.await_backup(0)?;
    world.store.borrow_mut().listings_stalled_until_ms = u64::MAX;
    let leader = world.change_leader()?;
    world.write_for(&[0], 3)?;
    world.await_backup(0)?;
    world.expect_latest(0)?;
    world.run(15_000)?;
    world.expect_alarm(0, BEHIND, false)?;
    world.stall(0, leader, u64::MAX);
    world.run(15_000)?;
    world.expect_alarm(0, BEHIND, true)
}

/// An idle leader reports and repairs the loss of any object that the latest state needs.
pub(super) fn lost_objects(world: &mut World) -> Checked {
    // A lost segment leaves a permanent gap, so it comes last.
    for losses in [
        [Loss::Timeline, Loss::Snapshots],
        [Loss::LastSegment, Loss::AnySegment],
    ] {
        for _ in 0..3 {
            // Some segments hold a single entry.
            let seconds = world.random.between(1, 2);
            world.write_for(&[0], seconds)?;
            world.await_backup(0)?;
        }
        let loss = *world.random.pick(&losses);
        liveness::check_loss_detection(world, loss)?;
    }
    Ok(())
}

/// A restore rejects a damaged snapshot or segment, and a leader reports a damaged head.
pub(super) fn damaged_objects(world: &mut World) -> Checked {
    world.await_backup(0)?;
    let kind = *world.random.pick(&["/image-", "/log-"]);
    let [objects, heads] = [kind, "/heads/"].map(|it| world.store.borrow().paths(it));
    objects
        .iter()
        .for_each(|it| world.store.borrow_mut().damage(it));
    world.expect_restore(RestorePoint::Newest, "a damaged object", |result| {
        matches!(result, Err(RestoreError::Damaged(_)))
    })?;
    // The leader that wrote a head would rewrite it.
    world.change_leader()?;
    world.run(1_000)?;
    heads
        .iter()
        .for_each(|it| world.store.borrow_mut().damage(it));
    world.run(25_000)?;
    let is_report = |it: &Notice| matches!(it, Notice::Failed(why) if why.contains("/heads/"));
    world.expect_notice("the damaged head", is_report)
}

/// A leader whose WAL lacks an entry reports the loss and starts a new timeline. Retention later
/// deletes the old timeline with its heads.
pub(super) fn gap_in_the_wal(world: &mut World) -> Checked {
    world.await_backup(0)?;
    let leader = world.await_leader(0)?;
    world.sites[0].truncate_wal(leader);
    world.write_for(&[0], 8)?;
    world.expect_notice("the gap", |it| matches!(it, Notice::Lost(_)))?;
    world.expect_timelines(2)?;
    world.change_leader()?;
    // The retention period, and one audit each to delete the objects and then the heads.
    world.write_for(&[0], 60)?;
    let (heads, snapshots) = ["/heads/", "/image-"]
        .map(|it| world.store.borrow().paths(it))
        .into();
    if heads.len() > 1 || snapshots.len() > 4 {
        let evidence = format!("the backup still has {heads:?} and {snapshots:?}");
        return violation("Storage leak", RETENTION, evidence);
    }
    world.expect_timelines(1)
}

/// A leader that cannot verify the newest timeline does not go back to an earlier one.
pub(super) fn superseded_timeline(world: &mut World) -> Checked {
    let leader = world.await_leader(0)?;
    // A timeline can be verified only if its last entry was readable. The first gap leaves such a
    // timeline, and the second one does not.
    for writes in [2, 1] {
        world.await_backup(0)?;
        world.sites[0].truncate_wal(leader);
        (0..writes).for_each(|_| world.sites[0].propose(put("key", "gap".into(), 0)));
        world.run(16_000)?;
    }
    world.change_leader()?;
    world.write_for(&[0], 3)?;
    world.await_backup(0)?;
    world.expect_latest(0)
}

/// A leader continues a timeline of version 0.1.0, which has no heads, even if that timeline ends
/// with the empty entries of several elections.
pub(super) fn timeline_without_heads(world: &mut World) -> Checked {
    for _ in 0..2 {
        world.change_leader()?;
        world.await_backup(0)?;
    }
    // The outage keeps the old leader from rewriting its head.
    world.store.borrow_mut().outage_until_ms = u64::MAX;
    world.change_leader()?;
    world.run(1_000)?;
    world.lose("/heads/");
    world.store.borrow_mut().outage_until_ms = 0;
    world.write_for(&[0], 5)?;
    world.await_backup(0)?;
    world.expect_timelines(1)?;
    world.expect_latest(0)
}

/// A leader that shuts down uploads its last writes first.
pub(super) fn final_upload(world: &mut World) -> Checked {
    world.write_for(&[0], 2)?;
    let leader = world.await_leader(0)?;
    world.sites[0].shut_down(leader, u64::MAX);
    if !world.run_until(2_000, |it| it.sites[0].members[leader].process.is_none())? {
        let evidence = "the final upload to a healthy store takes more than 2 s".to_owned();
        return violation("Stalled backup", WRITER, evidence);
    }
    world.expect_latest(0)
}

/// A backlog that exceeds the size limit of a segment is uploaded without a gap.
pub(super) fn large_backlog(world: &mut World) -> Checked {
    world.await_backup(0)?;
    world.store.borrow_mut().outage_until_ms = world.now_ms + 4_000;
    // The puts fail, because the lease does not exist. They enlarge only the log, which is cheap.
    let value = Bytes::from(vec![0; 1_400_000]);
    for _ in 0..6 {
        world.sites[0].propose(put("large", value.clone(), i64::MAX));
        world.run(100)?;
    }
    world.write_for(&[0], 5)?;
    world.await_backup(0)?;
    world.expect_latest(0)
}
