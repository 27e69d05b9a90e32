//! TLS client: builds the rustls configuration and performs outbound handshakes.

use std::io;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::client::danger::ServerCertVerifier;
use tokio_rustls::rustls::client::{ResolvesClientCert, Resumption};
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{ClientConfig, SignatureScheme};

use super::files::{self, Reloadable};
use super::info::{TlsError, TlsInfo};
use super::suites;
use super::verify::{AccessRules, InsecureServerVerifier, ServerVerifier};

/// Opens TLS connections.
#[derive(Clone, Debug)]
pub struct ClientTls {
    /// The rustls configuration. It embeds the trusted CAs, so it is rebuilt whenever they change.
    config: Arc<Reloadable<LoadedConfig>>,
    protocols: Arc<[Vec<u8>]>,
    /// Name to verify instead of the dialed host. Empty means no override.
    server_name: String,
}

/// The rustls client configuration and the verifier for server certificates. `verifier` is `None`
/// if server certificates are not verified.
struct LoadedConfig {
    config: ClientConfig,
    verifier: Option<ServerVerifier>,
}

impl ClientTls {
    /// Loads the files in `info`. The client presents a certificate only if `info` has one, and
    /// uses ALPN only after [`Self::with_alpn_protocols`].
    ///
    /// # Errors
    /// If the settings conflict, or a file is unreadable or invalid. The message matches etcd's
    /// where one exists.
    pub fn new(info: &TlsInfo) -> Result<Self, TlsError> {
        let server_name = info.server_name.clone();
        let provider = suites::provider(info)?;
        let certificate = certificate(info, Arc::clone(&provider))?;
        let ca_file = PathBuf::from(&info.trusted_ca_file);
        let info = info.clone();
        let read = move |_: &[PathBuf]| config(&info, Arc::clone(&provider), certificate.clone());
        Ok(Self {
            config: Arc::new(Reloadable::new(vec![ca_file], read)?),
            protocols: Arc::default(),
            server_name,
        })
    }

    /// Sets the ALPN protocols (`h2`, `http/1.1`), most preferred first.
    #[must_use]
    pub fn with_alpn_protocols(mut self, protocols: &[&str]) -> Self {
        let protocols = protocols.iter();
        let protocols = protocols.map(|protocol| protocol.as_bytes().to_vec());
        self.protocols = protocols.collect();
        self
    }

    /// Performs the handshake with the server at `host`, a name or IP address without a port. An
    /// IPv6 address may be in brackets.
    ///
    /// # Errors
    /// If the handshake fails, or the server's certificate is not valid for the host.
    pub async fn connect<IO>(&self, host: &str, io: IO) -> io::Result<TlsStream<IO>>
    where
        IO: AsyncRead + AsyncWrite + Unpin,
    {
        let host = match self.server_name.as_str() {
            "" => host,
            name => name,
        };
        let bare = host
            .strip_prefix('[')
            .and_then(|host| host.strip_suffix(']'));
        let (loaded, _) = self.config.current();
        let mut config = loaded.config.clone();
        // rustls rejects hosts that are not valid DNS names, such as `etcd.1` or the file name of a
        // socket, but Go accepts them. Pass such a host directly to the certificate verifier, and
        // give rustls a dummy IP address, for which it sends no SNI.
        let name = ServerName::try_from(bare.unwrap_or(host).to_owned()).unwrap_or_else(|_| {
            if let Some(verifier) = &loaded.verifier {
                let verifier = Arc::new(verifier.for_host(host));
                config.dangerous().set_certificate_verifier(verifier);
            }
            Ipv4Addr::UNSPECIFIED.into()
        });
        config.alpn_protocols = self.protocols.to_vec();
        let connector = TlsConnector::from(Arc::new(config));
        connector.connect(name, io).await
    }
}

/// Loads the client certificate, if `info` has one.
fn certificate(
    info: &TlsInfo,
    provider: Arc<CryptoProvider>,
) -> Result<Option<Arc<ReloadingCertResolver>>, TlsError> {
    if info.is_empty() {
        return Ok(None);
    }
    info.check()?;
    let mut pair = [&info.cert_file, &info.key_file].map(PathBuf::from);
    if !info.client_cert_file.is_empty() {
        files::read_pair(&pair, &provider)?;
        pair = [&info.client_cert_file, &info.client_key_file].map(PathBuf::from);
    }
    let pair = Reloadable::new(pair.to_vec(), move |pair| files::read_pair(pair, &provider))?;
    Ok(Some(Arc::new(ReloadingCertResolver(pair))))
}

/// Builds the client configuration from `info` and the current contents of its CA bundle.
fn config(
    info: &TlsInfo,
    provider: Arc<CryptoProvider>,
    certificate: Option<Arc<ReloadingCertResolver>>,
) -> Result<LoadedConfig, TlsError> {
    let verifier = if info.insecure_skip_verify || info.self_signed {
        None
    } else {
        let roots = files::trusted_roots(&info.trusted_ca_file)?;
        let rules = AccessRules::new(info, None);
        Some(ServerVerifier::new(roots, rules, &provider))
    };
    let installed: Arc<dyn ServerCertVerifier> = match &verifier {
        Some(verifier) => Arc::new(verifier.clone()),
        None => Arc::new(InsecureServerVerifier::new(Arc::clone(&provider))),
    };
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&suites::versions(info)?)
        .map_err(|error| TlsError::Settings(error.to_string()))?
        .dangerous()
        .with_custom_certificate_verifier(installed);
    let mut config = match certificate {
        Some(certificate) => builder.with_client_cert_resolver(certificate),
        None => builder.with_no_client_auth(),
    };
    config.resumption = Resumption::disabled();
    Ok(LoadedConfig { config, verifier })
}

/// Supplies the client certificate, reloading it when its files change.
#[derive(Debug)]
struct ReloadingCertResolver(Reloadable<CertifiedKey>);

impl ResolvesClientCert for ReloadingCertResolver {
    fn resolve(
        &self,
        _root_hint_subjects: &[&[u8]],
        _sigschemes: &[SignatureScheme],
    ) -> Option<Arc<CertifiedKey>> {
        Some(self.0.current().0)
    }

    fn has_certs(&self) -> bool {
        true
    }
}
