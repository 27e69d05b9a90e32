//! Configuration of v3 discovery and DNS SRV discovery, the alternatives to `--initial-cluster`.

use std::time::Duration;

use quorate_net::tls::TlsInfo;

use super::Config;
use super::member::positive;
use super::settings::Settings;

/// Settings for v3 discovery, in which the initial members register with another etcd cluster (the
/// discovery service).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Discovery {
    /// The token that identifies the new cluster.
    pub token: String,
    /// The client URLs of the discovery service.
    pub endpoints: Vec<String>,
    /// The timeout for establishing a connection.
    pub dial_timeout: Duration,
    /// The timeout for each request.
    pub request_timeout: Duration,
    /// The keepalive interval and keepalive timeout, if both are set.
    pub keep_alive: Option<(Duration, Duration)>,
    /// The user name for authentication, or empty to skip authentication.
    pub user: String,
    /// The password for `user`.
    pub password: String,
    /// TLS settings for the discovery service. If `None`, each endpoint's scheme determines whether
    /// TLS is used.
    #[cfg(not(madsim))]
    pub security: Option<TlsInfo>,
}

impl Discovery {
    /// Reads the already validated discovery flags. Returns `None` if no endpoints are set.
    pub(super) fn new(settings: &Settings) -> Option<Self> {
        let endpoints = settings.list("discovery-endpoints");
        if endpoints.is_empty() {
            return None;
        }
        let duration = |flag| positive(settings.duration(flag));
        Some(Self {
            token: settings.text("discovery-token"),
            endpoints,
            dial_timeout: duration("discovery-dial-timeout").unwrap_or(Duration::MAX),
            request_timeout: duration("discovery-request-timeout").unwrap_or_default(),
            keep_alive: duration("discovery-keepalive-time")
                .zip(duration("discovery-keepalive-timeout")),
            user: settings.text("discovery-user"),
            password: settings.text("discovery-password"),
            #[cfg(not(madsim))]
            security: security(settings),
        })
    }
}

/// Returns the TLS settings for the discovery client. Setting a TLS file, a server name or
/// `--discovery-insecure-skip-tls-verify` enables TLS regardless of
/// `--discovery-insecure-transport`.
fn security(settings: &Settings) -> Option<TlsInfo> {
    let info = TlsInfo {
        cert_file: settings.text("discovery-cert"),
        key_file: settings.text("discovery-key"),
        trusted_ca_file: settings.text("discovery-cacert"),
        server_name: settings.text("discovery-server-name"),
        insecure_skip_verify: settings.bool("discovery-insecure-skip-tls-verify"),
        ..TlsInfo::default()
    };
    let use_tls = info != TlsInfo::default() || !settings.bool("discovery-insecure-transport");
    use_tls.then_some(info)
}

/// Settings for discovering the initial members from DNS SRV records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SrvDiscovery {
    /// The domain to query (`--discovery-srv`).
    pub domain: String,
    /// The service name suffix that distinguishes clusters in one domain (`--discovery-srv-name`).
    /// May be empty.
    pub service_name: String,
}

impl SrvDiscovery {
    pub(super) fn new(settings: &Settings) -> Option<Self> {
        let domain = settings.text("discovery-srv");
        (!domain.is_empty()).then(|| Self {
            domain,
            service_name: settings.text("discovery-srv-name"),
        })
    }
}

impl Config {
    /// Sets `initial_cluster` to a placeholder, which the result of discovery later replaces. For
    /// v3 discovery, the placeholder lists only this member, and the discovery token becomes the
    /// initial cluster token. For SRV discovery, the placeholder is an empty string.
    pub(super) fn prepare_discovery(&mut self) {
        if let Some(discovery) = &self.discovery {
            self.initial_cluster_token.clone_from(&discovery.token);
            self.initial_cluster = self.initial_cluster_entry();
        }
        if self.by_dns.is_some() {
            self.initial_cluster.clear();
        }
    }
}
