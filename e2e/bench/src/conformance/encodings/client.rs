//! A gRPC client that sends and receives raw bytes, so that fuzzed messages reach the server
//! unchanged.

use std::time::Duration;

use bytes::Bytes;
use quorate_client::transport::BytesCodec;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};

/// The client's timeout for a call. If a request cannot reach a quorum, the server's own timeout
/// expires before this one.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);

/// A connection to one member.
#[derive(Clone)]
pub(super) struct Client {
    grpc: tonic::client::Grpc<Channel>,
    /// Auth tokens of the logged-in users. Index 0 is root's token. Empty while authentication is
    /// disabled.
    pub(super) tokens: Vec<MetadataValue<Ascii>>,
}

/// The response messages of a call, or its error status.
pub(super) type CallResult = Result<Vec<Bytes>, Status>;

impl Client {
    pub(super) fn new(url: &str) -> Result<Self, String> {
        let endpoint = Endpoint::from_shared(url.to_owned()).map_err(|error| error.to_string())?;
        let grpc = tonic::client::Grpc::new(endpoint.connect_lazy());
        Ok(Self {
            grpc: grpc.max_decoding_message_size(usize::MAX),
            tokens: Vec::new(),
        })
    }

    /// Sends one request as root to a method such as `KV/Put`, and returns all response messages.
    pub(super) async fn call(&mut self, method: &str, message: Bytes) -> CallResult {
        self.call_as(Some(0), method, message).await
    }

    /// Sends one request with the auth token `self.tokens[user]`. The request is anonymous if
    /// `user` is `None` or out of range.
    pub(super) async fn call_as(
        &mut self,
        user: Option<usize>,
        method: &str,
        message: Bytes,
    ) -> CallResult {
        let token = user.and_then(|user| self.tokens.get(user)).cloned();
        let called = tokio::time::timeout(CALL_TIMEOUT, self.try_call(token, method, message));
        let timed_out = |_| {
            Err(Status::new(
                Code::Unavailable,
                format!("no response within {CALL_TIMEOUT:?}"),
            ))
        };
        called.await.unwrap_or_else(timed_out)
    }

    async fn try_call(
        &mut self,
        token: Option<MetadataValue<Ascii>>,
        method: &str,
        message: Bytes,
    ) -> CallResult {
        let path = PathAndQuery::try_from(format!("/etcdserverpb.{method}"));
        let path = path.map_err(|error| Status::unknown(error.to_string()))?;
        let unreachable = |error: tonic::transport::Error| Status::unavailable(error.to_string());
        self.grpc.ready().await.map_err(unreachable)?;
        // Unary and streaming methods look the same on the wire, so a streaming call works for all
        // of them.
        let mut request = Request::new(tokio_stream::once(message));
        if let Some(token) = token {
            request.metadata_mut().insert("token", token);
        }
        let response = self.grpc.streaming(request, path, BytesCodec).await?;
        let mut stream = response.into_inner();
        let mut messages = Vec::new();
        while let Some(message) = stream.message().await? {
            messages.push(message);
        }
        Ok(messages)
    }
}

/// Whether the call failed in the transport or timed out, as opposed to being rejected by the
/// server.
pub(super) fn is_transport_error(result: &CallResult) -> bool {
    let Err(status) = result else { return false };
    let is_client_side = std::error::Error::source(status).is_some();
    is_client_side
        || (status.code() == Code::Unavailable && !status.message().starts_with("etcdserver"))
}
