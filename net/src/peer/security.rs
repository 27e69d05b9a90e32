//! TLS for inbound and outbound peer connections.
//!
//! As in etcd, a member uses the same settings as a TLS server and as a TLS client: the trusted CAs
//! and the allowlists of certificate names apply in both directions.

use std::io;
use std::sync::{Arc, OnceLock};

use tracing::debug;

use crate::rejections::ConnectionLog;
use crate::rt::{BoxedStream, MovableStream, Remote, Stream};
use crate::tls::{self, ClientTls, ServerTls, TlsError, TlsInfo};

/// ALPN protocol ID for peer connections. Peers use HTTP/1.1, with one connection per rafthttp
/// stream.
const ALPN_HTTP1: &str = "http/1.1";

/// The TLS configuration with which members authenticate each other.
#[derive(Clone, Debug)]
pub struct PeerTls {
    info: TlsInfo,
    /// `None` if no certificate is configured. The member can then dial over TLS, but not
    /// listen.
    server: Option<ServerTls>,
    /// Configuration for outbound connections. Built lazily, because loading the system's CAs
    /// is slow.
    client: Arc<OnceLock<ClientTls>>,
}

impl PeerTls {
    /// Loads the certificate, key and CA files in `info`.
    ///
    /// # Errors
    /// If a file is unreadable or invalid. The message matches etcd's.
    pub fn new(info: TlsInfo) -> Result<Self, TlsError> {
        let server = if info.is_empty() {
            None
        } else {
            let server = ServerTls::new(&info)?.with_alpn_protocols(&[ALPN_HTTP1]);
            Some(server.with_client_address_check(&info))
        };
        let peer_tls = Self {
            info,
            server,
            client: Arc::default(),
        };
        if peer_tls.server.is_some() || !peer_tls.info.trusted_ca_file.is_empty() {
            peer_tls.client()?;
        }
        Ok(peer_tls)
    }

    /// Returns whether this member has a certificate and can therefore accept TLS connections.
    pub fn can_listen(&self) -> bool {
        self.server.is_some()
    }

    fn client(&self) -> Result<ClientTls, TlsError> {
        if let Some(client) = self.client.get() {
            return Ok(client.clone());
        }
        let client = ClientTls::new(&self.info)?;
        Ok(self.client.get_or_init(|| client).clone())
    }

    /// Performs the server side of the TLS handshake. A failure is logged with etcd's message.
    pub(super) async fn accept(
        &self,
        stream: Stream,
        remote: Remote,
        log: &ConnectionLog,
    ) -> io::Result<BoxedStream> {
        let Some(server) = &self.server else {
            return Err(io::Error::other("KeyFile and CertFile are not presented"));
        };
        let address = remote.address().map(|address| address.ip());
        match server.accept(MovableStream::from(stream), address).await {
            Ok(accepted) => Ok(Box::new(accepted.stream)),
            Err(error) => {
                log_rejected(remote, &error, log);
                Err(error)
            }
        }
    }

    /// Performs the client side of the TLS handshake with the member at `host`.
    pub(super) async fn connect(&self, host: &str, stream: Stream) -> io::Result<BoxedStream> {
        let client = self.client().map_err(io::Error::other)?;
        match client.connect(host, MovableStream::from(stream)).await {
            Ok(stream) => Ok(Box::new(stream)),
            Err(error) => Err(io::Error::new(error.kind(), tls::reason(&error))),
        }
    }
}

fn log_rejected(remote: Remote, error: &io::Error, log: &ConnectionLog) {
    let message = tls::reason(error);
    // An immediate EOF is usually a TCP health check, so log it at debug level.
    if error.kind() == io::ErrorKind::UnexpectedEof {
        debug!("remote-addr" = %remote, error = message, "rejected connection on peer endpoint");
    } else {
        log.reject_connection(message);
    }
}
