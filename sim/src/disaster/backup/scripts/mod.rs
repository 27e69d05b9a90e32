//! Scripted runs, one for each documented behavior of backups. Random faults allow many outcomes,
//! but a script knows the state or error that a restore must return. The seed varies the timing.

mod clocks;
mod clusters;
mod steps;
mod uploads;

use super::safety;
use super::site::Schedule;
use super::world::World;
use crate::disaster::journal::Checked;

const FOREVER: u64 = u64::MAX;

/// A script's name, the retention period of its production cluster, and its steps.
type Script = (&'static str, u64, fn(&mut World) -> Checked);

#[rustfmt::skip]
const SCRIPTS: &[Script] = &[
    ("script: deposed leader", FOREVER, uploads::deposed_leader),
    ("script: short drill", 30_000, clusters::short_drill),
    ("script: times across an outage", FOREVER, clocks::times_across_an_outage),
    ("script: lost objects", FOREVER, uploads::lost_objects),
    ("script: successor", 30_000, clusters::successor),
    ("script: undated writes", FOREVER, clocks::undated_writes),
    ("script: gap in the WAL", 30_000, uploads::gap_in_the_wal),
    ("script: copy of the data", FOREVER, clusters::copy_of_the_data),
    ("script: backward clock jump", FOREVER, clocks::backward_jump),
    ("script: hanging requests", FOREVER, uploads::hanging_requests),
    ("script: clone outlives the original", FOREVER, clusters::clone_outlives_the_original),
    ("script: forward clock jump", 80_000, clocks::forward_jump),
    ("script: damaged objects", FOREVER, uploads::damaged_objects),
    ("script: timeline without heads", FOREVER, uploads::timeline_without_heads),
    ("script: final upload", FOREVER, uploads::final_upload),
    ("script: reused revisions", FOREVER, clusters::reused_revisions),
    ("script: late follower", FOREVER, clocks::late_follower),
    ("script: reelected leader", FOREVER, uploads::reelected_leader),
    ("script: simultaneous leaders", FOREVER, clusters::simultaneous_leaders),
    ("script: retention after a takeover", 1_000, clusters::retention_after_a_takeover),
    ("script: crash before the first snapshot", FOREVER, uploads::crash_before_the_first_snapshot),
    ("script: superseded timeline", FOREVER, uploads::superseded_timeline),
    ("script: large backlog", FOREVER, uploads::large_backlog),
];

/// Runs a script on a production cluster that has uploaded its first snapshot. Consecutive numbers
/// cycle through all scripts.
pub(super) fn run(world: &mut World, number: u64) -> Checked {
    let (name, retention_ms, script) = SCRIPTS[(number % SCRIPTS.len() as u64) as usize];
    world.journal.count(name);
    world.log(name.to_owned());
    world.has_disturbed_members = true;
    world
        .add_site(Schedule::keeping(retention_ms))
        .is_production = true;
    world.await_backup(0)?;
    world.write_for(&[0], 1)?;
    world.idle_up_to(5_000)?;
    let result = script(world).and_then(|()| safety::check(world));
    result.map_err(|mut finding| {
        finding.evidence += &format!(" ({name})");
        finding
    })
}
