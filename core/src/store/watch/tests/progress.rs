//! Tests for both kinds of progress notification: those that a client requests for a whole stream,
//! and those that are sent periodically for a single watch.

use expect_test::expect;

use super::*;

#[test]
fn progress_of_the_stream_needs_all_its_watches_to_be_synced() {
    let mut world = World::new();
    world.request_progress();
    world.check(expect![""]);
    world.create(watch("a", ""));
    world.request_progress();
    world.put("a", "2");
    world.request_progress();
    world.check(expect![[r#"
        0 rev 3 created
        -1 rev 3
        0 rev 4 | a=2 @4
        -1 rev 4"#]]);
    world.create(watch_from("a", 2));
    world.request_progress();
    world.check(expect![[r#"
        1 rev 4 created
        1 rev 4 | a=1 @2 | a=2 @4"#]]);
    world.request_progress();
    world.create(watch_from("a", 7));
    world.request_progress();
    world.put("b", "2");
    world.put("b", "2");
    world.request_progress();
    world.put("b", "2");
    world.request_progress();
    world.check(expect![[r#"
        -1 rev 4
        2 rev 4 created
        -1 rev 7"#]]);
}

#[test]
fn progress_does_not_cover_a_watch_created_after_the_request() {
    let mut world = World::new();
    world.create(watch("a", ""));
    world.advance();
    world.request_progress();
    // A progress notification for revision 3 is now queued. The watch created below will receive a
    // past event, also at revision 3. The notification must be sent before that watch's `created`
    // response. Otherwise the client would conclude that the watch had already received all its
    // events up to revision 3.
    world.create(watch_from("b", 3));
    world.check(expect![[r#"
        0 rev 3 created
        -1 rev 3
        1 rev 3 created
        1 rev 3 | b=1 @3"#]]);
}

#[test]
fn progress_stays_between_the_events_before_and_after_it() {
    let mut world = World::new();
    world.create(watch("a", ""));
    world.create(watch("b", ""));
    world.put("a", "4");
    world.put("b", "5");
    world.advance();
    world.request_progress();
    world.put("a", "6");
    world.put("b", "7");
    world.advance();
    world.request_progress();
    world.check(expect![[r#"
        0 rev 3 created
        1 rev 3 created
        0 rev 4 | a=4 @4
        1 rev 5 | b=5 @5
        -1 rev 5
        0 rev 6 | a=6 @6
        1 rev 7 | b=7 @7
        -1 rev 7"#]]);
}

#[test]
fn progress_stays_ordered_when_a_watch_falls_behind() {
    let mut world = World::new();
    world.create(watch("a", ""));
    for value in ["4", "5"] {
        world.put("a", value);
    }
    world.advance();
    world.request_progress();
    for value in ["6", "7", "8", "9", "10", "11"] {
        world.put("a", value);
    }
    world.check(expect![[r#"
        0 rev 3 created
        0 rev 5 | a=4 @4 | a=5 @5
        -1 rev 5
        0 rev 8 | a=6 @6 | a=7 @7 | a=8 @8
        0 rev 11 | a=9 @9 | a=10 @10 | a=11 @11"#]]);
}

#[test]
fn idle_watches_receive_progress_at_each_tick() {
    let mut world = World::new();
    world.create(pb::WatchCreateRequest {
        progress_notify: true,
        ..watch("a", "")
    });
    world.create(watch("a", ""));
    world.create(pb::WatchCreateRequest {
        progress_notify: true,
        start_revision: 9,
        ..watch("b", "")
    });
    world.advance();
    world.pull_all();
    let tick = world.hub.deadline();
    assert!(
        (Time(600_000_000_000)..=Time(660_000_000_000)).contains(&tick),
        "{tick:?}"
    );
    world.now = Time(tick.0 - 1);
    world.check(expect![""]);
    world.now = tick;
    world.check(expect!["0 rev 3"]);
    assert_eq!(
        world.hub.deadline(),
        Time(tick.0 * 2),
        "the jitter is fixed per stream"
    );

    world.put("a", "2");
    world.check(expect![[r#"
        0 rev 4 | a=2 @4
        1 rev 4 | a=2 @4"#]]);
    world.now = world.hub.deadline();
    world.check(expect![""]);
    world.now = world.hub.deadline();
    world.check(expect!["0 rev 4"]);
    world.cancel(0);
    world.cancel(2);
    world.pull_all();
    world.now = world.hub.deadline();
    world.check(expect![""]);
    assert_eq!(
        world.hub.deadline(),
        Time::NEVER,
        "no progress_notify watch remains"
    );
}

#[test]
fn unread_progress_notifications_are_bounded() {
    let mut world = World::new();
    world.create(pb::WatchCreateRequest {
        progress_notify: true,
        ..watch("a", "")
    });
    world.advance();
    world.hub.ready();
    for _ in 0..1000 {
        world.now = world.hub.deadline();
        world.advance();
        world.hub.ready();
    }
    for _ in 0..1000 {
        world.request_progress();
    }
    assert_eq!(world.pull_all().len(), QUEUED_RESPONSES_MAX);
}

#[test]
fn progress_is_dropped_instead_of_overtaking_a_watch_that_waits_for_the_scan() {
    let mut world = World::new();
    for key in ["a", "b"] {
        world.create(pb::WatchCreateRequest {
            progress_notify: key == "a",
            ..watch(key, "")
        });
    }
    world.pull_all();
    world.hub.ready();
    world.now = world.hub.deadline();
    world.txn(&[("a", Some("first")), ("b", Some("first"))]);
    (0..40).for_each(|_| world.put("other", "x"));
    world.put("a", "last");
    while world.hub.revision < world.store.revision().0 {
        world.hub.dispatch_new_revisions(&world.store.view());
    }
    world.advance();
    world.request_progress();
    // Both watchers fall behind after the notifications for revision 45 were queued.
    for _ in 0..PENDING_MAX.get() {
        world.txn(&[("a", Some("x")), ("b", Some("x"))]);
    }
    world.advance();
    assert_eq!(world.hub.watchers(), (2, 2));
    let responses = world.pull_all();
    assert!(responses.iter().all(|it| !it.events.is_empty()));
    let events: usize = responses.iter().map(|it| it.events.len()).sum();
    assert_eq!(events, 3 + 2 * PENDING_MAX.get());
    world.request_progress();
    world.check(expect!["-1 rev 49"]);
}
