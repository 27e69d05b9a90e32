//! Runs client TLS handshakes on a dedicated thread, so that IO threads neither compute signatures
//! nor wait for slow clients.
//!
//! ```text
//! accept ─► read first byte ─► wait for admission ─► handshake ─► IO thread
//! ```
//!
//! Handshakes have a timeout and a concurrency limit. After its handshake, a connection moves
//! to the least loaded IO thread, with its TLS session and the client's identity.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_net::rejections::RejectionLog;
use quorate_net::rt::{self, ConnectionPermit, Detached, Remote};
use quorate_net::tls::{HANDSHAKE_TIMEOUT, PeerCertificate, ServerTls};
use tokio::io::AsyncReadExt as _;
use tokio::sync::mpsc;
use tracing::debug;

use super::{ClientIdentity, ConnectionSetup, IoThreadSender, Traffic, dispatch};
use crate::admission::holder::{self, Holder};
use crate::admission::{self, accounting};
use crate::event_loop::TlsSession;
use crate::host::priority::ThreadPriority;
use crate::host::{self, Runtime};
use crate::vitals::Vitals;

/// The capacity of the queue of accepted connections for the handshake thread.
const QUEUE_MAX: usize = 256;

/// The timeout for a client's first byte on a port that accepts both TLS and plaintext. The first
/// byte shows which of the two the client uses. The other client ports apply the same timeout.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(300);

/// The first byte of a TLS handshake record. No HTTP method starts with this byte.
pub(crate) const HANDSHAKE_RECORD: u8 = 22;

/// The TLS settings of one client listener.
#[derive(Clone, Debug)]
pub(crate) struct ListenerTls {
    /// The server's certificates and its rules for verifying clients.
    pub tls: ServerTls,
    /// Whether the listener also accepts plaintext connections.
    pub is_mixed: bool,
    /// Whether the common name of a client certificate is used as the etcd user name.
    pub names_users: bool,
}

/// A handle for passing accepted connections to the TLS handshake thread.
#[derive(Clone, Debug)]
pub(crate) struct Handshakes(mpsc::Sender<PendingConnection>);

#[derive(Debug)]
struct PendingConnection {
    stream: Detached,
    remote: Remote,
    kind: Traffic,
    tls_config: ListenerTls,
    permit: Option<ConnectionPermit>,
}

impl Handshakes {
    /// Starts the handshake thread, which exits when the last handle is dropped. It reports
    /// expired client certificates to `vitals`.
    pub(crate) fn start(threads: Vec<IoThreadSender>, vitals: Arc<Vitals>) -> io::Result<Self> {
        let (sender, pending) = mpsc::channel(QUEUE_MAX);
        Runtime::new()?.start("tls", ThreadPriority::Normal, move || {
            run(pending, threads, vitals)
        })?;
        Ok(Self(sender))
    }

    /// Queues a connection for its handshake. Waits while the queue is full. `permit` counts the
    /// connection against the listener's limit until the socket is closed.
    pub(crate) async fn begin(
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
        // The send fails only during shutdown. The connection is then dropped, as intended.
        let _ = self.0.send(pending).await;
    }
}

async fn run(
    mut pending: mpsc::Receiver<PendingConnection>,
    threads: Vec<IoThreadSender>,
    vitals: Arc<Vitals>,
) {
    let threads: Arc<[IoThreadSender]> = threads.into();
    let gate = admission::handshake_gate();
    let rejections = RejectionLog::for_clients();
    while let Some(pending) = pending.recv().await {
        let rejections = rejections.clone();
        let (threads, gate, vitals) = (Arc::clone(&threads), gate.clone(), Arc::clone(&vitals));
        host::spawn(async move {
            let remote = pending.remote;
            let established = holder::run(Box::pin(establish(pending, &threads, &gate))).await;
            // The gate logs the handshakes that it ends.
            if let Ok(Err(error)) = established {
                if quorate_net::tls::is_expired(&error) {
                    vitals.tls.on_expired_client(host::clock::stopwatch());
                }
                log_rejected(&rejections, remote, &error);
            }
        });
    }
}

/// Performs the TLS handshake and passes the connection to an IO thread. On a port that also
/// accepts plaintext, a plaintext connection is passed on without a handshake.
async fn establish(
    pending: PendingConnection,
    threads: &[IoThreadSender],
    gate: &admission::Gate,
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
    // An idle connection must not hold a permit.
    let timeout = match tls_config.is_mixed {
        true => FIRST_BYTE_TIMEOUT,
        false => HANDSHAKE_TIMEOUT,
    };
    let waited = tokio::time::timeout(timeout, stream.read_u8()).await;
    let byte = waited.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
    let first = Bytes::copy_from_slice(&[byte]);
    if tls_config.is_mixed && byte != HANDSHAKE_RECORD {
        let setup = ConnectionSetup {
            read_ahead: first,
            permit,
            ..ConnectionSetup::default()
        };
        dispatch(threads, rt::detach(stream)?, remote, kind, setup).await;
        return Ok(());
    }
    let handshake = gate.acquire_for(accounting::source_at(remote), 1, 0).await;
    // Replay the first byte.
    let (reader, writer) = tokio::io::split(stream);
    let prefixed = tokio::io::join(io::Cursor::new(first).chain(reader), writer);
    let address = remote.address().map(|address| address.ip());
    Holder::current().set_repeatable();
    let wait = Holder::current().wait_for_peer();
    let accepted = tls_config.tls.accept(prefixed, address).await?;
    drop((handshake, wait));
    let (prefixed, connection) = accepted.stream.into_inner();
    let (reader, writer) = prefixed.into_inner();
    let stream = reader.into_inner().1.unsplit(writer);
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

/// Returns the certificate's common name (CN) for use as the user name. Returns `None` if the CN is
/// missing or empty, or if the listener does not take user names from certificates.
fn certificate_user(
    certificate: Option<&PeerCertificate>,
    tls_config: &ListenerTls,
) -> Option<Arc<str>> {
    let name = certificate.map(|certificate| certificate.common_name.as_str());
    name.filter(|name| tls_config.names_users && !name.is_empty())
        .map(Arc::from)
}

/// Logs a failed handshake, with the same message as etcd. If the client merely disconnected, the
/// message is logged at debug level instead of as a warning.
fn log_rejected(rejections: &RejectionLog, remote: Remote, error: &io::Error) {
    let is_disconnect = matches!(
        error.kind(),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe
    );
    if is_disconnect {
        debug!("remote-addr" = %remote, error = %error, "rejected connection on client endpoint");
    } else {
        rejections.of(remote).reject_connection(error);
    }
}
