//! TLS with rustls and its standard certificate verification.

use std::error::Error;
use std::sync::Arc;
use std::{fmt, io};

use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{self, AlertDescription, ClientConfig, RootCertStore};

use super::Duplex;
use crate::socket::{AlertRecorder, Intercepted, TlsPolicy, TlsRejection};
use crate::transport::TlsFailure;

/// TLS settings. Without a CA certificate, the client trusts the system's CAs.
///
/// The [crate's features](crate#features) select the crypto provider.
///
/// # Examples
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use std::fs::read;
/// use quorate_client::{Certificate, Client, ConnectOptions, Identity, TlsOptions};
///
/// let tls = TlsOptions::new()
///     .ca_certificate(Certificate::from_pem(read("ca.pem")?))
///     .identity(Identity::from_pem(read("app.pem")?, read("app-key.pem")?));
/// let options = ConnectOptions::new().with_tls(tls);
/// let client = Client::connect(["https://localhost:2379"], Some(options)).await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct TlsOptions {
    ca_certificates: Vec<Certificate>,
    identity: Option<Identity>,
    domain_name: Option<String>,
}

impl TlsOptions {
    /// Creates the default settings.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds trusted CAs.
    pub fn ca_certificate(mut self, certificate: Certificate) -> Self {
        self.ca_certificates.push(certificate);
        self
    }

    /// Sets the client certificate.
    pub fn identity(mut self, identity: Identity) -> Self {
        self.identity = Some(identity);
        self
    }

    /// Sets the name that a member's certificate must have, instead of the endpoint's host.
    pub fn domain_name(mut self, name: impl Into<String>) -> Self {
        self.domain_name = Some(name.into());
        self
    }

    fn config(&self) -> Result<ClientConfig, Box<dyn Error>> {
        let mut roots = RootCertStore::empty();
        for bundle in &self.ca_certificates {
            for certificate in bundle.parse("CA certificate")? {
                roots.add(certificate)?;
            }
        }
        if self.ca_certificates.is_empty() {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
        #[cfg(feature = "tls")]
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        #[cfg(not(feature = "tls"))]
        let provider = installed_provider()?;
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots);
        let mut config = match &self.identity {
            Some(Identity { certificate, key }) => builder.with_client_auth_cert(
                certificate.parse("client certificate")?,
                PrivateKeyDer::from_pem_slice(key)
                    .map_err(|_| "the client key is not valid PEM")?,
            )?,
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(config)
    }
}

/// One or more X.509 certificates.
#[derive(Clone, Debug)]
pub struct Certificate(Vec<u8>);

impl Certificate {
    /// Takes the contents of a PEM file, which `Client::connect` validates.
    pub fn from_pem(pem: impl AsRef<[u8]>) -> Self {
        Self(pem.as_ref().to_vec())
    }

    fn parse(&self, role: &str) -> Result<Vec<CertificateDer<'static>>, String> {
        match CertificateDer::pem_slice_iter(&self.0).collect::<Result<Vec<_>, _>>() {
            Ok(certificates) if !certificates.is_empty() => Ok(certificates),
            _ => Err(format!("the {role} is not valid PEM")),
        }
    }
}

/// A client certificate and its private key, which is never printed.
#[derive(Clone)]
pub struct Identity {
    certificate: Certificate,
    key: Vec<u8>,
}

impl Identity {
    /// Takes the contents of two PEM files, which `Client::connect` validates.
    pub fn from_pem(certificate: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> Self {
        Self {
            certificate: Certificate::from_pem(certificate),
            key: key.as_ref().to_vec(),
        }
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity").finish_non_exhaustive()
    }
}

pub(super) struct Connector {
    connector: TlsConnector,
    name: ServerName<'static>,
}

impl Connector {
    /// Returns `None` for a plaintext endpoint.
    pub(super) fn new(
        options: Option<&TlsOptions>,
        policy: TlsPolicy,
        host: &str,
    ) -> Result<Option<Self>, String> {
        let options = match (options, policy) {
            (Some(_), TlsPolicy::Disabled) => return Err("use https:// with TLS options".into()),
            (Some(options), _) => options,
            (None, TlsPolicy::Required) => &TlsOptions::new(),
            (None, _) => return Ok(None),
        };
        let name = options.domain_name.as_deref().unwrap_or(host);
        let name = ServerName::try_from(name.trim_matches(['[', ']']).to_owned());
        let config = options.config().map_err(|error| error.to_string())?;
        Ok(Some(Self {
            connector: Arc::new(config).into(),
            name: name.map_err(|error| error.to_string())?,
        }))
    }

    pub(super) async fn connect(
        &self,
        stream: Box<dyn Duplex>,
    ) -> io::Result<(Box<dyn Duplex>, TlsRejection)> {
        let stream = self.connector.connect(self.name.clone(), stream).await;
        let stream = stream.map_err(classify)?;
        let rejection = TlsRejection::default();
        let recorder = AlertRecorder::new(rejection.clone(), |error| {
            let error = error.get_ref()?.downcast_ref::<rustls::Error>()?;
            matches!(error, rustls::Error::AlertReceived(_)).then(|| error.to_string())
        });
        Ok((Box::new(Intercepted::new(stream, recorder)), rejection))
    }
}

/// Marks a handshake error as permanent, unless it is an I/O error or the member's own failure.
fn classify(error: io::Error) -> io::Error {
    match error.get_ref().and_then(|it| it.downcast_ref()) {
        None | Some(rustls::Error::AlertReceived(AlertDescription::InternalError)) => error,
        Some(cause) => io::Error::other(TlsFailure(cause.to_string())),
    }
}

/// Returns the application's crypto provider. `ClientConfig::builder` would panic without one.
#[cfg(any(test, not(feature = "tls")))]
fn installed_provider() -> Result<Arc<rustls::crypto::CryptoProvider>, &'static str> {
    let provider = rustls::crypto::CryptoProvider::get_default().cloned();
    provider.ok_or(
        "rustls has no crypto provider; call `CryptoProvider::install_default` before connecting, \
         or enable the `tls` feature of quorate-client",
    )
}

#[cfg(all(test, feature = "tls"))]
mod tests {
    use super::*;

    #[test]
    fn only_the_application_installs_a_crypto_provider() {
        TlsOptions::new().config().unwrap();
        assert!(installed_provider().is_err());
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        provider.install_default().unwrap();
        installed_provider().unwrap();
    }
}
