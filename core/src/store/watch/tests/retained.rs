//! Tests that compaction waits for the server and for a slow client, but not for a stalled one.

use expect_test::expect;

use super::super::retention::STALL_CHECKS;
use super::*;

/// Returns a fixture with an up-to-date watch, whose next `puts` events are compacted unsent.
fn compacted_after(puts: usize, value: &str) -> World {
    let mut world = World::new();
    world.create(pb::WatchCreateRequest {
        prev_kv: true,
        ..watch("a", "")
    });
    world.pull_all();
    (0..puts).for_each(|_| world.put("a", value));
    world.put("b", "2");
    world.compact(world.store.revision().0);
    world.advance();
    world
}

impl World {
    fn finishes_compaction(&mut self) -> bool {
        self.store.compact_step(usize::MAX)
    }
}

#[test]
fn watch_that_waits_for_the_server_keeps_its_events_and_previous_values() {
    // The events are cached, exceed the pending list, or exceed the cache.
    for (puts, bytes) in [(1, 1), (20, 1), (3, 5000)] {
        let mut world = compacted_after(puts, &"x".repeat(bytes));
        world.hub.set_client_waiting(world.stream, true);
        world.wait(2 * STALL_CHECKS);
        assert!(!world.finishes_compaction());
        let events = world.pull_all().into_iter().flat_map(|it| it.events);
        assert_eq!(events.filter(|it| it.prev_kv.is_some()).count(), puts);
        assert!(world.finishes_compaction());
        assert_eq!(world.hub.deadline(), Time::NEVER);
    }
}

#[test]
fn stalled_client_releases_the_history() {
    let mut world = compacted_after(20, "x");
    world.wait(STALL_CHECKS - 1);
    assert!(!world.finishes_compaction());
    world.wait(1);
    assert!(world.finishes_compaction());
    world.check(expect!["0 rev 0 canceled compacted 24"]);
}

#[test]
fn client_that_reads_every_ten_seconds_receives_every_event() {
    let (mut world, mut events) = (compacted_after(1000, "x"), 0);
    while events < 1000 {
        world.wait(40);
        assert!(!world.finishes_compaction());
        let response = world.pull().unwrap();
        assert!(!response.canceled);
        events += response.events.len();
    }
    world.pull_all();
    assert!(world.finishes_compaction());
}

#[test]
fn needed_history_is_released_at_once() {
    let mut world = compacted_after(20, "x");
    for (needed, finishes) in [(0, false), (i64::MAX, true)] {
        world.hub.release_history(&world.store.view(), || needed);
        assert_eq!(world.finishes_compaction(), finishes);
    }
    world.check(expect!["0 rev 0 canceled compacted 24"]);
}

#[test]
fn pause_of_the_hubs_thread_is_not_a_stall() {
    let mut world = compacted_after(20, "x");
    world.now = world.now.after(Duration::from_secs(100));
    world.advance();
    assert!(!world.finishes_compaction());
}

#[test]
fn new_watch_cannot_read_what_is_retained_for_another() {
    let mut world = compacted_after(20, "x");
    world.stream = world.hub.open(world.now);
    world.create(watch_from("a", 10));
    world.check(expect![[r#"
        0 rev 24 created
        0 rev 0 canceled compacted 24"#]]);
}

#[test]
fn watch_that_has_just_caught_up_is_protected() {
    let mut world = World::new();
    world.create(watch_from("a", 2));
    world.put_and_advance("b", 1);
    world.pull_all();
    world.put("a", "2");
    world.put("a", "3");
    world.compact(6);
    world.check(expect!["0 rev 6 | a=2 @5 | a=3 @6"]);
}
