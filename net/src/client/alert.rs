//! Records the TLS alert that a server sends when it rejects a client's certificate.
//!
//! In TLS 1.3, the client considers the handshake complete before the server has verified the
//! client certificate. The client can therefore send its first call and only then be rejected. The
//! HTTP/2 library reports the rejection only as a closed connection, so this module saves the real
//! reason. The server has not executed the call in this case, so the client can safely retry it.

use std::io;
use std::task::{Context, Poll};

use super::security::TlsRejection;
use crate::intercept::Interceptor;
use crate::tls;

/// An interceptor that records a TLS alert from the server, if the alert makes the stream's first
/// read fail. The field becomes `None` after the first read, so errors from later reads are not
/// recorded.
#[derive(Debug)]
pub(super) struct AlertRecorder(pub(super) Option<TlsRejection>);

impl Interceptor for AlertRecorder {
    fn on_read(&mut self, _: &Context<'_>, read: Result<usize, &io::Error>) -> Poll<()> {
        if let Some(rejection) = self.0.take()
            && let Err(error) = read
            && tls::is_alert(error)
        {
            rejection.record(tls::reason(error));
        }
        Poll::Ready(())
    }
}
