//! Parses peer URLs and dials them over TCP or Unix sockets, with or without TLS.
//!
//! A peer URL is parsed once into an [`Endpoint`], so no other module deals with schemes. There is
//! no fallback to plaintext: dialing an `https` endpoint fails if TLS is not configured.

use std::fmt;
use std::future::Future;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::Uri;
use http::uri::{Authority, PathAndQuery, Scheme};
use http_body_util::Full;
use hyper::body::Body;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::{Connected, Connection as ConnectionInfo};
use hyper_util::rt::TokioIo;
use quorate_core::state::member::url::Url;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::runtime::Handle;
use tokio::time::{Sleep, sleep, timeout};

use super::config::TransportConfig;
use super::limits::{
    HANDSHAKE_TIMEOUT, IO_TIMEOUT, PIPELINE_WORKERS, PROBE_INTERVAL, RENEWAL_BATCHES_MAX,
    RENEWALS_MAX,
};
use super::runtimes::run_on;
use crate::rt::{BoxedStream, Executor, MovableStream, Stream, Timer, dial_from, dial_unix};

/// A validated peer URL.
#[derive(Clone, PartialEq, Eq)]
pub struct Endpoint {
    scheme: Scheme,
    /// `host:port` for TCP. For a Unix socket, this is the socket's path in hex, because a plain
    /// path is not a valid URI authority.
    authority: Authority,
}

/// The supported peer URL schemes.
const SCHEMES: [&str; 4] = ["http", "https", "unix", "unixs"];
/// The URL schemes of Unix sockets: plaintext and TLS.
const UNIX_SCHEMES: [&str; 2] = ["unix", "unixs"];

/// Error from parsing a peer URL.
#[derive(Debug, Error)]
pub enum EndpointError {
    /// The URL is malformed.
    #[error("invalid peer URL {url:?}: {reason}")]
    Malformed {
        /// The URL that failed to parse.
        url: String,
        /// Description of the problem.
        reason: String,
    },
    /// The URL has an unsupported scheme.
    #[error("peer URL {url:?}: scheme {scheme:?} is not supported")]
    Scheme {
        /// The URL that failed to parse.
        url: String,
        /// The unsupported scheme.
        scheme: String,
    },
}

impl Endpoint {
    /// Parses a peer URL. For TCP, only the scheme, host and port are kept.
    pub fn parse(url: &str) -> Result<Self, EndpointError> {
        let malformed = |reason: String| EndpointError::Malformed {
            url: url.to_owned(),
            reason,
        };
        if let Some(scheme) = url.split(':').next().filter(|it| UNIX_SCHEMES.contains(it)) {
            // If the URL does not parse, take everything after `://` as the socket path, because a
            // socket name need not be valid URL syntax.
            let raw_path = || {
                url.split_once("://")
                    .map_or("", |(_, path)| path)
                    .to_owned()
            };
            let path = Url::parse(url).map_or_else(|_| raw_path(), |url| url.address());
            let endpoint = Self::unix(scheme, &path);
            return endpoint.ok_or_else(|| malformed("missing socket path".to_owned()));
        }
        // Ignore one trailing slash, which member lists written by older versions may contain.
        let trimmed = url
            .strip_suffix('/')
            .filter(|it| it.starts_with("http") && !it.ends_with('/'));
        let explain = |reason: String| match url.split_once("://") {
            Some((scheme, _)) if !SCHEMES.contains(&scheme) => EndpointError::Scheme {
                url: url.to_owned(),
                scheme: scheme.to_owned(),
            },
            _ => malformed(reason),
        };
        let parsed = Url::parse(trimmed.unwrap_or(url)).map_err(explain)?;
        let scheme = parsed.scheme.as_str();
        if parsed.host.is_empty() {
            return Err(malformed("missing host".to_owned()));
        }
        let port = match parsed.port {
            // The URL's port is empty or 0, so use the scheme's default port.
            0 if parsed.scheme.is_tls() => 443,
            0 => 80,
            port => port,
        };
        let authority = Url::at(parsed.scheme, &parsed.host, port).address();
        Ok(Self {
            scheme: Scheme::try_from(scheme).expect("the scheme was validated"),
            authority: Authority::try_from(authority)
                .map_err(|error| malformed(error.to_string()))?,
        })
    }

    fn unix(scheme: &str, path: &str) -> Option<Self> {
        let hexadecimal: String = path.bytes().map(|byte| format!("{byte:02x}")).collect();
        Some(Self {
            scheme: Scheme::try_from(scheme).expect("the scheme was validated"),
            authority: Authority::try_from(hexadecimal).ok()?,
        })
    }

    /// Returns the URI of `path` on this endpoint.
    pub(crate) fn uri(&self, path: &str) -> Uri {
        let path =
            PathAndQuery::try_from(path).expect("request paths are built internally and are valid");
        let uri = Uri::builder()
            .scheme(self.scheme.clone())
            .authority(self.authority.clone())
            .path_and_query(path);
        uri.build().expect("the URI parts were validated")
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match socket_path(&self.scheme, &self.authority) {
            Some(path) => write!(f, "{}://{}", self.scheme, path.display()),
            None => write!(f, "{}://{}", self.scheme, self.authority),
        }
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Pooled HTTP client for requests to peers. Its idle timeout is shorter than that of the peer's
/// server, so this side closes idle connections first.
pub(crate) type HttpClient = Client<Connector, Full<Bytes>>;

/// hyper connector that dials peers and performs the TLS handshake if required.
#[derive(Clone, Debug)]
pub(crate) struct Connector {
    config: TransportConfig,
    /// The runtime that establishes the connections, if it is not the caller's.
    runtime: Option<Handle>,
}

impl Connector {
    pub(super) fn new(config: &TransportConfig, runtime: Option<Handle>) -> Self {
        let config = config.clone();
        Self { config, runtime }
    }

    /// Builds an HTTP/1.1 client with a connection pool of its own.
    pub(super) fn client<B: Body<Data = Bytes> + Send>(&self) -> Client<Self, B> {
        let renewals = RENEWALS_MAX.max(self.config.renewal_descriptors) + RENEWAL_BATCHES_MAX;
        Client::builder(Executor::new())
            .pool_timer(Timer::new())
            .pool_idle_timeout((PROBE_INTERVAL + IO_TIMEOUT) / 2)
            .pool_max_idle_per_host(PIPELINE_WORKERS + 2 + renewals)
            .build(self.clone())
    }
}

impl tower::Service<Uri> for Connector {
    type Response = TokioIo<Connection>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let Self { config, runtime } = self.clone();
        Box::pin(async move {
            let runtime = runtime.unwrap_or_else(Handle::current);
            let connected = run_on(&runtime, connect(config, uri)).await?;
            connected.map(TokioIo::new)
        })
    }
}

async fn connect(config: TransportConfig, uri: Uri) -> io::Result<Connection> {
    let timed_out = |message| move |_| io::Error::new(io::ErrorKind::TimedOut, message);
    let dialed = timeout(config.dial_timeout, dial(&uri, config.local_address)).await;
    let stream = dialed.map_err(timed_out("dial timed out"))??;
    if !is_tls(&uri) {
        return Connection::new(stream, config.write_timeout);
    }
    let secured = timeout(HANDSHAKE_TIMEOUT, secure(&config, &uri, stream)).await;
    let secured = secured.map_err(timed_out("the TLS handshake timed out"))??;
    Ok(Connection::from_boxed(secured, config.write_timeout))
}

async fn dial(uri: &Uri, local: Option<IpAddr>) -> io::Result<Stream> {
    let (Some(scheme), Some(authority)) = (uri.scheme(), uri.authority()) else {
        return Err(io::Error::other("the peer URL has no scheme or no host"));
    };
    if let Some(path) = socket_path(scheme, authority) {
        return dial_unix(&path).await;
    }
    Ok(dial_from(local, authority.as_str()).await?.into())
}

fn host(authority: &Authority) -> &str {
    authority
        .host()
        .trim_start_matches('[')
        .trim_end_matches(']')
}

fn is_tls(uri: &Uri) -> bool {
    uri.scheme()
        .is_some_and(|scheme| matches!(scheme.as_str(), "https" | "unixs"))
}

async fn secure(config: &TransportConfig, uri: &Uri, stream: Stream) -> io::Result<BoxedStream> {
    let (Some(scheme), Some(authority)) = (uri.scheme(), uri.authority()) else {
        return Err(io::Error::other("the peer URL has no scheme or no host"));
    };
    let name = match socket_path(scheme, authority) {
        // A Unix socket has no host name, so its certificate must be valid for `localhost`.
        Some(_) => "localhost",
        None => host(authority),
    };
    stream.set_peer_options()?;
    match &config.tls {
        Some(tls) => tls.connect(name, stream).await,
        None => Err(io::Error::other(
            "the peer URL requires TLS, but peer TLS is not configured",
        )),
    }
}

/// Decodes the socket path from a hex-encoded authority. Returns `None` for TCP schemes.
fn socket_path(scheme: &Scheme, authority: &Authority) -> Option<PathBuf> {
    if !UNIX_SCHEMES.contains(&scheme.as_str()) {
        return None;
    }
    let digits = authority.as_str();
    let bytes: Option<Vec<u8>> = (0..digits.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok())
        .collect();
    String::from_utf8(bytes?).ok().map(PathBuf::from)
}

/// An inbound or outbound peer connection with a write timeout.
///
/// A write fails if it makes no progress within the timeout, so a peer that stops reading cannot
/// hold resources for long. Reads have no timeout, because a connection may be idle.
#[derive(Debug)]
pub struct Connection {
    stream: BoxedStream,
    write_timeout: Duration,
    /// Timer that runs while a write is blocked.
    write_deadline: Option<Pin<Box<Sleep>>>,
}

impl Connection {
    /// Wraps a plaintext stream and enables `TCP_NODELAY`.
    pub fn new(stream: Stream, write_timeout: Duration) -> io::Result<Self> {
        stream.set_peer_options()?;
        let stream = MovableStream::from(stream);
        Ok(Self::from_boxed(Box::new(stream), write_timeout))
    }

    /// Wraps a stream that is ready for HTTP, such as one that has completed its TLS handshake.
    pub(super) fn from_boxed(stream: BoxedStream, write_timeout: Duration) -> Self {
        Self {
            stream,
            write_timeout,
            write_deadline: None,
        }
    }

    /// Passes through the result of polling a write, or fails if the write has been pending for
    /// longer than the write timeout.
    fn apply_write_timeout<T>(
        &mut self,
        cx: &mut Context<'_>,
        progress: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if progress.is_ready() {
            self.write_deadline = None;
            return progress;
        }
        let write_timeout = self.write_timeout;
        let deadline = self
            .write_deadline
            .get_or_insert_with(|| Box::pin(sleep(write_timeout)));
        deadline.as_mut().poll(cx).map(|()| {
            Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "write timed out: the peer is not reading",
            ))
        })
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.apply_write_timeout(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        self.apply_write_timeout(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl ConnectionInfo for Connection {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;
    use tokio::net::{TcpListener, TcpStream};
    use tokio::time::Instant;

    use super::*;

    /// Dials `url` from the source address `local`, without TLS settings.
    async fn dial_url(url: &str, local: Option<&str>) -> io::Result<TokioIo<Connection>> {
        let mut config = TransportConfig::new(IO_TIMEOUT);
        config.local_address = local.map(|local| local.parse().unwrap());
        let uri = Endpoint::parse(url).unwrap().uri("/");
        tower::Service::call(&mut Connector::new(&config, None), uri).await
    }

    #[tokio::test(start_paused = true)]
    async fn write_times_out_when_peer_does_not_read() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let stream = TcpStream::connect(address).await.unwrap();
        let (_silent, _) = listener.accept().await.unwrap();
        let mut connection = Connection::new(stream.into(), IO_TIMEOUT).unwrap();
        let start = Instant::now();
        let chunk = vec![0; 1 << 20];
        let error = loop {
            if let Err(error) = connection.write_all(&chunk).await {
                break error;
            }
        };
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert!(start.elapsed() >= IO_TIMEOUT);
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn connection_uses_configured_local_address() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        for (local, url) in [
            ("127.0.0.2", format!("http://127.0.0.1:{port}")),
            ("127.0.0.3", format!("http://localhost:{port}")),
        ] {
            let _stream = dial_url(&url, Some(local)).await.unwrap();
            let (_, from) = listener.accept().await.unwrap();
            assert_eq!(from.ip().to_string(), local, "{url}");
        }
        let dialed = dial_url(&format!("http://127.0.0.1:{port}"), Some("::1")).await;
        let error = dialed.unwrap_err().to_string();
        assert_eq!(error, "no suitable address found");
    }

    #[test]
    fn peer_urls_become_uris() {
        for url in ["http://10.0.0.9:2380", "https://host:2380"] {
            let endpoint = Endpoint::parse(url).unwrap();
            assert_eq!(endpoint.uri("/raft").to_string(), format!("{url}/raft"));
            assert_eq!(endpoint.to_string(), url);
        }
        assert!(Endpoint::parse("http://[::1]:2380").is_ok());
        for (url, printed) in [
            ("http://user@host:2380?x#y", "http://host:2380"),
            ("https://host:", "https://host:443"),
            ("http://host:1/", "http://host:1"),
            ("unix:/run/a%20b", "unix:///run/a b"),
        ] {
            let endpoint = Endpoint::parse(url).unwrap();
            assert_eq!(endpoint.to_string(), printed);
        }
    }

    #[tokio::test]
    async fn https_never_falls_back_to_plaintext() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let dialed = dial_url(&format!("https://{address}"), None).await;
        let error = dialed.unwrap_err().to_string();
        assert_eq!(
            error,
            "the peer URL requires TLS, but peer TLS is not configured"
        );
    }

    #[test]
    fn unix_sockets_have_paths_or_names() {
        for text in ["unix:///run/a b/q.sock", "unix://localhost:m10"] {
            let endpoint = Endpoint::parse(text).unwrap();
            assert_eq!(endpoint.to_string(), text);
            let uri = endpoint.uri("/raft");
            let path = socket_path(uri.scheme().unwrap(), uri.authority().unwrap());
            assert_eq!(path, Some(text["unix://".len()..].into()));
        }
        assert!(Endpoint::parse("unix://").is_err());
    }

    #[test]
    fn invalid_peer_urls_are_rejected() {
        for bad in [
            "",
            "10.0.0.9:2380",
            "http://",
            "http://host",
            "http://host:1/path",
            "not a url",
        ] {
            assert!(
                matches!(Endpoint::parse(bad), Err(EndpointError::Malformed { .. })),
                "{bad}"
            );
        }
        assert!(matches!(
            Endpoint::parse("ftp://host:2380"),
            Err(EndpointError::Scheme { .. })
        ));
    }
}
