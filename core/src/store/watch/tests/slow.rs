//! Tests how watches handle slow clients, compaction and snapshot installation.

use expect_test::expect;

use super::*;

#[test]
fn compacted_watch_is_created_then_canceled_and_keeps_its_id() {
    let mut world = World::new();
    world.put("a", "2"); // Revision 4
    world.put("a", "3"); // Revision 5
    world.compact(4);
    for start_revision in [3, 4] {
        world.create(watch_from("a", start_revision));
    }
    world.check(expect![[r#"
        0 rev 5 created
        0 rev 0 canceled compacted 4
        1 rev 5 created
        1 rev 5 | a=2 @4 | a=3 @5"#]]);

    world.request_progress();
    world.create(watch("a", ""));
    world.check(expect!["2 rev 5 created"]);
    world.cancel(0);
    world.cancel(0);
    world.request_progress();
    world.check(expect![[r#"
        0 rev 5 canceled
        -1 rev 5"#]]);
}

#[test]
fn slow_watch_is_canceled_by_compaction() {
    let mut world = World::new();
    world.create(watch("a", ""));
    world.put_and_advance("a", 20);
    world.wait(retention::STALL_CHECKS);
    world.compact(20);
    world.check(expect![[r#"
        0 rev 3 created
        0 rev 0 canceled compacted 20"#]]);
}

#[test]
fn each_compacted_watch_is_canceled_exactly_once() {
    let mut world = World::new();
    for _ in 0..10 {
        world.put("a", "x");
    }
    world.compact(10);
    for _ in 0..100 {
        world.create(watch_from("a", 2));
    }
    world.advance();
    let responses = world.pull_all();
    let canceled = responses.iter().filter(|response| response.canceled);
    let mut ids: Vec<_> = canceled.map(|response| response.watch_id).collect();
    ids.sort_unstable();
    assert_eq!(ids, (0..100).collect::<Vec<_>>());
    world.put("a", "x");
    world.check(expect![""]);
}

#[test]
fn live_watch_receives_events_compacted_before_dispatch() {
    let mut world = World::new();
    world.create(watch("a", ""));
    world.put("a", "2");
    world.advance();
    world.pull_all();
    world.put("a", "3");
    world.delete("a");
    world.put("b", "2");
    world.compact(7);
    world.check(expect!["0 rev 6 | a=3 @5 | -a @6"]);
    assert!(
        world.store.compact_step(usize::MAX),
        "the hub does not block compaction"
    );
}

#[test]
fn hub_follows_the_store_until_its_pin_is_released() {
    let mut world = World::new();
    assert!(!world.hub.follows_store());
    world.create(watch("a", ""));
    assert!(world.hub.follows_store());
    world.cancel(0);
    assert!(world.hub.follows_store(), "the hub still pins the store");
    world.put("a", "2");
    world.advance();
    assert!(!world.hub.follows_store());
}

#[test]
fn tombstone_at_the_compact_revision_is_delivered() {
    let mut world = World::new();
    world.delete("a"); // Revision 4
    world.compact(4);
    world.create(watch_from("a", 4));
    world.check(expect![[r#"
        0 rev 4 created
        0 rev 4 | -a @4"#]]);
}

/// Returns a store in which key `a` was written at every revision up to `revision`. The store is
/// compacted at the revision `compacted`.
fn snapshot(revision: i64, compacted: i64) -> Store {
    let mut store = Store::new();
    for _ in 1..revision {
        store.begin().put(b"a", b"snap", LeaseId(0));
    }
    store.compact(Revision(compacted)).unwrap();
    store.compact_step(usize::MAX);
    store
}

#[test]
fn compacted_snapshot_cancels_current_watches_and_keeps_future_ones() {
    let mut world = World::new();
    world.create(watch("a", ""));
    world.create(watch("a", ""));
    world.create(watch_from("a", 30));
    world.create(watch_from("a", 8));
    world.advance();
    world.pull_all();
    world.store.replace(snapshot(10, 9));
    world.check(expect![[r#"
        0 rev 0 canceled compacted 9
        1 rev 0 canceled compacted 9
        3 rev 0 canceled compacted 9"#]]);
    world.request_progress();
    world.check(expect![""]);
    for _ in 0..20 {
        world.put("a", "later");
    }
    world.check(expect!["2 rev 30 | a=later @30"]);
}

#[test]
fn snapshot_with_history_resumes_watches_without_duplicates() {
    let mut world = World::new();
    world.create(watch("a", ""));
    world.advance();
    world.pull_all();
    world.store.replace(snapshot(6, 4));
    world.check(expect!["0 rev 6 | a=snap @4 | a=snap @5 | a=snap @6"]);
    world.put("a", "after");
    world.check(expect!["0 rev 7 | a=after @7"]);
}

#[test]
fn unread_responses_apply_backpressure_to_requests() {
    let mut world = World::new();
    for _ in 0..QUEUED_RESPONSES_MAX {
        assert!(world.hub.accepts(world.stream));
        world.create(watch("a", ""));
    }
    assert!(!world.hub.accepts(world.stream));
    world.pull();
    assert!(world.hub.accepts(world.stream));
}

#[test]
fn ready_returns_a_stream_once_per_new_output() {
    let mut world = World::new();
    world.create(watch("a", ""));
    let other = world.hub.open(Time(0));
    assert_eq!(world.hub.ready(), [world.stream]);
    assert_eq!(world.hub.ready(), []);
    world.put("a", "2");
    assert_eq!(world.hub.deadline(), Time::NEVER);
    world.advance();
    assert_eq!(world.hub.deadline(), Time(0));
    assert_eq!(world.hub.ready(), [world.stream]);
    world.hub.close(other);
    world.hub.close(world.stream);
    assert_eq!(world.hub.ready(), []);
    assert_eq!(world.pull(), None);
    assert_eq!(world.hub.watchers(), (0, 0));
    world.put("a", "3");
    world.compact(5);
    world.advance();
    assert!(
        world.store.compact_step(usize::MAX),
        "a hub without watches does not block compaction"
    );
}

#[test]
fn watch_that_is_not_read_costs_no_memory() {
    let mut world = World::new();
    world.create(watch("a", ""));
    world.put_and_advance("a", 1000);
    assert_eq!((world.hub.watchers(), world.hub.pending), ((1, 1), 0));
    let mut next = 4;
    for response in world.pull_all().into_iter().skip(1) {
        for event in response.events {
            assert_eq!(event.kv.unwrap().mod_revision, next);
            next += 1;
        }
    }
    assert_eq!(next, 1004);
    world.put("a", "x");
    world.check(expect!["0 rev 1004 | a=x @1004"]);
    assert_eq!(world.hub.watchers(), (1, 0), "the watch is live again");
}

#[test]
fn unread_watches_block_neither_writes_nor_other_watches() {
    let mut world = World::new();
    for _ in 0..100 {
        world.create(watch("a", ""));
    }
    world.put_and_advance("a", 10);
    // The test has not read any watch response, so all 100 watchers have fallen behind. Such
    // watchers are removed from the index that matches new events to watchers, so they do not slow
    // down writes.
    assert_eq!((world.hub.watchers(), world.hub.pending), ((100, 100), 0));
    assert!(world.hub.index.is_empty());
    let reader = world.hub.open(world.now);
    let unread = std::mem::replace(&mut world.stream, reader);
    world.create(watch("a", ""));
    world.put("a", "seen");
    world.check(expect![[r#"
        0 rev 13 created
        0 rev 14 | a=seen @14"#]]);
    world.stream = unread;
    let responses = world.pull_all();
    let events = responses.iter().map(|response| response.events.len());
    assert_eq!(
        events.sum::<usize>(),
        100 * 11,
        "the slow watches receive every event"
    );
}

#[test]
fn hub_is_send() {
    fn assert_send<T: Send>() {}
    assert_send::<Hub>();
}

#[test]
fn a_response_without_memory_is_read_again_later() {
    let mut world = World::new();
    world.create(watch("a", ""));
    world.check(expect!["0 rev 3 created"]);
    world.put_and_advance("a", 3);
    world.request_progress();
    let mut sizes = Vec::new();
    for batch_bytes in [usize::MAX, 1] {
        let admit = &mut |deliver::Offer { bytes, .. }: deliver::Offer<'_>| {
            sizes.push(bytes);
            false
        };
        let budget = deliver::ReplyBudget { batch_bytes, admit };
        let view = world.store.view();
        let pulled = world.hub.next_within(world.stream, &view, budget);
        assert!(pulled.is_none());
        world.hub.check();
    }
    assert_eq!(sizes[0], 3 * sizes[1]);
    world.check(expect![[r#"
        0 rev 6 | a=x @4 | a=x @5 | a=x @6
        -1 rev 6"#]]);
}
