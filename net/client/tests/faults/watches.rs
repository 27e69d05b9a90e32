//! Tests that watches resume exactly, in every order of responses that etcd and its proxy allow.

use quorate_client::{WatchOptions, WatchStream};

use super::*;

/// Opens a stream with one watch, which the member confirms at revision 4 with the ID 0.
async fn watch(client: &Client, member: &mut Member) -> (WatchStream, OpenCall) {
    let (stream, call) = join!(client.watch("k", None), member.accept_watch(0, 0));
    let mut stream = stream.unwrap();
    assert_eq!(next(&mut stream).await, (0, 0));
    (stream, call)
}

/// Returns the watch ID and the number of events of the next response.
async fn next(stream: &mut WatchStream) -> (i64, usize) {
    let response = timeout(Duration::from_secs(60), stream.message()).await;
    let response = response.unwrap().unwrap().unwrap();
    (response.watch_id(), response.events().len())
}

#[tokio::test(start_paused = true)]
async fn requests_do_not_restart_a_reconnection() {
    let (client, mut member) = connect(None);
    let (mut stream, call) = watch(&client, &mut member).await;
    call.fail(Status::unavailable("reset"));
    let mut call = member.accept("Watch").await;
    assert_eq!(call.create_request().await.start_revision, 5);
    stream.request_progress().await.unwrap();
    stream.watch("added", None).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    assert!(member.0.is_empty());
    call.reply(created(0));
    call.reply(events(0, &[5]));
    assert_eq!(next(&mut stream).await, (0, 1));
    assert_eq!(call.create_request().await.key, "added");
}

#[tokio::test(start_paused = true)]
async fn creates_are_pipelined_only_to_a_server_that_honors_watch_ids() {
    for honors_ids in [false, true] {
        let (client, mut member) = connect(None);
        let (mut stream, call) = watch(&client, &mut member).await;
        for key in ["a", "b"] {
            stream.watch(key, None).await.unwrap();
        }
        call.fail(Status::unavailable("reset"));
        let mut call = member.accept("Watch").await;
        let requested_id = call.create_request().await.watch_id;
        let wait = Duration::from_secs(1);
        assert!(timeout(wait, call.create_request()).await.is_err());
        call.reply(created(if honors_ids { requested_id } else { 0 }));
        assert_eq!(call.create_request().await.key, "a");
        let is_pipelined = timeout(wait, call.create_request()).await.is_ok();
        assert_eq!(is_pipelined, honors_ids);
        call.reply(created(8));
        call.reply(created(9));
        call.reply(events(9, &[5]));
        for expected in [(1, 0), (2, 0), (2, 1)] {
            assert_eq!(next(&mut stream).await, expected);
        }
    }
}

/// Requests progress, and then adds a watch from revision 2. Neither has a response yet.
async fn request_progress_and_history(stream: &mut WatchStream, call: &mut OpenCall) {
    stream.request_progress().await.unwrap();
    let history = WatchOptions::new().with_start_revision(2);
    stream.watch("old", Some(history)).await.unwrap();
    expect_progress_request(call).await;
    call.create_request().await;
}

async fn expect_progress_request(call: &mut OpenCall) {
    let request = call.watch_request().await;
    assert!(matches!(request, RequestUnion::ProgressRequest(_)));
}

#[tokio::test(start_paused = true)]
async fn overtaken_progress_does_not_advance_a_newer_watch() {
    let (client, mut member) = connect(None);
    let (mut stream, mut call) = watch(&client, &mut member).await;
    request_progress_and_history(&mut stream, &mut call).await;
    call.reply(created(1));
    call.reply(events(-1, &[]));
    call.fail(Status::unavailable("reset"));
    let mut call = member.accept_watch(5, 0).await;
    assert_eq!(call.create_request().await.start_revision, 2);
}

#[tokio::test(start_paused = true)]
async fn progress_reaches_the_caller_only_if_it_holds_for_every_watch() {
    for order in [[created(1), events(-1, &[])], [events(-1, &[]), created(1)]] {
        let (client, mut member) = connect(None);
        let (mut stream, mut call) = watch(&client, &mut member).await;
        request_progress_and_history(&mut stream, &mut call).await;
        order.into_iter().for_each(|response| call.reply(response));
        call.reply(events(1, &[3]));
        assert_eq!(next(&mut stream).await, (1, 0));
        assert_eq!(next(&mut stream).await, (1, 1));
        // The client repeats the request until a response is certain to cover the new watch.
        let response = loop {
            tokio::select! {
                biased;
                response = next(&mut stream) => break response,
                () = expect_progress_request(&mut call) => call.reply(events(-1, &[])),
            }
        };
        assert_eq!(response, (-1, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn quiet_watch_resumes_after_unrequested_progress() {
    let (client, mut member) = connect(None);
    let history = WatchOptions::new().with_start_revision(2);
    let (_stream, call) = join!(client.watch("k", Some(history)), member.accept_watch(2, 0));
    call.reply(events(-1, &[]));
    call.fail(Status::unavailable("the member is isolated"));
    member.accept_watch(5, 0).await;
}

#[tokio::test(start_paused = true)]
async fn watch_resumes_after_an_event_that_precedes_its_created_revision() {
    let (client, mut member) = connect(None);
    let (_stream, call) = watch(&client, &mut member).await;
    call.reply(events(0, &[3]));
    call.fail(Status::unavailable("reset"));
    member.accept_watch(4, 0).await;
}

fn header_of(cluster_id: u64, revision: i64) -> Option<pb::ResponseHeader> {
    header(revision).map(|it| pb::ResponseHeader { cluster_id, ..it })
}

fn created_at(cluster_id: u64, revision: i64) -> pb::WatchResponse {
    let header = header_of(cluster_id, revision);
    pb::WatchResponse {
        header,
        ..created(0)
    }
}

fn read_at(cluster_id: u64, revision: i64) -> pb::RangeResponse {
    let header = header_of(cluster_id, revision);
    pb::RangeResponse {
        header,
        ..page(0, "k", false)
    }
}

fn out_of_range(reason: &str) -> Status {
    Status::out_of_range(format!("etcdserver: mvcc: required revision {reason}"))
}

#[tokio::test(start_paused = true)]
async fn watch_fails_after_a_restore_but_not_on_a_lagging_member() {
    for (resumed, read, is_restored) in [
        (created_at(1, 3), Ok(read_at(1, 9)), false),
        (
            created_at(1, 3),
            Err(out_of_range("is a future revision")),
            true,
        ),
        (created_at(2, 30), Ok(read_at(2, 30)), true),
        (
            created_at(2, 30),
            Err(out_of_range("has been compacted")),
            false,
        ),
    ] {
        let (client, mut member) = connect(None);
        let confirm = async { member.accept("Watch").await.reply(created_at(1, 9)) };
        let mut stream = join!(client.watch("k", None), confirm).0.unwrap();
        assert_eq!(next(&mut stream).await, (0, 0));
        let call = member.accept("Watch").await;
        call.reply(resumed);
        call.reply(events(0, &[10]));
        let mut check = member.accept("Range").await;
        let request: pb::RangeRequest = check.request().await;
        assert_eq!((request.revision, request.serializable), (9, false));
        match read {
            Ok(response) => check.reply(response),
            Err(status) => check.1.send(Err(status)).unwrap(),
        }
        drop(check);
        match stream.message().await {
            Ok(response) => assert!(!is_restored && response.unwrap().events().len() == 1),
            Err(error) => assert!(is_restored && matches!(error, Error::Restored)),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn list_starts_over_if_a_restore_precedes_its_watch() {
    let (client, mut member) = connect(None);
    let mut updates = client.list_and_watch("k");
    let serve = async { member.accept("Range").await.reply(read_at(1, 9)) };
    join!(updates.message(), serve).0.unwrap();
    let serve = async {
        member.accept("Watch").await.reply(created_at(1, 3));
        member
            .accept("Range")
            .await
            .fail(out_of_range("is a future revision"));
        member.accept("Range").await.reply(read_at(1, 3));
    };
    let update = join!(updates.message(), serve).0.unwrap();
    assert!(matches!(update, Update::Snapshot { revision: 3, .. }));
}
