//! Probes the members of the cluster that is being recovered, to find out which are still running.
//!
//! Each probe starts with a plain socket connection, which needs no credentials. A member that
//! accepts the connection counts as running, even if its status cannot be read because of TLS,
//! authentication or a stall.

use std::io::{self, ErrorKind};
use std::time::Duration;

use futures_util::future::join_all;
use quorate_core::checkpoint::MemberRecord;
use quorate_core::offline::{Evidence, PeerStatus};
use quorate_core::types::{ClusterId, Index, MemberId, Revision, Term};
use quorate_core::wal::Metadata;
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

/// The result of probing one member.
#[derive(Debug)]
pub(super) struct ProbeResult {
    pub(super) record: MemberRecord,
    pub(super) evidence: Evidence,
    /// The address that was probed and the error that occurred, which show the operator how
    /// `evidence` was determined.
    pub(super) detail: String,
}

/// The result of connecting to one URL.
#[derive(Debug, PartialEq)]
enum PortState {
    Open,
    /// The host is reachable, but no process listens at the address.
    Closed,
    Unreachable(String),
}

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
            let (evidence, detail) = self.evidence(record).await;
            ProbeResult {
                record: record.clone(),
                evidence,
                detail,
            }
        });
        self.runtime.block_on(join_all(probes))
    }

    /// Returns the first of `urls` that accepts connections.
    pub(super) fn first_open<'a>(&self, urls: &'a [String]) -> Option<&'a str> {
        let ports = self.runtime.block_on(connect_all(urls));
        let open = ports.iter().find(|(_, port)| *port == PortState::Open);
        open.map(|(url, _)| *url)
    }

    async fn evidence(&self, record: &MemberRecord) -> (Evidence, String) {
        let (clients, peers) = tokio::join!(
            connect_all(&record.client_urls),
            connect_all(&record.peer_urls)
        );
        let mut listening = None;
        for (url, port) in &clients {
            if matches!(port, PortState::Open) {
                match self.status(url).await {
                    Ok(status) => return (Evidence::Running(status), (*url).to_owned()),
                    Err(error) => listening = Some(format!("{url}: {error}")),
                }
            }
        }
        let open_peer = peers.iter().find(|(_, port)| *port == PortState::Open);
        let open_peer = open_peer.map(|(url, _)| format!("{url} accepts connections"));
        if let Some(detail) = listening.or(open_peer) {
            return (Evidence::Listening, detail);
        }
        for (url, port) in peers.iter().chain(&clients) {
            if let PortState::Unreachable(error) = port {
                return (Evidence::Unreachable, format!("{url}: {error}"));
            }
        }
        (Evidence::Down, "connection refused".to_owned())
    }

    async fn status(&self, url: &str) -> Result<PeerStatus, String> {
        let endpoint = url.parse::<Endpoint>().map_err(|error| error.to_string())?;
        let client = Client::new(Config {
            endpoints: vec![endpoint],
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
        return match with_timeout(UnixStream::connect(url.address())).await {
            Ok(_) => Ok(PortState::Open),
            // A relative socket path is resolved against the member's working directory, which is
            // unknown here. Failing to connect therefore does not prove that the member is down.
            Err(error) if !url.address().starts_with('/') => Err(error),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(PortState::Closed),
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => Ok(PortState::Closed),
            Err(error) => Err(error),
        };
    }
    let addresses = with_timeout(tokio::net::lookup_host(url.address())).await?;
    let attempts = addresses.map(async |address| {
        match with_timeout(TcpStream::connect(address)).await {
            Ok(_) => Ok(PortState::Open),
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => Ok(PortState::Closed),
            // On a loopback address, any other error except a timeout also counts as a closed port.
            // The reason is that `localhost` resolves to `::1` even if IPv6 is disabled. Connecting
            // then fails, but nothing can be listening on that address either.
            Err(error) if address.ip().is_loopback() && error.kind() != ErrorKind::TimedOut => {
                Ok(PortState::Closed)
            }
            Err(error) => Err(error),
        }
    });
    let attempts = join_all(attempts).await;
    if attempts
        .iter()
        .any(|port| matches!(port, Ok(PortState::Open)))
    {
        return Ok(PortState::Open);
    }
    let failed = attempts.into_iter().find(Result::is_err);
    failed.unwrap_or(Ok(PortState::Closed))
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
