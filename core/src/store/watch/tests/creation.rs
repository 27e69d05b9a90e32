//! Tests for creating, rejecting and canceling watches.

use expect_test::expect;

use super::*;

#[test]
fn watch_receives_events_after_its_creation() {
    let mut world = World::new();
    world.create(watch("a", ""));
    world.put("a", "2");
    world.put("b", "2");
    world.delete("a");
    world.check(expect![[r#"
        0 rev 3 created
        0 rev 6 | a=2 @4 | -a @6"#]]);
}

#[test]
fn undispatched_write_before_creation_is_not_delivered() {
    let mut world = World::new();
    world.create(watch("b", ""));
    world.advance();
    world.put("a", "2");
    world.create(watch("a", ""));
    world.put("a", "3");
    world.check(expect![[r#"
        0 rev 3 created
        1 rev 4 created
        1 rev 5 | a=3 @5"#]]);
}

#[test]
fn ids_are_assigned_from_zero_and_skip_used_ones() {
    let mut world = World::new();
    let with_id = |watch_id| pb::WatchCreateRequest {
        watch_id,
        ..watch("a", "")
    };
    for watch_id in [0, 1, 0, 5, 5, 0, -7] {
        world.create(with_id(watch_id));
    }
    world.cancel(0);
    for watch_id in [0, 0, 0] {
        world.create(with_id(watch_id));
    }
    world.check(expect![[r#"
        0 rev 3 created
        1 rev 3 created
        2 rev 3 created
        5 rev 3 created
        -1 rev 3 created canceled (mvcc: duplicate watch ID provided on the WatchStream)
        3 rev 3 created
        -7 rev 3 created
        0 rev 3 canceled
        4 rev 3 created
        6 rev 3 created
        7 rev 3 created"#]]);
}

#[test]
fn reused_id_receives_no_events_of_the_previous_watch() {
    let mut world = World::new();
    let named = |key| pb::WatchCreateRequest {
        watch_id: 5,
        ..watch(key, "")
    };
    world.create(named("a"));
    world.pull_all();
    // Cancel a watch on `a` that has unsent events, and reuse its ID for a watch on `b`. After 2
    // writes, the watcher on `a` is still synced with the store. After 20 writes, it has more than
    // `PENDING_MAX` unsent events and has fallen behind.
    for writes in [2, 20] {
        world.put_and_advance("a", writes);
        world.cancel(5);
        world.create(named("b"));
        world.put("a", "unwatched");
        world.put("b", "new");
        world.advance();
        let responses = world.pull_all();
        let events = responses.iter().flat_map(|response| &response.events);
        let keys: Vec<_> = events
            .map(|event| &event.kv.as_ref().unwrap().key[..])
            .collect();
        assert_eq!(keys, [b"b"]);
        world.cancel(5);
        world.create(named("a"));
        world.pull_all();
    }
}

#[test]
fn past_start_revision_replays_history() {
    let mut world = World::new();
    world.put("a", "2");
    world.put("c", "1");
    for start_revision in [1, 2, 3, 4, 5, 6] {
        world.create(watch_from("a", start_revision));
    }
    world.check(expect![[r#"
        0 rev 5 created
        0 rev 4 | a=1 @2 | a=2 @4
        1 rev 5 created
        1 rev 4 | a=1 @2 | a=2 @4
        2 rev 5 created
        2 rev 5 | a=2 @4
        3 rev 5 created
        3 rev 5 | a=2 @4
        4 rev 5 created
        5 rev 5 created"#]]);
}

#[test]
fn watch_from_the_future_waits_for_its_revision() {
    let mut world = World::new();
    world.create(watch_from("a", 6));
    world.put("a", "too early"); // Revision 4
    world.put("a", "too early"); // Revision 5
    world.put("a", "seen"); // Revision 6
    world.check(expect![[r#"
        0 rev 3 created
        0 rev 6 | a=seen @6"#]]);
}

#[test]
fn invalid_create_is_rejected_and_the_stream_stays_open() {
    let mut world = World::new();
    world.create(pb::WatchCreateRequest {
        start_revision: -1,
        ..watch("b", "a")
    });
    world.create(watch("b", "a"));
    world.create(watch("a", "a"));
    world.request_progress();
    world.hub.handle(
        world.now,
        world.stream,
        pb::WatchRequest::default(),
        &world.store.view(),
    );
    world.create(watch("a", "b"));
    world.check(expect![[r#"
        -1 rev 3 created canceled (etcdserver: mvcc: required revision has been compacted)
        -1 rev 3 created canceled (mvcc: watcher range is empty)
        -1 rev 3 created canceled (mvcc: watcher range is empty)
        0 rev 3 created"#]]);
}

#[test]
fn cancel_reason_contains_the_full_grpc_status() {
    let mut world = World::new();
    let view = world.store.view();
    let mut refuse = |request, error| world.hub.refuse(world.stream, &request, &error, &view);
    refuse(watch("a", ""), RequestError::PermissionDenied);
    refuse(watch("a", ""), RequestError::InvalidAuthToken);
    refuse(watch("a", ""), RequestError::AuthOldRevision);
    refuse(watch("a", ""), RequestError::UserEmpty);
    refuse(watch_from("a", -1), RequestError::PermissionDenied);
    world.check(expect![[r#"
        -1 rev 3 created canceled (rpc error: code = PermissionDenied desc = etcdserver: permission denied)
        -1 rev 3 created canceled (rpc error: code = Unauthenticated desc = etcdserver: invalid auth token)
        -1 rev 3 created canceled (rpc error: code = InvalidArgument desc = etcdserver: revision of auth store is old)
        -1 rev 3 created canceled (rpc error: code = InvalidArgument desc = etcdserver: user name is empty)
        -1 rev 3 created canceled (etcdserver: mvcc: required revision has been compacted)"#]]);
}

#[test]
fn ranges_are_half_open_and_zero_means_no_end() {
    let mut world = World::new();
    world.create(watch("a", "c"));
    world.create(watch("b", "\0"));
    world.create(watch("", "\0"));
    world.create(watch("", ""));
    world.txn(&["a", "b", "c", "\0"].map(|key| (key, Some("2"))));
    world.check(expect![[r#"
        0 rev 3 created
        1 rev 3 created
        2 rev 3 created
        3 rev 3 created
        2 rev 4 | a=2 @4 | b=2 @4 | c=2 @4 | NUL=2 @4
        0 rev 4 | a=2 @4 | b=2 @4
        1 rev 4 | b=2 @4 | c=2 @4
        3 rev 4 | NUL=2 @4"#]]);
}

#[test]
fn cancel_gets_one_response_and_no_later_events() {
    let mut world = World::new();
    world.create(watch("a", ""));
    world.advance();
    world.put("a", "2");
    world.advance();
    world.cancel(0);
    world.cancel(0);
    world.cancel(42);
    world.put("a", "3");
    world.check(expect![[r#"
        0 rev 3 created
        0 rev 4 canceled"#]]);
    assert_eq!(world.hub.watchers(), (0, 0));
}
