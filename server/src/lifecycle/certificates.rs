//! Selects this member's TLS certificates: the configured files, or self-signed ones for auto TLS.

use std::path::{Path, PathBuf};

use quorate_net::tls::{TlsError, TlsInfo, self_signed};
use tracing::{info, warn};

use crate::config::{MemberConfig, Security, Url};

/// Returns the certificate files that the member presents. Each is labeled `client` or `peer`, for
/// the kind of connection that uses it.
pub(crate) fn files(config: &MemberConfig) -> Vec<(&'static str, PathBuf)> {
    let clients = config.listen_client_urls.iter();
    let clients = clients
        .chain(&config.listen_client_http_urls)
        .chain(&config.listen_metrics_urls);
    let mut files = Vec::new();
    for (side, security, is_used) in [
        (
            "client",
            &config.client_security,
            clients.clone().any(|url| url.scheme.is_tls()),
        ),
        (
            "peer",
            &config.peer_security,
            config
                .listen_peer_urls
                .iter()
                .any(|url| url.scheme.is_tls()),
        ),
    ] {
        if !is_used {
            continue;
        }
        if security.info.is_empty() && security.auto_tls {
            files.push((
                side,
                auto_tls_directory(&config.data_dir, side).join("cert.pem"),
            ));
        }
        let info = &security.info;
        let configured = [&info.cert_file, &info.client_cert_file]
            .into_iter()
            .filter(|name| !name.is_empty());
        files.extend(configured.map(|name| (side, PathBuf::from(name))));
    }
    files
}

fn auto_tls_directory(data_dir: &Path, side: &str) -> PathBuf {
    data_dir.join("fixtures").join(side)
}

/// Returns the TLS settings for `side`, which is `client` or `peer`. If auto TLS is enabled and no
/// certificate is configured, uses a self-signed certificate for `urls`.
pub(crate) fn settings<'a>(
    side: &str,
    security: &Security,
    data_dir: &Path,
    urls: impl Iterator<Item = &'a Url>,
) -> Result<TlsInfo, TlsError> {
    let mut settings = security.info.clone();
    if security.auto_tls && !settings.is_empty() {
        warn!("ignoring {side} auto TLS since certs given");
    } else if security.auto_tls {
        let hosts: Vec<_> = urls
            .filter(|url| !url.scheme.is_unix())
            .map(|url| url.host.clone())
            .collect();
        let generated = self_signed::certificate(
            &auto_tls_directory(data_dir, side),
            &hosts,
            security.certificate_years,
        )?;
        // As in etcd, auto TLS ignores all other TLS flags except the cipher suites and versions.
        settings = TlsInfo {
            cipher_suites: settings.cipher_suites,
            min_version: settings.min_version,
            max_version: settings.max_version,
            ..generated
        };
    }
    if !settings.is_empty() {
        info!(
            "tls-info" = %settings,
            "cipher-suites" = ?settings.cipher_suites,
            "starting with {side} TLS"
        );
    }
    Ok(settings)
}
