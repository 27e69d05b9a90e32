//! Records the TLS alert with which a server rejects a client after the handshake.
//!
//! In TLS 1.3, the client considers the handshake complete and sends its first call before the
//! server has verified the client certificate. The HTTP/2 library reports a rejection only as a
//! closed connection, so this module saves the reason. The server did not execute a call that
//! failed this way, so the call can be retried.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::security::TlsRejection;
use crate::tls;

/// Wraps a TLS stream and records the alert if the first read fails with one.
pub(super) struct AlertRecorder<S> {
    stream: S,
    /// Receives the alert. `None` once the first read has completed.
    rejection: Option<TlsRejection>,
}

impl<S> AlertRecorder<S> {
    pub(super) fn new(stream: S, rejection: TlsRejection) -> Self {
        Self {
            stream,
            rejection: Some(rejection),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for AlertRecorder<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = ready!(Pin::new(&mut self.stream).poll_read(context, buffer));
        if let Some(rejection) = self.rejection.take()
            && let Err(error) = &read
            && tls::is_alert(error)
        {
            rejection.record(tls::reason(error));
        }
        Poll::Ready(read)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for AlertRecorder<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
