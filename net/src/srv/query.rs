//! DNS queries in the order of Go's resolver.
//!
//! The name servers are tried one at a time, so a fallback server counts only if the servers before
//! it fail. hickory's own resolver queries several at once, gives up after a refusal, and responds
//! to reverse lookups of loopback addresses by itself.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hickory_resolver::config::{NameServerConfig, ResolverConfig, ResolverOpts};
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::net::xfer::{DnsHandle as _, FirstAnswer as _};
use hickory_resolver::net::{DnsError, NetError};
use hickory_resolver::proto::op::{DnsRequestOptions, Query, ResponseCode};
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use hickory_resolver::{NameServerPool, PoolContext, TlsConfig};

/// Go and the C library ignore further name servers.
const SERVERS_MAX: usize = 3;

const TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// The settings of `/etc/resolv.conf`.
#[derive(Debug)]
pub(super) struct StubResolver {
    servers: Vec<NameServerConfig>,
    search: Vec<Name>,
    options: ResolverOpts,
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
    #[error("{0}")]
    Other(String),
}

impl StubResolver {
    /// `config` must have a name server.
    pub(super) fn new(config: &ResolverConfig, mut options: ResolverOpts) -> Self {
        options.attempts = options.attempts.max(1);
        options.timeout = options.timeout.max(TIMEOUT_MIN);
        let servers = config.name_servers().iter().take(SERVERS_MAX);
        Self {
            servers: servers.cloned().collect(),
            search: match config.search() {
                [] => config.domain().into_iter().cloned().collect(),
                search => search.to_vec(),
            },
            options,
        }
    }

    /// Returns the records of `name`, with the search domains applied.
    pub(super) async fn search(
        &self,
        name: &str,
        kind: RecordType,
    ) -> Result<Vec<RData>, QueryError> {
        let mut last_error = error(&self.servers[0], Cause::NoSuchHost);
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
        if text.matches('.').count() >= self.options.ndots {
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
        for _ in 0..self.options.attempts {
            for server in &self.servers {
                match self.exchange(server, name, kind).await {
                    Ok(records) if records.is_empty() => {
                        return Err(error(server, Cause::NoSuchHost));
                    }
                    Ok(records) => return Ok(records),
                    Err(cause) => last_error = Some(error(server, cause)),
                }
            }
        }
        Err(last_error.expect("there is at least one attempt and one server"))
    }

    /// Sends one query. No records mean that the server knows that there are none.
    async fn exchange(
        &self,
        server: &NameServerConfig,
        name: &Name,
        kind: RecordType,
    ) -> Result<Vec<RData>, Cause> {
        let tls = TlsConfig::new().map_err(|error| Cause::Other(error.to_string()))?;
        let context = Arc::new(PoolContext::new(self.options.clone(), tls));
        // The pool repeats the query over TCP if the response is truncated.
        let pool =
            NameServerPool::from_config([server.clone()], context, TokioRuntimeProvider::default());
        let mut options = DnsRequestOptions::default();
        // As in Go, so that the records of a large cluster fit in a UDP response.
        options.use_edns = true;
        let response = pool.lookup(Query::query(name.clone(), kind), options);
        match response.first_answer().await {
            Ok(response) => {
                let records = response.answers.iter().map(|record| &record.data);
                let wanted = records.filter(|data| data.record_type() == kind);
                Ok(wanted.cloned().collect())
            }
            Err(NetError::Dns(DnsError::NoRecordsFound(empty))) => {
                // A server that does not recurse sends a referral, which has no SOA record.
                match empty.response_code == ResponseCode::NXDomain || empty.soa.is_some() {
                    true => Ok(Vec::new()),
                    false => Err(Cause::NoSuchHost),
                }
            }
            Err(NetError::Dns(_)) => Err(Cause::Misbehaving),
            Err(NetError::Timeout) => Err(Cause::Timeout),
            Err(other) => Err(Cause::Other(other.to_string())),
        }
    }
}

fn error(server: &NameServerConfig, cause: Cause) -> QueryError {
    let port = server.connections.first().map_or(53, |it| it.port);
    QueryError {
        server: SocketAddr::new(server.ip, port),
        cause,
    }
}

#[cfg(test)]
mod tests {
    use hickory_resolver::config::ConnectionConfig;
    use hickory_resolver::proto::op::Message;
    use hickory_resolver::proto::rr::Record;
    use hickory_resolver::proto::rr::rdata::PTR;
    use tokio::net::UdpSocket;

    use super::*;

    #[derive(Clone, Copy, Debug)]
    enum Behavior {
        Knows,
        Returns(ResponseCode),
        Silent,
    }
    use Behavior::{Knows, Returns, Silent};

    /// A server that knows the name is slower than the others.
    async fn serve(behavior: Behavior) -> NameServerConfig {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        tokio::spawn(async move {
            let mut buffer = [0; 512];
            while let Ok((length, from)) = socket.recv_from(&mut buffer).await {
                let request = Message::from_vec(&buffer[..length]).unwrap();
                let mut response = Message::response(request.metadata.id, request.metadata.op_code);
                let query = request.queries[0].clone();
                match behavior {
                    Silent => continue,
                    Returns(code) => response.metadata.response_code = code,
                    Knows => {
                        tokio::time::sleep(Duration::from_millis(20)).await;
                        let data = RData::PTR(PTR("db.test.".parse().unwrap()));
                        response.add_answer(Record::from_rdata(query.name().clone(), 60, data));
                    }
                }
                response.add_query(query);
                let _ = socket.send_to(&response.to_vec().unwrap(), from).await;
            }
        });
        let mut connection = ConnectionConfig::udp();
        connection.port = address.port();
        NameServerConfig::new(address.ip(), true, vec![connection])
    }

    #[tokio::test]
    async fn a_later_server_counts_only_if_the_earlier_ones_fail() {
        let unknown = Returns(ResponseCode::NXDomain);
        for (first, second, is_found) in [
            (Knows, unknown, true),
            (unknown, Knows, false),
            (Returns(ResponseCode::Refused), Knows, true),
            (Returns(ResponseCode::ServFail), Knows, true),
            (Returns(ResponseCode::NoError), Knows, true),
            (Silent, Knows, true),
        ] {
            let servers = vec![serve(first).await, serve(second).await];
            let config = ResolverConfig::from_parts(None, Vec::new(), servers);
            let mut options = ResolverOpts::default();
            if matches!(first, Silent) {
                options.timeout = TIMEOUT_MIN;
            }
            let name = Name::from(std::net::Ipv4Addr::new(127, 0, 0, 2));
            let resolver = StubResolver::new(&config, options);
            let found = resolver.query(&name, RecordType::PTR).await;
            assert_eq!(found.is_ok(), is_found, "{first:?}, {second:?}: {found:?}");
        }
    }

    #[test]
    fn ndots_decides_whether_the_search_domains_come_first() {
        let search = vec!["a.test".parse().unwrap(), "b.test".parse().unwrap()];
        let config = ResolverConfig::from_parts(None, search, Vec::new());
        let mut options = ResolverOpts::default();
        options.ndots = 2;
        let resolver = StubResolver::new(&config, options);
        let names = |text| Vec::from_iter(resolver.candidates(text).iter().map(Name::to_ascii));
        assert_eq!(names("_x.y"), ["_x.y.a.test.", "_x.y.b.test.", "_x.y."]);
        assert_eq!(names("x.y.z"), ["x.y.z.", "x.y.z.a.test.", "x.y.z.b.test."]);
        assert_eq!(names("x."), ["x."]);
    }
}
