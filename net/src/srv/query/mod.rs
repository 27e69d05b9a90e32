//! DNS queries in the order of Go's resolver.
//!
//! The name servers are tried one at a time, so a fallback server counts only if the servers before
//! it fail. hickory's resolver cannot do that, even in its ordered mode: all servers share one
//! timeout, a refusal ends the lookup, and a server's address cannot have a zone.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _};
use std::time::Duration;

use hickory_resolver::proto::op::{Query, ResponseCode};
use hickory_resolver::proto::rr::{Name, RData, RecordType};

use super::exchange::exchange;

/// Go and the C library ignore further name servers.
const SERVERS_MAX: usize = 3;

/// Name servers to query if `/etc/resolv.conf` lists none, as in Go.
const FALLBACK_SERVERS: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::LOCALHOST),
    IpAddr::V6(Ipv6Addr::LOCALHOST),
];

const PORT: u16 = 53;

/// A resolver with the settings of `/etc/resolv.conf`.
#[derive(Debug)]
pub(super) struct StubResolver {
    /// Never empty.
    pub(super) servers: Vec<SocketAddr>,
    search: Vec<Name>,
    ndots: usize,
    attempts: u32,
    timeout: Duration,
    use_tcp: bool,
}

/// A failed query, and the last server that it was sent to.
#[derive(Debug)]
pub(super) struct QueryError {
    pub(super) server: SocketAddr,
    pub(super) cause: Cause,
}

/// Why a query failed, in Go's words.
#[derive(Debug, thiserror::Error)]
pub(super) enum Cause {
    #[error("no such host")]
    NoSuchHost,
    #[error("i/o timeout")]
    Timeout,
    #[error("server misbehaving")]
    Misbehaving,
    #[error("lame referral")]
    LameReferral,
    #[error("cannot unmarshal DNS message")]
    Malformed,
    #[error("{0}")]
    Other(String),
}

impl StubResolver {
    /// Creates a resolver from the text of `/etc/resolv.conf`. Invalid settings are skipped.
    pub(super) fn new(resolv_conf: &[u8]) -> Self {
        let (config, _) = resolv_conf::Config::parse_with_errors(resolv_conf);
        let text = String::from_utf8_lossy(resolv_conf);
        let mut servers = Vec::from_iter(text.lines().filter_map(name_server).take(SERVERS_MAX));
        if servers.is_empty() {
            servers.extend(FALLBACK_SERVERS.map(|ip| SocketAddr::new(ip, PORT)));
        }
        let mut search: Vec<String> = config.get_last_search_or_domain().cloned().collect();
        if search.is_empty() {
            search.extend(config.get_system_domain());
        }
        let domains = search.iter().flat_map(Name::from_str_relaxed);
        Self {
            servers,
            search: domains.filter(|domain| !domain.is_root()).collect(),
            ndots: config.ndots as usize,
            attempts: config.attempts.max(1),
            timeout: Duration::from_secs(config.timeout.max(1).into()),
            use_tcp: config.use_vc,
        }
    }

    /// Returns the records of `name`, with the search domains applied.
    pub(super) async fn search(
        &self,
        name: &str,
        kind: RecordType,
    ) -> Result<Vec<RData>, QueryError> {
        let mut last_error = Cause::NoSuchHost.at(self.servers[0]);
        for candidate in self.candidates(name) {
            match self.query(&candidate, kind).await {
                Ok(records) => return Ok(records),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    /// Returns the fully qualified names to try, in order. An invalid name has none.
    fn candidates(&self, text: &str) -> Vec<Name> {
        let Ok(mut name) = Name::from_str_relaxed(text) else {
            return Vec::new();
        };
        if name.is_fqdn() {
            return vec![name];
        }
        let in_domain = |domain| name.clone().append_domain(domain).ok();
        let mut candidates: Vec<_> = self.search.iter().filter_map(in_domain).collect();
        name.set_fqdn(true);
        if text.matches('.').count() >= self.ndots {
            candidates.insert(0, name);
        } else {
            candidates.push(name);
        }
        candidates
    }

    /// Returns the records of a fully qualified name, from the first server that responds properly.
    pub(super) async fn query(
        &self,
        name: &Name,
        kind: RecordType,
    ) -> Result<Vec<RData>, QueryError> {
        let mut last_error = None;
        for _ in 0..self.attempts {
            for &server in &self.servers {
                match self.query_server(server, name, kind).await {
                    Ok(records) => return Ok(records),
                    Err(Cause::NoSuchHost) => return Err(Cause::NoSuchHost.at(server)),
                    Err(cause) => last_error = Some(cause.at(server)),
                }
            }
        }
        Err(last_error.expect("there is at least one attempt and one server"))
    }

    async fn query_server(
        &self,
        server: SocketAddr,
        name: &Name,
        kind: RecordType,
    ) -> Result<Vec<RData>, Cause> {
        let query = Query::query(name.clone(), kind);
        let response = exchange(server, query, self.use_tcp, self.timeout).await;
        let response = response.map_err(|error| match error.kind() {
            ErrorKind::TimedOut => Cause::Timeout,
            _ => Cause::Other(error.to_string()),
        })?;
        let header = response.metadata;
        match (header.response_code, response.answers) {
            (ResponseCode::NoError, None) => Err(Cause::Malformed),
            (ResponseCode::NoError, Some(records)) if !records.is_empty() => Ok(records),
            (ResponseCode::NoError, _) if !header.authoritative && !header.recursion_available => {
                Err(Cause::LameReferral)
            }
            (ResponseCode::NoError | ResponseCode::NXDomain, _) => Err(Cause::NoSuchHost),
            _ => Err(Cause::Misbehaving),
        }
    }
}

/// Returns the address on a `nameserver` line. The `resolv_conf` crate skips an address whose zone
/// has punctuation, as in `fe80::1%br-lan`.
fn name_server(line: &str) -> Option<SocketAddr> {
    let mut words = line.split(['#', ';']).next()?.split_whitespace();
    let ("nameserver", address) = (words.next()?, words.next()?) else {
        return None;
    };
    let Some((ip, _zone)) = address.split_once('%') else {
        return Some(SocketAddr::new(address.parse().ok()?, PORT));
    };
    let without_zone = SocketAddr::from((ip.parse::<Ipv6Addr>().ok()?, PORT));
    // The C library converts the zone to an interface index. As in Go, an unknown zone is ignored.
    let mut with_zone = (address, PORT).to_socket_addrs().into_iter().flatten();
    Some(with_zone.next().unwrap_or(without_zone))
}

impl Cause {
    fn at(self, server: SocketAddr) -> QueryError {
        let cause = self;
        QueryError { server, cause }
    }
}

#[cfg(test)]
mod tests;
