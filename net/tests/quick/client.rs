//! Tests of the client library's failover and retry rules and of the gRPC stubs, against mock
//! servers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorate_net::client::{Client, ClientError, Config, Endpoint};
use quorate_net::grpc::etcdserverpb::kv_server::{Kv, KvServer};
use quorate_net::grpc::etcdserverpb::watch_server::{Watch, WatchServer};
use quorate_net::grpc::health::{
    HealthCheckRequest, HealthClient, HealthStatus, ServingStatus, health_reporter,
};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::mvccpb::{Event, KeyValue};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::transport::Server;
use tonic::transport::server::Router;
use tonic::{Code, Request, Response, Status, Streaming};

const REQUEST_BYTES_MAX: usize = 1000;

type Reply<T> = Result<Response<T>, Status>;

/// Starts serving on an ephemeral port and returns the endpoint.
async fn serve(router: Router) -> Endpoint {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(router.serve_with_incoming(TcpListenerStream::new(listener)));
    address.to_string().parse().unwrap()
}

fn range_response(key: Bytes, count: i64) -> pb::RangeResponse {
    let kv = KeyValue {
        key,
        ..KeyValue::default()
    };
    pb::RangeResponse {
        kvs: vec![kv],
        count,
        ..pb::RangeResponse::default()
    }
}

/// A mock KV service that fails its first `failures` calls with `code`.
#[derive(Clone, Debug, Default)]
struct MockKv {
    calls: Arc<AtomicUsize>,
    failures: usize,
    code: Option<Code>,
}

impl MockKv {
    fn failing(failures: usize, code: Code) -> Self {
        Self {
            failures,
            code: Some(code),
            ..Self::default()
        }
    }

    fn calls(&self) -> usize {
        self.calls.load(Ordering::SeqCst)
    }

    fn respond<T: Default>(&self) -> Reply<T> {
        let call = self.calls.fetch_add(1, Ordering::SeqCst);
        match self.code {
            Some(code) if call < self.failures => Err(Status::new(code, "etcdserver: not now")),
            _ => Ok(Response::new(T::default())),
        }
    }

    async fn serve(&self) -> Endpoint {
        let kv = KvServer::new(self.clone()).max_decoding_message_size(REQUEST_BYTES_MAX);
        serve(Server::builder().add_service(kv)).await
    }
}

#[tonic::async_trait]
impl Kv for MockKv {
    type RangeStreamStream = ReceiverStream<Result<pb::RangeStreamResponse, Status>>;

    /// Echoes the requested key.
    async fn range(&self, request: Request<pb::RangeRequest>) -> Reply<pb::RangeResponse> {
        let echo = range_response(request.into_inner().key, 1);
        Ok(self.respond()?.map(|()| echo))
    }

    async fn range_stream(&self, _: Request<pb::RangeRequest>) -> Reply<Self::RangeStreamStream> {
        let (sender, receiver) = mpsc::channel(2);
        for (key, count) in [("a", 0), ("b", 2)] {
            let chunk = pb::RangeStreamResponse {
                range_response: Some(range_response(key.into(), count)),
            };
            sender.send(Ok(chunk)).await.unwrap();
        }
        Ok(Response::new(ReceiverStream::new(receiver)))
    }

    async fn put(&self, _: Request<pb::PutRequest>) -> Reply<pb::PutResponse> {
        self.respond()
    }

    async fn delete_range(
        &self,
        _: Request<pb::DeleteRangeRequest>,
    ) -> Reply<pb::DeleteRangeResponse> {
        self.respond()
    }

    async fn txn(&self, _: Request<pb::TxnRequest>) -> Reply<pb::TxnResponse> {
        self.respond()
    }

    async fn compact(&self, _: Request<pb::CompactionRequest>) -> Reply<pb::CompactionResponse> {
        self.respond()
    }
}

/// Returns an endpoint that refuses connections. An old connection reserves its port.
async fn dead_endpoint() -> Endpoint {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let connection = tokio::net::TcpStream::connect(address).await.unwrap();
    Box::leak(Box::new((connection, listener.accept().await.unwrap())));
    address.to_string().parse().unwrap()
}

fn client(endpoints: Vec<Endpoint>) -> Client {
    let config = Config {
        endpoints,
        ..Config::default()
    };
    Client::new(config).unwrap()
}

fn txn(writes: bool) -> pb::TxnRequest {
    use pb::request_op::Request;
    let request = if writes {
        Request::RequestPut(pb::PutRequest::default())
    } else {
        Request::RequestRange(pb::RangeRequest::default())
    };
    pb::TxnRequest {
        success: vec![pb::RequestOp {
            request: Some(request),
        }],
        ..pb::TxnRequest::default()
    }
}

#[tokio::test]
async fn reads_and_writes_fail_over_from_dead_endpoint() {
    let store = MockKv::default();
    let endpoints = vec![dead_endpoint().await, store.serve().await];
    let first = client(endpoints.clone());
    first.put(pb::PutRequest::default()).await.unwrap();
    let second = client(endpoints);
    second.range(pb::RangeRequest::default()).await.unwrap();
    assert_eq!(store.calls(), 2);
}

#[tokio::test]
async fn sent_write_is_never_retried() {
    for writes in 0..3 {
        let failing = MockKv::failing(usize::MAX, Code::Unavailable);
        let healthy = MockKv::default();
        let client = client(vec![failing.serve().await, healthy.serve().await]);
        let error = match writes {
            0 => client.put(pb::PutRequest::default()).await.map(drop),
            1 => client.delete_range(Default::default()).await.map(drop),
            _ => client.txn(txn(true)).await.map(drop),
        };
        let error = error.unwrap_err();
        assert_eq!(error.code(), Code::Unavailable);
        assert_eq!((failing.calls(), healthy.calls()), (1, 0));
    }
}

#[tokio::test]
async fn read_is_retried_while_servers_are_unavailable() {
    let store = MockKv::failing(3, Code::Unavailable);
    let client = client(vec![store.serve().await]);
    client.range(pb::RangeRequest::default()).await.unwrap();
    assert_eq!(store.calls(), 4);

    let store = MockKv::failing(1, Code::Unavailable);
    let client = self::client(vec![store.serve().await]);
    client.txn(txn(false)).await.unwrap();
    assert_eq!(store.calls(), 2);
}

#[tokio::test]
async fn read_is_not_retried_on_other_errors() {
    let failing = MockKv::failing(usize::MAX, Code::OutOfRange);
    let healthy = MockKv::default();
    let client = client(vec![failing.serve().await, healthy.serve().await]);
    let error = client.range(pb::RangeRequest::default()).await;
    assert_eq!(error.unwrap_err().code(), Code::OutOfRange);
    assert_eq!((failing.calls(), healthy.calls()), (1, 0));
}

#[tokio::test]
async fn call_times_out_with_connect_error_when_no_server_is_up() {
    let config = Config {
        endpoints: vec![dead_endpoint().await],
        call_timeout: Some(Duration::from_millis(200)),
        ..Config::default()
    };
    let client = Client::new(config).unwrap();
    let error = client.put(pb::PutRequest::default()).await.unwrap_err();
    assert!(matches!(error, ClientError::Connect(_)), "{error:?}");
}

#[tokio::test]
async fn call_to_a_silent_server_times_out_with_deadline_error() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = silent.local_addr().unwrap();
    tokio::spawn(async move {
        let mut held = Vec::new();
        while let Ok((stream, _)) = silent.accept().await {
            held.push(stream);
        }
    });
    let silent = address.to_string().parse().unwrap();
    let client = Client::new(Config {
        endpoints: vec![dead_endpoint().await, silent],
        call_timeout: Some(Duration::from_millis(300)),
        ..Config::default()
    })
    .unwrap();
    let put = client.put(pb::PutRequest::default()).await;
    let error = put.unwrap_err();
    assert!(matches!(error, ClientError::Deadline), "{error:?}");
    // A read is sent without a probe.
    let error = client.range(pb::RangeRequest::default()).await.unwrap_err();
    assert!(matches!(error, ClientError::Deadline), "{error:?}");
}

#[tokio::test]
async fn range_stream_chunks_are_merged() {
    let client = client(vec![MockKv::default().serve().await]);
    let merged = client
        .range_stream(pb::RangeRequest::default())
        .await
        .unwrap();
    let keys: Vec<&[u8]> = merged.kvs.iter().map(|kv| &kv.key[..]).collect();
    assert_eq!((keys, merged.count), (vec![&b"a"[..], &b"b"[..]], 2));
}

#[tokio::test]
async fn unary_call_round_trips() {
    let client = client(vec![MockKv::default().serve().await]);
    let request = pb::RangeRequest {
        key: "k".into(),
        ..Default::default()
    };
    let response = client.range(request).await.unwrap();
    assert_eq!(response, range_response("k".into(), 1));
}

#[tokio::test]
async fn oversized_request_is_rejected() {
    let client = client(vec![MockKv::default().serve().await]);
    let put = |bytes: usize| pb::PutRequest {
        value: vec![0; bytes].into(),
        ..Default::default()
    };
    client.put(put(REQUEST_BYTES_MAX / 2)).await.unwrap();
    let error = client.put(put(REQUEST_BYTES_MAX)).await.unwrap_err();
    assert_eq!(error.code(), Code::OutOfRange);
}

#[tokio::test]
async fn health_check_returns_reported_status() {
    let (reporter, health) = health_reporter();
    reporter
        .set_service_status("", ServingStatus::NotServing)
        .await;
    let client = client(vec![serve(Server::builder().add_service(health)).await]);
    let mut health = HealthClient::new(client.channel().await.unwrap().1);
    let response = health.check(HealthCheckRequest::default()).await.unwrap();
    assert_eq!(response.get_ref().status(), HealthStatus::NotServing);
}

/// A mock watch service. It confirms each watcher and sends it one event at its start revision. The
/// first stream that a client opens then fails with `Unavailable`; later streams stay open.
#[derive(Clone, Debug)]
struct MockWatch {
    streams: Arc<AtomicUsize>,
    /// Reports the start revision of each create request to the test.
    start_revisions: mpsc::UnboundedSender<i64>,
}

#[tonic::async_trait]
impl Watch for MockWatch {
    type WatchStream = ReceiverStream<Result<pb::WatchResponse, Status>>;

    async fn watch(
        &self,
        request: Request<Streaming<pb::WatchRequest>>,
    ) -> Reply<Self::WatchStream> {
        let is_first = self.streams.fetch_add(1, Ordering::SeqCst) == 0;
        let mut requests = request.into_inner();
        let (sender, receiver) = mpsc::channel(8);
        let start_revisions = self.start_revisions.clone();
        tokio::spawn(async move {
            while let Ok(Some(request)) = requests.message().await {
                let Some(RequestUnion::CreateRequest(create)) = request.request_union else {
                    continue;
                };
                start_revisions.send(create.start_revision).unwrap();
                let mut responses = vec![pb::WatchResponse {
                    created: true,
                    ..pb::WatchResponse::default()
                }];
                let kv = KeyValue {
                    key: create.key,
                    mod_revision: create.start_revision,
                    ..KeyValue::default()
                };
                responses.push(pb::WatchResponse {
                    events: vec![Event {
                        kv: Some(kv),
                        ..Event::default()
                    }],
                    ..pb::WatchResponse::default()
                });
                for response in responses {
                    let _ = sender.send(Ok(response)).await;
                }
                if is_first {
                    let _ = sender.send(Err(Status::unavailable("going down"))).await;
                    return;
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(receiver)))
    }
}

#[tokio::test]
async fn watch_resumes_after_last_revision_when_stream_breaks() {
    let (start_revisions, mut revisions) = mpsc::unbounded_channel();
    let service = MockWatch {
        streams: Arc::default(),
        start_revisions,
    };
    let server = Server::builder().add_service(WatchServer::new(service));
    let client = client(vec![serve(server).await]);
    let mut watches = client.watches();
    let request = pb::WatchCreateRequest {
        key: "k".into(),
        start_revision: 7,
        ..pb::WatchCreateRequest::default()
    };
    let index = watches.add(request).await;
    for revision in [7, 8] {
        let (indexes, response) = watches.next().await.unwrap();
        assert_eq!(indexes, [index]);
        let kv = response.events[0].kv.as_ref().unwrap();
        assert_eq!(kv.mod_revision, revision);
        assert_eq!(revisions.recv().await, Some(revision));
    }
}
