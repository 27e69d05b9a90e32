//! Fetches KV hashes from peers for the initial and periodic corruption checks.
//!
//! This module only makes the requests. The `quorate_core` crate schedules the periodic checks and
//! interprets the results.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use http::StatusCode;
use quorate_core::decisions::corruption::{
    Finding, FindingKind, MemberHash, PeerHash, PeerHashError, compare_at_start, find_divergence,
};
use quorate_core::files::wal::Metadata;
use quorate_core::machine::node::Recovered;
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::repair::Cause;
use quorate_core::primitives::types::{ClusterId, MemberId, Revision};
use quorate_core::protocol::interface::GatheredHashes;
use quorate_core::store::mvcc::View;
use quorate_net::peer::{CallError, Endpoint, PeerClient, Transport, TransportConfig};
use quorate_proto::errors;
use tokio::time::timeout;
use tracing::{error, info, warn};

use crate::config::Config;
use crate::state::ServerState;

/// The slowest rate at which a peer is expected to hash values that it reads from disk.
const HASH_BYTES_PER_SECOND: u64 = 64 << 20;

/// The result of an initial corruption check that did not pass.
#[derive(Debug)]
pub(crate) struct FailedCheck {
    /// etcd's error message.
    pub(crate) reason: String,
    /// A peer with another hash.
    pub(crate) peer: Option<MemberId>,
    /// The reason to rejoin, if a quorum of voters outvotes this member.
    pub(crate) divergence: Option<Cause>,
}

/// A request from the Raft node to fetch the KV hashes of some members for a corruption check.
#[derive(Debug)]
pub(crate) struct HashQuery {
    /// The ID of this query. The result carries the same ID.
    pub(crate) number: u64,
    /// The revision at which the peers must hash their stores. If it is `None`, this member hashes
    /// its own store first, and the peers use the revision of that hash.
    pub(crate) revision: Option<Revision>,
    /// The members whose hashes are fetched.
    pub(crate) peers: Vec<MemberId>,
}

/// Fetches the hashes that `query` asks for.
pub(crate) async fn gather(
    transport: &Transport,
    state: &Arc<ServerState>,
    query: HashQuery,
) -> GatheredHashes {
    let HashQuery {
        number,
        revision,
        peers,
    } = query;
    let local = match revision {
        Some(_) => None,
        None => Some(hash_local(state, Revision(0)).await),
    };
    let at = match &local {
        Some(Ok(local)) => Some(local.hash.hash_revision),
        Some(Err(_)) => None,
        None => revision,
    };
    let fetches = peers.into_iter().map(|member| async move {
        let no_revision = PeerHashError::NoAnswer("no revision is available to compare".to_owned());
        let response = match at {
            Some(revision) => {
                let endpoints = transport.endpoints(member);
                let hashing = Duration::from_secs(state.size_bytes() / HASH_BYTES_PER_SECOND);
                let request_timeout = state.limits.request_timeout + hashing;
                let client = transport.client();
                fetch_peer_hash(client, &endpoints, state.cluster, revision, request_timeout).await
            }
            None => Err(no_revision),
        };
        PeerHash {
            member,
            answer: response,
        }
    });
    let peers = join_all(fetches).await;
    GatheredHashes {
        number,
        own: local,
        peers,
    }
}

/// Hashes the local store at `revision` on the blocking thread pool.
pub(crate) async fn hash_local(
    state: &ServerState,
    revision: Revision,
) -> Result<MemberHash, RequestError> {
    let view = state.view.clone();
    let started = std::time::Instant::now();
    let hashed = tokio::task::spawn_blocking(move || hash(&view, revision)).await;
    let hashed = hashed.map_err(|_| RequestError::Stopped)??;
    state.metrics.hash_revision.observe(started.elapsed());
    Ok(hashed)
}

fn hash(view: &View, revision: Revision) -> Result<MemberHash, RequestError> {
    let newest = view.revision();
    let hash = view.hash_kv(revision)?;
    let newest = newest.max(hash.hash_revision);
    Ok(MemberHash { hash, newest })
}

/// Fetches a member's KV hash, trying each of its peer URLs in order.
async fn fetch_peer_hash(
    client: &PeerClient,
    endpoints: &[Endpoint],
    cluster: ClusterId,
    revision: Revision,
    request_timeout: Duration,
) -> Result<MemberHash, PeerHashError> {
    let mut last_error = PeerHashError::NoAnswer("the member has no known peer URL".to_owned());
    for endpoint in endpoints {
        last_error =
            match timeout(request_timeout, client.hash_kv(endpoint, cluster, revision)).await {
                Ok(Ok(response)) => {
                    let newest = response.header.map_or(0, |header| header.revision);
                    let hash = quorate_core::store::mvcc::HashKv {
                        hash: response.hash,
                        compact_revision: Revision(response.compact_revision),
                        hash_revision: Revision(response.hash_revision),
                    };
                    let newest = Revision(newest);
                    return Ok(MemberHash { hash, newest });
                }
                Ok(Err(error)) => classify_error(error),
                Err(_) => PeerHashError::NoAnswer("context deadline exceeded".to_owned()),
            };
    }
    Err(last_error)
}

fn classify_error(error: CallError) -> PeerHashError {
    let CallError::Refused { status, text } = &error else {
        return PeerHashError::NoAnswer(error.to_string());
    };
    let contains = |phrase| text.contains(phrase);
    match *status {
        StatusCode::BAD_REQUEST if contains(errors::without_prefix(errors::COMPACTED)) => {
            PeerHashError::Compacted
        }
        StatusCode::BAD_REQUEST if contains(errors::without_prefix(errors::FUTURE_REV)) => {
            PeerHashError::FutureRevision
        }
        StatusCode::PRECONDITION_FAILED if contains(errors::PEER_CLUSTER_ID_MISMATCH) => {
            PeerHashError::OtherCluster
        }
        _ => PeerHashError::NoAnswer(format!("unknown error: {text}")),
    }
}

/// Compares the recovered store's hash with those of the peers, before this member joins Raft.
/// Enabled by the `InitialCorruptCheck` feature gate.
///
/// # Errors
/// Fails if the hashes differ, or if the local data cannot be hashed.
pub(crate) async fn initial_check(
    config: &Config,
    transport: &TransportConfig,
    metadata: Metadata,
    recovered: &Recovered,
) -> Result<(), FailedCheck> {
    let local_id = format!("{:x}", metadata.member.0);
    let request_timeout = config.request_timeout();
    info!(
        "local-member-id" = local_id,
        timeout = ?request_timeout,
        "starting initial corruption check"
    );
    let view = recovered.view();
    let hashed = hash(&view, Revision(0)).map_err(|error| FailedCheck {
        reason: format!("{local_id} failed to fetch hash ({error})"),
        peer: None,
        divergence: None,
    })?;
    if !view.is_hash_comparable_at(hashed.hash.hash_revision) {
        info!(
            "local-member-id" = local_id,
            "initial corruption checking passed; no keys to compare"
        );
        return Ok(());
    }
    let client = PeerClient::new(transport);
    let others = recovered.members().into_iter();
    let fetches = others
        .filter(|member| member.id != metadata.member)
        .map(|member| {
            let urls = member.peer_urls.iter();
            let endpoints: Vec<_> = urls.filter_map(|url| Endpoint::parse(url).ok()).collect();
            let (client, revision) = (&client, hashed.hash.hash_revision);
            async move {
                let response = fetch_peer_hash(
                    client,
                    &endpoints,
                    metadata.cluster,
                    revision,
                    request_timeout,
                )
                .await;
                PeerHash {
                    member: member.id,
                    answer: response,
                }
            }
        });
    let peers = join_all(fetches).await;
    let findings = compare_at_start(hashed.hash, &peers);
    log_findings(metadata.member, &findings);
    if let Some(finding) = findings.iter().find(|it| it.kind.is_corruption()) {
        let reason = format!("{local_id} found data inconsistency with peers");
        error!(error = reason, "checkInitialHashKV failed");
        let voters = recovered.members().into_iter().filter(|it| !it.is_learner);
        let voters: Vec<_> = voters.map(|member| member.id).collect();
        return Err(FailedCheck {
            reason,
            peer: Some(finding.member),
            divergence: find_divergence(hashed.hash, &peers, &voters),
        });
    }
    info!(
        "local-member-id" = local_id,
        "initial corruption checking passed; no corruption"
    );
    Ok(())
}

/// Logs the findings of a corruption check.
pub(crate) fn log_findings(local_id: MemberId, findings: &[Finding]) {
    for Finding { member, kind } in findings {
        let local = format!("{:x}", local_id.0);
        let remote = format!("{:x}", member.0);
        let detail = describe(kind);
        if matches!(kind, FindingKind::NoMajority) {
            error!("local-member-id" = local, "{kind}");
        } else {
            warn!(
                "local-member-id" = local,
                "remote-peer-id" = remote,
                detail,
                "{kind}"
            );
        }
    }
}

fn describe(kind: &FindingKind) -> String {
    match kind {
        FindingKind::OtherHash { own, other, .. } | FindingKind::OtherCompaction { own, other } => {
            format!(
                "local hash {} at revision {} (compact revision {}); remote hash {} at revision {} \
                 (compact revision {})",
                own.hash,
                own.hash_revision.0,
                own.compact_revision.0,
                other.hash,
                other.hash_revision.0,
                other.compact_revision.0
            )
        }
        FindingKind::OwnHashChanged { first, second } => format!(
            "the local hash changed from {} to {} at revision {}",
            first.hash, second.hash, first.hash_revision.0
        ),
        FindingKind::AheadOfLeader { newest, leader } => {
            format!(
                "the follower is at revision {}, the leader at {}",
                newest.0, leader.0
            )
        }
        FindingKind::CompactedBeyondLeader { compacted, leader } => {
            format!(
                "the follower's compact revision is {}, the leader's is {}",
                compacted.0, leader.0
            )
        }
        FindingKind::Refused(refusal) => refusal.to_string(),
        FindingKind::NoMajority => String::new(),
    }
}
