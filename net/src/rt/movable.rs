//! A socket that can move between runtimes inside a TLS session or an HTTP connection.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::runtime::{Handle, Id};

use super::{Stream, attach, detach};

/// A stream that registers with whichever runtime polls it. A plain stream would get its wakeups
/// from its first runtime, and so stall whenever that one does.
#[derive(Debug)]
pub(crate) struct MovableStream {
    /// `None` after a failed move, which closes the socket.
    stream: Option<Stream>,
    runtime: Option<Id>,
}

impl From<Stream> for MovableStream {
    fn from(stream: Stream) -> Self {
        Self {
            stream: Some(stream),
            runtime: None,
        }
    }
}

impl MovableStream {
    fn on_current_runtime(&mut self) -> io::Result<Pin<&mut Stream>> {
        if let Ok(current) = Handle::try_current()
            && self.runtime != Some(current.id())
        {
            self.runtime = Some(current.id());
            let moved = self.stream.take().map(|it| detach(it).and_then(attach));
            self.stream = moved.transpose()?;
        }
        let stream = self.stream.as_mut().ok_or(io::ErrorKind::NotConnected)?;
        Ok(Pin::new(stream))
    }
}

impl AsyncRead for MovableStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.on_current_runtime()?.poll_read(cx, buf)
    }
}

impl AsyncWrite for MovableStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.on_current_runtime()?.poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.on_current_runtime()?.poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.as_ref().is_some_and(Stream::is_write_vectored)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.on_current_runtime()?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.on_current_runtime()?.poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::UnixStream;
    use tokio::runtime::Runtime;

    use super::*;

    #[test]
    fn a_moved_stream_does_not_need_its_first_runtime() {
        let mut receiver = Runtime::new().unwrap().block_on(async {
            let (mut sender, receiver) = UnixStream::pair().unwrap();
            let mut receiver = MovableStream::from(Stream::Unix(receiver));
            sender.write_all(&[1, 2]).await.unwrap();
            assert_eq!(receiver.read_u8().await.unwrap(), 1);
            receiver
        });
        let second = Runtime::new().unwrap().block_on(receiver.read_u8());
        assert_eq!(second.unwrap(), 2);
    }
}
