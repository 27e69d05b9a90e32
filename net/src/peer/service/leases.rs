//! Handlers for the lease requests that followers forward to the leader.
//!
//! The node times them out, because only it can tell a slow quorum from a lease that is stuck.

use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use http::request::Parts;
use http::{Method, Response, StatusCode};
use hyper::body::Body;
use prost::Message as _;
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::LeaseId;
use quorate_proto::{decode, etcdserverpb as pb, leasepb};

use super::responses::{error_response, full_response};
use super::{LocalNode, PeerBody, Service};
use crate::peer::client::{CollectError, PROTOBUF, collect};
use crate::peer::limits::LEASE_REQUEST_BYTES_MAX;
use crate::peer::renewals;

impl<N: LocalNode> Service<N> {
    pub(super) async fn lease<B>(&self, parts: &Parts, body: B) -> Response<PeerBody>
    where
        B: Body<Data = Bytes> + Unpin,
        B::Error: std::fmt::Display,
    {
        if parts.method != Method::POST {
            return error_response(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
        }
        let body = match collect(body, LEASE_REQUEST_BYTES_MAX).await {
            Ok(body) => body,
            Err(CollectError::TooLarge) => {
                return error_response(StatusCode::PAYLOAD_TOO_LARGE, "request body too large");
            }
            Err(CollectError::Stalled | CollectError::Broken(_)) => {
                return error_response(StatusCode::BAD_REQUEST, "error reading body");
            }
        };
        if parts.uri.path() == renewals::BATCH_PATH {
            return self.lease_renew_batch(&body).await;
        }
        let is_renewal = parts.uri.path() == "/leases";
        let result = if is_renewal {
            self.lease_renew(body).await
        } else {
            self.lease_time_to_live(body).await
        };
        match result {
            Ok(response) => full_response(StatusCode::OK, PROTOBUF, response),
            Err(LeaseError::Malformed) => {
                error_response(StatusCode::BAD_REQUEST, "error unmarshalling request")
            }
            Err(LeaseError::Failed(RequestError::Timeout)) => {
                let message = "waiting for node to catch up its applied index has timed out";
                error_response(StatusCode::REQUEST_TIMEOUT, message)
            }
            Err(LeaseError::Failed(RequestError::LeaseNotFound)) => {
                error_response(StatusCode::NOT_FOUND, "lease not found")
            }
            Err(LeaseError::Failed(error)) if is_renewal => {
                error_response(StatusCode::BAD_REQUEST, error.message())
            }
            Err(LeaseError::Failed(error)) => {
                error_response(StatusCode::INTERNAL_SERVER_ERROR, error.message())
            }
        }
    }

    async fn lease_renew(&self, body: Bytes) -> Result<Vec<u8>, LeaseError> {
        let request: pb::LeaseKeepAliveRequest = decode(body).map_err(|_| LeaseError::Malformed)?;
        let renewal = self.node.lease_renew(LeaseId(request.id));
        let ttl = renewal.await.map_err(LeaseError::Failed)?;
        Ok(pb::LeaseKeepAliveResponse {
            header: None,
            id: request.id,
            ttl,
        }
        .encode_to_vec())
    }

    /// Responds as soon as the first renewal succeeds, with all results so far. One quorum round
    /// serves them all, but an unknown lease fails sooner, and an expired one waits for its
    /// revocation.
    async fn lease_renew_batch(&self, body: &[u8]) -> Response<PeerBody> {
        let Some(leases) = renewals::decode(body) else {
            return error_response(StatusCode::BAD_REQUEST, "error unmarshalling request");
        };
        let mut ttls = vec![0; leases.len()];
        let renew = |(position, id): (usize, i64)| {
            let renewal = self.node.lease_renew(LeaseId(id));
            renewal.map(move |result| match result {
                Ok(ttl) => (position, ttl),
                Err(RequestError::LeaseNotFound) => (position, renewals::NOT_FOUND),
                Err(_) => (position, 0),
            })
        };
        let pending: FuturesUnordered<_> = leases.into_iter().enumerate().map(renew).collect();
        let mut done = pending.ready_chunks(ttls.len().max(1));
        while let Some(results) = done.next().await {
            for &(position, ttl) in &results {
                ttls[position] = ttl;
            }
            if results.iter().any(|(_, ttl)| *ttl > 0) {
                break;
            }
        }
        let body = renewals::encode(ttls);
        full_response(StatusCode::OK, "application/octet-stream", body)
    }

    async fn lease_time_to_live(&self, body: Bytes) -> Result<Vec<u8>, LeaseError> {
        let request: leasepb::LeaseInternalRequest =
            decode(body).map_err(|_| LeaseError::Malformed)?;
        let request = request
            .lease_time_to_live_request
            .ok_or(LeaseError::Malformed)?;
        let future = self
            .node
            .lease_time_to_live(LeaseId(request.id), request.keys);
        let mut response = future.await.map_err(LeaseError::Failed)?;
        // Send an empty header, because an etcd follower requires the field to be present. The
        // contents do not matter: the follower that forwarded the request fills in its own header.
        response.header = Some(pb::ResponseHeader::default());
        Ok(leasepb::LeaseInternalResponse {
            lease_time_to_live_response: Some(response),
        }
        .encode_to_vec())
    }
}

/// Error from handling a forwarded lease request.
enum LeaseError {
    Malformed,
    Failed(RequestError),
}
