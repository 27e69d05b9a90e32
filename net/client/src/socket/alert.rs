//! Records the TLS alert that a server sends when it rejects a client's certificate.
//!
//! In TLS 1.3, the client considers the handshake complete before the server has verified the
//! client certificate. The client can therefore send its first call and only then be rejected. The
//! HTTP/2 library reports the rejection only as a closed connection, so this module saves the real
//! reason. The server has not executed the call in this case, so the client can safely retry it.

use std::io;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use super::intercept::Interceptor;

/// The TLS alert with which the server rejected this client. Clones share one value.
#[derive(Clone, Debug, Default)]
pub struct TlsRejection(Arc<OnceLock<String>>);

impl TlsRejection {
    /// Returns the description of the alert, if one was received.
    pub fn reason(&self) -> Option<String> {
        self.0.get().cloned()
    }
}

/// An interceptor that records a TLS alert, but only if it makes the stream's first read fail.
#[derive(Debug)]
pub struct AlertRecorder {
    rejection: Option<TlsRejection>,
    describe: fn(&io::Error) -> Option<String>,
}

impl AlertRecorder {
    /// `describe` returns `None` for an error that is not an alert.
    pub fn new(rejection: TlsRejection, describe: fn(&io::Error) -> Option<String>) -> Self {
        Self {
            rejection: Some(rejection),
            describe,
        }
    }
}

impl Interceptor for AlertRecorder {
    fn on_read(&mut self, _: &Context<'_>, read: Result<usize, &io::Error>) -> Poll<()> {
        if let Some(rejection) = self.rejection.take()
            && let Err(error) = read
            && let Some(reason) = (self.describe)(error)
        {
            let _ = rejection.0.set(reason);
        }
        Poll::Ready(())
    }
}
