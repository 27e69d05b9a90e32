//! Tests that a client which takes too much of a resource delays only itself.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use http_body_util::{BodyExt as _, Full};
use prost::Message;
use quorate_core::primitives::types::LeaseId;
use quorate_core::store::mvcc::Store;
use quorate_net::grpc::etcdserverpb::kv_client::KvClient;
use quorate_net::grpc::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request::RequestRange;
use quorate_proto::etcdserverpb::watch_request::RequestUnion::CreateRequest;
use quorate_testkit::{requests, wait_until};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tonic::Code;
use tonic::body::Body;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::transport::Channel;
use tower::ServiceExt as _;

use super::{EchoServer, put};
use crate::admission::accounting::{Source, source_at};
use crate::admission::{Gate, Gates, Permit};
use crate::event_loop::tests::state_with_store;
use crate::state::{Limits, ServerState};

/// Starts a server with `keys` values of `bytes` each, under the prefix `k`.
fn start(keys: usize, bytes: usize, limits: Limits) -> (EchoServer, Arc<ServerState>) {
    let mut store = Store::new();
    for number in 0..keys {
        let mut txn = store.begin();
        txn.put(format!("k{number}").as_bytes(), &vec![7; bytes], LeaseId(0));
        txn.end();
    }
    let state = state_with_store(store.view(), limits);
    (EchoServer::with_state(1, Arc::clone(&state)), state)
}

fn connect(server: &EchoServer) -> Channel {
    requests::channel(&server.address.to_string())
}

/// Returns a connection on which an unread stream blocks only itself.
fn connect_with_small_stream_windows(server: &EchoServer) -> Channel {
    let endpoint = Channel::from_shared(format!("http://{}", server.address)).unwrap();
    let endpoint = endpoint.initial_stream_window_size(65_535);
    endpoint
        .initial_connection_window_size(1 << 30)
        .connect_lazy()
}

fn list() -> pb::RangeRequest {
    pb::RangeRequest {
        serializable: true,
        ..requests::range("k", "l")
    }
}

/// Returns a watch of the whole history that needs its own copy of each event.
fn unshared_watch(key: &str, range_end: &str) -> pb::WatchRequest {
    let mut request = requests::watch(key, range_end, 1);
    if let Some(CreateRequest(create)) = &mut request.request_union {
        create.fragment = true;
    }
    request
}

/// Waits until the per-client metric `name` is above zero.
async fn wait_for_metric(state: &ServerState, name: &str) {
    let is_set = |line: &str| line.starts_with(name) && !line.ends_with(" 0");
    let render = || state.metrics.render(&Default::default());
    wait_until(name, async || render().lines().any(is_set)).await;
}

/// Starts a call, and returns its response without reading the body.
async fn call(channel: Channel, method: &str, message: impl Message) -> http::Response<Body> {
    let message = message.encode_to_vec();
    let frame = [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
    let request = http::Request::post(format!("/etcdserverpb.{method}"))
        .header("content-type", "application/grpc")
        .body(Body::new(Full::new(Bytes::from(frame))));
    channel.oneshot(request.unwrap()).await.unwrap()
}

#[tokio::test]
async fn queued_writes_reject_only_their_own_connection() {
    let limits = Limits {
        open_requests_max: 50,
        ..Limits::default()
    };
    let (server, state) = start(1, 1, limits);
    let backlog = state.gates.proposals.charge(Source::default(), 1 << 30);
    let noisy = KvClient::new(connect(&server));
    let write = |mut client: KvClient<Channel>| async move { client.put(put(1)).await };
    let flood = tokio::spawn(join_all((0..300).map(|_| write(noisy.clone()))));
    wait_for_metric(&state, "quorate_client_rejected_per_second").await;

    let quiet = connect(&server);
    let queued = tokio::spawn(write(KvClient::new(quiet.clone())));
    let range = KvClient::new(quiet.clone()).range(list()).await;
    assert_eq!(range.unwrap().into_inner().count, 1);
    let mut watch = requests::open_watch(quiet, "k0", 0).await;
    assert!(watch.message().await.unwrap().unwrap().created);
    assert!(!queued.is_finished());
    drop(backlog);
    queued.await.unwrap().unwrap();
    let results = flood.await.unwrap();
    assert!(results.iter().filter(|it| it.is_ok()).count() >= 50);
    for error in results.into_iter().filter_map(Result::err) {
        assert_eq!(error.message(), "etcdserver: too many requests");
    }
}

#[tokio::test]
async fn stalled_watchers_wait_for_memory_and_other_connections_do_not() {
    let (server, state) = start(4, 1_000_000, Limits::default());
    let (noisy, request) = (connect(&server), unshared_watch("k", "l"));
    let open = |_| call(noisy.clone(), "Watch/Watch", request.clone());
    let stalled = join_all((0..200).map(open)).await;
    wait_for_metric(&state, "quorate_client_delayed_per_second").await;

    let plain = WatchClient::new(connect(&server));
    for mut client in [
        plain.clone(),
        plain.send_compressed(Gzip).accept_compressed(Gzip),
    ] {
        let opened = client
            .watch(futures_util::stream::iter([request.clone()]))
            .await;
        let (mut stream, mut events) = (opened.unwrap().into_inner(), 0);
        while events < 4 {
            events += stream.message().await.unwrap().unwrap().events.len();
        }
    }
    let read = |response: http::Response<Body>| async move {
        let (mut body, mut bytes) = (response.into_body(), 0);
        while bytes < 4_000_000 {
            match body.frame().await.unwrap() {
                Ok(frame) => bytes += frame.data_ref().unwrap().len(),
                Err(reclaimed) => return assert_eq!(reclaimed.code(), Code::Unavailable),
            }
        }
    };
    join_all(stalled.into_iter().map(read)).await;
    wait_until("the release", async || state.gates.events.is_idle()).await;
}

#[tokio::test]
async fn watchers_share_the_memory_of_equal_events_only() {
    let mut store = Store::new();
    for value in [1, 2] {
        let mut txn = store.begin();
        txn.put(b"a", &vec![value; 200_000], LeaseId(0));
        txn.put(b"b", &vec![value; 200_000], LeaseId(0));
        txn.end();
    }
    let state = state_with_store(store.view(), Limits::default());
    let server = EchoServer::with_state(1, Arc::clone(&state));
    let _others = state.gates.events.charge(Source::default(), 20_000_000);
    let mut client = WatchClient::new(connect_with_small_stream_windows(&server));
    // Together, these have five distinct values.
    let kinds = [
        ("a", 2, false),
        ("a", 3, false),
        ("a", 3, true),
        ("b", 3, false),
    ];
    let mut watches = Vec::new();
    for (watch_id, (key, start_revision, prev_kv)) in (1..).zip(kinds.repeat(10)) {
        let create = pb::WatchCreateRequest {
            key: key.into(),
            start_revision,
            prev_kv,
            watch_id,
            ..Default::default()
        };
        let request_union = Some(CreateRequest(create.clone()));
        let requests = futures_util::stream::iter([pb::WatchRequest { request_union }]);
        watches.push((create, client.watch(requests).await.unwrap().into_inner()));
    }
    wait_until("the events", async || {
        state.gates.events.used() > 21_000_000
    })
    .await;
    assert!(state.gates.events.used() < 21_100_000);
    for (create, mut watch) in watches {
        assert!(watch.message().await.unwrap().unwrap().created);
        let response = watch.message().await.unwrap().unwrap();
        assert_eq!(response.watch_id, create.watch_id);
        assert_eq!(response.events[0].prev_kv.is_some(), create.prev_kv);
        let kv = response.events[0].kv.as_ref().unwrap();
        assert_eq!(kv.key, create.key);
        assert!(kv.value == vec![create.start_revision as u8 - 1; 200_000]);
    }
    wait_until("the release", async || {
        state.gates.events.used() == 20_000_000
    })
    .await;
}

#[tokio::test]
async fn small_events_flow_on_a_connection_that_has_no_memory_left() {
    let mut store = Store::new();
    for (key, bytes) in [("large", 1_000_000), ("small", 1_000)] {
        for _ in 0..50 {
            let mut txn = store.begin();
            txn.put(key.as_bytes(), &vec![7; bytes], LeaseId(0));
            txn.end();
        }
    }
    let state = state_with_store(store.view(), Limits::default());
    let server = EchoServer::with_state(1, Arc::clone(&state));
    let channel = connect_with_small_stream_windows(&server);
    let open = |_| call(channel.clone(), "Watch/Watch", unshared_watch("large", ""));
    let _stalled = join_all((0..100).map(open)).await;
    wait_for_metric(&state, "quorate_client_delayed_per_second").await;

    let (mut watch, mut events) = (requests::open_watch(channel, "small", 1).await, 0);
    while events < 50 {
        events += watch.message().await.unwrap().unwrap().events.len();
    }
}

#[tokio::test]
async fn a_write_waits_for_the_memory_of_its_response_before_it_is_proposed() {
    let (server, state) = start(1, 100_000, Limits::default());
    let address = quorate_net::rt::Remote::Network(server.address);
    let writer = || source_at(address).for_writes();
    let unread = [(); 300].map(|()| state.gates.responses.charge(writer(), 1 << 20));
    let mut client = KvClient::new(connect(&server));
    let returning = pb::PutRequest {
        prev_kv: true,
        ..requests::put("k0", "v")
    };
    let mut waiter = client.clone();
    let waiting = tokio::spawn(async move { waiter.put(returning).await });
    wait_for_metric(&state, "quorate_client_delayed_per_second").await;
    client.put(requests::put("k0", "v")).await.unwrap();
    assert!(!waiting.is_finished());
    drop(unread);
    waiting.await.unwrap().unwrap();
}

#[tokio::test]
async fn a_write_does_not_wait_behind_the_reads_of_its_connection() {
    let (server, state) = start(1, 1_000_000, Limits::default());
    let channel = connect_with_small_stream_windows(&server);
    // Ending all of these reads as stalled would take many times the write's timeout.
    let read = |_| call(channel.clone(), "KV/Range", list());
    let _unread = tokio::spawn(join_all((0..900).map(read)));
    wait_for_metric(&state, "quorate_client_delayed_per_second").await;
    let returning = pb::PutRequest {
        prev_kv: true,
        ..requests::put("k0", "v")
    };
    KvClient::new(channel).put(returning).await.unwrap();
}

#[tokio::test]
async fn one_timeout_covers_the_wait_and_the_request() {
    let limits = Limits {
        request_timeout: std::time::Duration::from_secs(2),
        ..Limits::default()
    };
    let (server, state) = start(1, 1, limits);
    let backlog = state.gates.read_indexes.charge(Source::default(), 1 << 30);
    let mut client = KvClient::new(connect(&server));
    let read = tokio::spawn(async move { client.range(requests::get("k0")).await });
    wait_for_metric(&state, "quorate_client_delayed_per_second").await;
    // This node never replies to a read, and has no timeout of its own.
    drop(backlog);
    let error = read.await.unwrap().unwrap_err();
    assert_eq!(error.message(), "etcdserver: request timed out");
}

#[tokio::test]
async fn a_response_that_is_too_large_to_compress_is_streamed_without_compression() {
    let (server, _) = start(30, 1_000_000, Limits::default());
    for (limit, is_compressed) in [(2, true), (30, false)] {
        let message = pb::RangeRequest { limit, ..list() }.encode_to_vec();
        let frame = [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
        let request = http::Request::post("/etcdserverpb.KV/Range")
            .header("content-type", "application/grpc")
            .header("grpc-encoding", "gzip")
            .body(Body::new(Full::new(Bytes::from(frame))));
        let response = connect(&server).oneshot(request.unwrap()).await.unwrap();
        let body = response.collect().await.unwrap().to_bytes();
        assert_eq!(body[0] == 1, is_compressed);
        if !is_compressed {
            assert_eq!(pb::RangeResponse::decode(&body[5..]).unwrap().kvs.len(), 30);
        }
    }
}

#[tokio::test]
async fn unread_transactions_wait_for_memory_and_other_connections_do_not() {
    let (server, state) = start(2_000, 2_000, Limits::default());
    let txn = requests::txn(vec![RequestRange(list()); 100]);
    let noisy = connect(&server);
    let send = |_| call(noisy.clone(), "KV/Txn", txn.clone());
    // Each response has 400 MB, of which only the list of keys is in memory.
    let stalled = tokio::spawn(join_all((0..10).map(send)));
    wait_until("the budget", async || !state.gates.responses.is_idle()).await;

    let mut quiet = KvClient::new(connect(&server)).max_decoding_message_size(usize::MAX);
    let mut txn = requests::txn([RequestRange(list()), RequestRange(list())]);
    let response = quiet.txn(txn.clone()).await.unwrap().into_inner();
    let expected = state.view.read_txn(&txn).unwrap();
    assert_eq!(response.responses, expected.responses);
    assert!(response.succeeded && response.header.unwrap().member_id != 0);
    txn.success.truncate(1);
    let mut compressed = quiet.send_compressed(Gzip).accept_compressed(Gzip);
    let response = compressed.txn(txn).await.unwrap().into_inner();
    assert_eq!(response.responses, expected.responses[..1]);
    // The later transactions get their memory from those that have stalled longest.
    let bodies = stalled
        .await
        .unwrap()
        .into_iter()
        .map(http_body_util::BodyExt::collect);
    let mut results: FuturesUnordered<_> = bodies.collect();
    let error = loop {
        if let Err(error) = results.next().await.expect("a call was ended") {
            break error;
        }
    };
    assert_eq!(error.code(), Code::Unavailable);
    drop(results);
    wait_until("the release", async || state.gates.responses.is_idle()).await;
}

/// Leaves one byte of `gate`, in many holdings of the tests' own address that never stall.
fn fill(gate: &Gate, server: &EchoServer) -> Vec<Permit> {
    let address = quorate_net::rt::Remote::Network(server.address);
    let charge = |number| gate.charge(source_at(address), (1 << 17) - u64::from(number == 0));
    (0..1024).map(charge).collect()
}

#[tokio::test]
async fn a_stalled_call_yields_its_memory_and_its_connection_stays_open() {
    let (server, state) = start(1, 3_000_000, Limits::default());
    let Gates {
        responses, events, ..
    } = &state.gates;
    let _others = [responses, events].map(|gate| fill(gate, &server));
    let paused = connect(&server);
    let range = call(paused.clone(), "KV/Range", list()).await;
    let watch = call(paused.clone(), "Watch/Watch", requests::watch("k0", "", 1)).await;
    wait_until("the event", async || events.used() > 128 << 20).await;

    let mut healthy = requests::open_watch(connect(&server), "k0", 1).await;
    while healthy.message().await.unwrap().unwrap().events.is_empty() {}
    KvClient::new(connect(&server)).range(list()).await.unwrap();
    for stalled in [range, watch] {
        assert_eq!(
            stalled.collect().await.unwrap_err().code(),
            Code::Unavailable
        );
    }
    KvClient::new(paused).range(list()).await.unwrap();
}

#[tokio::test]
async fn a_stalled_json_reader_yields_its_memory() {
    let (server, state) = start(100, 1_000_000, Limits::default());
    let _others = fill(&state.gates.responses, &server);
    let mut paused = tokio::net::TcpStream::connect(server.address)
        .await
        .unwrap();
    let body = r#"{"key":"aw==","range_end":"bA==","serializable":true}"#;
    let head = "POST /v3/kv/range HTTP/1.1\r\nHost: x\r\nContent-Length";
    let request = format!("{head}: {}\r\n\r\n{body}", body.len());
    paused.write_all(request.as_bytes()).await.unwrap();
    let mut status = [0; 12];
    paused.read_exact(&mut status).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");

    let responses = &state.gates.responses;
    let has_headroom = || responses.used() < 256 << 20;
    let charge = || has_headroom().then(|| responses.charge(Source::default(), 1 << 17));
    let _headroom = Vec::from_iter(std::iter::from_fn(charge));

    let one = pb::RangeRequest { limit: 1, ..list() };
    KvClient::new(connect(&server)).range(one).await.unwrap();
    assert!(paused.read_to_end(&mut Vec::new()).await.unwrap() < 100_000_000);
}
