//! Service discovery through DNS SRV records (`_service._tcp.domain`).
//!
//! Queries go to the system's name servers (`/etc/resolv.conf`). This module neither resolves the
//! discovered hosts to addresses nor authenticates them; `tls` verifies their certificates.

mod exchange;
mod query;
mod response;

use std::cmp::Reverse;
use std::net::{IpAddr, SocketAddr};

use hickory_resolver::proto::rr::{RData, RecordType};

use self::query::StubResolver;

/// A DNS resolver for SRV records.
#[derive(Debug)]
pub struct SrvResolver {
    resolver: StubResolver,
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
    pub fn system() -> Self {
        let resolv_conf = std::fs::read("/etc/resolv.conf").unwrap_or_default();
        let resolver = StubResolver::new(&resolv_conf);
        Self { resolver }
    }

    /// Creates a resolver that queries only `server`.
    pub fn at(server: SocketAddr) -> Self {
        let mut resolver = StubResolver::new(b"domain .");
        resolver.servers = vec![server];
        Self { resolver }
    }

    /// Returns the SRV targets of `service` in `domain`, ordered by priority and then by weight.
    ///
    /// # Errors
    /// If there are no records or the query fails.
    pub async fn lookup(&self, service: &str, domain: &str) -> Result<Vec<SrvTarget>, LookupError> {
        let name = format!("_{service}._tcp.{domain}");
        let found = self.resolver.search(&name, RecordType::SRV).await;
        let found = found.map_err(|error| LookupError {
            name,
            server: error.server,
            reason: error.cause.to_string(),
        })?;
        let mut records: Vec<_> = found
            .into_iter()
            .filter_map(|data| match data {
                RData::SRV(service) => Some(service),
                _ => None,
            })
            .collect();
        records.sort_by_key(|record| (record.priority, Reverse(record.weight)));
        let targets = records.into_iter().map(|record| SrvTarget {
            host: record.target.to_ascii(),
            port: record.port,
        });
        Ok(targets.collect())
    }

    /// The names in all PTR records of an address; empty if the lookup fails.
    pub(crate) async fn reverse_lookup(&self, address: IpAddr) -> Vec<String> {
        let found = self.resolver.query(&address.into(), RecordType::PTR).await;
        let names = found.into_iter().flatten().filter_map(|data| match data {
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
