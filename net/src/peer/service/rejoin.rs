//! Serves the rejoin protocol (see [`quorate_core::maintenance::repair::rejoin`]), both for a running member and for a
//! member that waits for a place in a cluster.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use http::request::Parts;
use http::{Method, Request, Response, StatusCode};
use hyper::body::{Body, Incoming};
use quorate_core::maintenance::repair::rejoin::Joiner;
use quorate_core::primitives::repair::{PeerState, RejoinRequest};
use tokio::runtime::Handle;

use super::accept::{Acceptor, serve_http};
use super::responses::{error_response, json_response, require_method};
use super::{LocalNode, PeerBody, Service};
use crate::peer::client::{REJOIN_PATH, collect};
use crate::peer::config::TransportConfig;
use crate::peer::identity::X_PEER_URLS;
use crate::rt::Listener;

/// The size limit of a request. It holds a name, peer URLs and an error message.
const REQUEST_BYTES_MAX: usize = 64 << 10;

/// The connection limit of a waiting member, which serves only a few small requests per peer.
const WAITING_CONNECTIONS_MAX: usize = 128;

impl<N: LocalNode> Service<N> {
    pub(super) async fn rejoin<B>(&self, parts: &Parts, body: B) -> Response<PeerBody>
    where
        B: Body<Data = Bytes> + Unpin,
        B::Error: std::fmt::Display,
    {
        if let Some(refusal) = require_method(&Method::POST, parts) {
            return refusal;
        }
        let Some(request) = read_request(body).await else {
            return invalid_request();
        };
        match self.node.rejoin(request).await {
            Some(state) => state_response(&state),
            None => error_response(StatusCode::SERVICE_UNAVAILABLE, "the member is stopping"),
        }
    }
}

/// A [`Joiner`] that is shared between its driver and the peer listeners.
#[derive(Clone, Debug)]
pub struct SharedJoiner(Arc<Mutex<Joiner>>);

impl SharedJoiner {
    /// Shares `joiner`.
    pub fn new(joiner: Joiner) -> Self {
        Self(Arc::new(Mutex::new(joiner)))
    }

    /// Locks the joiner.
    pub fn lock(&self) -> MutexGuard<'_, Joiner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Serves a peer listener until the future is dropped. If `is_secure` is set, peers are
    /// authenticated exactly as by a running member.
    pub async fn serve(self, listener: Listener, is_secure: bool, config: TransportConfig) {
        let acceptor = Acceptor {
            listener,
            tls: config.tls.filter(|_| is_secure),
            handshakes: Handle::current(),
            connections_max: WAITING_CONNECTIONS_MAX,
            write_timeout: config.write_timeout,
        };
        let serve = move |connection, accepted| {
            let joiner = self.clone();
            serve_http(
                connection,
                Some(accepted),
                Handle::current(),
                move |request| joiner.clone().handle(request),
            )
        };
        acceptor.run(serve).await;
    }

    async fn handle(self, request: Request<Incoming>) -> Response<PeerBody> {
        let (parts, body) = request.into_parts();
        if parts.uri.path() != REJOIN_PATH {
            if let Some(urls) = parts
                .headers
                .get(&X_PEER_URLS)
                .and_then(|it| it.to_str().ok())
            {
                let urls: Vec<_> = urls.split_terminator(',').map(str::to_owned).collect();
                self.lock().on_contact(&urls);
            }
            let message = "the member is waiting for a place in a cluster";
            return error_response(StatusCode::SERVICE_UNAVAILABLE, message);
        }
        if parts.method != Method::GET {
            let Some(request) = read_request(body).await else {
                return invalid_request();
            };
            self.lock().on_request(&request);
        }
        state_response(&self.lock().state())
    }
}

async fn read_request<B>(body: B) -> Option<RejoinRequest>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: std::fmt::Display,
{
    serde_json::from_slice(&collect(body, REQUEST_BYTES_MAX).await.ok()?).ok()
}

fn invalid_request() -> Response<PeerBody> {
    error_response(StatusCode::BAD_REQUEST, "invalid rejoin request")
}

fn state_response(state: &PeerState) -> Response<PeerBody> {
    json_response(serde_json::to_vec(state).expect("a peer's state always serializes"))
}
