//! The proxy's Lock and Election services, which apply the `--namespace` prefix.
//!
//! Clients can also implement a lock with KV requests, as etcd's Go client does. Both kinds of
//! client must use the same keys, or they would not exclude each other.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{BoxStream, StreamExt as _, TryStreamExt as _};
use quorate_net::grpc::v3electionpb::election_server::Election;
use quorate_net::grpc::v3lockpb::lock_server::Lock;
use quorate_proto::{v3electionpb as epb, v3lockpb as lpb};
use tonic::{Request, Status};

use super::cache::{Cache, Invalidation};
use super::namespace::Namespace;
use super::upstream::{Reply, Upstream};

/// The proxy's implementation of etcd's Lock and Election services.
#[derive(Clone, Debug)]
pub(super) struct ConcurrencyProxy {
    pub(super) upstream: Upstream,
    pub(super) namespace: Namespace,
    pub(super) cache: Arc<Cache>,
}

impl ConcurrencyProxy {
    /// Prefixes the key of a lock holder or leader. An empty key stays empty, so that the member
    /// rejects it.
    fn prefix_owner(&self, key: &mut Bytes) {
        if !key.is_empty() {
            self.namespace.prefix_key(key);
        }
    }

    fn prefix_leader(&self, leader: Option<&mut epb::LeaderKey>) {
        if let Some(leader) = leader {
            self.namespace.prefix_key(&mut leader.name);
            self.prefix_owner(&mut leader.key);
        }
    }

    /// Returns the cache guard for a call that creates a key under `NAME/`.
    fn invalidate_queue(&self, name: &[u8]) -> Invalidation<'_> {
        let range = ([name, b"/"].concat().into(), [name, b"0"].concat().into());
        self.cache.invalidate_on_drop(vec![range])
    }

    /// Returns the cache guard for a call that writes an owner's key.
    fn invalidate_owner(&self, key: Option<&Bytes>) -> Invalidation<'_> {
        let range = key.map(|key| (key.clone(), Bytes::new()));
        self.cache.invalidate_on_drop(Vec::from_iter(range))
    }
}

#[tonic::async_trait]
impl Lock for ConcurrencyProxy {
    async fn lock(&self, mut request: Request<lpb::LockRequest>) -> Reply<lpb::LockResponse> {
        self.namespace.prefix_key(&mut request.get_mut().name);
        let _invalidation = self.invalidate_queue(&request.get_ref().name);
        let upstream = self.upstream.reserve_stream();
        let pending = upstream.relay(false, request, |channel, request| async move {
            self.upstream.lock(channel).lock(request).await
        });
        let mut response = pending.await?;
        self.namespace.strip(&mut response.get_mut().key);
        Ok(response)
    }

    async fn unlock(&self, mut request: Request<lpb::UnlockRequest>) -> Reply<lpb::UnlockResponse> {
        self.prefix_owner(&mut request.get_mut().key);
        let _invalidation = self.invalidate_owner(Some(&request.get_ref().key));
        let upstream = &self.upstream;
        let pending = upstream.relay(false, request, |channel, request| async move {
            upstream.lock(channel).unlock(request).await
        });
        pending.await
    }
}

#[tonic::async_trait]
impl Election for ConcurrencyProxy {
    async fn campaign(
        &self,
        mut request: Request<epb::CampaignRequest>,
    ) -> Reply<epb::CampaignResponse> {
        self.namespace.prefix_key(&mut request.get_mut().name);
        let _invalidation = self.invalidate_queue(&request.get_ref().name);
        let upstream = self.upstream.reserve_stream();
        let pending = upstream.relay(false, request, |channel, request| async move {
            self.upstream.election(channel).campaign(request).await
        });
        let mut response = pending.await?;
        if let Some(leader) = &mut response.get_mut().leader {
            self.namespace.strip(&mut leader.name);
            self.namespace.strip(&mut leader.key);
        }
        Ok(response)
    }

    async fn proclaim(
        &self,
        mut request: Request<epb::ProclaimRequest>,
    ) -> Reply<epb::ProclaimResponse> {
        self.prefix_leader(request.get_mut().leader.as_mut());
        let leader = request.get_ref().leader.as_ref();
        let _invalidation = self.invalidate_owner(leader.map(|it| &it.key));
        let upstream = &self.upstream;
        let pending = upstream.relay(false, request, |channel, request| async move {
            upstream.election(channel).proclaim(request).await
        });
        pending.await
    }

    async fn leader(&self, mut request: Request<epb::LeaderRequest>) -> Reply<epb::LeaderResponse> {
        self.namespace.prefix_key(&mut request.get_mut().name);
        let upstream = &self.upstream;
        let pending = upstream.relay(true, request, |channel, request| async move {
            upstream.election(channel).leader(request).await
        });
        let mut response = pending.await?;
        self.namespace.strip_all(&mut response.get_mut().kv);
        Ok(response)
    }

    type ObserveStream = BoxStream<'static, Result<epb::LeaderResponse, Status>>;

    async fn observe(
        &self,
        mut request: Request<epb::LeaderRequest>,
    ) -> Reply<Self::ObserveStream> {
        self.namespace.prefix_key(&mut request.get_mut().name);
        let upstream = self.upstream.reserve_stream();
        let pending = upstream.relay(true, request, |channel, request| async move {
            self.upstream.election(channel).observe(request).await
        });
        let response = pending.await?;
        let namespace = self.namespace.clone();
        let strip = move |mut leader: epb::LeaderResponse| {
            let _reserved_until_the_stream_ends = &upstream;
            namespace.strip_all(&mut leader.kv);
            leader
        };
        Ok(response.map(|leaders| leaders.map_ok(strip).boxed()))
    }

    async fn resign(&self, mut request: Request<epb::ResignRequest>) -> Reply<epb::ResignResponse> {
        self.prefix_leader(request.get_mut().leader.as_mut());
        let leader = request.get_ref().leader.as_ref();
        let _invalidation = self.invalidate_owner(leader.map(|it| &it.key));
        let upstream = &self.upstream;
        let pending = upstream.relay(false, request, |channel, request| async move {
            upstream.election(channel).resign(request).await
        });
        pending.await
    }
}
