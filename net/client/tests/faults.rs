//! Tests failure handling against a scripted member, in virtual time. The tests against real
//! servers are in `server/tests/members/rust_client`.

#[path = "faults/outcomes.rs"]
mod outcomes;
#[path = "faults/retries.rs"]
mod retries;
#[path = "faults/watches.rs"]
mod watches;

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt as _, join_all};
use futures_util::stream::{StreamExt as _, poll_fn};
use http::{Request, Response};
use prost::Message;
use quorate_client::proto::etcdserverpb::watch_request::RequestUnion;
use quorate_client::proto::{etcdserverpb as pb, mvccpb};
use quorate_client::transport::{Call, Connection, Endpoint, not_sent};
use quorate_client::{Client, Code, ConnectOptions, Error, Loss, Session, Status, Update};
use tokio::join;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Instant, sleep, timeout};
use tonic::body::Body;

/// The calls that have reached the member.
struct Member(UnboundedReceiver<OpenCall>);

/// Dropping a call ends its response stream.
struct OpenCall(Call, UnboundedSender<Result<Bytes, Status>>);

fn connect(options: Option<ConnectOptions>) -> (Client, Member) {
    let (calls, member) = unbounded_channel();
    let endpoint = Endpoint::from_handler("member", move |call| {
        let (sender, mut responses) = unbounded_channel();
        let _ = calls.send(OpenCall(call, sender));
        poll_fn(move |context| responses.poll_recv(context)).boxed()
    });
    let client = Client::from_endpoints(vec![endpoint], options).unwrap();
    (client, Member(member))
}

impl Member {
    async fn accept(&mut self, method: &str) -> OpenCall {
        let call = timeout(Duration::from_secs(60), self.0.recv()).await;
        let call = call.expect(method).unwrap();
        assert!(call.0.path.ends_with(method), "{}", call.0.path);
        call
    }

    async fn accept_watch(&mut self, start_revision: i64, watch_id: i64) -> OpenCall {
        let mut call = self.accept("Watch").await;
        assert_eq!(call.create_request().await.start_revision, start_revision);
        call.reply(created(watch_id));
        call
    }

    /// Grants a lease of 9 seconds, and confirms its first renewal after `delay`.
    async fn grant(&mut self, delay: Duration) {
        let (header, id, ttl) = (None, 1, 9);
        let granted = pb::LeaseGrantResponse {
            id,
            ttl,
            ..Default::default()
        };
        self.accept("LeaseGrant").await.reply(granted);
        let renewal = self.accept("LeaseKeepAlive").await;
        sleep(delay).await;
        renewal.reply(pb::LeaseKeepAliveResponse { header, id, ttl });
    }
}

impl OpenCall {
    async fn request<T: Message + Default>(&mut self) -> T {
        T::decode(self.0.requests.next().await.unwrap()).unwrap()
    }

    async fn watch_request(&mut self) -> RequestUnion {
        let request = timeout(Duration::from_secs(60), self.request::<pb::WatchRequest>());
        request.await.unwrap().request_union.unwrap()
    }

    async fn create_request(&mut self) -> pb::WatchCreateRequest {
        match self.watch_request().await {
            RequestUnion::CreateRequest(request) => request,
            other => panic!("{other:?}"),
        }
    }

    fn reply(&self, response: impl Message) {
        self.1.send(Ok(response.encode_to_vec().into())).unwrap();
    }

    fn fail(self, status: Status) {
        self.1.send(Err(status)).unwrap();
    }
}

fn header(revision: i64) -> Option<pb::ResponseHeader> {
    Some(pb::ResponseHeader {
        revision,
        ..Default::default()
    })
}

fn kv(key: &'static str, mod_revision: i64) -> mvccpb::KeyValue {
    mvccpb::KeyValue {
        key: key.into(),
        mod_revision,
        ..Default::default()
    }
}

fn events(watch_id: i64, revisions: &[i64]) -> pb::WatchResponse {
    let event = |revision: &i64| mvccpb::Event {
        kv: Some(kv("k", *revision)),
        ..Default::default()
    };
    pb::WatchResponse {
        header: header(4),
        watch_id,
        events: revisions.iter().map(event).collect(),
        ..Default::default()
    }
}

fn created(watch_id: i64) -> pb::WatchResponse {
    pb::WatchResponse {
        created: true,
        ..events(watch_id, &[])
    }
}

fn page(revision: i64, key: &'static str, more: bool) -> pb::RangeResponse {
    pb::RangeResponse {
        header: header(revision),
        kvs: vec![kv(key, 2)],
        more,
        count: 1,
    }
}

#[tokio::test(start_paused = true)]
async fn failed_write_is_in_doubt_unless_it_was_rejected() {
    use Code::*;
    let (client, mut member) = connect(None);
    for (code, message, is_unknown) in [
        (Unavailable, "etcdserver: leader changed", true),
        (
            ResourceExhausted,
            "etcdserver: mvcc: database space exceeded",
            true,
        ),
        (Internal, "a proxy failed", true),
        (ResourceExhausted, "etcdserver: too many requests", false),
        (NotFound, "etcdserver: requested lease not found", false),
        (Unauthenticated, "etcdserver: invalid auth token", false),
    ] {
        let fail = async { member.accept("Put").await.fail(Status::new(code, message)) };
        let error = join!(client.put("k", "v", None), fail).0.unwrap_err();
        assert_eq!(error.is_outcome_unknown(), is_unknown, "{message}");
        assert_eq!(error.code(), code);
        assert!(member.0.is_empty(), "the write was resent after {message}");
    }
}

#[tokio::test(start_paused = true)]
async fn timeout_leaves_only_a_sent_write_in_doubt() {
    let (client, mut member) = connect(None);
    let refuse_once = async { member.accept("Put").await.fail(not_sent("refused")) };
    let (put, ()) = join!(client.put("k", "v", None), refuse_once);
    assert!(put.unwrap_err().is_outcome_unknown());
    assert!(matches!(client.get("k", None).await, Err(Error::Timeout)));

    // With a choice of members, the write waits unsent for one to pass a probe.
    let frozen = Endpoint::from_handler("frozen", |_| futures_util::stream::pending().boxed());
    let client = Client::from_endpoints(vec![frozen; 2], None).unwrap();
    let put = client.put("k", "v", None).await;
    assert!(matches!(put, Err(Error::Timeout)), "{put:?}");
}

#[tokio::test(start_paused = true)]
async fn oversized_request_is_not_sent_but_oversized_response_is_in_doubt() {
    let options = ConnectOptions::new()
        .with_max_encoding_message_size(10)
        .with_max_decoding_message_size(1);
    let (client, mut member) = connect(Some(options));
    let error = client.put("k", [0; 10], None).await.unwrap_err();
    assert!(!error.is_outcome_unknown() && member.0.is_empty());
    let (header, prev_kv) = (header(2), None);
    let response = pb::PutResponse { header, prev_kv };
    let reply = async { member.accept("Put").await.reply(response) };
    let (put, ()) = join!(client.put("k", "v", None), reply);
    assert!(put.unwrap_err().is_outcome_unknown());
}

#[tokio::test(start_paused = true)]
async fn watch_keeps_its_id_and_resumes_inside_a_fragmented_revision() {
    let (client, mut member) = connect(None);
    let (stream, call) = join!(client.watch("k", None), member.accept_watch(0, 7));
    let fragment = |watch_id| pb::WatchResponse {
        fragment: true,
        ..events(watch_id, &[6])
    };
    call.reply(events(7, &[5]));
    call.reply(fragment(7));
    call.fail(Status::unavailable("reset"));
    let call = member.accept_watch(6, 3).await;
    call.reply(fragment(3));
    call.reply(events(3, &[6]));

    let responses = stream.unwrap().take(3).map(Result::unwrap);
    let seen = responses.map(|it| (it.watch_id(), it.created(), it.events().len()));
    let seen: Vec<_> = seen.collect().await;
    assert_eq!(seen, [(0, true, 0), (0, false, 1), (0, false, 2)]);
    // Dropping the stream has canceled the call.
    call.1.closed().await;
}

#[tokio::test(start_paused = true)]
async fn established_watch_waits_while_its_only_member_is_a_learner() {
    let (client, mut member) = connect(None);
    let learner = || Status::failed_precondition("etcdserver: rpc not supported for learner");
    let reject = async { member.accept("Watch").await.fail(learner()) };
    assert!(join!(client.watch("k", None), reject).0.is_err());

    let (stream, call) = join!(client.watch("k", None), member.accept_watch(0, 7));
    let mut first = events(7, &[5]);
    first.header.as_mut().unwrap().cluster_id = 1;
    call.reply(first);
    call.fail(Status::unavailable("reset"));
    let rejoin = async {
        member.accept("Watch").await.fail(learner());
        let call = member.accept_watch(6, 3).await;
        call.reply(events(3, &[6]));
        call
    };
    let responses = stream.unwrap().take(3).map(|it| it.unwrap().events().len());
    assert_eq!(join!(responses.collect::<Vec<_>>(), rejoin).0, [0, 1, 1]);
}

#[tokio::test(start_paused = true)]
async fn list_reads_one_revision_and_starts_over_after_a_compaction() {
    let (client, mut member) = connect(None);
    let serve = async {
        member.accept("Range").await.reply(page(5, "gone", true));
        let compacted =
            Status::out_of_range("etcdserver: mvcc: required revision has been compacted");
        member.accept("Range").await.fail(compacted);
        member.accept("Range").await.reply(page(8, "a", true));
        let mut second = member.accept("Range").await;
        let request: pb::RangeRequest = second.request().await;
        assert_eq!((request.key, request.revision), ("a\0".into(), 8));
        second.reply(page(9, "b", false));
    };
    let mut updates = client.list_and_watch("");
    let update = join!(updates.message(), serve).0.unwrap();
    assert!(matches!(update, Update::Snapshot { revision: 8, kvs, .. } if kvs.len() == 2));
    let serve = async { member.accept_watch(9, 0).await.reply(events(0, &[9])) };
    let update = join!(updates.message(), serve).0.unwrap();
    assert!(matches!(update, Update::Events { revision: 9, .. }));
}

#[tokio::test(start_paused = true)]
async fn session_is_lost_a_tenth_of_its_ttl_before_it_can_expire() {
    let (client, mut member) = connect(None);
    let start = Instant::now();
    let grant = member.grant(Duration::from_secs(2));
    let session = join!(Session::new(&client, 9), grant).0.unwrap();
    assert!(!session.is_lost());
    assert!(matches!(session.lost().await, Loss::NotRenewed(_)));
    assert_eq!(start.elapsed(), Duration::from_millis(8100));
    assert!(matches!(
        session.lock("l").await,
        Err(Error::SessionLost(_))
    ));
}

#[tokio::test(start_paused = true)]
async fn session_reports_a_revoked_lease() {
    let (client, mut member) = connect(None);
    let (session, ()) = join!(Session::new(&client, 9), member.grant(Duration::ZERO));
    let gone = pb::LeaseKeepAliveResponse::default();
    member.accept("LeaseKeepAlive").await.reply(gone);
    assert!(matches!(session.unwrap().lost().await, Loss::LeaseGone));
}

#[tokio::test(start_paused = true)]
async fn calls_that_time_out_report_why_the_member_is_unreachable() {
    let refuse = |_| futures_util::stream::iter([Err(not_sent("refused"))]).boxed();
    let client = Client::from_endpoints(vec![Endpoint::from_handler("m", refuse)], None).unwrap();
    for error in [
        client.put("k", "v", None).await.unwrap_err(),
        client.watch("k", None).await.unwrap_err(),
        Session::new(&client, 9).await.unwrap_err(),
    ] {
        assert_eq!(error.to_string(), "failed to connect to m: refused");
    }
}

#[tokio::test(start_paused = true)]
async fn debug_output_has_no_credentials() {
    let (client, mut member) = connect(Some(ConnectOptions::new().with_user("app", "secret")));
    let (header, token) = (None, "secret".to_owned());
    let response = pb::AuthenticateResponse { header, token };
    let reply = async { member.accept("Authenticate").await.reply(response) };
    join!(client.refresh_token(), reply).0.unwrap();
    assert!(!format!("{client:?}").contains("secret"));
}

#[tokio::test(start_paused = true)]
async fn calls_share_one_login_and_never_reuse_a_rejected_token() {
    let (client, mut member) = connect(Some(ConnectOptions::new().with_user("app", "secret")));
    let put = |delay_ms| {
        let client = &client;
        async move {
            sleep(Duration::from_millis(delay_ms)).await;
            client.put("k", "v", None).await.unwrap();
        }
    };
    let serve = async {
        let expired = || Status::unauthenticated("etcdserver: invalid auth token");
        let slow = member.accept("Put").await;
        member.accept("Put").await.fail(expired());
        let login = member.accept("Authenticate").await;
        sleep(Duration::from_secs(1)).await;
        let (header, token) = (None, "new".to_owned());
        login.reply(pb::AuthenticateResponse { header, token });
        drop(login);
        sleep(Duration::from_secs(1)).await;
        slow.fail(expired());
        for _ in 0..3 {
            let call = member.accept("Put").await;
            assert_eq!(call.0.token.as_deref(), Some("new"));
            call.reply(pb::PutResponse::default());
        }
    };
    join!(join_all([0, 0, 500].map(put)), serve);
}

/// Rejects each call, with its timeout header as the message.
struct EchoTimeout;

impl Connection for EchoTimeout {
    fn call(&self, request: Request<Body>) -> BoxFuture<'static, Result<Response<Body>, Status>> {
        let status = Status::aborted(request.headers()["grpc-timeout"].to_str().unwrap());
        Box::pin(async { Err(status) })
    }
}

#[tokio::test(start_paused = true)]
async fn call_finishes_the_dial_of_an_unread_stream_and_sends_its_remaining_time() {
    let dial = || sleep(Duration::from_secs(1)).map(|()| Ok(EchoTimeout));
    let client = Client::from_endpoints(vec![Endpoint::new("m", dial)], None).unwrap();
    let mut unread = client.list_and_watch("p");
    assert!(unread.message().now_or_never().is_none());
    let error = client.get("k", None).await.unwrap_err();
    assert_eq!(error.to_string(), "4001m");
}
