//! TLS settings from command-line flags, equivalent to etcd's `TLSInfo`.

use std::fmt;
use std::path::PathBuf;

/// Error from loading a TLS configuration.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The settings conflict or are unsupported.
    #[error("{0}")]
    Settings(String),
    /// A file could not be read or written.
    #[error("open {}: {words}", path.display())]
    File {
        /// The path of the file.
        path: PathBuf,
        /// The OS error message, in Go's wording.
        words: String,
    },
    /// A file has invalid contents.
    #[error("{}: {words}", path.display())]
    Content {
        /// The path of the file.
        path: PathBuf,
        /// The error message that describes the problem.
        words: String,
    },
}

/// A TLS protocol version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsVersion {
    /// TLS 1.2, the oldest supported version.
    Tls12,
    /// TLS 1.3.
    Tls13,
}

impl TlsVersion {
    /// Parses the value of `--tls-min-version` or `--tls-max-version`. Returns `None` for an empty
    /// string.
    ///
    /// # Errors
    /// If the version is unknown. The message matches etcd's.
    pub fn parse(text: &str) -> Result<Option<Self>, TlsError> {
        match text {
            "" => Ok(None),
            "TLS1.2" => Ok(Some(Self::Tls12)),
            "TLS1.3" => Ok(Some(Self::Tls13)),
            _ => Err(TlsError::Settings(format!(
                "unexpected TLS version {text:?} (must be one of: TLS1.2, TLS1.3)"
            ))),
        }
    }
}

/// TLS settings for a server or a client. An empty string or list means that the setting is unset.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsInfo {
    /// Path of the certificate and its chain. A server presents this certificate. A client presents
    /// it too, unless [`Self::client_cert_file`] is set.
    pub cert_file: String,
    /// Path of the private key for [`Self::cert_file`].
    pub key_file: String,
    /// Path of the certificate to present on outbound connections. If it is empty,
    /// [`Self::cert_file`] is presented.
    pub client_cert_file: String,
    /// Path of the private key for [`Self::client_cert_file`].
    pub client_key_file: String,
    /// Path of the CA bundle that verifies the remote certificate. Defaults to the system's CAs.
    pub trusted_ca_file: String,
    /// Whether the server requires a certificate from every client.
    pub client_cert_auth: bool,
    /// Path of the certificate revocation list (CRL) for client certificates.
    pub crl_file: String,
    /// If not empty, the remote certificate must have one of these common names.
    pub allowed_cns: Vec<String>,
    /// If not empty, the remote certificate must be valid for one of these hosts.
    pub allowed_hostnames: Vec<String>,
    /// Whether a client accepts any server certificate without verification.
    pub insecure_skip_verify: bool,
    /// Whether a server skips checking a client's IP address against the subject alternative names
    /// (SANs) of its certificate.
    pub skip_client_san_verify: bool,
    /// The name that a client expects in the server's certificate, instead of the dialed host.
    pub server_name: String,
    /// Enabled TLS 1.2 cipher suites, by their Go names. As in Go, all TLS 1.3 suites are always
    /// enabled.
    pub cipher_suites: Vec<String>,
    /// The minimum TLS version. Defaults to TLS 1.2.
    pub min_version: Option<TlsVersion>,
    /// The maximum TLS version. Defaults to TLS 1.3.
    pub max_version: Option<TlsVersion>,
    /// Whether [`super::self_signed`] generated the certificate. If so, a client accepts any server
    /// certificate.
    pub self_signed: bool,
}

impl TlsInfo {
    /// Returns whether neither a certificate nor a key is configured.
    pub fn is_empty(&self) -> bool {
        self.cert_file.is_empty() && self.key_file.is_empty()
    }

    /// Checks that the settings are consistent, without reading any file.
    ///
    /// # Errors
    /// If a certificate or its key is missing, or both `allowed_cns` and `allowed_hostnames` are
    /// set. The message matches etcd's.
    pub fn check(&self) -> Result<(), TlsError> {
        if self.cert_file.is_empty() || self.key_file.is_empty() {
            return Err(TlsError::Settings(format!(
                "KeyFile and CertFile must both be present[key: {}, cert: {}]",
                self.key_file, self.cert_file
            )));
        }
        if self.client_cert_file.is_empty() != self.client_key_file.is_empty() {
            return Err(TlsError::Settings(format!(
                "ClientKeyFile and ClientCertFile must both be present or both absent: key: {}, cert: {}]",
                self.client_key_file, self.client_cert_file
            )));
        }
        if !self.allowed_cns.is_empty() && !self.allowed_hostnames.is_empty() {
            return Err(TlsError::Settings(format!(
                "AllowedCNs and AllowedHostnames are mutually exclusive (cns={}, hostnames={})",
                quoted(&self.allowed_cns),
                quoted(&self.allowed_hostnames)
            )));
        }
        Ok(())
    }
}

/// Formats the settings as etcd logs them: file names, but no file contents.
impl fmt::Display for TlsInfo {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "cert = {}, key = {}, client-cert={}, client-key={}, trusted-ca = {}, client-cert-auth = {}, crl-file = {}",
            self.cert_file,
            self.key_file,
            self.client_cert_file,
            self.client_key_file,
            self.trusted_ca_file,
            self.client_cert_auth,
            self.crl_file
        )
    }
}

/// Formats a list of strings like Go's `%q`.
pub(super) fn quoted(texts: &[String]) -> String {
    let quoted: Vec<_> = texts.iter().map(|text| format!("{text:?}")).collect();
    format!("[{}]", quoted.join(" "))
}
