//! Whether a server is spoken to by TLS, and with which settings: etcd's rules.
//!
//! ```text
//!   https://, unixs://    TLS, with the system's authorities unless settings are given
//!   http://               plain text, whatever is given
//!   unix://               TLS if settings are given, unless the socket does not speak TLS
//!   host:port             TLS if settings are given
//! ```

use std::fmt;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};

use tokio::io::{AsyncRead, AsyncWrite};

use crate::rt::Stream;

#[cfg(not(madsim))]
pub use self::real::Security;
#[cfg(madsim)]
pub use self::simulated::Security;

/// What an endpoint's scheme says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TlsPolicy {
    /// It must be TLS.
    Required,
    /// It must not.
    Disabled,
    /// As settings say.
    IfConfigured,
    /// As [`Wish::Any`], but plaintext if the server does not speak TLS. This is for Unix sockets
    /// only, where no network attacker can force the downgrade.
    IfSupported,
}

/// What carries the bytes of a connection.
pub(super) trait Duplex: AsyncRead + AsyncWrite + Send {}

impl<T: AsyncRead + AsyncWrite + Send> Duplex for T {}

/// A connection that is ready for HTTP/2.
pub(super) type BoxedStream = Pin<Box<dyn Duplex>>;

/// Why a server did not want this client, if it did not; see `heard.rs`.
#[derive(Clone, Debug, Default)]
pub(super) struct TlsRejection(Arc<OnceLock<String>>);

impl TlsRejection {
    pub(super) fn reason(&self) -> Option<String> {
        self.0.get().cloned()
    }

    #[cfg(not(madsim))]
    pub(super) fn record(&self, reason: String) {
        let _ = self.0.set(reason);
    }
}

#[cfg(not(madsim))]
mod real {
    use super::super::alert::AlertRecorder;
    use super::*;
    use crate::tls::{self, ClientTls, TlsError, TlsInfo};

    /// What gRPC is called in a handshake.
    const ALPN_HTTP2: &str = "h2";
    /// What pages are read by.
    const ALPN_HTTP1: &str = "http/1.1";

    /// The settings of TLS, or none.
    #[derive(Clone, Default)]
    pub struct Security {
        configured: Option<ClientTls>,
        /// For endpoints that demand TLS while nothing is given; the system's authorities are many.
        fallback: Arc<OnceLock<ClientTls>>,
    }

    impl Security {
        /// TLS with these settings.
        ///
        /// # Errors
        /// With Go's words when a file is of no use.
        pub fn tls(info: &TlsInfo) -> Result<Self, TlsError> {
            Ok(Self {
                configured: Some(ClientTls::new(info)?.with_alpn_protocols(&[ALPN_HTTP2])),
                fallback: Arc::default(),
            })
        }

        pub(in super::super) fn is_tls(&self, tls_policy: TlsPolicy) -> bool {
            match tls_policy {
                TlsPolicy::Required => true,
                TlsPolicy::Disabled => false,
                TlsPolicy::IfConfigured | TlsPolicy::IfSupported => self.configured.is_some(),
            }
        }

        /// Shakes hands if this endpoint is spoken to by TLS.
        pub(in super::super) async fn secure(
            &self,
            tls_policy: TlsPolicy,
            host: &str,
            stream: Stream,
            rejection: TlsRejection,
        ) -> io::Result<BoxedStream> {
            if !self.is_tls(tls_policy) {
                return Ok(Box::pin(stream));
            }
            match self.client()?.connect(host, stream).await {
                Ok(stream) => Ok(Box::pin(AlertRecorder::new(stream, rejection))),
                Err(error) => Err(handshake_error(&error)),
            }
        }

        /// As [`Self::secure`], for a page instead of calls.
        pub(in super::super) async fn secure_http1(
            &self,
            tls_policy: TlsPolicy,
            host: &str,
            stream: Stream,
        ) -> io::Result<BoxedStream> {
            if !self.is_tls(tls_policy) {
                return Ok(Box::pin(stream));
            }
            let client = self.client()?.with_alpn_protocols(&[ALPN_HTTP1]);
            match client.connect(host, stream).await {
                Ok(stream) => Ok(Box::pin(stream)),
                Err(error) => Err(handshake_error(&error)),
            }
        }

        fn client(&self) -> io::Result<ClientTls> {
            if let Some(tls) = self.configured.as_ref().or_else(|| self.fallback.get()) {
                return Ok(tls.clone());
            }
            let tls = ClientTls::new(&TlsInfo::default()).map_err(io::Error::other)?;
            Ok(self
                .fallback
                .get_or_init(|| tls.with_alpn_protocols(&[ALPN_HTTP2]))
                .clone())
        }
    }

    /// Has Go's message, and the kind `Unsupported` if the server does not speak TLS.
    fn handshake_error(error: &io::Error) -> io::Error {
        let kind = match tls::is_not_tls(error) {
            true => io::ErrorKind::Unsupported,
            false => error.kind(),
        };
        io::Error::new(kind, tls::reason(error))
    }

    impl fmt::Debug for Security {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            let is_configured = self.configured.is_some();
            f.debug_struct("Security")
                .field("given", &is_configured)
                .finish()
        }
    }
}

#[cfg(madsim)]
mod simulated {
    use super::*;

    /// There is no TLS in the simulation.
    #[derive(Clone, Default)]
    pub struct Security;

    impl Security {
        pub(in super::super) fn is_tls(&self, _: TlsPolicy) -> bool {
            false
        }

        pub(in super::super) async fn secure(
            &self,
            wish: TlsPolicy,
            _: &str,
            stream: Stream,
            _: TlsRejection,
        ) -> io::Result<BoxedStream> {
            if wish == TlsPolicy::Required {
                return Err(io::ErrorKind::Unsupported.into());
            }
            Ok(Box::pin(stream))
        }
    }

    impl fmt::Debug for Security {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("Security")
        }
    }
}
