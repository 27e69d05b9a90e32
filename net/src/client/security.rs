//! Decides whether a client connection uses TLS, following etcd's rules, and performs the
//! handshake.
//!
//! ```text
//!   https://, unixs://    TLS; trusts the system's CAs unless TLS settings are given
//!   http://               plaintext, even if TLS settings are given
//!   unix://               TLS if TLS settings are given and the server supports TLS
//!   host:port             TLS if TLS settings are given
//! ```

use std::sync::{Arc, OnceLock};
use std::{fmt, io};

use quorate_client::socket::{AlertRecorder, Intercepted, TlsPolicy, TlsRejection};

use crate::rt::BoxedStream;
use crate::tls::{self, ClientTls, TlsError, TlsInfo};

/// ALPN protocol ID for gRPC.
const ALPN_HTTP2: &str = "h2";
/// ALPN protocol ID for HTTP endpoints such as `/metrics`.
const ALPN_HTTP1: &str = "http/1.1";

/// A client's TLS settings. The default has none.
#[derive(Clone, Default)]
pub struct Security {
    configured: Option<ClientTls>,
    /// Default TLS configuration for endpoints that require TLS when none is configured. Built
    /// lazily, because loading the system's CAs is slow.
    fallback: Arc<OnceLock<ClientTls>>,
}

impl Security {
    /// Creates TLS settings from `info`, loading its files.
    ///
    /// # Errors
    /// If a file is unreadable or invalid. The message matches Go's.
    pub fn tls(info: &TlsInfo) -> Result<Self, TlsError> {
        Ok(Self {
            configured: Some(ClientTls::new(info)?.with_alpn_protocols(&[ALPN_HTTP2])),
            fallback: Arc::default(),
        })
    }

    pub(super) fn is_tls(&self, tls_policy: TlsPolicy) -> bool {
        match tls_policy {
            TlsPolicy::Required => true,
            TlsPolicy::Disabled => false,
            TlsPolicy::IfConfigured | TlsPolicy::IfSupported => self.configured.is_some(),
        }
    }

    /// Performs the TLS handshake for a gRPC connection, or returns `stream` unchanged if the
    /// endpoint is plaintext.
    pub(super) async fn secure(
        &self,
        tls_policy: TlsPolicy,
        host: &str,
        stream: BoxedStream,
        rejection: TlsRejection,
    ) -> io::Result<BoxedStream> {
        if !self.is_tls(tls_policy) {
            return Ok(stream);
        }
        match self.client()?.connect(host, stream).await {
            Ok(stream) => {
                let recorder = AlertRecorder::new(rejection, |error| {
                    tls::is_alert(error).then(|| tls::reason(error))
                });
                Ok(Box::new(Intercepted::new(stream, recorder)))
            }
            Err(error) => Err(handshake_error(&error)),
        }
    }

    /// Like [`Self::secure`], but negotiates HTTP/1.1 instead of HTTP/2.
    pub(super) async fn secure_http1(
        &self,
        tls_policy: TlsPolicy,
        host: &str,
        stream: BoxedStream,
    ) -> io::Result<BoxedStream> {
        if !self.is_tls(tls_policy) {
            return Ok(stream);
        }
        let client = self.client()?.with_alpn_protocols(&[ALPN_HTTP1]);
        match client.connect(host, stream).await {
            Ok(stream) => Ok(Box::new(stream)),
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

/// Converts a handshake error to an error with the message that etcd's Go client would report.
/// Its kind is `Unsupported` if the server does not support TLS.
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
