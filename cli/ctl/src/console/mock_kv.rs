//! A mock KV server for the console's tests.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use quorate_net::client::{Client, Config};
use quorate_net::grpc::etcdserverpb::kv_server::{Kv, KvServer};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::KeyValue;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::{Request, Response, Status};

use crate::range::NO_END;

/// The store's current revision, which every response header reports.
pub(super) const REVISION: i64 = 7;

type Reply<T> = Result<Response<T>, Status>;

/// A mock KV service that serves range requests from a set of keys without values.
#[derive(Clone, Debug, Default)]
pub(super) struct MockKv {
    pub(super) keys: Arc<BTreeSet<Vec<u8>>>,
    /// Amount added to every nonzero `count` in a range response, so that a small set of keys looks
    /// like a large one.
    count_inflation: i64,
    /// The largest number of keys that any requested range has covered.
    pub(super) widest_range: Arc<AtomicUsize>,
    /// The revision of each request so far.
    pub(super) requested_revisions: Arc<Mutex<Vec<i64>>>,
}

impl MockKv {
    pub(super) fn new(keys: impl Iterator<Item = Vec<u8>>, count_inflation: i64) -> Self {
        Self {
            keys: Arc::new(keys.collect()),
            count_inflation,
            ..Self::default()
        }
    }

    /// Starts a gRPC server for this mock, which runs until the test ends, and returns a client for
    /// it.
    pub(super) async fn serve(&self) -> Client {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let server = tonic::transport::Server::builder().add_service(KvServer::new(self.clone()));
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        let config = Config {
            endpoints: vec![address.parse().unwrap()],
            call_timeout: None,
            ..Config::default()
        };
        Client::new(config).unwrap()
    }
}

fn unsupported<T>() -> Reply<T> {
    Err(Status::unimplemented("the mock serves only Range"))
}

#[tonic::async_trait]
impl Kv for MockKv {
    type RangeStreamStream = ReceiverStream<Result<pb::RangeStreamResponse, Status>>;

    async fn range(&self, request: Request<pb::RangeRequest>) -> Reply<pb::RangeResponse> {
        let request = request.into_inner();
        let revisions = &self.requested_revisions;
        revisions.lock().unwrap().push(request.revision);
        let is_in_range = |key: &&Vec<u8>| {
            key[..] >= request.key[..]
                && (request.range_end == NO_END || key[..] < request.range_end[..])
        };
        let found: Vec<_> = self.keys.iter().filter(is_in_range).collect();
        self.widest_range.fetch_max(found.len(), Ordering::Relaxed);
        let limit = match usize::try_from(request.limit) {
            _ if request.count_only => 0,
            Ok(limit @ 1..) => limit,
            _ => usize::MAX,
        };
        let key_value = |key: &&Vec<u8>| KeyValue {
            key: key.to_vec().into(),
            ..KeyValue::default()
        };
        Ok(Response::new(pb::RangeResponse {
            header: Some(pb::ResponseHeader {
                revision: REVISION,
                ..pb::ResponseHeader::default()
            }),
            kvs: found.iter().take(limit).map(key_value).collect(),
            more: found.len() > limit,
            count: match found.len() as i64 {
                0 => 0,
                count => count + self.count_inflation,
            },
        }))
    }

    async fn range_stream(&self, _: Request<pb::RangeRequest>) -> Reply<Self::RangeStreamStream> {
        unsupported()
    }

    async fn put(&self, _: Request<pb::PutRequest>) -> Reply<pb::PutResponse> {
        unsupported()
    }

    async fn delete_range(
        &self,
        _: Request<pb::DeleteRangeRequest>,
    ) -> Reply<pb::DeleteRangeResponse> {
        unsupported()
    }

    async fn txn(&self, _: Request<pb::TxnRequest>) -> Reply<pb::TxnResponse> {
        unsupported()
    }

    async fn compact(&self, _: Request<pb::CompactionRequest>) -> Reply<pb::CompactionResponse> {
        unsupported()
    }
}
