//! A mock etcd server. Its canned responses are those that a real etcd 3.7.1 returned when the
//! tests' expected outputs were captured from etcdctl.

mod auth;
mod cluster;
mod maintenance;

use std::net::SocketAddr;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use quorate_net::grpc::etcdserverpb::auth_server::AuthServer;
use quorate_net::grpc::etcdserverpb::cluster_server::ClusterServer;
use quorate_net::grpc::etcdserverpb::kv_server::{Kv, KvServer};
use quorate_net::grpc::etcdserverpb::lease_server::{Lease, LeaseServer};
use quorate_net::grpc::etcdserverpb::maintenance_server::MaintenanceServer;
use quorate_net::grpc::etcdserverpb::watch_server::{Watch, WatchServer};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::mvccpb::{Event, KeyValue, event::EventType};
use tokio::net::TcpListener;
use tokio::runtime::Builder;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Server;
use tonic::{Request, Response, Status, Streaming};

/// Maximum time that a test waits for an expected request.
const REQUEST_WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The requests that the mock server has recorded, in `Debug` format.
#[derive(Clone, Debug, Default)]
pub(crate) struct RequestLog(Arc<(Mutex<Vec<String>>, Condvar)>);

impl RequestLog {
    /// Returns all requests recorded so far.
    pub(crate) fn all(&self) -> Vec<String> {
        self.0.0.lock().unwrap().clone()
    }

    /// Blocks until the server has recorded a request whose `Debug` text starts with `request`.
    /// Panics on timeout.
    pub(crate) fn wait_for(&self, request: &str) {
        let (requests, condvar) = &*self.0;
        let requests = requests.lock().unwrap();
        let is_missing = |requests: &mut Vec<String>| !contains_prefix(requests, request);
        let waited = condvar.wait_timeout_while(requests, REQUEST_WAIT_TIMEOUT, is_missing);
        let timed_out = waited.unwrap().1.timed_out();
        assert!(!timed_out, "no {request} within {REQUEST_WAIT_TIMEOUT:?}");
    }

    fn add(&self, request: String) {
        let (requests, condvar) = &*self.0;
        requests.lock().unwrap().push(request);
        condvar.notify_all();
    }
}

fn contains_prefix(requests: &[String], request: &str) -> bool {
    requests.iter().any(|text| text.starts_with(request))
}

/// Starts a mock server that runs until the process exits. Returns its address and a handle to the
/// requests that it records.
pub(crate) fn start() -> (SocketAddr, RequestLog) {
    let mock = MockServer::default();
    let requests = mock.requests.clone();
    let address = serve_in_background(async move |listener| {
        Server::builder()
            .add_service(AuthServer::new(mock.clone()))
            .add_service(KvServer::new(mock.clone()))
            .add_service(LeaseServer::new(mock.clone()))
            .add_service(ClusterServer::new(mock.clone()))
            .add_service(MaintenanceServer::new(mock.clone()))
            .add_service(WatchServer::new(mock.clone()))
            .serve_with_incoming(maintenance::grpc_connections(listener, mock))
            .await
            .unwrap();
    });
    (address, requests)
}

/// Runs `serve` with a new loopback listener on its own thread, and returns the listener's address.
pub(crate) fn serve_in_background(
    serve: impl AsyncFnOnce(TcpListener) + Send + 'static,
) -> SocketAddr {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let address = listener.local_addr().unwrap();
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    std::thread::spawn(move || {
        runtime.block_on(async { serve(TcpListener::from_std(listener).unwrap()).await });
    });
    address
}

type Reply<T> = Result<Response<T>, Status>;

/// The lease ID that every `LeaseGrant` returns.
const GRANTED_LEASE_ID: i64 = 1418812034775757623;

#[derive(Clone, Debug, Default)]
struct MockServer {
    requests: RequestLog,
}

impl MockServer {
    fn record<T: std::fmt::Debug>(&self, request: &Request<T>) {
        self.requests.add(format!("{:?}", request.get_ref()));
    }

    fn has_received(&self, request: &str) -> bool {
        contains_prefix(&self.requests.all(), request)
    }
}

fn header(revision: i64) -> Option<pb::ResponseHeader> {
    Some(pb::ResponseHeader {
        cluster_id: 10144879847569953045,
        member_id: 12428976124636271536,
        revision,
        raft_term: 2,
        ..Default::default()
    })
}

fn key_value(create: i64, modified: i64, version: i64, value: &str) -> KeyValue {
    KeyValue {
        key: "a".into(),
        create_revision: create,
        mod_revision: modified,
        version,
        value: value.to_string().into(),
        lease: 0,
    }
}

fn lease_not_found() -> Status {
    Status::not_found("etcdserver: requested lease not found")
}

#[tonic::async_trait]
impl Kv for MockServer {
    type RangeStreamStream = ReceiverStream<Result<pb::RangeStreamResponse, Status>>;

    async fn range(&self, request: Request<pb::RangeRequest>) -> Reply<pb::RangeResponse> {
        self.record(&request);
        if request.get_ref().revision > 6 {
            let message = "etcdserver: mvcc: required revision is a future revision";
            return Err(Status::out_of_range(message));
        }
        let is_known = request.get_ref().key == "a";
        Ok(Response::new(pb::RangeResponse {
            header: header(6),
            kvs: Vec::from_iter(is_known.then(|| key_value(2, 6, 5, "3"))),
            more: false,
            count: i64::from(is_known),
        }))
    }

    async fn range_stream(&self, _: Request<pb::RangeRequest>) -> Reply<Self::RangeStreamStream> {
        Err(Status::unimplemented("not canned"))
    }

    async fn put(&self, request: Request<pb::PutRequest>) -> Reply<pb::PutResponse> {
        self.record(&request);
        Ok(Response::new(pb::PutResponse {
            header: header(4),
            prev_kv: request.get_ref().prev_kv.then(|| key_value(2, 3, 2, "2")),
        }))
    }

    async fn delete_range(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Reply<pb::DeleteRangeResponse> {
        self.record(&request);
        Ok(Response::new(pb::DeleteRangeResponse {
            header: header(7),
            deleted: 1,
            prev_kvs: Vec::from_iter(request.get_ref().prev_kv.then(|| key_value(2, 6, 5, "3"))),
        }))
    }

    async fn txn(&self, request: Request<pb::TxnRequest>) -> Reply<pb::TxnResponse> {
        use pb::response_op::Response as Inner;
        self.record(&request);
        let put = pb::PutResponse {
            header: Some(pb::ResponseHeader {
                revision: 12,
                ..pb::ResponseHeader::default()
            }),
            prev_kv: None,
        };
        Ok(Response::new(pb::TxnResponse {
            header: header(12),
            succeeded: false,
            responses: vec![pb::ResponseOp {
                response: Some(Inner::ResponsePut(put)),
            }],
        }))
    }

    async fn compact(
        &self,
        request: Request<pb::CompactionRequest>,
    ) -> Reply<pb::CompactionResponse> {
        self.record(&request);
        Ok(Response::new(pb::CompactionResponse { header: header(9) }))
    }
}

#[tonic::async_trait]
impl Lease for MockServer {
    type LeaseKeepAliveStream = ReceiverStream<Result<pb::LeaseKeepAliveResponse, Status>>;

    async fn lease_grant(
        &self,
        request: Request<pb::LeaseGrantRequest>,
    ) -> Reply<pb::LeaseGrantResponse> {
        Ok(Response::new(pb::LeaseGrantResponse {
            header: header(11),
            id: GRANTED_LEASE_ID,
            ttl: request.get_ref().ttl,
            error: String::new(),
        }))
    }

    async fn lease_revoke(
        &self,
        _: Request<pb::LeaseRevokeRequest>,
    ) -> Reply<pb::LeaseRevokeResponse> {
        Err(lease_not_found())
    }

    /// Renews `GRANTED_LEASE_ID` and reports every other lease as expired.
    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
    ) -> Reply<Self::LeaseKeepAliveStream> {
        let mut requests = request.into_inner();
        let (sender, receiver) = tokio::sync::mpsc::channel(1);
        tokio::spawn(async move {
            while let Ok(Some(request)) = requests.message().await {
                let is_known = request.id == GRANTED_LEASE_ID;
                let response = pb::LeaseKeepAliveResponse {
                    header: header(17),
                    id: request.id,
                    ttl: if is_known { 10 } else { 0 },
                };
                let _ = sender.send(Ok(response)).await;
            }
        });
        Ok(Response::new(ReceiverStream::new(receiver)))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Reply<pb::LeaseTimeToLiveResponse> {
        let pb::LeaseTimeToLiveRequest { id, keys } = *request.get_ref();
        let is_known = id != 0x99;
        Ok(Response::new(pb::LeaseTimeToLiveResponse {
            header: header(16),
            id,
            ttl: if is_known { 99 } else { -1 },
            granted_ttl: if is_known { 100 } else { 0 },
            keys: if keys {
                vec!["ll".into(), "ll2".into()]
            } else {
                vec![]
            },
        }))
    }

    async fn lease_leases(
        &self,
        _: Request<pb::LeaseLeasesRequest>,
    ) -> Reply<pb::LeaseLeasesResponse> {
        let ids = [1418812034775757599, 1418812034775757611];
        Ok(Response::new(pb::LeaseLeasesResponse {
            header: header(10),
            leases: ids.map(|id| pb::LeaseStatus { id }).to_vec(),
        }))
    }
}

#[tonic::async_trait]
impl Watch for MockServer {
    type WatchStream = ReceiverStream<Result<pb::WatchResponse, Status>>;

    /// Sends a put event and a delete event, then cancels the watch. A watch that starts at
    /// revision 1 gets no events and is canceled because that revision is compacted.
    async fn watch(
        &self,
        request: Request<Streaming<pb::WatchRequest>>,
    ) -> Reply<Self::WatchStream> {
        let mut requests = request.into_inner();
        let (sender, receiver) = tokio::sync::mpsc::channel(4);
        tokio::spawn(async move {
            while let Ok(Some(request)) = requests.message().await {
                let Some(RequestUnion::CreateRequest(create)) = request.request_union else {
                    continue;
                };
                for response in watch_responses(create.start_revision) {
                    let _ = sender.send(Ok(response)).await;
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(receiver)))
    }
}

fn watch_responses(start_revision: i64) -> Vec<pb::WatchResponse> {
    let created = pb::WatchResponse {
        header: header(5),
        created: true,
        ..pb::WatchResponse::default()
    };
    if start_revision == 1 {
        let compacted = pb::WatchResponse {
            header: header(0),
            canceled: true,
            compact_revision: 4,
            ..pb::WatchResponse::default()
        };
        return vec![created, compacted];
    }
    let put = Event {
        kv: Some(key_value(3, 3, 1, "va\"l")),
        ..Event::default()
    };
    let deletion = Event {
        r#type: EventType::Delete.into(),
        kv: Some(KeyValue {
            key: "a".into(),
            mod_revision: 5,
            ..KeyValue::default()
        }),
        prev_kv: Some(key_value(3, 3, 1, "va\"l")),
    };
    let events = pb::WatchResponse {
        header: header(5),
        events: vec![put, deletion],
        ..pb::WatchResponse::default()
    };
    let canceled = pb::WatchResponse {
        header: header(5),
        canceled: true,
        cancel_reason: "etcdserver: no more".to_string(),
        ..pb::WatchResponse::default()
    };
    vec![created, events, canceled]
}
