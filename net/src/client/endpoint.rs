//! Client endpoints: parses a server address and connects to it over TCP or a Unix socket.
//!
//! The accepted forms are `host:port`, `http://host:port`, `https://host:port`, `unix:///path` and
//! `unixs:///path`.

use std::fmt;
use std::io;
use std::str::FromStr;
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::{Request, Response};
use hyper_util::rt::TokioIo;
use quorate_client::socket::{self, Target, TlsPolicy, TlsRejection, root_cause};
use quorate_client::transport;
use tonic::Status;
use tonic::body::Body;
use tonic::transport::Channel;
use tower::ServiceExt as _;

use super::tunnel::Tunnel;
use super::{Config, Security};
use crate::rt::{BoxedStream, Executor, Stream, dial, dial_unix_name};

/// Lower bound on the keepalive ping interval, as in Go's gRPC client. etcd treats frequent pings
/// as abuse and closes the connection, which would fail a call that is waiting for a lock.
const PING_INTERVAL_MIN: Duration = Duration::from_secs(10);

/// Timeout for a keepalive ping if the configured timeout is zero.
const DEFAULT_PING_TIMEOUT: Duration = Duration::from_secs(20);

/// One server's address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// The endpoint as the user wrote it, for display.
    text: String,
    target: Target,
    tls_policy: TlsPolicy,
    /// Whether `HTTPS_PROXY` applies.
    may_use_proxy: bool,
}

/// Error from parsing an endpoint or connecting to it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EndpointError {
    /// The text is not a valid endpoint.
    #[error("endpoint {text:?}: {expected}")]
    Malformed {
        /// The text that failed to parse.
        text: String,
        /// Description of the expected format.
        expected: &'static str,
    },
    /// Connecting to the endpoint failed.
    #[error("failed to connect to {endpoint}: {reason}")]
    Unreachable {
        /// The endpoint as the user wrote it.
        endpoint: String,
        /// The cause of the failure.
        reason: String,
    },
}

impl Default for Endpoint {
    fn default() -> Self {
        "127.0.0.1:2379"
            .parse()
            .expect("the default endpoint is valid")
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl FromStr for Endpoint {
    type Err = EndpointError;

    fn from_str(text: &str) -> Result<Self, EndpointError> {
        let (target, tls_policy) =
            socket::parse(text).map_err(|expected| EndpointError::Malformed {
                text: text.to_string(),
                expected,
            })?;
        Ok(Self {
            text: text.to_string(),
            target,
            tls_policy,
            may_use_proxy: true,
        })
    }
}

/// An established gRPC connection to one endpoint.
#[derive(Clone, Debug)]
pub(super) struct Connection {
    pub(super) channel: Channel,
    rejection: TlsRejection,
}

impl transport::Connection for Connection {
    fn call(
        &self,
        mut request: Request<Body>,
    ) -> BoxFuture<'static, Result<Response<Body>, Status>> {
        // tonic's channel would enforce the header with a timer that madsim does not simulate.
        request.headers_mut().remove("grpc-timeout");
        let response = self.channel.clone().oneshot(request);
        Box::pin(async {
            response
                .await
                .map_err(|error| Status::from_error(error.into()))
        })
    }

    /// Detects a TLS alert from the server, and a channel that failed to reconnect.
    fn unsent_reason(&self, status: &Status) -> Option<String> {
        let mut causes =
            std::iter::successors(std::error::Error::source(status), |cause| cause.source());
        let reconnect = causes.find(|cause| cause.is::<tonic::ConnectError>());
        self.rejection
            .reason()
            .or_else(|| Some(root_cause(reconnect?)))
    }
}

impl Endpoint {
    /// Returns this endpoint, to be reached directly even if `HTTPS_PROXY` is set.
    #[must_use]
    pub fn without_proxy(self) -> Self {
        Self {
            may_use_proxy: false,
            ..self
        }
    }

    pub(super) fn transport(&self, config: &Config) -> transport::Endpoint {
        let (endpoint, security) = (self.clone(), config.security.clone());
        let (timeout, keep_alive) = (config.dial_timeout, config.keep_alive);
        transport::Endpoint::new(&self.text, move || {
            let (endpoint, security) = (endpoint.clone(), security.clone());
            async move { endpoint.connect(timeout, keep_alive, &security).await }
        })
    }

    /// Connects to the endpoint. `keep_alive` is the interval and timeout of HTTP/2 pings.
    async fn connect(
        &self,
        timeout: Duration,
        keep_alive: Option<(Duration, Duration)>,
        security: &Security,
    ) -> io::Result<Connection> {
        let authority = self.target.authority();
        // `scheme` is used only for the `:scheme` header of requests, through the call to `origin`
        // below. The channel's own URI always uses `http`, because with `https` tonic would perform
        // its own TLS handshake.
        let scheme = if security.is_tls(self.tls_policy) {
            "https"
        } else {
            "http"
        };
        let origin = format!("{scheme}://{authority}").parse::<http::Uri>();
        let endpoint = Channel::from_shared(format!("http://{authority}"))
            .map_err(io::Error::other)?
            .origin(origin.map_err(io::Error::other)?)
            // Only the streams' own windows apply, so unread streams cannot stall other calls.
            .initial_connection_window_size(i32::MAX as u32)
            .executor(Executor::new());
        let endpoint = match keep_alive {
            Some((interval, ping_timeout)) if !interval.is_zero() => endpoint
                .http2_keep_alive_interval(interval.max(PING_INTERVAL_MIN))
                .keep_alive_timeout(if ping_timeout.is_zero() {
                    DEFAULT_PING_TIMEOUT
                } else {
                    ping_timeout
                }),
            _ => endpoint,
        };
        // Use a custom connector and timeout, because tonic's do not work in the madsim simulator.
        let (this, security) = (self.clone(), security.clone());
        let rejection = TlsRejection::default();
        // `rejection` is set if the server rejects this client with a TLS alert. It tells the
        // caller that a failed call was not executed.
        //
        // Only the first connection is allowed to set `rejection`. If the server rejects a
        // reconnect, the call might already have been executed over an earlier connection. Later
        // connections therefore get a dummy `TlsRejection` that the caller never sees.
        let mut first = Some(rejection.clone());
        let connector = tower::service_fn(move |_| {
            let (this, security) = (this.clone(), security.clone());
            let rejection_slot = first.take().unwrap_or_default();
            async move {
                let opened = async {
                    let secure = |stream| {
                        security.secure(this.tls_policy, this.target.host(), stream, rejection_slot)
                    };
                    let stream = this.open_secured(secure).await?;
                    io::Result::Ok(TokioIo::new(stream))
                };
                let opened = tokio::time::timeout(timeout, opened).await;
                opened.map_err(|_| this.timed_out())?
            }
        });
        let connected = endpoint.connect_with_connector(connector).await;
        let channel = connected.map_err(|error| io::Error::other(root_cause(&error)))?;
        Ok(Connection { channel, rejection })
    }

    /// Sends an HTTP `GET` for `path` over a new connection and returns the response body.
    pub(super) async fn http_get(
        &self,
        path: &str,
        security: &Security,
    ) -> Result<bytes::Bytes, EndpointError> {
        let read = async {
            let host = self.target.host();
            let secure = |stream| security.secure_http1(self.tls_policy, host, stream);
            let connection = self.open_secured(secure).await?;
            crate::http_get::fetch(connection, self.target.authority(), path).await
        };
        let read = read.await.map_err(|error| root_cause(&*error));
        read.map(Response::into_body)
            .map_err(|reason| EndpointError::Unreachable {
                endpoint: self.text.clone(),
                reason,
            })
    }

    /// Opens a connection and passes it to `secure`, which performs the TLS handshake if one is
    /// needed. With `TlsPolicy::IfSupported`, reconnects in plaintext if the server does not
    /// support TLS.
    async fn open_secured<F: Future<Output = io::Result<BoxedStream>>>(
        &self,
        secure: impl FnOnce(BoxedStream) -> F,
    ) -> io::Result<BoxedStream> {
        match secure(self.open().await?).await {
            Err(error)
                if self.tls_policy == TlsPolicy::IfSupported
                    && error.kind() == io::ErrorKind::Unsupported =>
            {
                self.open().await
            }
            secured => secured,
        }
    }

    /// Opens the socket, or a tunnel through a forward proxy.
    async fn open(&self) -> io::Result<BoxedStream> {
        if let Some(tunnel) = self.tunnel()? {
            return tunnel.open().await;
        }
        let stream: Stream = match &self.target {
            Target::Tcp(address) => {
                let stream = dial(address).await?;
                stream.set_nodelay(true)?;
                stream.into()
            }
            Target::Unix(name) => dial_unix_name(name).await?,
        };
        Ok(Box::new(stream))
    }

    fn tunnel(&self) -> io::Result<Option<Tunnel>> {
        match self.may_use_proxy {
            true => Tunnel::for_target(&self.target),
            false => Ok(None),
        }
    }

    /// Returns the error for a connection that was not established within the dial timeout.
    fn timed_out(&self) -> io::Error {
        let error = io::Error::from(io::ErrorKind::TimedOut);
        match self.tunnel() {
            Ok(Some(tunnel)) => tunnel.failure(error),
            _ => error,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etcdctl_endpoint_formats_are_accepted() {
        for text in [
            "127.0.0.1:2379",
            "http://localhost:2379",
            "http://[::1]:2379",
            "unix:///tmp/s",
            "unix:/tmp/s",
            "https://[::1]:2379",
            "unixs:///tmp/s",
        ] {
            assert_eq!(text.parse::<Endpoint>().expect(text).to_string(), text);
        }
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn an_at_sign_names_an_abstract_socket() {
        let unique = tempfile::tempdir().unwrap();
        let name = unique.path().display();
        let _listener = tokio::net::UnixListener::bind(format!("\0{name}")).unwrap();
        let endpoint: Endpoint = format!("unix:@{name}").parse().unwrap();
        endpoint.open().await.unwrap();
    }

    #[test]
    fn parse_errors_name_the_expected_format() {
        for (text, expected) in [
            ("localhost", "host:port"),
            ("https://a", "host:port"),
            ("ftp://a:1", "scheme"),
        ] {
            let error = text.parse::<Endpoint>().unwrap_err().to_string();
            assert!(error.contains(text) && error.contains(expected), "{error}");
        }
    }
}
