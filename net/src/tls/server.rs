//! TLS server: builds the rustls configuration and performs inbound handshakes.

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::server::TlsStream;

use super::certificate::PeerCertificate;
use super::files::{self, Reloadable};
use super::info::{TlsError, TlsInfo};
use super::verify::{AccessRules, ClientVerifier};
use super::{names, server_name, suites};

/// Time within which a client must complete the TLS handshake.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum time to keep a rejected connection open, so that the client can read the TLS alert.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum bytes to read and discard from a rejected connection before closing it.
const LINGER_BYTES_MAX: usize = 64 * 1024;

/// Accepts TLS connections.
#[derive(Clone, Debug)]
pub struct ServerTls {
    /// The rustls configuration. It embeds the trusted CAs, so it is rebuilt whenever they change.
    config: Arc<Reloadable<ServerConfig>>,
    /// ALPN protocols that override the default of `h2` and `http/1.1`.
    protocols: Option<Arc<[Vec<u8>]>>,
    /// Whether a client's certificate must be valid for the IP address that the client connects
    /// from.
    checks_client_address: bool,
}

/// A connection that has completed its TLS handshake.
#[derive(Debug)]
pub struct Accepted<IO> {
    /// The established TLS stream.
    pub stream: TlsStream<IO>,
    /// The verified client certificate, or `None` if the server does not require one.
    pub certificate: Option<PeerCertificate>,
}

impl ServerTls {
    /// Loads the files in `info`.
    ///
    /// # Errors
    /// If the settings conflict, or a file is unreadable or invalid. The message matches etcd's
    /// where one exists.
    pub fn new(info: &TlsInfo) -> Result<Self, TlsError> {
        info.check()?;
        Ok(Self {
            config: Arc::new(config(info)?),
            protocols: None,
            checks_client_address: false,
        })
    }

    /// Sets the ALPN protocols, most preferred first. The default is `h2` and `http/1.1`.
    #[must_use]
    pub fn with_alpn_protocols(mut self, protocols: &[&str]) -> Self {
        let protocols = protocols.iter();
        let protocols = protocols.map(|protocol| protocol.as_bytes().to_vec());
        self.protocols = Some(protocols.collect());
        self
    }

    /// Enables the check that a client's certificate is valid for the IP address that the client
    /// connects from, unless `info.skip_client_san_verify` is set. A certificate without subject
    /// alternative names always passes. etcd applies this check on its peer and metrics listeners.
    #[must_use]
    pub fn with_client_address_check(mut self, info: &TlsInfo) -> Self {
        self.checks_client_address = !info.skip_client_san_verify;
        self
    }

    /// Returns the current rustls configuration, for callers that drive rustls directly.
    pub fn config(&self) -> Arc<ServerConfig> {
        let (config, _) = self.config.current();
        let Some(protocols) = &self.protocols else {
            return config;
        };
        let mut config = ServerConfig::clone(&config);
        config.alpn_protocols = protocols.to_vec();
        Arc::new(config)
    }

    /// Performs the handshake with a client. `remote` is the client's address, or `None` on a Unix
    /// socket.
    ///
    /// # Errors
    /// If the client does not use TLS, lacks an acceptable certificate, or takes longer than
    /// [`HANDSHAKE_TIMEOUT`].
    pub async fn accept<IO>(&self, io: IO, remote: Option<IpAddr>) -> io::Result<Accepted<IO>>
    where
        IO: AsyncRead + AsyncWrite + Unpin,
    {
        tokio::time::timeout(HANDSHAKE_TIMEOUT, self.handshake(io, remote))
            .await
            .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    async fn handshake<IO>(&self, mut io: IO, remote: Option<IpAddr>) -> io::Result<Accepted<IO>>
    where
        IO: AsyncRead + AsyncWrite + Unpin,
    {
        let config = self.config();
        let established = match server_name::begin_handshake(&config, &mut io).await {
            Ok(begun) => {
                let rest = TlsAcceptor::from(config).accept_with(io, |new| *new = begun);
                rest.into_fallible().await
            }
            Err(error) => Err((error, io)),
        };
        let stream = match established {
            Ok(stream) => stream,
            Err((error, io)) => {
                lingering_close(io).await;
                return Err(error);
            }
        };
        let presented = stream.get_ref().1.peer_certificates();
        let certificate = match presented.and_then(<[_]>::first) {
            Some(der) => Some(
                PeerCertificate::parse(der)
                    .ok_or_else(|| io::Error::other("x509: malformed certificate"))?,
            ),
            None => None,
        };
        if let Some(certificate) = &certificate
            && self.checks_client_address
            && let Some(remote) = remote
        {
            let checked = names::check_address(certificate, remote).await;
            checked.map_err(io::Error::other)?;
        }
        Ok(Accepted {
            stream,
            certificate,
        })
    }
}

/// Builds the server configuration. The key pair, the CA bundle and the revocation list are
/// reloaded independently, so that one invalid file cannot hold back a change to another.
fn config(info: &TlsInfo) -> Result<Reloadable<ServerConfig>, TlsError> {
    let provider = Arc::new(server_name::restore_in_hashes(&*suites::provider(info)?));
    let pair = [&info.cert_file, &info.key_file].map(PathBuf::from);
    let pair_provider = Arc::clone(&provider);
    let pair = Reloadable::new(pair.to_vec(), move |pair| {
        files::read_pair(pair, &pair_provider)
    })?;
    let resolver: Arc<dyn ResolvesServerCert> = Arc::new(ReloadingCertResolver(pair));
    if !info.client_cert_file.is_empty() {
        let client = [&info.client_cert_file, &info.client_key_file].map(PathBuf::from);
        files::read_pair(&client, &provider)?;
    }
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&suites::versions(info)?)
        .map_err(|error| TlsError::Settings(error.to_string()))?;
    let ca_file = info.trusted_ca_file.clone();
    let requires_certificate = info.client_cert_auth || !ca_file.is_empty();
    let revoked = (requires_certificate && !info.crl_file.is_empty())
        .then(|| Reloadable::new(vec![PathBuf::from(&info.crl_file)], files::read_crls));
    let rules = AccessRules::new(info, revoked.transpose()?);
    Reloadable::new(vec![PathBuf::from(&ca_file)], move |_| {
        let builder = if requires_certificate {
            let roots = files::trusted_roots(&ca_file)?;
            let verifier = ClientVerifier::new(roots, rules.clone(), &provider)?;
            builder
                .clone()
                .with_client_cert_verifier(Arc::new(verifier))
        } else {
            builder.clone().with_no_client_auth()
        };
        let mut config = builder.with_cert_resolver(Arc::clone(&resolver));
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        // Disable session resumption: it would bypass reloaded CAs and revocation lists, and it
        // saves little on long-lived connections.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(config)
    })
}

/// Drains a rejected connection before closing it, so that the client can read the TLS alert.
/// Closing a socket with unread data sends a reset, which can discard the alert.
async fn lingering_close<IO>(mut io: IO)
where
    IO: AsyncRead + AsyncWrite + Unpin,
{
    let drain = async {
        io.shutdown().await?;
        let mut unread = [0; 1024];
        let mut left = LINGER_BYTES_MAX;
        while left > 0 {
            match io.read(&mut unread).await? {
                0 => break,
                length => left = left.saturating_sub(length),
            }
        }
        Ok::<_, io::Error>(())
    };
    // Best effort: the client may have disconnected, or may never close its side.
    let _ = tokio::time::timeout(LINGER_TIMEOUT, drain).await;
}

/// Supplies the server certificate, reloading it when its files change.
#[derive(Debug)]
struct ReloadingCertResolver(Reloadable<CertifiedKey>);

impl ResolvesServerCert for ReloadingCertResolver {
    fn resolve(&self, _client: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.current().0)
    }
}
