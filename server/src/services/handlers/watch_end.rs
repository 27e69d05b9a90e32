//! Decides how a watch stream ends once the client has half-closed it and no watch is left.
//!
//! jetcd opens a stream for each watcher, and only half-closes it afterward. etcd keeps those
//! streams until the connection closes, so clients do not expect their end, and must not be
//! disturbed by it.

use http::HeaderMap;
use quorate_core::decisions::clients::Library;
use quorate_net::grpc::metadata;
use tonic::Status;

use crate::services::pipeline::caller::GATEWAY_KEY;
use crate::services::pipeline::divert::library;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StreamEnd {
    /// The default. Some libraries drop their unread responses if a stream fails.
    Ok,
    /// jetcd ignores an error for a closed watcher, whereas OK would complete its listener twice.
    Canceled,
    Never,
}

impl StreamEnd {
    pub(super) fn for_client(headers: &HeaderMap) -> Self {
        // A JSON request is always half-closed. A script that repeats it would spin.
        if metadata::find(headers, GATEWAY_KEY).is_some() {
            return Self::Never;
        }
        match library(headers) {
            Some(Library::GrpcJava) => Self::Canceled,
            Some(Library::EtcdGo) | None => Self::Ok,
        }
    }

    /// jetcd repeats a denied request on a new stream, but still listens to the old one. Its end
    /// would complete or close a watcher that is alive.
    pub(super) fn on_denial(&mut self) {
        if *self == Self::Canceled {
            *self = Self::Never;
        }
    }

    /// Returns the stream's final status, or `None` if it stays open.
    pub(super) fn status(self) -> Option<Result<(), Status>> {
        match self {
            Self::Ok => Some(Ok(())),
            Self::Canceled => Some(Err(Status::cancelled("the stream has no watch left"))),
            Self::Never => None,
        }
    }
}
