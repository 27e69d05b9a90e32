//! The state machine against an in-memory target: one test per known fault, and random ones.

mod property;
mod world;

use std::time::Duration;

use self::world::{State, World};
use super::Notice;
use crate::head::is_head;
use crate::{Moment, Refusal, Target};

const FOREVER: Duration = Duration::MAX;

/// A cluster whose first full backup is stored.
fn running(retention: Duration) -> World {
    let mut world = World::new(1, retention);
    world.run(5);
    world
}

/// Writes once per second, and returns the final state.
fn busy(world: &mut World, cluster: usize, seconds: u32) -> State {
    for _ in 0..seconds {
        world.write(cluster);
        world.run(1);
    }
    world.clusters[cluster].state()
}

fn has_lost(world: &World) -> bool {
    let mut notices = world.clusters[0].notices.iter();
    notices.any(|notice| matches!(notice, Notice::Lost(_)))
}

fn paths(world: &World, part: &str) -> Vec<String> {
    let paths = world.objects.keys().filter(|path| path.contains(part));
    paths.cloned().collect()
}

#[test]
fn a_leader_deposed_at_any_step_does_not_hide_its_successor() {
    for ticks in 0..25 {
        let mut world = running(FOREVER);
        world.elect(0, 2);
        (0..ticks).for_each(|_| world.tick());
        let member = &mut world.clusters[0].members[2];
        (member.cut_off_until, member.delayed_until) = (world.now + 20_000, world.now + 10_000);
        world.elect(0, 1);
        let state = busy(&mut world, 0, 30);
        world.run(5);
        assert_eq!(world.restored(Target::Newest), Ok(state), "{ticks}");
        assert_eq!(world.inventory().timelines().len(), 1, "{ticks}");
    }
}

#[test]
fn a_new_leader_writes_without_listing_the_backup() {
    let mut world = running(FOREVER);
    world.listing_hangs = true;
    world.elect(0, 1);
    let state = busy(&mut world, 0, 3);
    world.run(5);
    assert_eq!(world.restored(Target::Newest), Ok(state));
}

#[test]
fn a_short_drill_neither_hides_nor_replaces_an_idle_cluster() {
    let mut world = running(Duration::from_secs(30));
    let state = world.clusters[0].state();
    let drill = world.add_restored(state, Duration::from_secs(30));
    let drilled = busy(&mut world, drill, 4);
    world.destroy(drill);
    world.run(6);
    assert!(world.clusters[0].writer().expect("a leader").has_conflict());
    for _ in 0..20 {
        assert_eq!(world.restored(Target::Newest), Ok(state));
        assert!(world.restored(Target::Revision(drilled.revision)).is_err());
        world.run(5);
    }
    assert!(!world.clusters[0].writer().expect("a leader").has_conflict());
}

#[test]
fn a_clone_that_outlives_the_original_deletes_none_of_it_and_needs_a_choice() {
    let mut world = running(FOREVER);
    let clone = world.add_restored(State::default(), Duration::from_secs(1));
    let state = busy(&mut world, 0, 20);
    world.run(5);
    assert_eq!(world.restored(Target::Newest), Ok(state));
    world.destroy(0);
    busy(&mut world, clone, 100);
    let Err(Refusal::Rivals(_, original)) = world.restored(Target::Newest) else {
        panic!("either cluster could be meant");
    };
    let restored = world.restore(&world.inventory(), Target::Newest, Some(&original));
    assert_eq!(restored.map(|it| it.0), Ok(state));
    let writer = world.clusters[clone].writer().expect("a leader");
    assert!(writer.has_conflict());

    let directory = format!("/{original}/");
    world.objects.retain(|path, _| !path.contains(&directory));
    world.run(15);
    let state = world.clusters[clone].state();
    assert_eq!(world.restored(Target::Newest), Ok(state));
}

#[test]
fn a_drill_that_overlaps_for_one_heartbeat_is_not_taken_for_a_recovery() {
    let mut world = running(FOREVER);
    let drill = world.add_restored(State::default(), FOREVER);
    busy(&mut world, 0, 8);
    world.destroy(0);
    busy(&mut world, drill, 30);
    let restored = world.restored(Target::Newest);
    assert!(matches!(restored, Err(Refusal::Rivals(..))), "{restored:?}");
}

#[test]
fn a_damaged_head_of_an_earlier_leader_is_reported() {
    let mut world = running(FOREVER);
    let head = paths(&world, "/heads/").remove(0);
    world.elect(0, 1);
    world.objects.insert(head.clone(), Default::default());
    world.run(30);
    let is_report = |it: &Notice| matches!(it, Notice::Failed(error) if error.contains(&head));
    assert!(world.clusters[0].notices.iter().any(is_report));
}

#[test]
fn the_original_reclaims_its_lineage_from_a_copy_of_its_data() {
    for ticks in 0..60 {
        let mut world = running(FOREVER);
        (0..ticks).for_each(|_| world.tick());
        let copy = world.add_copy(0, world.clusters[0].log.len() as u64);
        for _ in 0..30 {
            world.write(copy);
            busy(&mut world, 0, 1);
        }
        world.run(5);
        let original = &world.clusters[0];
        assert_eq!(world.restored(Target::Newest), Ok(original.state()));
        for revision in 1..original.state().revision {
            let restored = world.restored(Target::Revision(revision));
            assert!(restored.ok().is_none_or(|it| original.has_had(it)));
        }
    }
}

#[test]
fn a_restored_cluster_is_newer_even_if_its_clock_is_behind() {
    let mut world = running(FOREVER);
    busy(&mut world, 0, 30);
    world.destroy(0);
    let restored = world.add_restored(State::default(), FOREVER);
    for member in &mut world.clusters[restored].members {
        member.skew = -3_600_000;
    }
    world.run(5);
    let state = world.clusters[restored].state();
    assert_eq!(world.restored(Target::Newest), Ok(state));
}

#[test]
fn every_time_is_restored_across_an_outage_leader_changes_and_idleness() {
    let mut world = running(FOREVER);
    let mut expected = Vec::new();
    world.outage_until = world.now + 30_000;
    for second in 0..60 {
        if second % 7 == 0 {
            world.elect(0, second % 3);
        }
        let state = if second < 40 {
            busy(&mut world, 0, 1)
        } else {
            world.run(1);
            world.clusters[0].state()
        };
        expected.push((Moment(world.now - 500), state));
    }
    world.run(6);
    for (time, state) in expected {
        let restored = world.restore(&world.inventory(), Target::Moment(time), None);
        assert_eq!(restored, Ok((state, Vec::new())), "{time}");
    }
    assert_eq!(world.inventory().timelines().len(), 1);
}

#[test]
fn a_time_whose_writes_cannot_be_dated_or_were_never_uploaded_is_refused() {
    let mut world = running(FOREVER);
    world.outage_until = world.now + 30_000;
    busy(&mut world, 0, 20);
    let time = Target::Moment(Moment(world.now));
    let restored = world.restored(time);
    assert!(matches!(restored, Err(Refusal::Incomplete { .. })));
    (0..3).for_each(|member| world.crash(0, member, 500));
    world.run(20);
    let restored = world.restored(time);
    assert!(matches!(restored, Err(Refusal::UnknownTime { .. })));
}

#[test]
fn a_time_that_the_clock_showed_twice_is_refused() {
    let mut world = running(FOREVER);
    busy(&mut world, 0, 30);
    let time = Target::Moment(Moment(world.now - 10_000));
    world.clusters[0].members[0].skew = -20_000;
    busy(&mut world, 0, 30);
    let restored = world.restored(time);
    assert!(matches!(restored, Err(Refusal::ClockWentBack { .. })));
    let notices = &world.clusters[0].notices;
    assert!(notices.contains(&Notice::ClockStep(-20_000)));
}

#[test]
fn an_idle_leader_reports_and_repairs_any_deletion_that_loses_a_state() {
    type Choice = fn(&World) -> Vec<String>;
    let choices: [Choice; 4] = [
        |world| paths(world, "/"),
        |world| paths(world, "/image-"),
        |world| paths(world, "/log-").drain(1..2).collect(),
        |world| paths(world, "/log-").pop().into_iter().collect(),
    ];
    for choose in choices {
        let mut world = running(FOREVER);
        let state = busy(&mut world, 0, 9);
        world.run(4);
        assert!(!has_lost(&world));
        let deleted = choose(&world);
        world.objects.retain(|path, _| !deleted.contains(path));
        assert!(world.restored(Target::Newest).is_err(), "{deleted:?}");
        world.run(12);
        assert!(has_lost(&world), "{deleted:?}");
        assert_eq!(world.restored(Target::Newest), Ok(state), "{deleted:?}");
    }
}

#[test]
fn a_target_that_hangs_is_reported_on_an_idle_cluster() {
    let mut world = running(FOREVER);
    world.clusters[0].members[0].delayed_until = i64::MAX;
    world.run(15);
    let writer = world.clusters[0].writer().expect("a leader");
    assert!(writer.behind_since().is_some());
}

#[test]
fn retention_deletes_the_timeline_before_a_gap_in_the_wal() {
    let mut world = running(Duration::from_secs(30));
    world.write(0);
    world.clusters[0].members[0].purged = world.clusters[0].log.len() as u64;
    busy(&mut world, 0, 10);
    assert!(has_lost(&world));
    assert_eq!(world.inventory().timelines().len(), 2);
    world.elect(0, 1);
    busy(&mut world, 0, 90);
    assert_eq!(world.inventory().timelines().len(), 1);
    assert_eq!(paths(&world, "/heads/").len(), 1);
    assert!(paths(&world, "/image-").len() <= 4);
}

#[test]
fn a_timeline_without_heads_is_continued_after_idle_elections() {
    let mut world = running(FOREVER);
    busy(&mut world, 0, 5);
    for member in [1, 2] {
        world.elect(0, member);
        world.run(6);
    }
    world.objects.retain(|path, _| !is_head(path));
    world.elect(0, 0);
    let state = busy(&mut world, 0, 5);
    world.run(5);
    assert_eq!(world.inventory().timelines().len(), 1);
    assert_eq!(world.restored(Target::Newest), Ok(state));
}
