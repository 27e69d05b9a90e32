//! Servers that do not want a client, and say so instead of their first word.
//!
//! Since TLS 1.3 a server looks at a client's certificate when the client takes the handshake for done, and has sent its
//! first call. The HTTP/2 library then tells of a connection that was closed, and nothing else; so the reason is kept
//! here. A call refused like this was not processed: it can be made again.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::security::TlsRejection;
use crate::tls;

/// A connection by TLS.
pub(super) struct AlertRecorder<S> {
    stream: S,
    /// As long as the server has said nothing.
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
