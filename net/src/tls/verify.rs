//! rustls certificate verifiers for servers and clients.
//!
//! They validate the chain ([`super::x509`]) and the host name, then apply etcd's lists of allowed
//! common names, allowed hosts and revoked serial numbers.

use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme,
};

use super::certificate::PeerCertificate;
use super::files::Reloadable;
use super::info::{TlsError, TlsInfo};
use super::server_name;
use super::x509::{RevocationList, Roots, Usage, invalid, signature};

/// The allowlists and the revocation list that a certificate must pass after chain validation.
#[derive(Clone, Debug)]
pub(super) struct AccessRules {
    allowed_cns: Vec<String>,
    allowed_hostnames: Vec<String>,
    revoked: Option<Arc<Reloadable<RevocationList>>>,
}

impl AccessRules {
    pub(super) fn new(info: &TlsInfo, revoked: Option<Reloadable<RevocationList>>) -> Self {
        Self {
            allowed_cns: info.allowed_cns.clone(),
            allowed_hostnames: info.allowed_hostnames.clone(),
            revoked: revoked.map(Arc::new),
        }
    }

    /// Checks `certificate` against the allowed common names or host names, and checks that neither
    /// it nor any of its `intermediates` is revoked.
    fn check(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Result<(), Error> {
        let read = |der: &CertificateDer<'_>| {
            PeerCertificate::parse(der).ok_or(Error::from(CertificateError::BadEncoding))
        };
        let peer = read(certificate)?;
        let is_allowed = if self.allowed_hostnames.is_empty() {
            self.allowed_cns.is_empty() || self.allowed_cns.contains(&peer.common_name)
        } else {
            let mut hosts = self.allowed_hostnames.iter();
            hosts.any(|host| peer.is_for_host(host))
        };
        if !is_allowed {
            // Return `NotValidForName` so that rustls sends the "bad certificate" alert, the same
            // alert that etcd sends. This error always means that the peer is not on the allowlist,
            // because `check_host` uses other errors for an ordinary host name mismatch.
            return Err(CertificateError::NotValidForName.into());
        }
        let Some(revoked) = &self.revoked else {
            return Ok(());
        };
        let (revoked, unreadable) = revoked.current();
        if let Some(error) = unreadable {
            return Err(Error::General(error.to_string()));
        }
        let mut serials = vec![peer.serial];
        for intermediate in intermediates {
            serials.push(read(intermediate)?.serial);
        }
        if serials.iter().any(|serial| revoked.contains(serial)) {
            return Err(CertificateError::Revoked.into());
        }
        Ok(())
    }
}

/// Verifier that requires a valid certificate from every client.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    roots: Roots,
    subjects: Vec<DistinguishedName>,
    rules: AccessRules,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ClientVerifier {
    pub(super) fn new(
        roots: Roots,
        rules: AccessRules,
        provider: &CryptoProvider,
    ) -> Result<Self, TlsError> {
        if roots.is_empty() {
            return Err(TlsError::Settings(
                "client certificates are required, but the system trusts no CA; set a trusted CA file"
                    .to_owned(),
            ));
        }
        Ok(Self {
            subjects: roots.subjects(),
            roots,
            rules,
            algorithms: provider.signature_verification_algorithms,
        })
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.roots.verify(
            end_entity,
            intermediates,
            Usage::Client,
            now,
            &self.algorithms,
        )?;
        self.rules.check(end_entity, intermediates)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        signature::check_tls12(&server_name::restore(message), cert, dss, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        signature::check_tls13(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Verifier that requires a valid server certificate for the requested host.
#[derive(Clone, Debug)]
pub(super) struct ServerVerifier {
    roots: Arc<Roots>,
    rules: Arc<AccessRules>,
    algorithms: WebPkiSupportedAlgorithms,
    /// If set, the certificate is verified against this host, instead of the server name that
    /// rustls passes to the verifier.
    host: Option<String>,
}

impl ServerVerifier {
    pub(super) fn new(roots: Roots, rules: AccessRules, provider: &CryptoProvider) -> Self {
        Self {
            roots: Arc::new(roots),
            rules: Arc::new(rules),
            algorithms: provider.signature_verification_algorithms,
            host: None,
        }
    }

    /// Returns a copy of this verifier that checks the certificate against `host` instead of the
    /// handshake's server name. Use it when [`ServerName`] cannot represent `host`.
    pub(super) fn for_host(&self, host: &str) -> Self {
        Self {
            host: Some(host.to_owned()),
            ..self.clone()
        }
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.roots.verify(
            end_entity,
            intermediates,
            Usage::Server,
            now,
            &self.algorithms,
        )?;
        let server_name = server_name.to_str();
        check_host(end_entity, self.host.as_deref().unwrap_or(&server_name))?;
        self.rules.check(end_entity, intermediates)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        signature::check_tls12(message, cert, dss, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        signature::check_tls13(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Checks that `certificate` is valid for `host`.
fn check_host(certificate: &CertificateDer<'_>, host: &str) -> Result<(), CertificateError> {
    let certificate = PeerCertificate::parse(certificate).ok_or(CertificateError::BadEncoding)?;
    if certificate.is_for_host(host) {
        return Ok(());
    }
    let mut presented = certificate.dns_names;
    presented.extend(certificate.addresses.iter().map(ToString::to_string));
    Err(match ServerName::try_from(host.to_owned()) {
        Ok(expected) => CertificateError::NotValidForNameContext {
            expected,
            presented,
        },
        Err(_) => invalid(format!(
            "certificate not valid for name {host:?}; it is only valid for {presented:?}"
        )),
    })
}

/// Verifier that accepts any server certificate. It does not verify handshake signatures either,
/// because a man in the middle could present its own certificate anyway.
#[derive(Debug)]
pub(super) struct InsecureServerVerifier {
    provider: Arc<CryptoProvider>,
}

impl InsecureServerVerifier {
    pub(super) fn new(provider: Arc<CryptoProvider>) -> Self {
        Self { provider }
    }
}

impl ServerCertVerifier for InsecureServerVerifier {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let algorithms = &self.provider.signature_verification_algorithms;
        algorithms.supported_schemes()
    }
}
