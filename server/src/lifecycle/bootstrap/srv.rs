//! DNS SRV discovery (`--discovery-srv`): each initial member has an SRV record in the domain.
//!
//! ```text
//!   _etcd-server-ssl[-NAME]._tcp.DOMAIN   members that use TLS
//!   _etcd-server[-NAME]._tcp.DOMAIN       members that use plain HTTP
//! ```
//!
//! SRV records carry no member names. The record that matches an advertised peer address gets this
//! member's name, and the others are numbered. The result replaces `--initial-cluster` and goes
//! through the same validation.

use std::net::SocketAddr;

use quorate_net::srv::{SrvResolver, service_name};
use tracing::{info, warn};

use super::BootstrapError;
use crate::config::{Config, SrvDiscovery, Url, parse_cluster, texts};

/// Looks up the initial members in DNS SRV records, and returns a copy of `config` with
/// `initial_cluster` filled in. Returns `None` if SRV discovery is disabled, or if
/// `initial_cluster` is already set.
pub(crate) async fn discover_by_srv(config: &Config) -> Result<Option<Config>, BootstrapError> {
    match &config.by_dns {
        Some(by_dns) if config.initial_cluster.is_empty() => {
            let resolved = resolve_initial_cluster(config, by_dns, &SrvResolver::system()).await?;
            Ok(Some(resolved))
        }
        _ => Ok(None),
    }
}

/// Queries the SRV records, and returns a copy of `config` with `initial_cluster` set from them.
async fn resolve_initial_cluster(
    config: &Config,
    by_dns: &SrvDiscovery,
    resolver: &SrvResolver,
) -> Result<Config, BootstrapError> {
    let results = query_members(config, by_dns, resolver).await;
    if !results.errors.is_empty() {
        let error = results.errors.join("\n");
        warn!(error, "failed to resolve during SRV discovery");
        if results.entries.is_empty() {
            return Err(BootstrapError::Dns(error));
        }
    }
    for node in &results.entries {
        info!(node, "got bootstrap from DNS for etcd-server");
    }
    let initial_cluster = results.entries.join(",");
    let is_listed = parse_cluster(&initial_cluster)
        .is_ok_and(|members| members.contains_key(config.name.as_str()));
    if !is_listed {
        let message = format!(
            "cannot find local etcd member {:?} in SRV records",
            config.name
        );
        return Err(BootstrapError::Dns(message));
    }
    let mut resolved = config.clone();
    let info = &mut resolved.peer_security.info;
    if initial_cluster.contains("https://") && info.trusted_ca_file.is_empty() {
        // Require peer certificates to be valid for the `--discovery-srv` domain. Without this
        // requirement, any host that an SRV record names would be accepted with a certificate for
        // just its own host name.
        info.server_name.clone_from(&by_dns.domain);
    }
    resolved.initial_cluster = initial_cluster;
    Ok(resolved)
}

/// The combined results of the TLS and plaintext SRV lookups.
#[derive(Debug, Default)]
struct SrvResults {
    /// The members found, as `name=URL` entries in `--initial-cluster` format.
    entries: Vec<String>,
    errors: Vec<String>,
}

async fn query_members(
    config: &Config,
    by_dns: &SrvDiscovery,
    resolver: &SrvResolver,
) -> SrvResults {
    let mut results = SrvResults::default();
    for (is_tls, scheme, base) in [
        (true, "https", "etcd-server-ssl"),
        (false, "http", "etcd-server"),
    ] {
        let service = service_name("etcd-server", is_tls, &by_dns.service_name);
        let query = SrvQuery {
            config,
            service: &service,
            scheme,
        };
        let error = match query.entries(resolver, &by_dns.domain).await {
            Ok(entries) => {
                results.entries.extend(entries);
                String::new()
            }
            Err(error) => {
                results.errors.push(error.clone());
                error
            }
        };
        info!(
            "service-scheme" = scheme,
            "service-name" = service,
            "server-name" = config.name,
            "discovery-srv" = by_dns.domain,
            "advertise-peer-urls" = ?texts(&config.initial_advertise_peer_urls),
            "found-cluster" = ?results.entries,
            error,
            "get cluster for {base} SRV"
        );
    }
    results
}

/// An SRV lookup for one service name and URL scheme.
struct SrvQuery<'a> {
    config: &'a Config,
    service: &'a str,
    scheme: &'a str,
}

impl SrvQuery<'_> {
    async fn entries(&self, resolver: &SrvResolver, domain: &str) -> Result<Vec<String>, String> {
        let mut own = Vec::new();
        for url in &self.config.initial_advertise_peer_urls {
            own.push((first_address(&url.host, url.port).await?, url));
        }
        let failed = |error: String| {
            let service = self.service;
            format!("error querying DNS SRV records for _{service} {error}")
        };
        let records = resolver.lookup(self.service, domain).await;
        let records = records.map_err(|error| failed(error.to_string()))?;
        let (mut entries, mut other_members, mut last_error) = (Vec::new(), 0, None);
        for record in records {
            let host = record.host.strip_suffix('.').unwrap_or(&record.host);
            let address = match first_address(host, record.port).await {
                Ok(address) => address,
                Err(error) => {
                    last_error = Some(error);
                    continue;
                }
            };
            let own_url = own.iter().find(|(own, _)| *own == address);
            let name = if own_url.is_some() {
                self.config.name.clone()
            } else {
                other_members += 1;
                (other_members - 1).to_string()
            };
            let url = format!("{}://{}", self.scheme, with_port(host, record.port));
            match own_url {
                Some((_, own)) if !self.has_same_scheme(own) => {
                    last_error = Some(format!(
                        "bootstrap at {url} from DNS for {} has scheme mismatch with expected peer {own}",
                        self.service
                    ));
                }
                _ => entries.push(format!("{name}={url}")),
            }
        }
        match last_error {
            Some(error) if entries.is_empty() => Err(failed(error)),
            _ => Ok(entries),
        }
    }

    fn has_same_scheme(&self, own: &Url) -> bool {
        own.to_string().starts_with(&format!("{}://", self.scheme))
    }
}

/// Resolves `host` to its first IPv4 address, or to its first address if it has no IPv4 address.
async fn first_address(host: &str, port: u16) -> Result<SocketAddr, String> {
    let addresses = quorate_client::socket::lookup_host(&with_port(host, port)).await;
    let addresses = addresses.map_err(|_| format!("lookup {host}: no such host"))?;
    let ipv4 = addresses.iter().find(|address| address.is_ipv4());
    ipv4.or_else(|| addresses.first())
        .copied()
        .ok_or_else(|| format!("lookup {host}: no such host"))
}

fn with_port(host: &str, port: u16) -> String {
    if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

#[cfg(test)]
mod tests {
    use quorate_testkit::DnsServer;

    use super::*;
    use crate::config::testing::config;

    /// Runs SRV discovery for a member `m1` with `flags`, against a local DNS server that serves
    /// `zone`.
    async fn discover(zone: DnsServer, flags: &str) -> Result<Config, String> {
        let config = config(&format!("--name m1 --discovery-srv cluster.test {flags}"));
        let resolver = SrvResolver::at(zone.serve("127.0.0.1:0"));
        let by_dns = config.by_dns.clone().unwrap();
        let resolved = resolve_initial_cluster(&config, &by_dns, &resolver).await;
        resolved.map_err(|error| error.to_string())
    }

    fn zone_with_two_members(name: &str) -> DnsServer {
        DnsServer::default()
            .service(name, 1, "localhost.", 1111)
            .service(name, 0, "127.0.0.1.", 2222)
    }

    const ADVERTISE_FLAG: &str = "--initial-advertise-peer-urls http://127.0.0.1:1111";

    #[tokio::test]
    async fn local_record_gets_the_member_name_and_others_are_numbered() {
        let zone = zone_with_two_members("_etcd-server._tcp.cluster.test.");
        let resolved = discover(zone, ADVERTISE_FLAG).await.unwrap();
        assert_eq!(
            resolved.initial_cluster,
            "0=http://127.0.0.1:2222,m1=http://localhost:1111"
        );
        assert_eq!(resolved.peer_security.info.server_name, "");
    }

    #[tokio::test]
    async fn service_name_suffix_selects_the_cluster() {
        let zone = zone_with_two_members("_etcd-server-blue._tcp.cluster.test.");
        let blue = format!("{ADVERTISE_FLAG} --discovery-srv-name blue");
        let resolved = discover(zone.clone(), &blue).await.unwrap();
        let cluster = resolved.initial_cluster;
        assert!(cluster.contains("m1=http://localhost:1111"), "{cluster}");
        let error = discover(zone, ADVERTISE_FLAG).await.unwrap_err();
        let message = ": no such host\nerror querying DNS SRV records for _etcd-server lookup \
                     _etcd-server._tcp.cluster.test on 127.0.0.1:";
        assert!(error.contains(message), "{error}");
        let start = "error setting up initial cluster: error querying DNS SRV records for _etcd-server-ssl lookup";
        assert!(error.starts_with(start), "{error}");
    }

    #[tokio::test]
    async fn peer_certificates_must_match_the_domain_unless_a_ca_is_set() {
        let zone = zone_with_two_members("_etcd-server-ssl._tcp.cluster.test.");
        let own = ADVERTISE_FLAG.replace("http", "https");
        let resolved = discover(zone.clone(), &own).await.unwrap();
        assert_eq!(
            resolved.initial_cluster,
            "0=https://127.0.0.1:2222,m1=https://localhost:1111"
        );
        assert_eq!(resolved.peer_security.info.server_name, "cluster.test");
        let trusting = format!("{own} --peer-trusted-ca-file ca.pem");
        let resolved = discover(zone, &trusting).await.unwrap();
        assert_eq!(resolved.peer_security.info.server_name, "");
    }

    #[tokio::test]
    async fn discovery_fails_if_the_member_is_unlisted_or_has_another_scheme() {
        let zone = zone_with_two_members("_etcd-server._tcp.cluster.test.");
        let elsewhere = "--initial-advertise-peer-urls http://127.0.0.1:3333";
        let other_scheme = ADVERTISE_FLAG.replace("http", "https");
        for flags in [elsewhere, &other_scheme] {
            assert_eq!(
                discover(zone.clone(), flags).await.unwrap_err(),
                "error setting up initial cluster: cannot find local etcd member \"m1\" in SRV records"
            );
        }
        let alone =
            DnsServer::default().service("_etcd-server._tcp.cluster.test.", 0, "localhost.", 1111);
        let error = discover(alone, &other_scheme).await.unwrap_err();
        let message = "bootstrap at http://localhost:1111 from DNS for etcd-server has scheme mismatch with \
                     expected peer https://127.0.0.1:1111";
        assert!(error.ends_with(message), "{error}");
    }
}
