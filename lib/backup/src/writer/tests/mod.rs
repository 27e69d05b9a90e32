//! Tests of the backup writer against an in-memory target: one test per known fault, plus a
//! randomized property test.

mod property;
mod world;

use std::time::Duration;

use self::world::{State, World};
use super::Notice;
use crate::head::is_head;
use crate::{Moment, RestoreError, RestorePoint};

const FOREVER: Duration = Duration::MAX;

/// Returns a simulation with one cluster that has uploaded its first full snapshot.
fn world_with_backup(retention: Duration) -> World {
    let mut world = World::new(1, retention);
    world.run(5);
    world
}

/// Commits one write per second in `cluster` for `seconds`, and returns the cluster's final state.
fn write_every_second(world: &mut World, cluster: usize, seconds: u32) -> State {
    for _ in 0..seconds {
        world.write(cluster);
        world.run(1);
    }
    world.clusters[cluster].state()
}

fn reported_loss(world: &World) -> bool {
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
        let mut world = world_with_backup(FOREVER);
        world.elect(0, 2);
        (0..ticks).for_each(|_| world.tick());
        let member = &mut world.clusters[0].members[2];
        (member.partitioned_until, member.delayed_until) = (world.now + 20_000, world.now + 10_000);
        world.elect(0, 1);
        let state = write_every_second(&mut world, 0, 30);
        world.run(5);
        assert_eq!(world.restored(RestorePoint::Newest), Ok(state), "{ticks}");
        assert_eq!(world.inventory().timelines().len(), 1, "{ticks}");
    }
}

#[test]
fn a_new_leader_writes_without_listing_the_backup() {
    let mut world = world_with_backup(FOREVER);
    world.listing_hangs = true;
    world.elect(0, 1);
    let state = write_every_second(&mut world, 0, 3);
    world.run(5);
    assert_eq!(world.restored(RestorePoint::Newest), Ok(state));
}

#[test]
fn short_restore_drill_does_not_shadow_an_idle_cluster() {
    let mut world = world_with_backup(Duration::from_secs(30));
    let state = world.clusters[0].state();
    let drill = world.add_restored(state, Duration::from_secs(30));
    let drilled = write_every_second(&mut world, drill, 4);
    world.destroy(drill);
    world.run(6);
    assert!(world.clusters[0].writer().unwrap().has_conflict());
    for _ in 0..20 {
        assert_eq!(world.restored(RestorePoint::Newest), Ok(state));
        assert!(
            world
                .restored(RestorePoint::Revision(drilled.revision))
                .is_err()
        );
        world.run(5);
    }
    assert!(!world.clusters[0].writer().unwrap().has_conflict());
}

#[test]
fn clone_outliving_the_original_keeps_its_backup_and_makes_restore_ambiguous() {
    let mut world = world_with_backup(FOREVER);
    let clone = world.add_restored(State::default(), Duration::from_secs(1));
    let state = write_every_second(&mut world, 0, 20);
    world.run(5);
    assert_eq!(world.restored(RestorePoint::Newest), Ok(state));
    world.destroy(0);
    write_every_second(&mut world, clone, 100);
    let Err(RestoreError::Rivals(_, original)) = world.restored(RestorePoint::Newest) else {
        panic!("the restore must be rejected as ambiguous");
    };
    let restored = world.restore(&world.inventory(), RestorePoint::Newest, Some(&original));
    assert_eq!(restored.map(|it| it.0), Ok(state));
    let writer = world.clusters[clone].writer().unwrap();
    assert!(writer.has_conflict());

    let directory = format!("/{original}/");
    world.objects.retain(|path, _| !path.contains(&directory));
    world.run(15);
    let state = world.clusters[clone].state();
    assert_eq!(world.restored(RestorePoint::Newest), Ok(state));
}

#[test]
fn restore_drill_overlapping_one_heartbeat_is_not_a_successor() {
    let mut world = world_with_backup(FOREVER);
    let drill = world.add_restored(State::default(), FOREVER);
    write_every_second(&mut world, 0, 8);
    world.destroy(0);
    write_every_second(&mut world, drill, 30);
    let restored = world.restored(RestorePoint::Newest);
    assert!(
        matches!(restored, Err(RestoreError::Rivals(..))),
        "{restored:?}"
    );
}

#[test]
fn a_damaged_head_of_an_earlier_leader_is_reported() {
    let mut world = world_with_backup(FOREVER);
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
        let mut world = world_with_backup(FOREVER);
        (0..ticks).for_each(|_| world.tick());
        let copy = world.add_copy(0, world.clusters[0].log.len() as u64);
        for _ in 0..30 {
            world.write(copy);
            write_every_second(&mut world, 0, 1);
        }
        world.run(5);
        let original = &world.clusters[0];
        assert_eq!(world.restored(RestorePoint::Newest), Ok(original.state()));
        for revision in 1..original.state().revision {
            let restored = world.restored(RestorePoint::Revision(revision));
            assert!(restored.ok().is_none_or(|it| original.had_state(it)));
        }
    }
}

#[test]
fn a_restored_cluster_is_newer_even_if_its_clock_is_behind() {
    let mut world = world_with_backup(FOREVER);
    write_every_second(&mut world, 0, 30);
    world.destroy(0);
    let restored = world.add_restored(State::default(), FOREVER);
    for member in &mut world.clusters[restored].members {
        member.skew = -3_600_000;
    }
    world.run(5);
    let state = world.clusters[restored].state();
    assert_eq!(world.restored(RestorePoint::Newest), Ok(state));
}

#[test]
fn every_time_is_restored_across_an_outage_leader_changes_and_idleness() {
    let mut world = world_with_backup(FOREVER);
    let mut expected = Vec::new();
    world.outage_until = world.now + 30_000;
    for second in 0..60 {
        if second % 7 == 0 {
            world.elect(0, second % 3);
        }
        let state = if second < 40 {
            write_every_second(&mut world, 0, 1)
        } else {
            world.run(1);
            world.clusters[0].state()
        };
        expected.push((Moment(world.now - 500), state));
    }
    world.run(6);
    for (time, state) in expected {
        let restored = world.restore(&world.inventory(), RestorePoint::Moment(time), None);
        assert_eq!(restored, Ok((state, Vec::new())), "{time}");
    }
    assert_eq!(world.inventory().timelines().len(), 1);
}

#[test]
fn time_with_missing_or_undated_writes_is_rejected() {
    let mut world = world_with_backup(FOREVER);
    world.outage_until = world.now + 30_000;
    write_every_second(&mut world, 0, 20);
    let time = RestorePoint::Moment(Moment(world.now));
    let restored = world.restored(time);
    assert!(matches!(restored, Err(RestoreError::Incomplete { .. })));
    (0..3).for_each(|member| world.crash(0, member, 500));
    world.run(20);
    let restored = world.restored(time);
    assert!(matches!(restored, Err(RestoreError::UnknownTime { .. })));
}

#[test]
fn ambiguous_time_after_a_backward_clock_jump_is_rejected() {
    let mut world = world_with_backup(FOREVER);
    write_every_second(&mut world, 0, 30);
    let time = RestorePoint::Moment(Moment(world.now - 10_000));
    world.clusters[0].members[0].skew = -20_000;
    write_every_second(&mut world, 0, 30);
    let restored = world.restored(time);
    assert!(matches!(restored, Err(RestoreError::ClockWentBack { .. })));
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
        let mut world = world_with_backup(FOREVER);
        let state = write_every_second(&mut world, 0, 9);
        world.run(4);
        assert!(!reported_loss(&world));
        let deleted = choose(&world);
        world.objects.retain(|path, _| !deleted.contains(path));
        assert!(world.restored(RestorePoint::Newest).is_err(), "{deleted:?}");
        world.run(12);
        assert!(reported_loss(&world), "{deleted:?}");
        assert_eq!(
            world.restored(RestorePoint::Newest),
            Ok(state),
            "{deleted:?}"
        );
    }
}

#[test]
fn a_target_that_hangs_is_reported_on_an_idle_cluster() {
    let mut world = world_with_backup(FOREVER);
    world.clusters[0].members[0].delayed_until = i64::MAX;
    world.run(15);
    let writer = world.clusters[0].writer().unwrap();
    assert!(writer.behind_since().is_some());
}

#[test]
fn retention_deletes_the_timeline_before_a_gap_in_the_wal() {
    let mut world = world_with_backup(Duration::from_secs(30));
    world.write(0);
    world.clusters[0].members[0].purged = world.clusters[0].log.len() as u64;
    write_every_second(&mut world, 0, 10);
    assert!(reported_loss(&world));
    assert_eq!(world.inventory().timelines().len(), 2);
    world.elect(0, 1);
    write_every_second(&mut world, 0, 90);
    assert_eq!(world.inventory().timelines().len(), 1);
    assert_eq!(paths(&world, "/heads/").len(), 1);
    assert!(paths(&world, "/image-").len() <= 4);
}

#[test]
fn a_timeline_without_heads_is_continued_after_idle_elections() {
    let mut world = world_with_backup(FOREVER);
    write_every_second(&mut world, 0, 5);
    for member in [1, 2] {
        world.elect(0, member);
        world.run(6);
    }
    world.objects.retain(|path, _| !is_head(path));
    world.elect(0, 0);
    let state = write_every_second(&mut world, 0, 5);
    world.run(5);
    assert_eq!(world.inventory().timelines().len(), 1);
    assert_eq!(world.restored(RestorePoint::Newest), Ok(state));
}
