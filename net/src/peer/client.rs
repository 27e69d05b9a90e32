//! HTTP client for one-off requests to another member's peer port.
//!
//! These requests need only a peer URL. A joining member can therefore make them before it knows
//! its member ID or has opened any Raft stream.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap};
use http::{HeaderValue, Method, Request, StatusCode, Uri};
use http_body_util::{BodyExt, Full};
use hyper::body::Body;
use prost::Message as _;
use quorate_core::primitives::repair::{PeerState, RejoinRequest, ValueCopy, ValueId};
use quorate_core::primitives::types::{ClusterId, LeaseId, MemberId, Revision};
use quorate_proto::{decode, etcdserverpb as pb, leasepb};
use thiserror::Error;
use tokio::time::timeout;

use super::config::TransportConfig;
use super::endpoint::{Connector, Endpoint, HttpClient};
use super::identity::{Refusal, TokenDigest, X_CLUSTER_ID, X_TOKEN_DIGEST, hex, parse_hex};
use super::json::{self, Versions};
use super::limits::{IO_TIMEOUT, LEASE_RESPONSE_BYTES_MAX, RESPONSE_BYTES_MAX};
use super::renewals;

pub(crate) const PROTOBUF: &str = "application/protobuf";
pub(crate) const JSON: &str = "application/json";

/// Path prefix for promoting a learner. The learner's ID follows in decimal.
pub(crate) const PROMOTE_PATH: &str = "/members/promote/";

/// The path of the rejoin protocol, which etcd lacks.
pub(crate) const REJOIN_PATH: &str = "/members/rejoin";

/// The path at which a member requests a copy of a damaged value. etcd lacks it too.
pub(crate) const VALUE_PATH: &str = "/members/value";

/// Hashing can read gigabytes from disk. Callers that know the size of the data set a lower limit.
const HASH_TIMEOUT: Duration = Duration::from_secs(600);

/// A peer's response to a request for its member list.
#[derive(Debug)]
pub struct PeerMembers {
    /// The peer's cluster.
    pub cluster: ClusterId,
    /// The members, as known to the peer.
    pub members: Vec<pb::Member>,
    /// The token in the peer's configuration. etcd does not report it.
    pub token: Option<TokenDigest>,
}

/// Error from a request to a peer.
#[derive(Debug, Error)]
pub enum CallError {
    /// The member is not a known peer, or has no valid peer URL.
    #[error("the member is not a known peer")]
    UnknownMember,
    /// Connecting failed, the connection broke, or the response timed out.
    #[error("{0}")]
    Unreachable(String),
    /// The peer returned 404 Not Found.
    #[error("not found: {0}")]
    NotFound(String),
    /// The peer returned 408 Request Timeout.
    #[error("the peer timed out: {0}")]
    Timeout(String),
    /// The peer returned an unexpected HTTP status that no other variant covers.
    #[error("the peer returned status {status}: {text}")]
    Refused {
        /// The HTTP status.
        status: StatusCode,
        /// The response body.
        text: String,
    },
    /// The response is invalid or too large.
    #[error("invalid response from the peer: {0}")]
    Malformed(String),
}

impl CallError {
    pub(crate) fn timed_out() -> Self {
        Self::Unreachable("timed out waiting for the peer's response".to_owned())
    }

    /// Builds an `Unreachable` error from the whole source chain, because the root cause is the
    /// most informative part.
    pub(crate) fn unreachable(error: impl std::error::Error) -> Self {
        let mut text = error.to_string();
        let mut source = error.source();
        while let Some(inner) = source {
            text = format!("{text}: {inner}");
            source = inner.source();
        }
        Self::Unreachable(text)
    }

    /// Returns whether the peer reports that this member was removed from the cluster. The HTTP
    /// status alone does not prove a removal, so the response text is checked too. A proxy can
    /// return the same status, and so can a peer that receives a misaddressed message.
    pub(crate) fn is_removal(&self) -> bool {
        matches!(
            self,
            Self::Refused {
                status: StatusCode::FORBIDDEN | StatusCode::GONE,
                text,
            } if text.contains("removed member")
        )
    }

    /// Returns whether the peer rejected the request because of a cluster ID mismatch.
    pub(crate) fn is_from_other_cluster(&self) -> bool {
        matches!(
            self,
            Self::Refused {
                status: StatusCode::PRECONDITION_FAILED,
                text,
            } if *text == Refusal::ClusterIdMismatch.to_string()
        )
    }

    fn malformed(error: impl ToString) -> Self {
        Self::Malformed(error.to_string())
    }
}

/// HTTP client for the peer ports of other members.
#[derive(Clone, Debug)]
pub struct PeerClient {
    http: HttpClient,
}

impl PeerClient {
    /// Creates a client with the given connection settings.
    pub fn new(config: &TransportConfig) -> Self {
        Self::with_connector(&Connector::new(config, None))
    }

    pub(super) fn with_connector(connector: &Connector) -> Self {
        Self {
            http: connector.client(),
        }
    }

    pub(crate) fn http(&self) -> &HttpClient {
        &self.http
    }

    /// Returns the cluster ID and the member list, as known to the member at `endpoint`.
    pub async fn members(
        &self,
        endpoint: &Endpoint,
    ) -> Result<(ClusterId, Vec<pb::Member>), CallError> {
        let response = self.describe_members(endpoint).await?;
        Ok((response.cluster, response.members))
    }

    /// Like [`Self::members`], with everything that the response contains.
    pub async fn describe_members(&self, endpoint: &Endpoint) -> Result<PeerMembers, CallError> {
        let response = self.get(endpoint, "/members").await?;
        let number = |name| parse_hex(response.headers.get(name)?.to_str().ok()?);
        let cluster = number(&X_CLUSTER_ID);
        let cluster = cluster.ok_or_else(|| CallError::malformed("missing cluster ID header"))?;
        Ok(PeerMembers {
            cluster: ClusterId(cluster),
            members: json::read_members(&response.body).map_err(CallError::malformed)?,
            token: number(&X_TOKEN_DIGEST).map(TokenDigest),
        })
    }

    /// Returns the server, cluster and storage versions of the member at `endpoint`.
    pub async fn versions(&self, endpoint: &Endpoint) -> Result<Versions, CallError> {
        let response = self.get(endpoint, "/version").await?;
        serde_json::from_slice(&response.body).map_err(CallError::malformed)
    }

    /// Returns whether a cluster downgrade is in progress.
    pub async fn downgrade_enabled(&self, endpoint: &Endpoint) -> Result<bool, CallError> {
        let response = self.get(endpoint, "/downgrade/enabled").await?;
        match response.body.as_ref() {
            b"true" => Ok(true),
            b"false" => Ok(false),
            other => Err(CallError::malformed(String::from_utf8_lossy(other))),
        }
    }

    /// Returns the hash of the member's store at `revision`. Zero means the current revision.
    pub async fn hash_kv(
        &self,
        endpoint: &Endpoint,
        cluster: ClusterId,
        revision: Revision,
    ) -> Result<pb::HashKvResponse, CallError> {
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(JSON));
        headers.insert(&X_CLUSTER_ID, hex(cluster.0));
        let body = Full::from(json::write_hash_request(revision.0));
        let request = request(Method::GET, endpoint.uri("/members/hashkv"), headers, body);
        let response = call_within(HASH_TIMEOUT, &self.http, request, RESPONSE_BYTES_MAX)
            .await?
            .ok()?;
        json::read_hash_response(&response.body).map_err(CallError::malformed)
    }

    /// Renews a lease and returns its TTL in seconds.
    pub async fn lease_renew(&self, endpoint: &Endpoint, id: LeaseId) -> Result<i64, CallError> {
        let request = pb::LeaseKeepAliveRequest { id: id.0 };
        let body = self
            .post_lease(endpoint, "/leases", request.encode_to_vec())
            .await?;
        let response: pb::LeaseKeepAliveResponse = decode(body).map_err(CallError::malformed)?;
        if response.id != id.0 {
            return Err(CallError::malformed("lease: renew id mismatch"));
        }
        Ok(response.ttl)
    }

    /// Renews leases, and returns their TTLs in seconds, as [`renewals`] describes.
    pub(super) async fn lease_renew_batch(
        &self,
        endpoint: &Endpoint,
        leases: &[LeaseId],
    ) -> Result<Vec<i64>, CallError> {
        let body = Full::from(renewals::encode(leases.iter().map(|it| it.0)));
        let uri = endpoint.uri(renewals::BATCH_PATH);
        let request = request(Method::POST, uri, HeaderMap::new(), body);
        let response = call(&self.http, request, RESPONSE_BYTES_MAX).await?.ok()?;
        let ttls = renewals::decode(&response.body).filter(|it| it.len() == leases.len());
        ttls.ok_or_else(|| CallError::malformed("the TTLs do not match the batch of leases"))
    }

    /// Returns the remaining TTL of a lease, and its attached keys if `keys` is set.
    pub async fn lease_time_to_live(
        &self,
        endpoint: &Endpoint,
        id: LeaseId,
        keys: bool,
    ) -> Result<pb::LeaseTimeToLiveResponse, CallError> {
        let query = pb::LeaseTimeToLiveRequest { id: id.0, keys };
        let request = leasepb::LeaseInternalRequest {
            lease_time_to_live_request: Some(query),
        };
        let body = self
            .post_lease(endpoint, "/leases/internal", request.encode_to_vec())
            .await?;
        let response: leasepb::LeaseInternalResponse =
            decode(body).map_err(CallError::malformed)?;
        let response = response.lease_time_to_live_response.unwrap_or_default();
        if response.id != id.0 {
            return Err(CallError::malformed("lease: TTL id mismatch"));
        }
        Ok(response)
    }

    /// Requests that the leader at `endpoint` promote a learner. Returns the updated member list.
    pub async fn promote(
        &self,
        endpoint: &Endpoint,
        learner: MemberId,
        token: Option<HeaderValue>,
    ) -> Result<Vec<pb::Member>, CallError> {
        let mut headers = HeaderMap::new();
        if let Some(token) = token {
            headers.insert(AUTHORIZATION, token);
        }
        let uri = endpoint.uri(&format!("{PROMOTE_PATH}{}", learner.0));
        let request = request(Method::POST, uri, headers, Full::default());
        let response = call(&self.http, request, RESPONSE_BYTES_MAX).await?;
        json::read_members(&response.ok()?.body).map_err(CallError::malformed)
    }

    /// Asks the peer at `endpoint` for a place in its cluster, and returns the peer's state.
    pub async fn rejoin(
        &self,
        endpoint: &Endpoint,
        rejoin: &RejoinRequest,
    ) -> Result<PeerState, CallError> {
        let body = serde_json::to_vec(rejoin).expect("a rejoin request always serializes");
        let uri = endpoint.uri(REJOIN_PATH);
        let request = request(Method::POST, uri, HeaderMap::new(), Full::from(body));
        match call(&self.http, request, RESPONSE_BYTES_MAX).await?.ok() {
            Ok(response) => serde_json::from_slice(&response.body).map_err(CallError::malformed),
            Err(CallError::NotFound(_)) => {
                let (cluster, members) = self.members(endpoint).await?;
                Ok(PeerState::unsupported(cluster, &members))
            }
            Err(error) => Err(error),
        }
    }

    /// Requests the member's copy of the value `id`. The caller must verify the copy.
    pub async fn copy_value(
        &self,
        endpoint: &Endpoint,
        cluster: ClusterId,
        id: ValueId,
    ) -> ValueCopy {
        let headers = HeaderMap::from_iter([(X_CLUSTER_ID.clone(), hex(cluster.0))]);
        let body = Full::from(serde_json::to_vec(&id).expect("an ID always serializes"));
        let request = request(Method::POST, endpoint.uri(VALUE_PATH), headers, body);
        let response = call(&self.http, request, id.length.max(RESPONSE_BYTES_MAX)).await;
        match response.and_then(BufferedResponse::ok) {
            Ok(response) => ValueCopy::Found(response.body),
            Err(CallError::NotFound(_)) => ValueCopy::Gone,
            Err(_) => ValueCopy::Unavailable,
        }
    }

    /// Returns the state of the process at `endpoint`. Fails unless that process is waiting for a
    /// place in a cluster.
    pub async fn waiting_state(&self, endpoint: &Endpoint) -> Result<PeerState, CallError> {
        let response = self.get(endpoint, REJOIN_PATH).await?;
        serde_json::from_slice(&response.body).map_err(CallError::malformed)
    }

    /// Sends a `GET` request without headers or body, and expects 200 OK.
    pub(crate) async fn get(
        &self,
        endpoint: &Endpoint,
        path: &str,
    ) -> Result<BufferedResponse, CallError> {
        let uri = endpoint.uri(path);
        let request = request(Method::GET, uri, HeaderMap::new(), Full::default());
        call(&self.http, request, RESPONSE_BYTES_MAX).await?.ok()
    }

    async fn post_lease(
        &self,
        endpoint: &Endpoint,
        path: &str,
        body: Vec<u8>,
    ) -> Result<Bytes, CallError> {
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(PROTOBUF));
        let request = request(Method::POST, endpoint.uri(path), headers, Full::from(body));
        let response = call(&self.http, request, LEASE_RESPONSE_BYTES_MAX).await?;
        Ok(response.ok()?.body)
    }
}

/// An HTTP response whose body has been read completely.
#[derive(Debug)]
pub(crate) struct BufferedResponse {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

impl BufferedResponse {
    fn ok(self) -> Result<Self, CallError> {
        if self.status == StatusCode::OK {
            Ok(self)
        } else {
            Err(self.into_error())
        }
    }

    pub(crate) fn into_error(self) -> CallError {
        let text = String::from_utf8_lossy(&self.body).trim_end().to_owned();
        match self.status {
            StatusCode::NOT_FOUND => CallError::NotFound(text),
            StatusCode::REQUEST_TIMEOUT => CallError::Timeout(text),
            status => CallError::Refused { status, text },
        }
    }
}

/// Builds an HTTP request. Unlike `Request::builder`, this cannot fail, because the arguments are
/// already parsed.
pub(crate) fn request<B>(method: Method, uri: Uri, headers: HeaderMap, body: B) -> Request<B> {
    let mut request = Request::new(body);
    *request.method_mut() = method;
    *request.uri_mut() = uri;
    *request.headers_mut() = headers;
    request
}

/// Sends one request and reads the complete response.
pub(crate) async fn call(
    http: &HttpClient,
    request: Request<Full<Bytes>>,
    response_bytes_max: usize,
) -> Result<BufferedResponse, CallError> {
    // This timeout covers both dialing and waiting for the response headers. The connector also has
    // its own dial timeout, which is shorter unless the cluster is configured for very high
    // latency.
    call_within(2 * IO_TIMEOUT, http, request, response_bytes_max).await
}

async fn call_within(
    headers_timeout: Duration,
    http: &HttpClient,
    request: Request<Full<Bytes>>,
    response_bytes_max: usize,
) -> Result<BufferedResponse, CallError> {
    let response = timeout(headers_timeout, http.request(request))
        .await
        .map_err(|_| CallError::timed_out())?;
    let (parts, body) = response.map_err(CallError::unreachable)?.into_parts();
    let body = collect(body, response_bytes_max)
        .await
        .map_err(|error| match error {
            CollectError::TooLarge => CallError::malformed("the body is too large"),
            CollectError::Stalled => CallError::timed_out(),
            CollectError::Broken(text) => CallError::Unreachable(text),
        })?;
    Ok(BufferedResponse {
        status: parts.status,
        headers: parts.headers,
        body,
    })
}

/// Error from reading a complete HTTP body.
#[derive(Debug)]
pub(crate) enum CollectError {
    TooLarge,
    /// No data arrived for [`IO_TIMEOUT`].
    Stalled,
    Broken(String),
}

/// Reads a complete body. Fails if it exceeds `bytes_max` or stalls for [`IO_TIMEOUT`].
pub(crate) async fn collect<B>(mut body: B, bytes_max: usize) -> Result<Bytes, CollectError>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: std::fmt::Display,
{
    let mut collected = BytesMut::new();
    while let Some(frame) = timeout(IO_TIMEOUT, body.frame())
        .await
        .map_err(|_| CollectError::Stalled)?
    {
        let frame = frame.map_err(|error| CollectError::Broken(error.to_string()))?;
        if let Ok(bytes) = frame.into_data() {
            if collected.len() + bytes.len() > bytes_max {
                return Err(CollectError::TooLarge);
            }
            collected.extend_from_slice(&bytes);
        }
    }
    Ok(collected.freeze())
}
