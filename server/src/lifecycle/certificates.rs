//! Selects this member's TLS certificates: the configured files, or self-signed ones for auto TLS.

use std::path::{Path, PathBuf};

use quorate_net::tls::{TlsError, TlsInfo, self_signed};
use tracing::{info, warn};

use crate::config::{Config, Security, Url};
use crate::vitals::TlsFiles;

/// Returns the certificates and CA bundles in use, each with its `side` label in the metrics.
pub(crate) fn files(config: &Config) -> Vec<(&'static str, PathBuf)> {
    let mut files = Vec::new();
    for ([side, ca_side], security) in sides(config) {
        let info = &security.info;
        if info.is_empty() && security.auto_tls {
            let generated = auto_tls_directory(&config.data_dir, side).join("cert.pem");
            files.push((side, generated));
            continue;
        }
        let configured = [
            (side, &info.cert_file),
            (side, &info.client_cert_file),
            (ca_side, &info.trusted_ca_file),
        ];
        let configured = configured.into_iter().filter(|it| !it.1.is_empty());
        files.extend(configured.map(|(side, name)| (side, PathBuf::from(name))));
    }
    files
}

/// Returns the TLS files that an operator can replace while the member runs.
pub(crate) fn replaceable(config: &Config) -> Vec<TlsFiles> {
    let configured = sides(config).filter(|(_, security)| !security.info.is_empty());
    let files = configured.map(|([side, _], security)| TlsFiles::new(side, security.info.clone()));
    files.collect()
}

/// Returns the labels and the settings of each side that listens with TLS.
fn sides(config: &Config) -> impl Iterator<Item = ([&'static str; 2], &Security)> {
    let has_tls = |urls: &Vec<Url>| urls.iter().any(|url| url.scheme.is_tls());
    let client_urls = [
        &config.listen_client_urls,
        &config.listen_client_http_urls,
        &config.listen_metrics_urls,
    ];
    let clients = (["client", "client-ca"], &config.client_security);
    let peers = (["peer", "peer-ca"], &config.peer_security);
    let clients = client_urls.into_iter().any(has_tls).then_some(clients);
    let peers = has_tls(&config.listen_peer_urls).then_some(peers);
    clients.into_iter().chain(peers)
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
