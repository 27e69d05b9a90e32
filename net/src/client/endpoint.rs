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

use super::security::{Carrier, Refusal, Security, Wish};
use super::target::{self, Target};
use crate::rt::{Executor, Stream, TcpStream};

/// A connection is not tested more often, whatever is asked for. etcd's members take a client that tests every other
/// second for an attacker and end the connection, and with it a call that waits for a lock; Go's clients have the same
/// bound.
const TEST_INTERVAL_MIN: Duration = Duration::from_secs(10);

/// How long an answer may take by default.
const TEST_PATIENCE: Duration = Duration::from_secs(20);

/// One server's address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// As the user gave it; shown in output.
    text: String,
    target: Target,
    wish: Wish,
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
        let (target, wish) = target::parse(text).map_err(|expected| EndpointError::Malformed {
            text: text.to_string(),
            expected,
        })?;
        Ok(Self {
            text: text.to_string(),
            target,
            wish,
        })
    }
}

/// A connection in use.
#[derive(Clone, Debug)]
pub(super) struct Connection {
    pub(super) channel: Channel,
    refusal: Refusal,
}

impl Endpoint {
    /// Makes a connection; one in use is tested as `keep_alive` says: how often, and how long an answer may take.
    pub(super) async fn connect(
        &self,
        timeout: Duration,
        keep_alive: Option<(Duration, Duration)>,
        security: &Security,
    ) -> Result<Connection, EndpointError> {
        let place = self.target.place();
        let unreachable = |reason| self.unreachable(reason);
        // The scheme of the channel is that of tonic's own TLS; what requests say is the origin's.
        let scheme = if security.is_tls(self.wish) {
            "https"
        } else {
            "http"
        };
        let malformed = |error: &dyn fmt::Display| unreachable(error.to_string());
        let origin = format!("{scheme}://{place}").parse();
        let endpoint = Channel::from_shared(format!("http://{place}"))
            .map_err(|error| malformed(&error))?
            .origin(origin.map_err(|error: InvalidUri| malformed(&error))?)
            .executor(Executor::new());
        let endpoint = match keep_alive {
            Some((interval, patience)) if !interval.is_zero() => endpoint
                .http2_keep_alive_interval(interval.max(TEST_INTERVAL_MIN))
                .keep_alive_timeout(if patience.is_zero() {
                    TEST_PATIENCE
                } else {
                    patience
                }),
            _ => endpoint,
        };
        // Not tonic's own connector and time limit, which know tokio only.
        let (target, wish, security) = (self.target.clone(), self.wish, security.clone());
        let refusal = Refusal::default();
        // Of later connections it says nothing: the calls of this one may have been heard.
        let mut first = Some(refusal.clone());
        let connector = tower::service_fn(move |_| {
            let (target, security) = (target.clone(), security.clone());
            let noted = first.take().unwrap_or_default();
            async move {
                let opened = async {
                    let secure = |stream| security.secure(wish, target.host(), stream, noted);
                    target.open_secured(wish, secure).await.map(TokioIo::new)
                };
                let opened = tokio::time::timeout(timeout, opened).await;
                opened.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
            }
        });
        let connected = endpoint.connect_with_connector(connector).await;
        let channel = connected.map_err(|error| unreachable(root_cause(&error)))?;
        Ok(Connection { channel, refusal })
    }

    /// Reads a page that the server shows beside its calls.
    #[cfg(not(madsim))]
    pub(super) async fn page(
        &self,
        path: &str,
        security: &Security,
    ) -> Result<bytes::Bytes, EndpointError> {
        let read = async {
            let host = self.target.host();
            let secure = |stream| security.secure_for_page(self.wish, host, stream);
            let carrier = self.target.open_secured(self.wish, secure).await?;
            crate::page::read(carrier, self.target.place(), path).await
        };
        let read = read.await.map_err(|error| root_cause(&*error));
        read.map(Response::into_body)
            .map_err(|reason| self.unreachable(reason))
    }

    /// Why a call was not heard there, if the server did not want the client.
    pub(super) fn refused(&self, connection: &Connection) -> Option<EndpointError> {
        let reason = connection.refusal.reason()?;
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
    async fn open_secured<F: Future<Output = io::Result<Carrier>>>(
        &self,
        wish: Wish,
        secure: impl FnOnce(Stream) -> F,
    ) -> io::Result<Carrier> {
        match secure(self.open().await?).await {
            Err(error)
                if wish == Wish::IfSupported && error.kind() == io::ErrorKind::Unsupported =>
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
    fn place(&self) -> &str {
        match self {
            Self::Tcp(address) => address,
            Self::Unix(_) => "localhost",
        }
    }

    /// Whose certificate is expected there.
    fn host(&self) -> &str {
        let place = match self {
            Self::Tcp(address) => address,
            // As in etcd, what follows the last slash.
            Self::Unix(path) => path.rsplit('/').next().unwrap_or_default(),
        };
        place.rsplit_once(':').map_or(place, |(host, _)| host)
    }
}

/// tonic wraps the operating system's words several times.
fn root_cause(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(deeper) = cause.source() {
        cause = deeper;
    }
    cause.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_etcdctl_takes_is_taken() {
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
    fn what_is_wrong_is_named() {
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
