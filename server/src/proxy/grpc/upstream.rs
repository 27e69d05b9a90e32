//! The proxy's connection to the cluster: uses one member at a time, fails over to the next, and
//! forwards RPCs.
//!
//! The client library chooses the member. A request that may have changed state is never retried.

use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, Request as HttpRequest, Response as HttpResponse, Uri};
use quorate_net::client::{Client, ClientError, Endpoint, MemberChannel};
use quorate_net::grpc::etcdserverpb::cluster_client::ClusterClient;
use quorate_net::grpc::etcdserverpb::kv_client::KvClient;
use quorate_net::grpc::etcdserverpb::lease_client::LeaseClient;
use quorate_net::grpc::txn;
use quorate_net::grpc::v3electionpb::election_client::ElectionClient;
use quorate_net::grpc::v3lockpb::lock_client::LockClient;
use quorate_proto::etcdserverpb as pb;
use tonic::body::Body;
use tonic::client::Grpc;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};
use tower::ServiceExt as _;
use tracing::{info, warn};

use super::pool::{ConnectionPool, PooledConnection};

/// The gRPC metadata keys that the proxy forwards from clients to members. These are the keys that
/// a member reads.
const FORWARDED_METADATA: [&str; 4] = ["token", "authorization", "hasleader", "client-api-version"];

/// The timeout for refreshing the endpoints from the member list.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// The result of a unary RPC, or of opening a streaming one.
pub(super) type Reply<T> = Result<Response<T>, Status>;

/// A client for the members behind the proxy, with failover. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Upstream {
    /// The proxy's own etcd client, which is replaced when the members' endpoints change.
    client: Arc<RwLock<Arc<Client>>>,
    pool: Arc<ConnectionPool>,
    /// The connection for this handle's calls, if it came from [`Self::reserve_stream`].
    reserved: Option<Arc<PooledConnection>>,
    /// The size limit for a message sent to a member, in bytes.
    send_bytes_max: usize,
    /// The size limit for a message received from a member, in bytes.
    receive_bytes_max: usize,
}

/// The gRPC metadata of one of the proxy's clients, including its credentials. The proxy attaches
/// it to the requests that it sends to members on that client's behalf.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Caller(Vec<(&'static str, Vec<u8>)>);

impl Caller {
    pub(super) fn from_metadata(metadata: &MetadataMap) -> Self {
        let named = FORWARDED_METADATA.iter().filter_map(|name| {
            let value = metadata.get(*name)?;
            Some((*name, value.as_bytes().to_vec()))
        });
        Self(named.collect())
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.0.iter().map(|(_, value)| value.len()).sum()
    }

    /// Builds a request that carries this caller's metadata.
    pub(super) fn request<T>(&self, message: T) -> Request<T> {
        let mut headers = HeaderMap::new();
        for (name, value) in &self.0 {
            if let Ok(value) = http::HeaderValue::from_bytes(value) {
                headers.insert(HeaderName::from_static(name), value);
            }
        }
        let mut request = Request::new(message);
        *request.metadata_mut() = MetadataMap::from_headers(headers);
        request
    }
}

impl Upstream {
    pub(super) fn new(client: Client, send_bytes_max: usize, receive_bytes_max: usize) -> Self {
        Self {
            client: Arc::new(RwLock::new(Arc::new(client))),
            pool: Arc::default(),
            reserved: None,
            send_bytes_max,
            receive_bytes_max,
        }
    }

    fn client(&self) -> Arc<Client> {
        Arc::clone(&self.client.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns the current member endpoints.
    pub(super) fn endpoints(&self) -> Vec<Endpoint> {
        self.client().endpoints().to_vec()
    }

    /// Returns the endpoint that calls currently go to, connecting if necessary.
    pub(super) async fn current_member(&self) -> Result<Endpoint, Status> {
        let client = self.client();
        let (endpoint_index, _) = client.channel().await.map_err(to_status)?;
        Ok(client.endpoints()[endpoint_index].clone())
    }

    /// Returns a handle for one call that can stay open indefinitely. Keep it until the call ends.
    pub(super) fn reserve_stream(&self) -> Self {
        Self {
            reserved: Some(self.pool.reserve()),
            ..self.clone()
        }
    }

    /// Moves `channel` to this handle's reserved connection, unless that is the main connection.
    async fn reserved_channel(
        &self,
        client: &Client,
        channel: MemberChannel,
    ) -> Result<MemberChannel, ClientError> {
        if let Some(reserved) = &self.reserved
            && let Some(extra) = reserved.extra_client(client, channel.endpoint())?
        {
            return Ok(channel.with_connection(extra.channel().await?.1));
        }
        Ok(channel)
    }

    /// Switches to the next member for subsequent calls.
    pub(super) fn next_member(&self) {
        self.client().rotate_endpoint();
    }

    /// Refreshes the endpoints from the cluster's member list every `interval`.
    pub(super) async fn auto_sync(self, interval: Duration) {
        loop {
            tokio::time::sleep(interval).await;
            let synced = tokio::time::timeout(SYNC_TIMEOUT, self.sync()).await;
            let timed_out = || Err(Status::deadline_exceeded("context deadline exceeded"));
            if let Err(status) = synced.unwrap_or_else(|_| timed_out()) {
                warn!(error = status.message(), "Auto sync endpoints failed.");
            }
        }
    }

    async fn sync(&self) -> Result<(), Status> {
        let pending = self.call(true, |channel| async move {
            let list = pb::MemberListRequest { linearizable: true };
            ClusterClient::new(channel).member_list(list).await
        });
        let endpoints = serving_endpoints(&pending.await?.into_inner().members);
        let client = self.client();
        if endpoints.is_empty() || client.endpoints() == endpoints {
            return Ok(());
        }
        let urls: Vec<_> = endpoints.iter().map(ToString::to_string).collect();
        info!(endpoints = ?urls, "updated the endpoints from the member list");
        let client = client.with_endpoints(endpoints).map_err(to_status)?;
        *self.client.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(client);
        Ok(())
    }

    pub(super) fn kv(&self, channel: MemberChannel) -> KvClient<MemberChannel> {
        KvClient::new(channel)
            .max_decoding_message_size(self.receive_bytes_max)
            .max_encoding_message_size(self.send_bytes_max)
    }

    pub(super) fn lease(&self, channel: MemberChannel) -> LeaseClient<MemberChannel> {
        LeaseClient::new(channel)
            .max_decoding_message_size(self.receive_bytes_max)
            .max_encoding_message_size(self.send_bytes_max)
    }

    pub(super) fn lock(&self, channel: MemberChannel) -> LockClient<MemberChannel> {
        LockClient::new(channel)
            .max_decoding_message_size(self.receive_bytes_max)
            .max_encoding_message_size(self.send_bytes_max)
    }

    pub(super) fn election(&self, channel: MemberChannel) -> ElectionClient<MemberChannel> {
        ElectionClient::new(channel)
            .max_decoding_message_size(self.receive_bytes_max)
            .max_encoding_message_size(self.send_bytes_max)
    }

    /// Like [`Self::call`], but also passes `send` a copy of a client's request and credentials.
    pub(super) async fn relay<M: Clone, T, F>(
        &self,
        read_only: bool,
        request: Request<M>,
        send: impl Fn(MemberChannel, Request<M>) -> F,
    ) -> Reply<T>
    where
        F: Future<Output = Reply<T>>,
    {
        let caller = Caller::from_metadata(request.metadata());
        let send = |channel| send(channel, caller.request(request.get_ref().clone()));
        self.call(read_only, send).await
    }

    /// Reads a range on behalf of `caller`, with failover.
    pub(super) async fn range(
        &self,
        caller: &Caller,
        range: &pb::RangeRequest,
    ) -> Reply<pb::RangeResponse> {
        let pending = self.call(true, |channel| {
            let (mut kv, range) = (self.kv(channel), caller.request(range.clone()));
            async move { kv.range(range).await }
        });
        pending.await
    }

    /// Applies `--max-send-bytes` to a request. tonic would report a broken stream instead.
    pub(super) fn check_size(&self, bytes: usize) -> Result<(), Status> {
        let bytes_max = self.send_bytes_max;
        if bytes > bytes_max {
            return Err(Status::resource_exhausted(format!(
                "trying to send message larger than max ({bytes} vs. {bytes_max})"
            )));
        }
        Ok(())
    }

    /// Sends an encoded transaction on behalf of `caller`, with failover if it is `read_only`.
    pub(super) async fn txn(
        &self,
        caller: &Caller,
        encoded: &Bytes,
        read_only: bool,
    ) -> Reply<pb::TxnResponse> {
        self.check_size(encoded.len())?;
        let pending = self.call(read_only, |channel| async {
            let mut grpc = Grpc::new(channel).max_decoding_message_size(self.receive_bytes_max);
            let ready = grpc.ready().await;
            ready.map_err(|error| Status::from_error(error.into()))?;
            let path = PathAndQuery::from_static("/etcdserverpb.KV/Txn");
            let request = caller.request(encoded.clone());
            grpc.unary(request, path, txn::client_codec()).await
        });
        pending.await
    }

    /// Calls `send` with the connection to the current member. If that member is unavailable and
    /// the request is `read_only`, retries on the other members.
    pub(super) async fn call<T, F>(
        &self,
        read_only: bool,
        send: impl Fn(MemberChannel) -> F,
    ) -> Reply<T>
    where
        F: Future<Output = Reply<T>>,
    {
        let (client, send) = (&self.client(), &send);
        let send = |channel| async move {
            let channel = self.reserved_channel(client, channel).await;
            send(channel.map_err(to_status)?).await
        };
        let result = if read_only {
            client.forward_idempotent(send).await
        } else {
            client.forward_once(send).await
        };
        result.map_err(to_status)
    }

    /// Forwards a unary or streaming RPC to a member without decoding it.
    pub(super) async fn forward(&self, request: HttpRequest<Body>) -> HttpResponse<Body> {
        match self.try_forward(request).await {
            Ok(response) => response,
            Err(status) => status.into_http(),
        }
    }

    async fn try_forward(&self, request: HttpRequest<Body>) -> Result<HttpResponse<Body>, Status> {
        let client = self.client();
        let (head, body) = request.into_parts();
        let mut call = HttpRequest::new(body);
        *call.method_mut() = head.method;
        *call.version_mut() = http::Version::HTTP_2;
        let path = head.uri.path().to_owned();
        *call.uri_mut() =
            Uri::try_from(path).map_err(|_| Status::internal("invalid request path"))?;
        *call.headers_mut() = head.headers;
        call.headers_mut().remove(http::header::HOST);
        let send = |channel: MemberChannel| async move {
            let response = channel.oneshot(call).await;
            response.map_err(|error| Status::unavailable(error.to_string()))
        };
        client.forward_once(send).await.map_err(to_status)
    }
}

/// Returns the client URLs of the members that serve requests, which excludes learners and members
/// that have not started.
fn serving_endpoints(members: &[pb::Member]) -> Vec<Endpoint> {
    let members = members.iter();
    let serving = members.filter(|member| !member.name.is_empty() && !member.is_learner);
    let urls = serving.flat_map(|member| &member.client_urls);
    urls.filter_map(|url| url.parse().ok()).collect()
}

fn to_status(error: ClientError) -> Status {
    match error {
        ClientError::Status(status) => *status,
        other => Status::new(other.code(), other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn learners_and_unstarted_members_are_not_endpoints() {
        let member = |name: &str, is_learner, url: &str| pb::Member {
            name: name.to_owned(),
            is_learner,
            client_urls: vec![url.to_owned()],
            ..pb::Member::default()
        };
        let members = [
            member("a", false, "http://a:1"),
            member("", false, "http://b:2"),
            member("c", true, "http://c:3"),
            member("d", false, "nowhere"),
        ];
        let endpoints = serving_endpoints(&members);
        assert_eq!(endpoints, ["http://a:1".parse().unwrap()]);
    }
}
