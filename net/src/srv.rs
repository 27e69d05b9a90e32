//! Service discovery through DNS SRV records (`_service._tcp.domain`).
//!
//! Queries go to the system's name servers (`/etc/resolv.conf`). This module neither resolves the
//! discovered hosts to addresses nor authenticates them; `tls` verifies their certificates.

use std::cmp::Reverse;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

pub use crate::compat::srv::*;
use hickory_resolver::TokioResolver;
use hickory_resolver::config::{ConnectionConfig, NameServerConfig, ResolverConfig, ResolverOpts};
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::RData;
use hickory_resolver::system_conf::read_system_conf;

/// Name servers to query if there is no `/etc/resolv.conf`, as in Go.
const FALLBACK_SERVERS: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::LOCALHOST),
    IpAddr::V6(Ipv6Addr::LOCALHOST),
];

/// A DNS resolver for SRV records.
#[derive(Debug)]
pub struct SrvResolver {
    resolver: TokioResolver,
    /// The name server to report in error messages.
    server: SocketAddr,
}

/// The host and port of one SRV record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SrvTarget {
    /// The host name as it appears in the record. A fully qualified name ends with a dot.
    pub host: String,
    /// The port of the service.
    pub port: u16,
}

/// A failed SRV lookup. The message has the format of Go's DNS errors, which etcd prints.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("lookup {name} on {server}: {reason}")]
pub struct LookupError {
    name: String,
    server: SocketAddr,
    reason: String,
}

impl SrvResolver {
    /// Creates a resolver that uses the system's name servers.
    ///
    /// # Panics
    /// Never in practice: building a resolver can fail only for DNS over TLS, which is not used.
    pub fn system() -> Self {
        let (config, options) = read_system_conf().unwrap_or_else(|_| {
            let servers = FALLBACK_SERVERS.map(NameServerConfig::udp_and_tcp).to_vec();
            let config = ResolverConfig::from_parts(None, Vec::new(), servers);
            (config, ResolverOpts::default())
        });
        Self::new(config, options)
    }

    /// Creates a resolver that queries only `server`.
    ///
    /// # Panics
    /// Never in practice; see [`Self::system`].
    pub fn at(server: SocketAddr) -> Self {
        let mut connection = ConnectionConfig::udp();
        connection.port = server.port();
        let server = NameServerConfig::new(server.ip(), true, vec![connection]);
        let config = ResolverConfig::from_parts(None, Vec::new(), vec![server]);
        Self::new(config, ResolverOpts::default())
    }

    fn new(config: ResolverConfig, options: ResolverOpts) -> Self {
        let server = config.name_servers().first().map_or(
            SocketAddr::new(FALLBACK_SERVERS[0], 53),
            |server| {
                let port = server.connections.first();
                SocketAddr::new(server.ip, port.map_or(53, |connection| connection.port))
            },
        );
        let builder = TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());
        let resolver = builder.with_options(options).build();
        Self {
            resolver: resolver.expect("a resolver without TLS always builds"),
            server,
        }
    }

    /// Returns the SRV targets of `service` in `domain`, ordered by priority and then by weight.
    ///
    /// # Errors
    /// If there are no records or the query fails.
    pub async fn lookup(&self, service: &str, domain: &str) -> Result<Vec<SrvTarget>, LookupError> {
        let name = format!("_{service}._tcp.{domain}");
        let lookup_error = |reason: String| LookupError {
            name: name.clone(),
            server: self.server,
            reason,
        };
        let found = self.resolver.srv_lookup(name.as_str()).await;
        let found = found.map_err(|error| lookup_error(go_message(&error)))?;
        let mut records: Vec<_> = found
            .answers()
            .iter()
            .filter_map(|record| match &record.data {
                RData::SRV(service) => Some(service),
                _ => None,
            })
            .collect();
        if records.is_empty() {
            return Err(lookup_error("no such host".to_owned()));
        }
        records.sort_by_key(|record| (record.priority, Reverse(record.weight)));
        let targets = records.into_iter().map(|record| SrvTarget {
            host: record.target.to_utf8(),
            port: record.port,
        });
        Ok(targets.collect())
    }

    /// The names in all PTR records of an address; empty if the lookup fails.
    pub(crate) async fn reverse_lookup(&self, address: IpAddr) -> Vec<String> {
        let Ok(found) = self.resolver.reverse_lookup(address).await else {
            return Vec::new();
        };
        let names = found
            .answers()
            .iter()
            .filter_map(|record| match &record.data {
                RData::PTR(name) => Some(name.0.to_ascii()),
                _ => None,
            });
        names.collect()
    }
}

/// Returns etcd's SRV service name: `service`, then `-ssl` for TLS, then an optional suffix that
/// distinguishes clusters in the same domain.
pub fn service_name(service: &str, is_tls: bool, suffix: &str) -> String {
    let tls = if is_tls { "-ssl" } else { "" };
    let dash = if suffix.is_empty() { "" } else { "-" };
    format!("{service}{tls}{dash}{suffix}")
}

fn go_message(error: &NetError) -> String {
    match error {
        error if error.is_no_records_found() || error.is_nx_domain() => "no such host".to_owned(),
        NetError::Timeout => "i/o timeout".to_owned(),
        NetError::Dns(_) => "server misbehaving".to_owned(),
        other => other.to_string(),
    }
}
