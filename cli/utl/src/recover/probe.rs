//! Probes the members of the cluster that is being recovered, to find out which are still running.
//! This module only performs the IO. The core decides what each result proves.

use std::io::{self, ErrorKind};
use std::time::Duration;

use futures_util::future::join_all;
use quorate_core::files::checkpoint::MemberRecord;
use quorate_core::files::wal::Metadata;
use quorate_core::maintenance::offline::{AddressKind, PeerStatus, PortState, ProbeResult};
use quorate_core::primitives::types::{ClusterId, Index, MemberId, Revision, Term};
use quorate_etcd_cli::cobra::Arguments;
use quorate_etcd_cli::go::os_error;
use quorate_net::client::{Client, Config, Endpoint, Security};
use quorate_net::tls::TlsInfo;
use quorate_server::config::Url;
use tokio::net::{TcpStream, UnixStream};
use tokio::runtime::Runtime;

use crate::failure::Failure;

/// The timeout for one connection attempt or request. A running member responds much sooner.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Checks whether members are running, by connecting to them. Uses the TLS settings that were given
/// on the command line.
pub(super) struct Prober {
    security: Security,
    runtime: Runtime,
}

impl Prober {
    pub(super) fn new(arguments: &Arguments) -> Result<Self, Failure> {
        let text = |flag: &str| arguments.text(flag).to_owned();
        let info = TlsInfo {
            cert_file: text("cert"),
            key_file: text("key"),
            trusted_ca_file: text("cacert"),
            ..TlsInfo::default()
        };
        let is_given = !info.cert_file.is_empty() || !info.trusted_ca_file.is_empty();
        let security = if is_given {
            Security::tls(&info).map_err(Failure::general)?
        } else {
            Security::default()
        };
        let runtime = crate::runtime::new()?;
        Ok(Self { security, runtime })
    }

    /// Probes the peer and client URLs of all `members` concurrently.
    pub(super) fn probe(&self, members: &[MemberRecord]) -> Vec<ProbeResult> {
        let probes = members.iter().map(async |record| {
            let (mut urls, peers) = tokio::join!(
                connect_all(&record.client_urls),
                connect_all(&record.peer_urls)
            );
            for (url, port) in urls.iter_mut().filter(|it| it.1 == PortState::Open) {
                *port = PortState::Queried(self.status(url).await);
                if matches!(port, PortState::Queried(Ok(_))) {
                    break;
                }
            }
            urls.extend(peers);
            ProbeResult::new(record.clone(), &urls)
        });
        self.runtime.block_on(join_all(probes))
    }

    /// Returns the first of `urls` that accepts connections.
    pub(super) fn first_open<'a>(&self, urls: &'a [String]) -> Option<&'a str> {
        let ports = self.runtime.block_on(connect_all(urls));
        let open = ports.iter().find(|(_, port)| *port == PortState::Open);
        open.map(|(url, _)| *url)
    }

    async fn status(&self, url: &str) -> Result<PeerStatus, String> {
        let endpoint = url.parse::<Endpoint>().map_err(|error| error.to_string())?;
        let client = Client::new(Config {
            // The ports were probed directly, and the status must come from the same host.
            endpoints: vec![endpoint.without_proxy()],
            dial_timeout: TIMEOUT,
            call_timeout: Some(TIMEOUT),
            security: self.security.clone(),
            ..Config::default()
        });
        let client = client.map_err(|error| error.to_string())?;
        let status = client.status().await.map_err(|error| error.to_string())?;
        let header = status.header.unwrap_or_default();
        let identity = Metadata {
            member: MemberId(header.member_id),
            cluster: ClusterId(header.cluster_id),
        };
        let leader = (status.leader != 0).then_some(MemberId(status.leader));
        let committed = Index(status.raft_index);
        // Only Quorate exports its last log entry as a metric. For etcd, use the commit index as a
        // lower bound.
        let metrics = client.metrics().await.unwrap_or_default();
        let last = last_entry(&metrics).unwrap_or((Term(status.raft_term), committed));
        let revision = Revision(header.revision);
        Ok(PeerStatus::new(identity, leader, last, committed, revision))
    }
}

async fn connect_all(urls: &[String]) -> Vec<(&str, PortState)> {
    let ports = urls.iter().map(async |url| {
        let port = connect(url).await;
        let unreachable = |error: io::Error| PortState::Unreachable(os_error(&error));
        (url.as_str(), port.unwrap_or_else(unreachable))
    });
    join_all(ports).await
}

async fn connect(url: &str) -> io::Result<PortState> {
    let url = Url::parse(url).map_err(io::Error::other)?;
    if url.scheme.is_unix() {
        let kind = match url.address().starts_with('/') {
            true => AddressKind::AbsolutePath,
            false => AddressKind::RelativePath,
        };
        return Ok(attempt(kind, UnixStream::connect(url.address())).await);
    }
    let addresses = with_timeout(tokio::net::lookup_host(url.address())).await?;
    let attempts = addresses.map(|address| {
        let kind = match address.ip().is_loopback() {
            true => AddressKind::Loopback,
            false => AddressKind::Remote,
        };
        attempt(kind, TcpStream::connect(address))
    });
    Ok(PortState::combine(join_all(attempts).await))
}

async fn attempt<T>(kind: AddressKind, connect: impl Future<Output = io::Result<T>>) -> PortState {
    match with_timeout(connect).await {
        Ok(_) => PortState::Open,
        Err(error) => PortState::from_error(kind, error.kind(), os_error(&error)),
    }
}

async fn with_timeout<T>(operation: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let result = tokio::time::timeout(TIMEOUT, operation).await;
    result.map_err(|_| io::Error::from(ErrorKind::TimedOut))?
}

fn last_entry(metrics: &str) -> Option<(Term, Index)> {
    let mut lines = metrics.lines();
    let found = lines.find_map(|line| line.strip_prefix("quorate_log_last_index{term=\""))?;
    let (term, index) = found.split_once("\"} ")?;
    // Parse as a float, because the Prometheus text format allows an exponent.
    let index = index.parse::<f64>().ok()? as u64;
    Some((Term(term.parse().ok()?), Index(index)))
}
