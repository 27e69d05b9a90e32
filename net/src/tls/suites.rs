//! Maps Go's cipher suite names and TLS versions to their rustls equivalents.

use std::sync::Arc;

use tokio_rustls::rustls::crypto::aws_lc_rs::{self, kx_group};
use tokio_rustls::rustls::crypto::{CryptoProvider, SupportedKxGroup};
use tokio_rustls::rustls::{CipherSuite, SupportedProtocolVersion, version};
use tracing::warn;

use super::info::{TlsError, TlsInfo, TlsVersion};

/// Supported cipher suites by their Go names, in Go's order of preference. The last two entries are
/// older Go names for the ChaCha20 suites.
const SUPPORTED: [(&str, CipherSuite); 11] = [
    (
        "TLS_AES_128_GCM_SHA256",
        CipherSuite::TLS13_AES_128_GCM_SHA256,
    ),
    (
        "TLS_AES_256_GCM_SHA384",
        CipherSuite::TLS13_AES_256_GCM_SHA384,
    ),
    (
        "TLS_CHACHA20_POLY1305_SHA256",
        CipherSuite::TLS13_CHACHA20_POLY1305_SHA256,
    ),
    (
        "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
        CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
    ),
    (
        "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
        CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
    ),
    (
        "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
        CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
    ),
    (
        "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
        CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
    ),
    (
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
        CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    ),
    (
        "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
        CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
    ),
    (
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305",
        CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    ),
    (
        "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305",
        CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
    ),
];

/// Cipher suites that Go supports but rustls omits, because they lack forward secrecy or
/// authenticated encryption.
const UNSUPPORTED: [&str; 16] = [
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
];

/// Key exchange groups in Go's order of preference, with the post-quantum hybrids first.
const KEY_EXCHANGES: [&dyn SupportedKxGroup; 6] = [
    kx_group::X25519MLKEM768,
    kx_group::SECP256R1MLKEM768,
    kx_group::SECP384R1MLKEM1024,
    kx_group::X25519,
    kx_group::SECP256R1,
    kx_group::SECP384R1,
];

/// Returns a crypto provider whose TLS 1.2 cipher suites are limited to those in
/// `info.cipher_suites`. An empty list enables all suites. The TLS 1.3 suites are always enabled.
pub(super) fn provider(info: &TlsInfo) -> Result<Arc<CryptoProvider>, TlsError> {
    let mut provider = aws_lc_rs::default_provider();
    provider.kx_groups = KEY_EXCHANGES.to_vec();
    provider.cipher_suites.sort_by_key(|suite| {
        let name = suite.suite();
        SUPPORTED.iter().position(|(_, offered)| *offered == name)
    });
    if info.cipher_suites.is_empty() {
        return Ok(Arc::new(provider));
    }
    let mut enabled = Vec::new();
    for name in &info.cipher_suites {
        match SUPPORTED.iter().find(|(offered, _)| offered == name) {
            Some((_, suite)) => enabled.push(*suite),
            None if UNSUPPORTED.contains(&name.as_str()) => {
                warn!(cipher_suite = %name, "ignoring unsupported TLS cipher suite");
            }
            None => {
                return Err(TlsError::Settings(format!(
                    "unexpected TLS cipher suite {name:?}"
                )));
            }
        }
    }
    if enabled.is_empty() {
        return Err(TlsError::Settings(format!(
            "none of the TLS cipher suites {} is supported",
            super::info::quoted(&info.cipher_suites)
        )));
    }
    provider
        .cipher_suites
        .retain(|suite| suite.tls13().is_some() || enabled.contains(&suite.suite()));
    Ok(Arc::new(provider))
}

/// Returns the protocol versions between the configured minimum and maximum.
pub(super) fn versions(info: &TlsInfo) -> Result<Vec<&'static SupportedProtocolVersion>, TlsError> {
    let oldest = info.min_version.unwrap_or(TlsVersion::Tls12);
    let newest = info.max_version.unwrap_or(TlsVersion::Tls13);
    let versions: Vec<_> = [
        (TlsVersion::Tls13, &version::TLS13),
        (TlsVersion::Tls12, &version::TLS12),
    ]
    .into_iter()
    .filter(|(version, _)| (oldest..=newest).contains(version))
    .map(|(_, version)| version)
    .collect();
    if versions.is_empty() {
        return Err(TlsError::Settings(
            "the minimum TLS version is greater than the maximum".to_owned(),
        ));
    }
    Ok(versions)
}
