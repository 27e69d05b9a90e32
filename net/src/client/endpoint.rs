//! Where a server is: `host:port`, `http://host:port`, `https://host:port`, `unix:///path`, `unixs:///path`.

use std::fmt;
use std::io;
use std::str::FromStr;
use std::time::Duration;

#[cfg(not(madsim))]
use http::Response;
use http::uri::InvalidUri;
use hyper_util::rt::TokioIo;
use tonic::transport::Channel;

use super::security::{BoxedStream, Security, TlsPolicy, TlsRejection};
use super::target::{self, Target};
use crate::rt::{Executor, Stream, TcpStream};

/// A connection is not tested more often, whatever is asked for. etcd's members take a client that tests every other
/// second for an attacker and end the connection, and with it a call that waits for a lock; Go's clients have the same
/// bound.
const PING_INTERVAL_MIN: Duration = Duration::from_secs(10);

/// How long an answer may take by default.
const DEFAULT_PING_TIMEOUT: Duration = Duration::from_secs(20);

/// One server's address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// As the user gave it; shown in output.
    text: String,
    target: Target,
    tls_policy: TlsPolicy,
}

/// Why an endpoint is not one, or cannot be reached.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EndpointError {
    /// The text is not an endpoint.
    #[error("endpoint {text:?}: {expected}")]
    Malformed {
        /// What was given.
        text: String,
        /// What was expected.
        expected: &'static str,
    },
    /// The endpoint does not answer.
    #[error("failed to connect to {endpoint}: {reason}")]
    Unreachable {
        /// The endpoint.
        endpoint: String,
        /// What went wrong.
        reason: String,
    },
}

impl Default for Endpoint {
    fn default() -> Self {
        "127.0.0.1:2379".parse().expect("a legal endpoint")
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
            target::parse(text).map_err(|expected| EndpointError::Malformed {
                text: text.to_string(),
                expected,
            })?;
        Ok(Self {
            text: text.to_string(),
            target,
            tls_policy,
        })
    }
}

/// A connection in use.
#[derive(Clone, Debug)]
pub(super) struct Connection {
    pub(super) channel: Channel,
    rejection: TlsRejection,
}

impl Endpoint {
    /// Makes a connection; one in use is tested as `keep_alive` says: how often, and how long an answer may take.
    pub(super) async fn connect(
        &self,
        timeout: Duration,
        keep_alive: Option<(Duration, Duration)>,
        security: &Security,
    ) -> Result<Connection, EndpointError> {
        let authority = self.target.authority();
        let unreachable = |reason| self.unreachable(reason);
        // The scheme of the channel is that of tonic's own TLS; what requests say is the origin's.
        let scheme = if security.is_tls(self.tls_policy) {
            "https"
        } else {
            "http"
        };
        let malformed = |error: &dyn fmt::Display| unreachable(error.to_string());
        let origin = format!("{scheme}://{authority}").parse();
        let endpoint = Channel::from_shared(format!("http://{authority}"))
            .map_err(|error| malformed(&error))?
            .origin(origin.map_err(|error: InvalidUri| malformed(&error))?)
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
        // Not tonic's own connector and time limit, which know tokio only.
        let (target, tls_policy, security) =
            (self.target.clone(), self.tls_policy, security.clone());
        let rejection = TlsRejection::default();
        // Of later connections it says nothing: the calls of this one may have been heard.
        let mut first = Some(rejection.clone());
        let connector = tower::service_fn(move |_| {
            let (target, security) = (target.clone(), security.clone());
            let slot = first.take().unwrap_or_default();
            async move {
                let opened = async {
                    let secure = |stream| security.secure(tls_policy, target.host(), stream, slot);
                    target
                        .open_secured(tls_policy, secure)
                        .await
                        .map(TokioIo::new)
                };
                let opened = tokio::time::timeout(timeout, opened).await;
                opened.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
            }
        });
        let connected = endpoint.connect_with_connector(connector).await;
        let channel = connected.map_err(|error| unreachable(root_cause(&error)))?;
        Ok(Connection { channel, rejection })
    }

    /// Reads a page that the server shows beside its calls.
    #[cfg(not(madsim))]
    pub(super) async fn http_get(
        &self,
        path: &str,
        security: &Security,
    ) -> Result<bytes::Bytes, EndpointError> {
        let read = async {
            let host = self.target.host();
            let secure = |stream| security.secure_http1(self.tls_policy, host, stream);
            let connection = self.target.open_secured(self.tls_policy, secure).await?;
            crate::http_get::fetch(connection, self.target.authority(), path).await
        };
        let read = read.await.map_err(|error| root_cause(&*error));
        read.map(Response::into_body)
            .map_err(|reason| self.unreachable(reason))
    }

    /// Why a call was not heard there, if the server did not want the client.
    pub(super) fn rejection(&self, connection: &Connection) -> Option<EndpointError> {
        let reason = connection.rejection.reason()?;
        Some(self.unreachable(reason))
    }

    fn unreachable(&self, reason: String) -> EndpointError {
        EndpointError::Unreachable {
            endpoint: self.text.clone(),
            reason,
        }
    }
}

impl Target {
    /// Opens a connection and passes it to `secure`, which performs the TLS handshake if any.
    async fn open_secured<F: Future<Output = io::Result<BoxedStream>>>(
        &self,
        tls_policy: TlsPolicy,
        secure: impl FnOnce(Stream) -> F,
    ) -> io::Result<BoxedStream> {
        match secure(self.open().await?).await {
            Err(error)
                if tls_policy == TlsPolicy::IfSupported
                    && error.kind() == io::ErrorKind::Unsupported =>
            {
                Ok(Box::pin(self.open().await?))
            }
            secured => secured,
        }
    }

    /// The one place that opens a client's connection.
    async fn open(&self) -> io::Result<Stream> {
        match self {
            Self::Tcp(address) => {
                // The resolver knows zones such as `fe80::1%eth0` only without the brackets.
                let address = match address.contains('%') {
                    true => address.replace(['[', ']'], ""),
                    false => address.clone(),
                };
                let stream = TcpStream::connect(address.as_str()).await?;
                stream.set_nodelay(true)?;
                Ok(stream.into())
            }
            #[cfg(not(madsim))]
            Self::Unix(path) => {
                let path = match path.strip_prefix('@') {
                    Some(name) => format!("\0{name}"),
                    None => path.clone(),
                };
                Ok(Stream::Unix(tokio::net::UnixStream::connect(path).await?))
            }
            #[cfg(madsim)]
            Self::Unix(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    /// What requests call the server.
    fn authority(&self) -> &str {
        match self {
            Self::Tcp(address) => address,
            Self::Unix(_) => "localhost",
        }
    }

    /// Whose certificate is expected there.
    fn host(&self) -> &str {
        let authority = match self {
            Self::Tcp(address) => address,
            // As in etcd, what follows the last slash.
            Self::Unix(path) => path.rsplit('/').next().unwrap_or_default(),
        };
        authority
            .rsplit_once(':')
            .map_or(authority, |(host, _)| host)
    }
}

/// tonic wraps the operating system's words several times.
fn root_cause(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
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

    #[cfg(all(target_os = "linux", not(madsim)))]
    #[tokio::test]
    async fn an_at_sign_names_an_abstract_socket() {
        let unique = tempfile::tempdir().unwrap();
        let name = unique.path().display();
        let _listener = tokio::net::UnixListener::bind(format!("\0{name}")).unwrap();
        let endpoint: Endpoint = format!("unix:@{name}").parse().unwrap();
        endpoint.target.open().await.expect("it connects");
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
