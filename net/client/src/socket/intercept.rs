//! A stream wrapper that passes all I/O to the inner stream, and notifies an [`Interceptor`] of
//! each read and flush.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Callbacks for the I/O on an [`Intercepted`] stream.
pub trait Interceptor {
    /// Called after each read completes, with its byte count or its error. Returning `Pending`
    /// discards that result, so the reader never sees it. Do that only if the next read will
    /// produce the same result, as at EOF.
    fn on_read(&mut self, context: &Context<'_>, read: Result<usize, &io::Error>) -> Poll<()>;

    /// Runs after each successful flush.
    fn on_flush(&mut self) {}
}

/// A stream wrapper that reports each read and flush to an [`Interceptor`].
#[derive(Debug)]
pub struct Intercepted<S, I> {
    stream: S,
    interceptor: I,
}

impl<S, I> Intercepted<S, I> {
    /// Wraps `stream`.
    pub fn new(stream: S, interceptor: I) -> Self {
        Self {
            stream,
            interceptor,
        }
    }
}

impl<S: AsyncRead + Unpin, I: Interceptor + Unpin> AsyncRead for Intercepted<S, I> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let result = ready!(Pin::new(&mut self.stream).poll_read(context, buffer));
        let read = result.as_ref().map(|()| buffer.filled().len() - before);
        ready!(self.interceptor.on_read(context, read));
        Poll::Ready(result)
    }
}

impl<S: AsyncWrite + Unpin, I: Interceptor + Unpin> AsyncWrite for Intercepted<S, I> {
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
        ready!(Pin::new(&mut self.stream).poll_flush(context))?;
        self.interceptor.on_flush();
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
