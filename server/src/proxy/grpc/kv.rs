//! The proxy's KV service: applies the namespace prefix, and serves serializable ranges from the
//! cache.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use quorate_net::grpc::etcdserverpb::kv_server::Kv;
use quorate_proto::etcdserverpb as pb;
use tokio_stream::Empty;
use tonic::{Request, Response, Status};

use super::cache::Cache;
use super::metrics::Metrics;
use super::monotonic_reads::MonotonicReads;
use super::namespace::Namespace;
use super::txn::PrefixedTxn;
use super::upstream::{Caller, Reply, Upstream};

/// The proxy's implementation of etcd's KV service.
#[derive(Clone, Debug)]
pub(super) struct KvProxy {
    pub(super) upstream: Upstream,
    pub(super) namespace: Namespace,
    pub(super) cache: Arc<Cache>,
    pub(super) metrics: Arc<Metrics>,
    /// Enforces monotonic reads, if `--experimental-serializable-ordering` is set.
    pub(super) monotonic: Option<Arc<MonotonicReads>>,
}

impl KvProxy {
    /// Rejects an empty key if a namespace is set. The proxy must check this itself, because it
    /// adds the namespace prefix to the key, so the upstream member never sees that the key was
    /// empty.
    fn check_key(&self, key: &[u8]) -> Result<(), Status> {
        if key.is_empty() && !self.namespace.is_root() {
            let error = quorate_core::primitives::error::RequestError::EmptyKey;
            return Err(Status::new((error.code() as i32).into(), error.message()));
        }
        Ok(())
    }

    /// Forwards an encoded `TxnRequest`.
    pub(super) async fn forward_txn(&self, request: Request<Bytes>) -> Reply<pb::TxnResponse> {
        let caller = Caller::from_metadata(request.metadata());
        let txn = PrefixedTxn::new(&self.namespace, request.into_inner())?;
        let _invalidation = match txn.writes {
            Some(ranges) => self.cache.invalidate_on_drop(ranges),
            None => self.cache.clear_on_drop(),
        };
        // Only a transaction that bypasses the Raft log is retried.
        let read_only = txn.is_read_only;
        let send = || self.upstream.txn(&caller, &txn.encoded, read_only);
        let mut response = match &self.monotonic {
            // `monotonic.read` resends a request if its response is stale, so use it only for a
            // read-only transaction. A transaction with writes always sees the latest revision, and
            // must not be sent twice.
            Some(monotonic) if read_only => monotonic.read(|txn| txn.header.as_ref(), send).await?,
            _ => send().await?,
        };
        self.namespace.strip_txn(response.get_mut());
        Ok(response)
    }
}

#[tonic::async_trait]
impl Kv for KvProxy {
    async fn range(&self, request: Request<pb::RangeRequest>) -> Reply<pb::RangeResponse> {
        let caller = Caller::from_metadata(request.metadata());
        let mut range = request.into_inner();
        self.check_key(&range.key)?;
        self.namespace
            .prefix_range(&mut range.key, &mut range.range_end);
        self.upstream.check_size(range.encoded_len())?;
        let (cached, generation) = self.cache.look_up(&caller, &range);
        if range.serializable {
            if let Some(hit) = cached {
                self.metrics.cache_hits.increment();
                return Ok(Response::new(hit));
            }
            self.metrics.cache_misses.increment();
        }
        let send = || self.upstream.range(&caller, &range);
        let mut response = match &self.monotonic {
            Some(monotonic) => monotonic.read(|range| range.header.as_ref(), send).await?,
            None => send().await?,
        };
        self.namespace.strip_all(&mut response.get_mut().kvs);
        // Cache the response even if the read was linearizable. Otherwise, a later serializable
        // read could return a cached response that is older than this one.
        self.cache
            .insert(&caller, &range, generation, response.get_ref());
        Ok(response)
    }

    type RangeStreamStream = Empty<Result<pb::RangeStreamResponse, Status>>;

    async fn range_stream(&self, _: Request<pb::RangeRequest>) -> Reply<Self::RangeStreamStream> {
        let message = "RangeStream is not supported by the gRPC proxy";
        Err(Status::unimplemented(message))
    }

    async fn put(&self, request: Request<pb::PutRequest>) -> Reply<pb::PutResponse> {
        let caller = Caller::from_metadata(request.metadata());
        let mut put = request.into_inner();
        self.check_key(&put.key)?;
        self.namespace.prefix_put(&mut put);
        self.upstream.check_size(put.encoded_len())?;
        let _invalidation = self
            .cache
            .invalidate_on_drop(vec![(put.key.clone(), Bytes::new())]);
        let pending = self.upstream.call(false, |channel| {
            let (mut kv, put) = (self.upstream.kv(channel), caller.request(put.clone()));
            async move { kv.put(put).await }
        });
        let mut response = pending.await?;
        self.namespace.strip_all(&mut response.get_mut().prev_kv);
        Ok(response)
    }

    async fn delete_range(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Reply<pb::DeleteRangeResponse> {
        let caller = Caller::from_metadata(request.metadata());
        let mut delete = request.into_inner();
        self.check_key(&delete.key)?;
        self.namespace
            .prefix_range(&mut delete.key, &mut delete.range_end);
        self.upstream.check_size(delete.encoded_len())?;
        let range = (delete.key.clone(), delete.range_end.clone());
        let _invalidation = self.cache.invalidate_on_drop(vec![range]);
        let pending = self.upstream.call(false, |channel| {
            let (mut kv, delete) = (self.upstream.kv(channel), caller.request(delete.clone()));
            async move { kv.delete_range(delete).await }
        });
        let mut response = pending.await?;
        self.namespace.strip_all(&mut response.get_mut().prev_kvs);
        Ok(response)
    }

    /// The router calls [`Self::forward_txn`] instead.
    async fn txn(&self, request: Request<pb::TxnRequest>) -> Reply<pb::TxnResponse> {
        let request = request.map(|txn| txn.encode_to_vec().into());
        self.forward_txn(request).await
    }

    async fn compact(
        &self,
        request: Request<pb::CompactionRequest>,
    ) -> Reply<pb::CompactionResponse> {
        let caller = Caller::from_metadata(request.metadata());
        let compaction = request.into_inner();
        let pending = self.upstream.call(false, |channel| {
            let (mut kv, compaction) = (self.upstream.kv(channel), caller.request(compaction));
            async move { kv.compact(compaction).await }
        });
        let response = pending.await?;
        self.cache.compact(compaction.revision);
        Ok(response)
    }
}
