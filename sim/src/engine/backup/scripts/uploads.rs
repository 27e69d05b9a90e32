//! Scripts in which one cluster's uploads meet leader changes and a faulty store.

use bytes::Bytes;
use quorate_backup::writer::{Notice, Writer};
use quorate_backup::{RestoreError, RestorePoint};

use super::steps::ELECTION_TIMEOUT_MS;
use crate::engine::backup::clones;
use crate::engine::backup::liveness::{self, Loss};
use crate::engine::backup::state::Backups;
use crate::engine::backup::writes::put;
use crate::engine::check::outcome::{Checked, violation};
use crate::engine::check::symptoms::Symptom;

const BEHIND: (&str, fn(&Writer) -> bool) = ("a backup lag", |it| it.behind_since().is_some());

/// A leader that is deposed at any step of its first uploads does not hide its successor's backup.
pub(super) async fn deposed_leader(backups: &mut Backups) -> Checked {
    let leader = backups.change_leader().await?;
    let steps_ms = *backups.random.pick(&[100, 1_000]);
    backups.idle_up_to(steps_ms).await;
    // The leader is paused until its requests, which are delayed, return its successor's heads.
    let (site, now_ms) = (&mut backups.sites[0], backups.now_ms);
    site.pause(leader, now_ms + 15_000);
    site.isolate(leader, now_ms + 20_000);
    backups.log(format!("c1/m{} is paused and cut off", leader + 1));
    backups.stall(0, leader, now_ms + 14_000);
    backups.write_for(&[0], 25).await;
    backups.await_backup(0).await?;
    backups.expect_latest(0)?;
    backups.expect_timelines(1)
}

/// A leader that inherits a timeline without a snapshot uploads one before it reports a complete
/// backup, even if it cannot list the store.
pub(super) async fn crash_before_the_first_snapshot(backups: &mut Backups) -> Checked {
    backups.sites[0].destroy();
    clones::bootstrap(backups);
    let has_started = |it: &Backups| {
        it.sites[1]
            .leader_process()
            .is_some_and(|it| it.timeline.is_some())
    };
    backups.run_until(ELECTION_TIMEOUT_MS, has_started).await;
    backups.store.borrow_mut().listings_stalled_until_ms = backups.now_ms + 20_000;
    let leader = backups.await_leader(1).await?;
    backups.log(format!(
        "c2/m{} starts a timeline and loses power",
        leader + 1
    ));
    backups.sites[1].crash(leader, u64::MAX);
    backups.await_backup(1).await?;
    // The new cluster started empty, so a restore does not choose it by itself.
    let leader = backups.sites[1].healthy_leader(backups.now_ms)?;
    let timeline = leader.timeline.clone();
    backups.expect_latest_in(1, timeline.as_deref())
}

/// A leader that is elected again ignores the results of the requests from its earlier term.
pub(super) async fn reelected_leader(backups: &mut Backups) -> Checked {
    let leader = backups.await_leader(0).await?;
    backups.stall(0, leader, backups.now_ms + 12_000);
    backups.write_for(&[0], 4).await;
    backups.change_leader().await?;
    backups.write_for(&[0], 4).await;
    backups.elect(leader).await?;
    backups.write_for(&[0], 6).await;
    backups.await_backup(0).await?;
    backups.expect_timelines(1)?;
    backups.expect_latest(0)
}

/// A new leader uploads without a listing, and an idle one reports a target that hangs.
pub(super) async fn hanging_requests(backups: &mut Backups) -> Checked {
    backups.await_backup(0).await?;
    backups.store.borrow_mut().listings_stalled_until_ms = u64::MAX;
    let leader = backups.change_leader().await?;
    backups.write_for(&[0], 3).await;
    backups.await_backup(0).await?;
    backups.expect_latest(0)?;
    backups.run(15_000).await;
    backups.expect_alarm(0, BEHIND, false)?;
    backups.stall(0, leader, u64::MAX);
    backups.run(15_000).await;
    backups.expect_alarm(0, BEHIND, true)
}

/// An idle leader reports and repairs the loss of any object that the latest state needs.
pub(super) async fn lost_objects(backups: &mut Backups) -> Checked {
    // A lost segment leaves a permanent gap, so it comes last.
    for losses in [
        [Loss::Timeline, Loss::Snapshots],
        [Loss::LastSegment, Loss::AnySegment],
    ] {
        for _ in 0..3 {
            // Some segments hold a single entry.
            let seconds = backups.random.between(1, 2);
            backups.write_for(&[0], seconds).await;
            backups.await_backup(0).await?;
        }
        let loss = *backups.random.pick(&losses);
        liveness::check_loss_detection(backups, loss).await?;
    }
    Ok(())
}

/// A restore rejects a damaged snapshot or segment, and a leader reports a damaged head.
pub(super) async fn damaged_objects(backups: &mut Backups) -> Checked {
    backups.await_backup(0).await?;
    let kind = *backups.random.pick(&["/image-", "/log-"]);
    let [objects, heads] = [kind, "/heads/"].map(|it| backups.store.borrow().paths(it));
    objects
        .iter()
        .for_each(|it| backups.store.borrow_mut().damage(it));
    backups.expect_restore(RestorePoint::Newest, "a damaged object", |result| {
        matches!(result, Err(RestoreError::Damaged(_)))
    })?;
    // The leader that wrote a head would rewrite it.
    backups.change_leader().await?;
    backups.run(1_000).await;
    heads
        .iter()
        .for_each(|it| backups.store.borrow_mut().damage(it));
    backups.run(25_000).await;
    let is_report = |it: &Notice| matches!(it, Notice::Failed(why) if why.contains("/heads/"));
    backups.expect_notice("the damaged head", is_report)
}

/// A leader whose WAL lacks an entry reports the loss and starts a new timeline. Retention later
/// deletes the old timeline with its heads.
pub(super) async fn gap_in_the_wal(backups: &mut Backups) -> Checked {
    backups.await_backup(0).await?;
    let leader = backups.await_leader(0).await?;
    backups.sites[0].truncate_wal(leader);
    backups.write_for(&[0], 8).await;
    backups.expect_notice("the gap", |it| matches!(it, Notice::Lost(_)))?;
    backups.expect_timelines(2)?;
    backups.change_leader().await?;
    // The retention period, and one audit each to delete the objects and then the heads.
    backups.write_for(&[0], 60).await;
    let (heads, snapshots) = ["/heads/", "/image-"]
        .map(|it| backups.store.borrow().paths(it))
        .into();
    if heads.len() > 1 || snapshots.len() > 4 {
        let evidence = format!("the backup still has {heads:?} and {snapshots:?}");
        return violation("backup.retention", evidence);
    }
    backups.expect_timelines(1)
}

/// A leader that cannot verify the newest timeline does not go back to an earlier one.
pub(super) async fn superseded_timeline(backups: &mut Backups) -> Checked {
    let leader = backups.await_leader(0).await?;
    // A timeline can be verified only if its last entry was readable. The first gap leaves such a
    // timeline, and the second one does not.
    for writes in [2, 1] {
        backups.await_backup(0).await?;
        backups.sites[0].truncate_wal(leader);
        (0..writes).for_each(|_| backups.sites[0].propose(put("key", "gap".into(), 0)));
        backups.run(16_000).await;
    }
    backups.change_leader().await?;
    backups.write_for(&[0], 3).await;
    backups.await_backup(0).await?;
    backups.expect_latest(0)
}

/// A leader continues a timeline of version 0.1.0, which has no heads, even if that timeline ends
/// with the empty entries of several elections.
pub(super) async fn timeline_without_heads(backups: &mut Backups) -> Checked {
    for _ in 0..2 {
        backups.change_leader().await?;
        backups.await_backup(0).await?;
    }
    // The outage keeps the old leader from rewriting its head.
    backups.store.borrow_mut().outage_until_ms = u64::MAX;
    backups.change_leader().await?;
    backups.run(1_000).await;
    backups.lose("/heads/");
    backups.store.borrow_mut().outage_until_ms = 0;
    backups.write_for(&[0], 5).await;
    backups.await_backup(0).await?;
    backups.expect_timelines(1)?;
    backups.expect_latest(0)
}

/// A leader that shuts down uploads its last writes first.
pub(super) async fn final_upload(backups: &mut Backups) -> Checked {
    backups.write_for(&[0], 2).await;
    let leader = backups.await_leader(0).await?;
    backups.sites[0].shut_down(leader, u64::MAX);
    if !backups
        .run_until(2_000, |it| it.sites[0].members[leader].process.is_none())
        .await
    {
        let evidence = "the final upload to a healthy store takes more than 2 s".to_owned();
        return violation(Symptom::SlowFinalUpload, evidence);
    }
    backups.expect_latest(0)
}

/// A backlog that exceeds the size limit of a segment is uploaded without a gap.
pub(super) async fn large_backlog(backups: &mut Backups) -> Checked {
    backups.await_backup(0).await?;
    backups.store.borrow_mut().outage_until_ms = backups.now_ms + 4_000;
    // The puts fail, because the lease does not exist. They enlarge only the log, which is cheap.
    let value = Bytes::from(vec![0; 1_000_000]);
    for _ in 0..9 {
        backups.sites[0].propose(put("large", value.clone(), i64::MAX));
        backups.run(100).await;
    }
    backups.write_for(&[0], 5).await;
    backups.await_backup(0).await?;
    backups.expect_latest(0)
}
