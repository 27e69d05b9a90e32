//! The thread on which clients shake hands, so that no IO thread computes a signature or waits for a slow client.
//!
//! ```text
//!   accepted ─► first byte (only where plain text is served on the same port) ─► handshake ─► the thread with the fewest
//! ```
//!
//! A handshake has a time limit, and so many run at once and no more. A connection enters its IO thread once it is
//! known who the client is; its keys go with it.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use quorate_net::rt::{self, ConnectionPermit, Detached, Remote, Stream};
use quorate_net::tls::{PeerCertificate, ServerTls};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::sync::{Semaphore, mpsc};
use tracing::{debug, warn};

use super::{ClientIdentity, ConnectionSetup, IoThreadSender, Traffic, dispatch};
pub use crate::compat::io_handshakes::*;
use crate::event_loop::TlsSession;
use crate::host::Runtime;
use crate::priority::ThreadPriority;

/// Connections on their way to the thread.
const QUEUE_MAX: usize = 256;

/// Handshakes at the same time.
const HANDSHAKES_MAX: usize = 1024;

/// A client of a port that serves both must say something within this time, as everywhere.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(300);

/// What a TLS record begins with when a handshake begins; no method of HTTP does.
const HANDSHAKE_RECORD: u8 = 22;

/// How the connections of a listener begin.
#[derive(Clone, Debug)]
pub struct ListenerTls {
    /// Certificates and rules.
    pub tls: ServerTls,
    /// Whether plain text is served, too.
    pub is_mixed: bool,
    /// Whether the common name of a client's certificate is a user's name.
    pub names_users: bool,
}

/// Where connections that begin with TLS enter.
#[derive(Clone, Debug)]
pub struct Handshakes(mpsc::Sender<PendingConnection>);

#[derive(Debug)]
struct PendingConnection {
    stream: Detached,
    remote: Remote,
    kind: Traffic,
    tls_config: ListenerTls,
    permit: Option<ConnectionPermit>,
}

impl Handshakes {
    /// Starts the thread; it ends when the last handle is dropped.
    pub fn start(threads: Vec<IoThreadSender>) -> io::Result<Self> {
        let (sender, pending) = mpsc::channel(QUEUE_MAX);
        Runtime::new()?.start("tls", ThreadPriority::Usual, move || run(pending, threads))?;
        Ok(Self(sender))
    }

    /// Hands a connection over; waits while too many wait already.
    pub async fn begin(
        &self,
        stream: Detached,
        remote: Remote,
        kind: Traffic,
        tls_config: ListenerTls,
    ) {
        self.begin_with_permit(stream, remote, kind, tls_config, None)
            .await;
    }

    /// Like [`Self::begin`], and keeps `permit` until the socket is closed.
    pub(crate) async fn begin_with_permit(
        &self,
        stream: Detached,
        remote: Remote,
        kind: Traffic,
        tls_config: ListenerTls,
        permit: Option<ConnectionPermit>,
    ) {
        let pending = PendingConnection {
            stream,
            remote,
            kind,
            tls_config,
            permit,
        };
        // A thread that has ended drops the connection: the server is going down.
        let _ = self.0.send(pending).await;
    }
}

async fn run(mut pending: mpsc::Receiver<PendingConnection>, threads: Vec<IoThreadSender>) {
    let threads: Arc<[IoThreadSender]> = threads.into();
    let permits = Arc::new(Semaphore::new(HANDSHAKES_MAX));
    while let Some(pending) = pending.recv().await {
        let (threads, permits) = (Arc::clone(&threads), Arc::clone(&permits));
        tokio::spawn(async move {
            let remote = pending.remote;
            if let Err(error) = establish(pending, &threads, &permits).await {
                log_rejected(remote, &error);
            }
        });
    }
}

/// Finds out how the client begins and gives the connection to an IO thread.
async fn establish(
    pending: PendingConnection,
    threads: &[IoThreadSender],
    permits: &Semaphore,
) -> io::Result<()> {
    let PendingConnection {
        stream,
        remote,
        kind,
        tls_config,
        permit,
    } = pending;
    let mut stream = rt::attach(stream)?;
    stream.set_nodelay(true)?;
    let mut first = Bytes::new();
    if tls_config.is_mixed {
        let waited = tokio::time::timeout(FIRST_BYTE_TIMEOUT, stream.read_u8()).await;
        let byte = waited.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
        first = Bytes::copy_from_slice(&[byte]);
        if byte != HANDSHAKE_RECORD {
            let setup = ConnectionSetup {
                read_ahead: first,
                permit,
                ..ConnectionSetup::default()
            };
            dispatch(threads, rt::detach(stream)?, remote, kind, setup).await;
            return Ok(());
        }
    }
    let handshake = permits.acquire().await;
    let prefixed = PrefixedStream { first, stream };
    let address = remote.address().map(|address| address.ip());
    let accepted = tls_config.tls.accept(prefixed, address).await?;
    drop(handshake);
    let (PrefixedStream { stream, .. }, connection) = accepted.stream.into_inner();
    let setup = ConnectionSetup {
        read_ahead: Bytes::new(),
        session: Some(TlsSession::new(connection)),
        identity: ClientIdentity {
            is_secure: true,
            user: certificate_user(accepted.certificate.as_ref(), &tls_config),
        },
        permit,
    };
    dispatch(threads, rt::detach(stream)?, remote, kind, setup).await;
    Ok(())
}

/// The user that a certificate names, where it names one.
fn certificate_user(
    certificate: Option<&PeerCertificate>,
    tls_config: &ListenerTls,
) -> Option<Arc<str>> {
    let name = certificate.map(|certificate| certificate.common_name.as_str());
    name.filter(|name| tls_config.names_users && !name.is_empty())
        .map(Arc::from)
}

/// As etcd logs it; clients that merely go away are of no interest.
fn log_rejected(remote: Remote, error: &io::Error) {
    let is_disconnect = matches!(
        error.kind(),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe
    );
    if is_disconnect {
        debug!("remote-addr" = %remote, error = %error, "rejected connection on client endpoint");
    } else {
        warn!("remote-addr" = %remote, error = %error, "rejected connection on client endpoint");
    }
}

/// A connection of which the first byte is read already, or nothing.
struct PrefixedStream {
    first: Bytes,
    stream: Stream,
}

impl AsyncRead for PrefixedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.first.is_empty() {
            return Pin::new(&mut self.stream).poll_read(context, into);
        }
        let length = self.first.len().min(into.remaining());
        into.put_slice(&self.first[..length]);
        self.first.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for PrefixedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
