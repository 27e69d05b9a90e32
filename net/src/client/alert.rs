//! Records the TLS alert with which a server rejects a client after the handshake.
//!
//! In TLS 1.3, the client considers the handshake complete and sends its first call before the
//! server has verified the client certificate. The HTTP/2 library reports a rejection only as a
//! closed connection, so this module saves the reason. The server did not execute a call that
//! failed this way, so the call can be retried.

use std::io;
use std::task::{Context, Poll};

use super::security::TlsRejection;
use crate::intercept::Interceptor;
use crate::tls;

/// Records the TLS alert, if the first read from a TLS stream fails with one. The first read sets
/// the inner `Option` to `None`, so later errors are not recorded.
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
