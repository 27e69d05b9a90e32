//! TLS helpers for tests: a certificate authority (CA) that writes certificates to a temporary
//! directory, and TLS clients that use those certificates.

use std::io;
use std::path::Path;
use std::time::{Duration, SystemTime};

use hyper_util::rt::TokioIo;
use quorate_net::tls::{ClientStream, ClientTls, TlsInfo};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, RevokedCertParams,
    SerialNumber,
};
use tempfile::TempDir;
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};

const DAY: Duration = Duration::from_secs(24 * 3600);

/// A self-signed CA and the directory that holds its issued certificates.
pub struct CertificateAuthority {
    directory: TempDir,
    issuer: Issuer<'static, KeyPair>,
}

impl CertificateAuthority {
    /// Generates a CA with a new key.
    #[expect(clippy::new_without_default, reason = "no two CAs are alike")]
    pub fn new() -> Self {
        Self::new_in(&std::env::temp_dir())
    }

    /// Like [`Self::new`], but creates the CA's directory inside `parent`.
    pub fn new_in(parent: &Path) -> Self {
        let directory = TempDir::new_in(parent).unwrap();
        let mut parameters = CertificateParams::default();
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let certificate = parameters.self_signed(&key).unwrap();
        std::fs::write(directory.path().join("ca.pem"), certificate.pem()).unwrap();
        let issuer = Issuer::new(parameters, key);
        Self { directory, issuer }
    }

    /// Returns the path of the file `name` in the CA's directory.
    pub fn path(&self, name: &str) -> String {
        let path = self.directory.path().join(name);
        path.to_str().unwrap().to_owned()
    }

    /// Returns the path of the CA certificate.
    pub fn ca_file(&self) -> String {
        self.path("ca.pem")
    }

    /// Returns TLS settings that trust this CA and present no certificate.
    pub fn trust(&self) -> TlsInfo {
        TlsInfo {
            trusted_ca_file: self.ca_file(),
            ..TlsInfo::default()
        }
    }

    /// Returns TLS settings that trust this CA and present the issued certificate `name`.
    pub fn identity(&self, name: &str) -> TlsInfo {
        TlsInfo {
            cert_file: self.path(&format!("{name}.pem")),
            key_file: self.path(&format!("{name}.key")),
            ..self.trust()
        }
    }

    /// Issues a certificate for server and client use. Writes or overwrites `<name>.pem` and
    /// `<name>.key`.
    pub fn issue(&self, name: &str, common_name: &str, hosts: &[&str]) {
        self.issue_with(name, common_name, hosts, |_| {});
    }

    /// Like [`Self::issue`], but the certificate expired a day ago.
    pub fn issue_expired(&self, name: &str, common_name: &str, hosts: &[&str]) {
        self.issue_with(name, common_name, hosts, |parameters| {
            parameters.not_before = (SystemTime::now() - 2 * DAY).into();
            parameters.not_after = (SystemTime::now() - DAY).into();
        });
    }

    /// Like [`Self::issue`], but the certificate lacks the `clientAuth` usage.
    pub fn issue_for_server_only(&self, name: &str, common_name: &str, hosts: &[&str]) {
        self.issue_with(name, common_name, hosts, |parameters| {
            parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        });
    }

    /// Like [`Self::issue`], but with a known serial number to pass to [`Self::revoke`].
    pub fn issue_with_serial(&self, name: &str, common_name: &str, serial: u64) {
        self.issue_with(name, common_name, &[], |parameters| {
            parameters.serial_number = Some(SerialNumber::from(serial));
        });
    }

    fn issue_with(
        &self,
        name: &str,
        common_name: &str,
        hosts: &[&str],
        customize: impl FnOnce(&mut CertificateParams),
    ) {
        let hosts: Vec<_> = hosts.iter().map(|host| (*host).to_owned()).collect();
        let mut parameters = CertificateParams::new(hosts).unwrap();
        parameters.distinguished_name = DistinguishedName::new();
        let subject = &mut parameters.distinguished_name;
        if !common_name.is_empty() {
            subject.push(DnType::CommonName, common_name);
        }
        parameters.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        customize(&mut parameters);
        let key = KeyPair::generate().unwrap();
        let signed = parameters.signed_by(&key, &self.issuer);
        let certificate = signed.unwrap().pem();
        // Write the key first. A server that reloads between the two writes sees a mismatched pair
        // and keeps its old certificate.
        std::fs::write(self.path(&format!("{name}.key")), key.serialize_pem()).unwrap();
        std::fs::write(self.path(&format!("{name}.pem")), certificate).unwrap();
    }

    /// Writes or overwrites `crl.der` with a certificate revocation list of `serials`.
    pub fn revoke(&self, serials: &[u64]) {
        let revoked = serials.iter().map(|serial| RevokedCertParams {
            serial_number: SerialNumber::from(*serial),
            revocation_time: SystemTime::now().into(),
            reason_code: None,
            invalidity_date: None,
        });
        let list = CertificateRevocationListParams {
            this_update: SystemTime::now().into(),
            next_update: (SystemTime::now() + DAY).into(),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = list.signed_by(&self.issuer).unwrap();
        std::fs::write(self.path("crl.der"), list.der()).unwrap();
    }
}

/// Connects to `host:port` and performs a TLS handshake.
pub async fn tls_connect(address: &str, info: &TlsInfo) -> io::Result<ClientStream<TcpStream>> {
    connect(address, &ClientTls::new(info).map_err(io::Error::other)?).await
}

/// Opens a gRPC connection to `host:port` over TLS.
pub async fn tls_channel(address: &str, info: &TlsInfo) -> Result<Channel, String> {
    let tls = ClientTls::new(info).map_err(|error| error.to_string())?;
    let (tls, address) = (tls.with_alpn_protocols(&["h2"]), address.to_owned());
    let connector = tower::service_fn(move |_| {
        let (tls, address) = (tls.clone(), address.clone());
        async move { connect(&address, &tls).await.map(TokioIo::new) }
    });
    let endpoint = Endpoint::from_static("http://member");
    let connected = endpoint.connect_with_connector(connector).await;
    connected.map_err(|error| format!("{error:?}"))
}

async fn connect(address: &str, tls: &ClientTls) -> io::Result<ClientStream<TcpStream>> {
    let (host, _) = address.rsplit_once(':').unwrap_or_default();
    tls.connect(host, TcpStream::connect(address).await?).await
}
