//! Stream and listener types that abstract over TCP and Unix sockets.
//!
//! The madsim build supports only TCP, because its simulated network has no socket files.

#[cfg(not(madsim))]
use std::os::fd::{AsFd, BorrowedFd};
#[cfg(not(madsim))]
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::{fmt, io, net};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
#[cfg(not(madsim))]
use tokio::net::{UnixListener, UnixStream};

use super::{TcpListener, TcpStream};

/// Makes writes to `stream` follow the network's progress (`TCP_NOTSENT_LOWAT`). Otherwise the
/// kernel accepts megabytes at once and then blocks the writer until a third of them have drained,
/// so a slow link looks stalled. The number of bytes in flight is not limited.
#[cfg(all(target_os = "linux", not(madsim)))]
pub fn limit_unsent_bytes(stream: &TcpStream) {
    /// Two of the largest segments that the kernel passes to a network device.
    const UNSENT_BYTES_MAX: u32 = 128 << 10;
    // Some sandboxes lack the option. The connection still works there.
    let _ = socket2::SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
}

/// Does nothing, because this platform lacks the socket option.
#[cfg(not(all(target_os = "linux", not(madsim))))]
pub fn limit_unsent_bytes(_: &TcpStream) {}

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

/// A connection that is not registered with a runtime, so that it can move to another one.
#[cfg(not(madsim))]
#[derive(Debug)]
pub enum Detached {
    /// A TCP connection.
    Tcp(net::TcpStream),
    /// A Unix socket connection.
    Unix(std::os::unix::net::UnixStream),
}

/// A connection that is moving between threads. In the madsim simulator, a stream is not tied to a
/// runtime, so this is just [`Stream`].
#[cfg(madsim)]
pub type Detached = Stream;

/// A bound listening socket that is not registered with a runtime yet.
#[cfg(not(madsim))]
#[derive(Debug)]
pub enum Bound {
    /// A TCP listener.
    Tcp(net::TcpListener),
    /// A Unix socket listener and its socket file.
    Unix(std::os::unix::net::UnixListener, SocketFile),
}

/// A bound listening socket. In the madsim simulator, a listener is not tied to a runtime, so this
/// is just [`Listener`].
#[cfg(madsim)]
pub type Bound = Listener;

/// A listening socket that is registered with the current thread's runtime.
#[derive(Debug)]
pub enum Listener {
    /// A TCP listener.
    Tcp(TcpListener),
    /// A Unix socket listener and its socket file.
    #[cfg(not(madsim))]
    Unix(UnixListener, SocketFile),
}

/// The file of a listening Unix socket. Dropping this value deletes the file.
#[cfg(not(madsim))]
#[derive(Debug)]
pub struct SocketFile(PathBuf);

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

#[cfg(not(madsim))]
impl Bound {
    /// Binds a Unix socket. As in etcd, an existing socket file at `path` is removed first.
    pub fn unix(path: &Path) -> io::Result<Self> {
        use std::os::unix::fs::FileTypeExt as _;
        match std::fs::symlink_metadata(path) {
            Ok(found) if found.file_type().is_socket() => std::fs::remove_file(path)?,
            Ok(_) | Err(_) => {}
        }
        let listener = std::os::unix::net::UnixListener::bind(path)?;
        listener.set_nonblocking(true)?;
        Ok(Self::Unix(listener, SocketFile(path.to_owned())))
    }

    /// Returns a listener for the same socket on the current thread's runtime. Dropping it leaves
    /// the socket open.
    pub fn share(&self) -> io::Result<Listener> {
        Listener::adopt(match self {
            Self::Tcp(listener) => Self::Tcp(listener.try_clone()?),
            // The empty path keeps the copy from deleting the socket file.
            Self::Unix(listener, _) => Self::Unix(listener.try_clone()?, SocketFile("".into())),
        })
    }

    /// Returns the listening address or socket path, for display.
    pub fn local_address(&self) -> io::Result<String> {
        match self {
            Self::Tcp(listener) => Ok(listener.local_addr()?.to_string()),
            Self::Unix(_, SocketFile(path)) => Ok(path.display().to_string()),
        }
    }
}

#[cfg(madsim)]
impl Listener {
    /// Returns a listener for the same socket. Dropping it leaves the socket open.
    pub fn share(&self) -> io::Result<Self> {
        let Self::Tcp(listener) = self;
        Ok(Self::Tcp(listener.clone()))
    }

    /// Returns the listening address, for display.
    pub fn local_address(&self) -> io::Result<String> {
        let Self::Tcp(listener) = self;
        Ok(listener.local_addr()?.to_string())
    }
}

#[cfg(not(madsim))]
impl Drop for SocketFile {
    fn drop(&mut self) {
        // The file may already have been deleted.
        let _ = std::fs::remove_file(&self.0);
    }
}

impl Listener {
    /// Registers a bound socket with the current thread's runtime.
    pub fn adopt(bound: Bound) -> io::Result<Self> {
        #[cfg(madsim)]
        return Ok(bound);
        #[cfg(not(madsim))]
        Ok(match bound {
            Bound::Tcp(listener) => Self::Tcp(TcpListener::from_std(listener)?),
            Bound::Unix(listener, file) => Self::Unix(UnixListener::from_std(listener)?, file),
        })
    }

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

/// Deregisters a stream from the current thread's runtime, so that it can be moved to another
/// runtime with [`attach`].
pub fn detach(stream: Stream) -> io::Result<Detached> {
    #[cfg(madsim)]
    return Ok(stream);
    #[cfg(not(madsim))]
    Ok(match stream {
        Stream::Tcp(stream) => Detached::Tcp(stream.into_std()?),
        Stream::Unix(stream) => Detached::Unix(stream.into_std()?),
    })
}

/// Registers a detached stream with the current thread's runtime.
pub fn attach(stream: Detached) -> io::Result<Stream> {
    #[cfg(madsim)]
    return Ok(stream);
    #[cfg(not(madsim))]
    Ok(match stream {
        Detached::Tcp(stream) => {
            stream.set_nonblocking(true)?;
            Stream::Tcp(TcpStream::from_std(stream)?)
        }
        Detached::Unix(stream) => {
            stream.set_nonblocking(true)?;
            Stream::Unix(UnixStream::from_std(stream)?)
        }
    })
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
    #[cfg(not(madsim))]
    pub fn try_write_vectored(&self, slices: &[io::IoSlice<'_>]) -> io::Result<usize> {
        with_socket!(self, stream => stream.try_write_vectored(slices))
    }

    /// Waits for write readiness.
    pub async fn writable(&self) -> io::Result<()> {
        with_socket!(self, stream => stream.writable().await)
    }

    /// Shuts down the write half of the connection.
    #[cfg(madsim)]
    pub fn shutdown_write(&self) -> io::Result<()> {
        let Self::Tcp(stream) = self;
        stream.shutdown_write()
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

#[cfg(not(madsim))]
impl AsFd for Stream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        with_socket!(self, stream => stream.as_fd())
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
