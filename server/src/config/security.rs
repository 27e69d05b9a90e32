//! TLS configuration for client and peer connections. Most client flags have a `--peer-*`
//! counterpart.

use quorate_net::tls::{TlsInfo, TlsVersion};

use super::ConfigError;
use super::settings::Settings;

/// The TLS settings for either client or peer connections.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Security {
    /// The certificate, key and CA files, and the verification rules.
    pub info: TlsInfo,
    /// Whether to generate a self-signed certificate if none is configured (`--auto-tls`,
    /// `--peer-auto-tls`).
    pub auto_tls: bool,
    /// The validity of a generated certificate, in years (`--self-signed-cert-validity`).
    pub certificate_years: u64,
}

impl Security {
    /// Reads the TLS flags for client connections.
    pub(super) fn for_clients(settings: &Settings) -> Result<Self, ConfigError> {
        Self::new(settings, "client", "")
    }

    /// Reads the TLS flags for peer connections.
    pub(super) fn for_peers(settings: &Settings) -> Result<Self, ConfigError> {
        Self::new(settings, "peer", "peer-")
    }

    /// Reads the flags of one side. Some names start with `side`, and the others with `prefix`.
    fn new(settings: &Settings, side: &str, prefix: &str) -> Result<Self, ConfigError> {
        let text = |flag: &str| settings.text(&format!("{prefix}{flag}"));
        let version = |flag: &str| {
            TlsVersion::parse(&settings.text(flag)).map_err(|error| ConfigError(error.to_string()))
        };
        let info = TlsInfo {
            cert_file: text("cert-file"),
            key_file: text("key-file"),
            client_cert_file: text("client-cert-file"),
            client_key_file: text("client-key-file"),
            trusted_ca_file: text("trusted-ca-file"),
            client_cert_auth: settings.bool(&format!("{prefix}client-cert-auth")),
            crl_file: settings.text(&format!("{side}-crl-file")),
            allowed_cns: settings.list(&format!("{side}-cert-allowed-cn")),
            allowed_hostnames: settings.list(&format!("{side}-cert-allowed-hostname")),
            skip_client_san_verify: settings.bool(&format!("{side}-skip-client-san-verification")),
            cipher_suites: settings.list("cipher-suites"),
            min_version: version("tls-min-version")?,
            max_version: version("tls-max-version")?,
            ..TlsInfo::default()
        };
        Ok(Self {
            info,
            auto_tls: settings.bool(&format!("{prefix}auto-tls")),
            certificate_years: settings.unsigned("self-signed-cert-validity"),
        })
    }
}
