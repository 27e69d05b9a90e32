//! Tests that every retry loop makes progress, reports its error or logs it.

use std::cell::RefCell;
use std::fmt::Debug;

use tracing::field::Field;
use tracing::{Event, Level, Metadata, Subscriber, span};

use super::*;

thread_local! {
    /// The warnings of this thread's test.
    static WARNINGS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

struct WarningRecorder;

impl Subscriber for WarningRecorder {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() == Level::WARN
    }

    fn event(&self, event: &Event<'_>) {
        let mut fields = Vec::new();
        event.record(&mut |_: &Field, value: &dyn Debug| fields.push(format!("{value:?}")));
        WARNINGS.with_borrow_mut(|warnings| warnings.push(fields.join(": ")));
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

/// Returns the warnings that are logged while `operation` runs for up to 9 seconds.
async fn warnings(operation: impl Future) -> Vec<String> {
    // `tracing` caches the interest in each event for all threads, so the subscriber is global.
    let _ = tracing::subscriber::set_global_default(WarningRecorder);
    WARNINGS.take();
    let _ = timeout(Duration::from_secs(9), operation).await;
    WARNINGS.take()
}

#[tokio::test(start_paused = true)]
async fn retry_loops_warn_at_a_limited_rate() {
    let refuse = |_| futures_util::stream::iter([Err(not_sent("refused"))]).boxed();
    let client = Client::from_endpoints(vec![Endpoint::from_handler("m", refuse)], None).unwrap();
    let (patient, hasty) = (
        client.with_timeout(None),
        client.with_timeout(Duration::from_secs(1)),
    );
    for (action, logged) in [
        ("call the cluster", warnings(patient.get("k", None)).await),
        (
            "open a watch stream",
            warnings(patient.watch("k", None)).await,
        ),
        (
            "list keys",
            warnings(hasty.list_and_watch("k").message()).await,
        ),
    ] {
        let expected = format!("failed to {action}; retrying: failed to connect to m: refused");
        assert_eq!(logged, [&*expected; 2]);
    }
    assert!(warnings(client.get("k", None)).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn background_failures_are_logged() {
    let (client, mut member) = connect(None);
    let (_stream, call) = join!(client.watch("k", None), member.accept_watch(0, 0));
    let logged = warnings(async {
        call.fail(Status::internal("broken"));
        let _call = member.accept_watch(5, 0).await;
        let _session = join!(Session::new(&client, 9), member.grant(Duration::ZERO));
        member
            .accept("LeaseKeepAlive")
            .await
            .fail(Status::permission_denied("denied"));
        member.accept("LeaseKeepAlive").await;
    });
    let expected = [
        "failed to read a watch stream; retrying: broken",
        "failed to renew a lease; retrying: denied",
    ];
    assert_eq!(logged.await, expected);
}

#[tokio::test(start_paused = true)]
async fn list_extends_its_timeout_until_a_page_arrives() {
    let (client, mut member) = connect(None);
    let serve = async {
        for _ in 0..2 {
            member.accept("Range").await.1.closed().await;
        }
        for (key, more) in [("a", true), ("b", false)] {
            let call = member.accept("Range").await;
            sleep(Duration::from_secs(15)).await;
            call.reply(page(5, key, more));
        }
    };
    let mut updates = client.list_and_watch("");
    let update = join!(updates.message(), serve).0.unwrap();
    assert!(matches!(update, Update::Snapshot { kvs, .. } if kvs.len() == 2));
}

#[tokio::test(start_paused = true)]
async fn new_session_reports_a_rejected_renewal() {
    let (client, mut member) = connect(None);
    let serve = async {
        let granted = pb::LeaseGrantResponse {
            ttl: 600,
            ..Default::default()
        };
        member.accept("LeaseGrant").await.reply(granted);
        let denied = Status::permission_denied("etcdserver: permission denied");
        member.accept("LeaseKeepAlive").await.fail(denied);
    };
    let error = join!(Session::new(&client, 600), serve).0.unwrap_err();
    assert_eq!(error.code(), Code::PermissionDenied);
}

#[tokio::test(start_paused = true)]
async fn list_pauses_after_a_permanent_error() {
    let deny = |_| futures_util::stream::iter([Err(Status::permission_denied("no"))]).boxed();
    let client = Client::from_endpoints(vec![Endpoint::from_handler("m", deny)], None).unwrap();
    let (mut updates, start) = (client.list_and_watch("k"), Instant::now());
    for delay_ms in [0, 250] {
        updates.message().await.unwrap_err();
        assert_eq!(start.elapsed(), Duration::from_millis(delay_ms));
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_long_or_repeated_timeout_moves_the_client_from_a_healthy_member() {
    let (sender, mut receivers) = unbounded_channel();
    // Both members serve probes and reads in 100 ms, and no writes.
    let endpoints = ["first", "second"].map(|name| {
        let sender = sender.clone();
        Endpoint::from_handler(name, move |call| {
            if !call.path.ends_with("Put") {
                let response = sleep(Duration::from_millis(100)).map(|()| Ok(Bytes::new()));
                return response.into_stream().boxed();
            }
            sender.send(name).unwrap();
            futures_util::stream::pending().boxed()
        })
    });
    let client = Client::from_endpoints(endpoints.into(), None).unwrap();
    let mut time_out = async |millis| {
        let client = client.with_timeout(Duration::from_millis(millis));
        client.put("k", "v", None).await.unwrap_err();
        receivers.try_recv().unwrap()
    };
    for millis in [150, 400, 600] {
        assert_eq!(time_out(millis).await, "first");
        client.get("k", None).await.unwrap();
    }
    for receiver in ["second", "second", "first"] {
        assert_eq!(time_out(150).await, receiver);
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_without_a_token_is_resent_after_users_or_roles_change() {
    const OUTDATED: &str = "etcdserver: revision of auth store is old";
    let (client, mut member) = connect(None);
    let (put, ()) = join!(client.put("k", "v", None), async {
        member
            .accept("Put")
            .await
            .fail(Status::invalid_argument(OUTDATED));
        member.accept("Put").await.reply(pb::PutResponse::default());
    });
    put.unwrap();
    let (watch, _call) = join!(client.watch("k", None), async {
        let first = member.accept("Watch").await;
        first.reply(pb::WatchResponse {
            canceled: true,
            cancel_reason: OUTDATED.to_owned(),
            ..created(-1)
        });
        member.accept_watch(0, 1).await
    });
    watch.unwrap();
}
