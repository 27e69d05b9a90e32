//! Handlers for peer queries (members, versions, hashes, values, downgrade status) and for
//! learner promotion.

use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::request::Parts;
use http::{Method, Response, StatusCode};
use hyper::body::Body;
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::repair::ValueCopy;
use quorate_core::primitives::types::{MemberId, Revision};
use quorate_proto::errors;
use tracing::warn;

use super::responses::{error_response, full_response, json_response, require_method};
use super::{LocalNode, PeerBody, Service};
use crate::peer::client::{JSON, PROMOTE_PATH, PROTOBUF, collect};
use crate::peer::identity::{X_CLUSTER_ID, X_TOKEN_DIGEST, hex};
use crate::peer::json;
use crate::peer::limits::LEASE_REQUEST_BYTES_MAX;

impl<N: LocalNode> Service<N> {
    pub(super) fn members(&self) -> Response<PeerBody> {
        let mut response = json_response(json::write_members(self.node.members()));
        if let Some(token) = self.token {
            response.headers_mut().insert(&X_TOKEN_DIGEST, hex(token.0));
        }
        response
    }

    pub(super) fn version(&self) -> Response<PeerBody> {
        json_response(serde_json::to_vec(&self.node.versions()).expect("versions always serialize"))
    }

    pub(super) async fn downgrade_enabled(&self, parts: &Parts) -> Response<PeerBody> {
        if let Some(refusal) = require_method(&Method::GET, parts) {
            return refusal;
        }
        self.with_cluster_id(match self.node.downgrade_enabled().await {
            Ok(enabled) => full_response(StatusCode::OK, "text/plain", enabled.to_string().into()),
            Err(error) => error_response(
                StatusCode::INTERNAL_SERVER_ERROR,
                &format!("failed linearized read: {error}"),
            ),
        })
    }

    pub(super) async fn hash_kv<B>(&self, parts: &Parts, body: B) -> Response<PeerBody>
    where
        B: Body<Data = Bytes> + Unpin,
        B::Error: std::fmt::Display,
    {
        if let Some(refusal) = require_method(&Method::GET, parts) {
            return refusal;
        }
        let cluster = parts.headers.get(&X_CLUSTER_ID);
        if cluster
            .is_some_and(|id| !id.is_empty() && id != self.transport.identity().cluster_header())
        {
            return error_response(
                StatusCode::PRECONDITION_FAILED,
                errors::PEER_CLUSTER_ID_MISMATCH,
            );
        }
        let Ok(body) = collect(body, LEASE_REQUEST_BYTES_MAX).await else {
            return error_response(StatusCode::BAD_REQUEST, "error reading body");
        };
        let Ok(revision) = json::read_hash_request(&body) else {
            return error_response(StatusCode::BAD_REQUEST, "error unmarshalling request");
        };
        match self.node.hash_kv(Revision(revision)).await {
            Ok(response) => {
                self.with_cluster_id(json_response(json::write_hash_response(&response)))
            }
            Err(error) => {
                let message = errors::without_prefix(error.message());
                error_response(StatusCode::BAD_REQUEST, message)
            }
        }
    }

    pub(super) async fn copy_value<B>(&self, parts: &Parts, body: B) -> Response<PeerBody>
    where
        B: Body<Data = Bytes> + Unpin,
        B::Error: std::fmt::Display,
    {
        if let Some(refusal) = require_method(&Method::POST, parts) {
            return refusal;
        }
        if parts.headers.get(&X_CLUSTER_ID) != Some(&self.transport.identity().cluster_header()) {
            return error_response(
                StatusCode::PRECONDITION_FAILED,
                errors::PEER_CLUSTER_ID_MISMATCH,
            );
        }
        let body = collect(body, LEASE_REQUEST_BYTES_MAX).await;
        let Ok(id) = serde_json::from_slice(&body.unwrap_or_default()) else {
            return error_response(StatusCode::BAD_REQUEST, "invalid value request");
        };
        match self.node.copy_value(id).await {
            ValueCopy::Found(record) => full_response(StatusCode::OK, PROTOBUF, record.into()),
            ValueCopy::Gone => error_response(StatusCode::NOT_FOUND, "the value is compacted"),
            _ => error_response(StatusCode::SERVICE_UNAVAILABLE, "the value is unavailable"),
        }
    }

    pub(super) async fn promote(&self, parts: &Parts) -> Response<PeerBody> {
        if let Some(refusal) = require_method(&Method::POST, parts) {
            return refusal;
        }
        let id = parts.uri.path().trim_start_matches(PROMOTE_PATH);
        let Ok(id) = id.parse() else {
            let error = format!("member {id} not found in cluster");
            return self.error(StatusCode::NOT_FOUND, &error);
        };
        let token = parts.headers.get(AUTHORIZATION).cloned();
        let promoted = self.node.promote(MemberId(id), token).await;
        self.with_cluster_id(match promoted {
            Ok(members) => json_response(json::write_members(members)),
            Err(RequestError::MemberNotFound) => {
                error_response(StatusCode::NOT_FOUND, "membership: ID not found")
            }
            Err(error @ RequestError::LearnerNotReady) => {
                error_response(StatusCode::PRECONDITION_FAILED, error.message())
            }
            Err(RequestError::MemberNotLearner) => error_response(
                StatusCode::PRECONDITION_FAILED,
                "membership: can only promote a learner member",
            ),
            Err(error) => {
                warn!(error = error.message(), "failed to promote a member");
                full_response(
                    StatusCode::INTERNAL_SERVER_ERROR,
                    JSON,
                    br#"{"message":"Internal Server Error"}"#.to_vec(),
                )
            }
        })
    }
}
