//! Validates and handles the Raft requests of peers: single messages, snapshots and streams.

use bytes::Bytes;
use http::request::Parts;
use http::{HeaderName, HeaderValue, Method, Response, StatusCode};
use http_body_util::Either;
use hyper::body::Body;
use quorate_core::primitives::types::MemberId;
use quorate_proto::decode;
use quorate_proto::raftpb::{Message, MessageType};
use tracing::{error, info, warn};

use super::responses::{empty_response, error_response, forbidden, require_method};
use super::{LocalNode, PeerBody, Service};
use crate::peer::client::collect;
use crate::peer::codec::Stream;
use crate::peer::identity::{
    SERVER_VERSION, X_PEER_URLS, X_PROCESS, X_RAFT_TO, X_SERVER_FROM, X_SERVER_VERSION, parse_hex,
};
use crate::peer::limits::MESSAGE_BYTES_MAX;
use crate::peer::probe;
use crate::peer::snapshot::IncomingSnapshot;
use crate::peer::transport::PeerEvent;

impl<N: LocalNode> Service<N> {
    pub(super) async fn raft<B>(&self, parts: &Parts, body: B) -> Response<PeerBody>
    where
        B: Body<Data = Bytes> + Unpin,
        B::Error: std::fmt::Display,
    {
        if let Some(refusal) = self.reject_invalid_peer(&Method::POST, parts) {
            return refusal;
        }
        self.add_remote(parts);
        let bytes_max = usize::try_from(MESSAGE_BYTES_MAX).unwrap_or(usize::MAX);
        let Ok(body) = collect(body, bytes_max).await else {
            return self.error(StatusCode::BAD_REQUEST, "error reading raft message");
        };
        let bytes = body.len();
        let Ok(message) = decode::<Message>(body) else {
            return self.error(StatusCode::BAD_REQUEST, "error unmarshalling raft message");
        };
        let from = MemberId(message.from);
        if let Some(refusal) = self.reject_invalid_message(&message) {
            return refusal;
        }
        if message.r#type == i32::from(MessageType::MsgSnap) {
            // A `MsgSnap` must arrive at `/raft/snapshot`, together with its data. Without the
            // data, it must not be passed to Raft.
            return self.error(
                StatusCode::INTERNAL_SERVER_ERROR,
                "error processing raft message",
            );
        }
        if message != probe::identity_check(MemberId(message.to)) {
            self.transport.record_received(from, bytes);
            self.transport
                .deliver(vec![PeerEvent::Received { from, message }]);
        }
        self.with_cluster_id(empty_response(StatusCode::NO_CONTENT))
    }

    pub(super) async fn snapshot<B>(&self, parts: &Parts, body: B) -> Response<PeerBody>
    where
        B: Body<Data = Bytes> + Send + Unpin,
        B::Error: std::fmt::Display,
    {
        if let Some(refusal) = self.reject_invalid_peer(&Method::POST, parts) {
            return refusal;
        }
        self.add_remote(parts);
        let mut incoming = IncomingSnapshot::new(body);
        let message = match incoming.message().await {
            Ok(message) => message,
            Err(error) => {
                let error = format!("error decoding raft message: {error}");
                return self.error(StatusCode::BAD_REQUEST, &error);
            }
        };
        if message.r#type != i32::from(MessageType::MsgSnap) {
            return self.error(StatusCode::BAD_REQUEST, "wrong raft message type");
        }
        let from = MemberId(message.from);
        if let Some(refusal) = self.reject_invalid_message(&message) {
            return refusal;
        }
        let peer = format!("{:x}", from.0);
        info!(peer, "receiving database snapshot");
        match self.node.receive_snapshot(message, incoming).await {
            Ok(bytes) => {
                info!(peer, bytes, "received and saved database snapshot");
                self.transport.record_received(from, 0);
                self.with_cluster_id(empty_response(StatusCode::NO_CONTENT))
            }
            Err(error) => {
                warn!(peer, error, "failed to save incoming database snapshot");
                let error = format!("failed to save KV snapshot: {error}");
                self.error(StatusCode::INTERNAL_SERVER_ERROR, &error)
            }
        }
    }

    pub(super) fn stream(&self, parts: &Parts) -> Response<PeerBody> {
        let mut response = match self.reject_invalid_peer(&Method::GET, parts) {
            Some(refusal) => refusal,
            None => self.with_cluster_id(self.open_stream(parts)),
        };
        response
            .headers_mut()
            .insert(&X_SERVER_VERSION, HeaderValue::from_static(SERVER_VERSION));
        response
    }

    fn open_stream(&self, parts: &Parts) -> Response<PeerBody> {
        let path = parts.uri.path().trim_start_matches("/raft/stream/");
        let (kind, from) = path.split_once('/').unwrap_or((path, ""));
        let Some(stream) = Stream::ALL.into_iter().find(|stream| stream.name() == kind) else {
            return error_response(StatusCode::NOT_FOUND, "invalid path");
        };
        let Some(from) = parse_hex(from).map(MemberId) else {
            return error_response(StatusCode::NOT_FOUND, "invalid from");
        };
        if self.node.is_removed(from) {
            warn!(peer = %format_args!("{:x}", from.0), "rejected stream from removed member");
            return error_response(StatusCode::GONE, "removed member");
        }
        // Check that the request is addressed to this member. The check must come before the call
        // to `attach` below, because `attach` closes the stream that the peer is currently using.
        let local = self.transport.identity().member.0;
        let recipient = parts.headers.get(&X_RAFT_TO);
        let is_recipient = recipient.is_some_and(|to| to == format!("{local:x}").as_str());
        if !is_recipient && self.transport.is_known_member(from) {
            warn!(
                "local-member-id" = %format_args!("{local:x}"),
                "remote-peer-id-header" = ?recipient,
                "remote-peer-id-from" = %format_args!("{:x}", from.0),
                "ignored streaming request; ID mismatch"
            );
            return error_response(StatusCode::PRECONDITION_FAILED, "to field mismatch");
        }
        self.check_duplicate(from, parts);
        match self.transport.attach(from, stream) {
            Some(body) => Response::new(Either::Right(body)),
            None => {
                if let Some(urls) = header_text(parts, &X_PEER_URLS) {
                    self.transport.add_remote(from, urls);
                }
                error_response(StatusCode::NOT_FOUND, "error sender not found")
            }
        }
    }

    /// Logs an error if two processes use the same member ID: either the sender and this process,
    /// or the sender and a third process.
    fn check_duplicate(&self, from: MemberId, parts: &Parts) {
        let identity = self.transport.identity();
        // While a rejoined member replays the log, it dials its old ID, and so reaches itself.
        let process = header_text(parts, &X_PROCESS).and_then(parse_hex);
        if from == identity.member && process != Some(identity.process) {
            error!(
                peer = %format_args!("{:x}", from.0),
                "another process is using this member's ID, so the data directory was copied. Stop \
                 the copy, delete its data directory, and add it as a new member"
            );
        }
        // Only Quorate members send this header, which holds a random ID of the sending process.
        if let Some(process_id) = header_text(parts, &X_PROCESS) {
            self.transport.check_duplicate(from, process_id);
        }
    }

    /// Validates the method, version and cluster ID of a Raft request. Returns the error response
    /// if the request is rejected, and otherwise reports a legacy sender.
    fn reject_invalid_peer(&self, method: &Method, parts: &Parts) -> Option<Response<PeerBody>> {
        if let Some(refusal) = require_method(method, parts) {
            return Some(refusal);
        }
        let Err(refusal) = self.transport.identity().check(&parts.headers) else {
            if let Some(from) = header_text(parts, &X_SERVER_FROM).and_then(parse_hex) {
                self.transport
                    .report_legacy_peer(MemberId(from), &parts.headers);
            }
            return None;
        };
        let from = parts.headers.get(&X_SERVER_FROM);
        warn!(?from, path = parts.uri.path(), %refusal, "rejected request from peer");
        Some(self.error(StatusCode::PRECONDITION_FAILED, &refusal.to_string()))
    }

    fn add_remote(&self, parts: &Parts) {
        if let Some(from) = header_text(parts, &X_SERVER_FROM).and_then(parse_hex)
            && let Some(urls) = header_text(parts, &X_PEER_URLS)
        {
            self.transport.add_remote(MemberId(from), urls);
        }
    }

    /// Returns a 403 response if `message` comes from a removed member or is addressed to another
    /// member.
    fn reject_invalid_message(&self, message: &Message) -> Option<Response<PeerBody>> {
        let reason = if self.node.is_removed(MemberId(message.from)) {
            "cannot process message from removed member"
        } else if message.to != self.transport.identity().member.0 {
            "cannot process message to mismatch member"
        } else {
            return None;
        };
        Some(self.with_cluster_id(forbidden(reason)))
    }
}

fn header_text<'a>(parts: &'a Parts, name: &HeaderName) -> Option<&'a str> {
    parts.headers.get(name)?.to_str().ok()
}
