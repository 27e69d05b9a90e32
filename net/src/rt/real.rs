//! The runtime of a real process: tokio and the kernel's sockets.

use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};
use std::{io, net};

pub use hyper_util::rt::{TokioExecutor as Executor, TokioTimer as Timer};
pub use quorate_client::socket::dial_from;
pub use tokio::net::{TcpListener, TcpStream};
use tokio::net::{UnixListener, UnixStream};
pub use tokio::task::JoinSet;
pub use tokio::time::timeout_at;

pub(crate) use super::movable::MovableStream;
use super::{ListenOptions, Listener, Stream, listen};

/// A bound listening socket that is not registered with a runtime yet.
#[derive(Debug)]
pub enum Bound {
    /// A TCP listener.
    Tcp(net::TcpListener),
    /// A Unix socket listener and its socket file.
    Unix(std::os::unix::net::UnixListener, SocketFile),
}

impl Bound {
    /// Binds a Unix socket. As in etcd, an existing socket file at `path` is removed first.
    pub fn unix(path: &Path) -> io::Result<Self> {
        use std::os::unix::fs::FileTypeExt as _;
        match std::fs::symlink_metadata(path) {
            Ok(found) if found.file_type().is_socket() => std::fs::remove_file(path)?,
            Ok(_) | Err(_) => {}
        }
        let listener = std::os::unix::net::UnixListener::bind(path)?;
        set_nonblocking(&listener)?;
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

/// The file of a listening Unix socket. Dropping this value deletes the file.
#[derive(Debug)]
pub struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // The file may already have been deleted.
        let _ = std::fs::remove_file(&self.0);
    }
}

impl Listener {
    /// Registers a bound socket with the current thread's runtime.
    pub fn adopt(bound: Bound) -> io::Result<Self> {
        Ok(match bound {
            Bound::Tcp(listener) => Self::Tcp(TcpListener::from_std(listener)?),
            Bound::Unix(listener, file) => Self::Unix(UnixListener::from_std(listener)?, file),
        })
    }
}

/// A connection that is not registered with a runtime, so that it can move to another one.
#[derive(Debug)]
pub enum Detached {
    /// A TCP connection.
    Tcp(net::TcpStream),
    /// A Unix socket connection.
    Unix(std::os::unix::net::UnixStream),
}

/// Deregisters a stream from the current thread's runtime, so that it can be moved to another
/// runtime with [`attach`].
pub fn detach(stream: Stream) -> io::Result<Detached> {
    Ok(match stream {
        Stream::Tcp(stream) => Detached::Tcp(stream.into_std()?),
        Stream::Unix(stream) => Detached::Unix(stream.into_std()?),
    })
}

/// Registers a detached stream with the current thread's runtime.
pub fn attach(stream: Detached) -> io::Result<Stream> {
    Ok(match stream {
        Detached::Tcp(stream) => {
            set_nonblocking(&stream)?;
            Stream::Tcp(TcpStream::from_std(stream)?)
        }
        Detached::Unix(stream) => {
            set_nonblocking(&stream)?;
            Stream::Unix(UnixStream::from_std(stream)?)
        }
    })
}

/// Uses `fcntl`, as etcd does. The standard library uses `ioctl`, which a seccomp filter may forbid.
fn set_nonblocking(socket: &impl AsFd) -> io::Result<()> {
    socket2::SockRef::from(socket).set_nonblocking(true)
}

/// Binds `host:port` as [`listen`] does.
pub async fn bind_tcp(host_port: &str, options: ListenOptions) -> io::Result<Bound> {
    listen(host_port, options).map(Bound::Tcp)
}

pub(crate) async fn dial_unix(path: &Path) -> io::Result<Stream> {
    UnixStream::connect(path).await.map(Stream::Unix)
}

/// Like [`dial_unix`], except that `@name` is an abstract socket.
pub(crate) async fn dial_unix_name(name: &str) -> io::Result<Stream> {
    Ok(Stream::Unix(quorate_client::socket::dial_unix(name).await?))
}

/// Shuts down the write half of the connection.
pub fn shutdown_write(stream: &Stream) -> io::Result<()> {
    socket2::SockRef::from(stream).shutdown(net::Shutdown::Write)
}

/// Makes writes to `stream` follow the network's progress (`TCP_NOTSENT_LOWAT`). Otherwise the
/// kernel accepts megabytes at once and then blocks the writer until a third of them have drained,
/// so a slow link looks stalled. The number of bytes in flight is not limited.
#[cfg(target_os = "linux")]
pub fn limit_unsent_bytes(stream: &TcpStream) {
    /// Two of the largest segments that the kernel passes to a network device.
    const UNSENT_BYTES_MAX: u32 = 128 << 10;
    // Some sandboxes lack the option. The connection still works there.
    let _ = socket2::SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
}

/// Does nothing, because this platform lacks the socket option.
#[cfg(not(target_os = "linux"))]
pub fn limit_unsent_bytes(_: &TcpStream) {}

impl AsFd for Stream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Self::Tcp(stream) => stream.as_fd(),
            Self::Unix(stream) => stream.as_fd(),
        }
    }
}
