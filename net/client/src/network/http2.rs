//! One HTTP/2 connection. It uses hyper directly, because tonic's channel passes each call through
//! another task, and hides whether a failed request was sent.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::uri::{Authority, Scheme};
use http::{Request, Response, Uri};
use http_body_util::BodyExt as _;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tonic::Status;
use tonic::body::Body;

use super::{Duplex, PING_INTERVAL_MIN};
use crate::socket::{TlsRejection, root_cause};
use crate::transport::{Connection, TlsFailure, not_sent};

pub(super) struct Http2 {
    sender: SendRequest<Body>,
    scheme: Scheme,
    authority: Authority,
    pub(super) rejection: TlsRejection,
}

impl Http2 {
    pub(super) async fn handshake(
        stream: Box<dyn Duplex>,
        scheme: Scheme,
        authority: Authority,
        keep_alive: Option<(Duration, Duration)>,
    ) -> io::Result<Self> {
        let mut builder = Builder::new(TokioExecutor::new());
        // Only the streams' own windows apply, so unread streams cannot stall other calls.
        builder.initial_connection_window_size(i32::MAX as u32);
        if let Some((interval, timeout)) = keep_alive {
            builder
                .timer(TokioTimer::new())
                .keep_alive_interval(interval.max(PING_INTERVAL_MIN))
                .keep_alive_timeout(timeout);
        }
        let opened = builder.handshake(TokioIo::new(stream)).await;
        let (sender, connection) = opened.map_err(|error| io::Error::other(root_cause(&error)))?;
        tokio::spawn(connection);
        Ok(Self {
            sender,
            scheme,
            authority,
            rejection: TlsRejection::default(),
        })
    }
}

impl Connection for Http2 {
    fn call(
        &self,
        mut request: Request<Body>,
    ) -> BoxFuture<'static, Result<Response<Body>, Status>> {
        let mut uri = std::mem::take(request.uri_mut()).into_parts();
        uri.scheme = Some(self.scheme.clone());
        uri.authority = Some(self.authority.clone());
        *request.uri_mut() = Uri::from_parts(uri).expect("the URI has all of its parts");
        let (mut sender, rejection) = (self.sender.clone(), self.rejection.clone());
        Box::pin(async move {
            let mut error = match sender.try_send_request(request).await {
                Ok(response) => return Ok(response.map(|body| Body::new(body.map_err(broken)))),
                Err(error) => error,
            };
            Err(match (rejection.reason(), error.take_message()) {
                (Some(alert), _) => rejected(alert),
                (None, Some(_)) => not_sent("the connection was closed"),
                (None, None) => broken(error.into_error()),
            })
        })
    }
}

fn rejected(alert: String) -> Status {
    let mut status = Status::unavailable(alert.clone());
    status.set_source(Arc::new(TlsFailure(alert)));
    status
}

fn broken(error: hyper::Error) -> Status {
    Status::unavailable(format!("the connection broke: {}", root_cause(&error)))
}
