//! Scripted runs, one for each documented behavior of backups. Random faults allow many outcomes,
//! but a script knows the state or error that a restore must return. The seed varies the timing.

mod clocks;
mod clusters;
mod members;
mod steps;
mod uploads;

use std::pin::Pin;

use super::safety;
use super::site::Schedule;
use super::state::Backups;
use crate::engine::check::outcome::Checked;
use crate::runtime::action::BACKUP_SCRIPTS;

const FOREVER: u64 = u64::MAX;

/// A script's name, the retention period of its production cluster, and its steps.
type Script = (&'static str, u64, fn(&mut Backups) -> Steps<'_>);
type Steps<'a> = Pin<Box<dyn Future<Output = Checked> + 'a>>;

#[rustfmt::skip]
const SCRIPTS: [Script; BACKUP_SCRIPTS as usize] = [
    ("script: deposed leader", FOREVER, |it| Box::pin(uploads::deposed_leader(it))),
    ("script: short drill", 30_000, |it| Box::pin(clusters::short_drill(it))),
    ("script: times across an outage", FOREVER, |it| Box::pin(clocks::times_across_an_outage(it))),
    ("script: lost objects", FOREVER, |it| Box::pin(uploads::lost_objects(it))),
    ("script: successor", 30_000, |it| Box::pin(clusters::successor(it))),
    ("script: undated writes", FOREVER, |it| Box::pin(clocks::undated_writes(it))),
    ("script: gap in the WAL", 30_000, |it| Box::pin(uploads::gap_in_the_wal(it))),
    ("script: copy of the data", FOREVER, |it| Box::pin(clusters::copy_of_the_data(it))),
    ("script: backward clock jump", FOREVER, |it| Box::pin(clocks::backward_jump(it))),
    ("script: hanging requests", FOREVER, |it| Box::pin(uploads::hanging_requests(it))),
    ("script: clone outlives the original", FOREVER, |it| Box::pin(clusters::clone_outlives_the_original(it))),
    ("script: forward clock jump", 80_000, |it| Box::pin(clocks::forward_jump(it))),
    ("script: damaged objects", FOREVER, |it| Box::pin(uploads::damaged_objects(it))),
    ("script: timeline without heads", FOREVER, |it| Box::pin(uploads::timeline_without_heads(it))),
    ("script: final upload", FOREVER, |it| Box::pin(uploads::final_upload(it))),
    ("script: reused revisions", FOREVER, |it| Box::pin(clusters::reused_revisions(it))),
    ("script: late follower", FOREVER, |it| Box::pin(clocks::late_follower(it))),
    ("script: reelected leader", FOREVER, |it| Box::pin(uploads::reelected_leader(it))),
    ("script: simultaneous leaders", FOREVER, |it| Box::pin(clusters::simultaneous_leaders(it))),
    ("script: retention after a takeover", 1_000, |it| Box::pin(clusters::retention_after_a_takeover(it))),
    ("script: crash before the first snapshot", FOREVER, |it| Box::pin(uploads::crash_before_the_first_snapshot(it))),
    ("script: superseded timeline", FOREVER, |it| Box::pin(uploads::superseded_timeline(it))),
    ("script: large backlog", FOREVER, |it| Box::pin(uploads::large_backlog(it))),
    ("script: restart on empty disks", 1_000, |it| Box::pin(clusters::restart_on_empty_disks(it))),
    ("script: followers check the target", FOREVER, |it| Box::pin(members::followers_check_the_target(it))),
    ("script: leader with a short retention", 3_600_000, |it| Box::pin(members::short_retention(it))),
];

pub(crate) fn script_name(number: u64) -> &'static str {
    SCRIPTS[number as usize].0
}

pub(super) fn schedule(number: u64) -> Schedule {
    Schedule::keeping(SCRIPTS[number as usize].1)
}

/// Runs a script, once the cluster has uploaded its first snapshot.
pub(super) async fn run(backups: &mut Backups, number: u64) -> Checked {
    let (name, _, script) = SCRIPTS[number as usize];
    backups.log(name.to_owned());
    backups.has_disturbed_members = true;
    backups.await_backup(0).await?;
    backups.write_for(&[0], 1).await;
    backups.idle_up_to(5_000).await;
    let result = script(backups).await.and_then(|()| safety::check(backups));
    backups.journal.count(name);
    backups.journal.count("backup script finished");
    result.map_err(|it| it.with_context(name))
}
