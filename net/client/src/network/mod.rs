//! The default transport: HTTP/2 over TCP, a Unix socket or a custom byte stream.

mod http2;
#[cfg(feature = "tls-no-provider")]
mod tls;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use http::uri::{Authority, Scheme};
use tokio::io::{AsyncRead, AsyncWrite};

use self::http2::Http2;
#[cfg(feature = "tls-no-provider")]
pub use self::tls::{Certificate, Identity, TlsOptions};
use crate::error::{Error, Result};
use crate::socket::{self, Target, TlsPolicy};
use crate::transport::Endpoint;

/// etcd closes a connection that sends pings too often. Go's gRPC client has the same bound.
const PING_INTERVAL_MIN: Duration = Duration::from_secs(10);

trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// The settings that apply only to sockets.
#[derive(Clone, Debug)]
pub(crate) struct NetworkOptions {
    /// The interval and timeout of HTTP/2 pings.
    pub(crate) keep_alive: Option<(Duration, Duration)>,
    #[cfg(feature = "tls-no-provider")]
    pub(crate) tls: Option<TlsOptions>,
}

impl Default for NetworkOptions {
    fn default() -> Self {
        Self {
            keep_alive: Some((PING_INTERVAL_MIN, Duration::from_secs(20))),
            #[cfg(feature = "tls-no-provider")]
            tls: None,
        }
    }
}

impl Endpoint {
    /// Creates an endpoint that speaks HTTP/2 over the byte streams that `open` returns.
    pub fn from_stream<S, F>(
        name: impl Into<String>,
        open: impl Fn() -> F + Send + Sync + 'static,
    ) -> Self
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
        F: Future<Output = io::Result<S>> + Send + 'static,
    {
        Self::new(name, move || {
            let opening = open();
            let authority = Authority::from_static("localhost");
            async {
                Http2::handshake(Box::new(opening.await?), Scheme::HTTP, authority, None).await
            }
        })
    }

    pub(crate) fn from_address(address: &str, options: &NetworkOptions) -> Result<Self> {
        let invalid = |reason| Error::InvalidArgs(format!("endpoint {address:?}: {reason}"));
        let dialer = Arc::new(Dialer::new(address, options).map_err(invalid)?);
        Ok(Self::new(address, move || Arc::clone(&dialer).connect()))
    }
}

struct Dialer {
    target: Target,
    authority: Authority,
    keep_alive: Option<(Duration, Duration)>,
    #[cfg(feature = "tls-no-provider")]
    tls: Option<tls::Connector>,
}

impl Dialer {
    fn new(address: &str, options: &NetworkOptions) -> Result<Self, String> {
        let (target, tls_policy) = socket::parse(address)?;
        if cfg!(not(feature = "tls-no-provider")) && tls_policy == TlsPolicy::Required {
            return Err("enable the `tls` feature of quorate-client".to_owned());
        }
        Ok(Self {
            authority: target
                .authority()
                .parse()
                .map_err(|_| "invalid host name")?,
            keep_alive: options.keep_alive,
            #[cfg(feature = "tls-no-provider")]
            tls: tls::Connector::new(options.tls.as_ref(), tls_policy, target.host())?,
            target,
        })
    }

    async fn connect(self: Arc<Self>) -> io::Result<Http2> {
        let stream: Box<dyn Duplex> = match &self.target {
            Target::Tcp(address) => {
                let stream = socket::dial_from(None, address).await?;
                stream.set_nodelay(true)?;
                Box::new(stream)
            }
            Target::Unix(path) => Box::new(socket::dial_unix(path).await?),
        };
        let authority = self.authority.clone();
        #[cfg(feature = "tls-no-provider")]
        if let Some(tls) = &self.tls {
            let (stream, rejection) = tls.connect(stream).await?;
            let mut connection =
                Http2::handshake(stream, Scheme::HTTPS, authority, self.keep_alive).await?;
            connection.rejection = rejection;
            return Ok(connection);
        }
        Http2::handshake(stream, Scheme::HTTP, authority, self.keep_alive).await
    }
}
