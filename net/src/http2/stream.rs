//! The socket of an HTTP/2 server, which makes `h2` accept the requests that etcd accepts, and logs
//! those that `h2` still rejects.
//!
//! `h2` cannot be configured to accept or report these requests. A patched copy would not reach
//! applications that embed a member, because Cargo ignores the patches of a dependency.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::inbound::{InboundFilter, Violation};
use super::outbound::{ErrorScanner, Rejection};
use crate::rejections::ConnectionLog;

/// Wraps the stream of a client whose next bytes are the HTTP/2 preface.
#[derive(Debug)]
pub struct Http2Stream<S> {
    stream: S,
    log: ConnectionLog,
    inbound: InboundFilter,
    /// Filtered bytes that the reader has not taken yet.
    filtered: Bytes,
    /// The error that follows `filtered`.
    violation: Option<Violation>,
    outbound: ErrorScanner,
}

impl<S> Http2Stream<S> {
    /// Wraps `stream`, and reports its rejections to `log`.
    pub fn new(stream: S, log: ConnectionLog) -> Self {
        Self {
            stream,
            log,
            inbound: InboundFilter::new(),
            filtered: Bytes::new(),
            violation: None,
            outbound: ErrorScanner::default(),
        }
    }

    fn on_written(&mut self, bytes: &[u8]) {
        self.outbound.scan(bytes, |rejection| match rejection {
            Rejection::Stream(reason) => self.log.reject_stream(reason),
            Rejection::Connection(reason) => self.log.reject_connection(reason),
        });
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Http2Stream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let start = buffer.filled().len();
        while this.filtered.is_empty() && buffer.filled().len() == start {
            if let Some(violation) = this.violation {
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, violation)));
            }
            ready!(Pin::new(&mut this.stream).poll_read(context, buffer))?;
            let read = &buffer.filled()[start..];
            if read.is_empty() {
                return Poll::Ready(Ok(()));
            }
            let filtered = this.inbound.filter(read);
            buffer.set_filled(start + filtered.in_place);
            this.filtered = filtered.copied.into();
            this.violation = filtered.violation;
            if let Some(violation) = filtered.violation {
                this.log.reject_connection(violation);
            }
        }
        let count = this.filtered.len().min(buffer.remaining());
        buffer.put_slice(&this.filtered[..count]);
        this.filtered.advance(count);
        if this.filtered.is_empty() {
            // An idle connection must not hold on to the allocation.
            this.filtered = Bytes::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Http2Stream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(context, bytes))?;
        self.on_written(&bytes[..written]);
        Poll::Ready(Ok(written))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(context, slices))?;
        let mut unscanned = written;
        for slice in slices {
            let count = slice.len().min(unscanned);
            self.on_written(&slice[..count]);
            unscanned -= count;
        }
        Poll::Ready(Ok(written))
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
