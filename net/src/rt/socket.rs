//! Stream and listener types that abstract over TCP and Unix sockets.
//!
//! The madsim build supports only TCP, because its simulated network has no socket files.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::{fmt, io, net};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
#[cfg(not(madsim))]
use tokio::net::{UnixListener, UnixStream};

#[cfg(not(madsim))]
use super::SocketFile;
use super::{TcpListener, TcpStream, limit_unsent_bytes};

/// A TCP or Unix socket connection.
#[derive(Debug)]
pub enum Stream {
    /// A TCP connection.
    Tcp(TcpStream),
    /// A Unix socket connection.
    #[cfg(not(madsim))]
    Unix(UnixStream),
}

/// Evaluates `$call` with `$socket` bound to the TCP or Unix socket inside a [`Stream`].
macro_rules! with_socket {
    ($stream:expr, $socket:ident => $call:expr) => {
        match $stream {
            Stream::Tcp($socket) => $call,
            #[cfg(not(madsim))]
            Stream::Unix($socket) => $call,
        }
    };
}

/// A bidirectional byte stream.
pub(crate) trait Duplex: AsyncRead + AsyncWrite + fmt::Debug + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + fmt::Debug + Send + Unpin> Duplex for T {}

/// A plaintext or TLS connection that is ready for HTTP.
pub(crate) type BoxedStream = Box<dyn Duplex>;

/// A listening socket that is registered with the current thread's runtime.
#[derive(Debug)]
pub enum Listener {
    /// A TCP listener.
    Tcp(TcpListener),
    /// A Unix socket listener and its socket file.
    #[cfg(not(madsim))]
    Unix(UnixListener, SocketFile),
}

/// The remote address of an accepted connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remote {
    /// The IP address and port of a TCP peer.
    Network(net::SocketAddr),
    /// A Unix socket peer, which has no address.
    Local,
}

impl Remote {
    /// Returns the TCP peer's address, or `None` for a Unix socket.
    pub fn address(self) -> Option<net::SocketAddr> {
        match self {
            Self::Network(address) => Some(address),
            Self::Local => None,
        }
    }
}

impl fmt::Display for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Network(address) => address.fmt(f),
            // Go prints an unnamed Unix socket as "@".
            Self::Local => f.write_str("@"),
        }
    }
}

impl Listener {
    /// Accepts the next connection.
    pub async fn accept(&self) -> io::Result<(Stream, Remote)> {
        match self {
            Self::Tcp(listener) => {
                let (stream, remote) = listener.accept().await?;
                Ok((Stream::Tcp(stream), Remote::Network(canonical(remote))))
            }
            #[cfg(not(madsim))]
            Self::Unix(listener, _) => {
                let (stream, _) = listener.accept().await?;
                Ok((Stream::Unix(stream), Remote::Local))
            }
        }
    }
}

/// Converts an IPv4-mapped address, which a dual-stack socket reports, to plain IPv4.
pub(super) fn canonical(mut address: net::SocketAddr) -> net::SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}

impl Stream {
    /// Sets `TCP_NODELAY`. Does nothing on a Unix socket.
    pub fn set_nodelay(&self, nodelay: bool) -> io::Result<()> {
        match self {
            Self::Tcp(stream) => stream.set_nodelay(nodelay),
            #[cfg(not(madsim))]
            Self::Unix(_) => Ok(()),
        }
    }

    /// Sets the TCP options of a peer connection: small messages are sent at once, and the write
    /// timeout sees the progress of a slow link.
    pub(crate) fn set_peer_options(&self) -> io::Result<()> {
        match self {
            Self::Tcp(stream) => limit_unsent_bytes(stream),
            #[cfg(not(madsim))]
            Self::Unix(_) => {}
        }
        self.set_nodelay(true)
    }

    /// Polls for read readiness, after which [`Stream::try_read`] may succeed.
    pub fn poll_read_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        with_socket!(self, stream => stream.poll_read_ready(context))
    }

    /// Reads available bytes without blocking.
    pub fn try_read(&self, into: &mut [u8]) -> io::Result<usize> {
        with_socket!(self, stream => stream.try_read(into))
    }

    /// Writes as many bytes as possible without blocking.
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        with_socket!(self, stream => stream.try_write(bytes))
    }

    /// Writes as many bytes as possible from several buffers without blocking.
    pub fn try_write_vectored(&self, slices: &[io::IoSlice<'_>]) -> io::Result<usize> {
        with_socket!(self, stream => stream.try_write_vectored(slices))
    }

    /// Waits for write readiness.
    pub async fn writable(&self) -> io::Result<()> {
        with_socket!(self, stream => stream.writable().await)
    }
}

impl From<TcpStream> for Stream {
    fn from(stream: TcpStream) -> Self {
        Self::Tcp(stream)
    }
}

impl From<TcpListener> for Listener {
    fn from(listener: TcpListener) -> Self {
        Self::Tcp(listener)
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        with_socket!(self.get_mut(), stream => Pin::new(stream).poll_read(cx, buf))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        with_socket!(self.get_mut(), stream => Pin::new(stream).poll_write(cx, buf))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        with_socket!(self.get_mut(), stream => Pin::new(stream).poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        with_socket!(self, stream => stream.is_write_vectored())
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        with_socket!(self.get_mut(), stream => Pin::new(stream).poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        with_socket!(self.get_mut(), stream => Pin::new(stream).poll_shutdown(cx))
    }
}
