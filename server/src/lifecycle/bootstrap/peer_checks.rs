//! Compares a member's data directory with what the member lists of its peers say about it.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_core::checkpoint::MemberRecord;
use quorate_core::repair::{Cause, PARTIAL_RESTORE};
use quorate_core::types::{ClusterId, MemberId};
use quorate_core::wal::Metadata;
use quorate_net::peer::{Endpoint, PeerClient, TransportConfig};
use quorate_proto::etcdserverpb as pb;
use tokio::time::timeout;

use super::BootstrapError;
use crate::config::ConfigError;

/// Timeout for fetching the member list from a peer, the same as in etcd.
const MEMBER_LIST_TIMEOUT: Duration = Duration::from_secs(1);

/// Fails if a peer reports that this member has run before, or was replaced. A member publishes its
/// client URLs when it starts, so a peer that lists client URLs for it proves an earlier run. The
/// member might have voted during that run, so it must not start with an empty WAL.
pub(super) async fn check_not_bootstrapped(
    transport: &TransportConfig,
    members: &[MemberRecord],
    own: Metadata,
) -> Result<(), BootstrapError> {
    for (_, entry) in own_entries(transport, members, own).await {
        if !entry.client_urls.is_empty() {
            return Err(BootstrapError::AlreadyBootstrapped(MemberId(entry.id)));
        }
        if entry.id != own.member.0 {
            return Err(BootstrapError::Config(ConfigError(format!(
                "the cluster is already running, and this member was added to it as {:x}; start it \
                 with --initial-cluster-state=existing or --auto-rejoin",
                entry.id
            ))));
        }
    }
    Ok(())
}

/// Returns the ID that this member has in a cluster other than `own`. A restore or a
/// recovery changes the IDs, so the flags of a member that then loses its disk yield the old ones.
pub(super) async fn find_id_in_other_cluster(
    transport: &TransportConfig,
    members: &[MemberRecord],
    own: Metadata,
) -> Option<MemberId> {
    let mut entries = own_entries(transport, members, own).await.into_iter();
    let (_, entry) = entries.find(|(cluster, _)| *cluster != own.cluster)?;
    Some(MemberId(entry.id))
}

/// Fails if a peer reports that this freshly restored member has run before. That peer was not
/// restored, and its Raft log would overwrite or corrupt the restored data.
pub(super) async fn check_restore_is_complete(
    transport: &TransportConfig,
    members: &[MemberRecord],
    own: Metadata,
) -> Result<(), ConfigError> {
    let mut entries = own_entries(transport, members, own).await.into_iter();
    match entries.any(|(cluster, it)| cluster == own.cluster && !it.client_urls.is_empty()) {
        true => Err(ConfigError(PARTIAL_RESTORE.to_owned())),
        false => Ok(()),
    }
}

/// Returns the reason to rejoin if this removed member has since run under another ID, for example
/// while its volume was not mounted. A member that an operator has removed has no such successor.
pub(crate) async fn find_successor(
    transport: &TransportConfig,
    members: &[MemberRecord],
    own: Metadata,
) -> Option<Cause> {
    let mut entries = own_entries(transport, members, own).await.into_iter();
    let (_, successor) = entries.find(|(cluster, it)| {
        *cluster == own.cluster && it.id != own.member.0 && !it.name.is_empty()
    })?;
    Some(Cause::Damaged(format!(
        "this data directory is outdated: it belongs to member {:x}, which {:x} has replaced",
        own.member.0, successor.id
    )))
}

/// Returns each peer's cluster ID, and its entry with this member's ID or peer URLs. An entry in
/// another cluster counts only if that cluster has had a leader.
async fn own_entries(
    transport: &TransportConfig,
    members: &[MemberRecord],
    own: Metadata,
) -> Vec<(ClusterId, pb::Member)> {
    let client = PeerClient::new(transport);
    let (local, others): (Vec<_>, Vec<_>) = members.iter().partition(|it| it.id == own.member);
    let urls = others.iter().flat_map(|member| &member.peer_urls);
    let endpoints: Vec<_> = urls.filter_map(|url| Endpoint::parse(url).ok()).collect();
    // A timeout is not an error: a peer that is still starting has bound its port, but does not
    // respond yet.
    let request = |endpoint| timeout(MEMBER_LIST_TIMEOUT, client.members(endpoint));
    let responses = join_all(endpoints.iter().map(request)).await;
    let find = |(cluster, listed): (ClusterId, Vec<pb::Member>)| {
        let is_in_use = listed.iter().any(|it| !it.client_urls.is_empty());
        let is_own = |entry: &pb::Member| {
            let has_own_urls = local.iter().any(|it| it.peer_urls == entry.peer_urls);
            (entry.id == own.member.0 || has_own_urls) && (cluster == own.cluster || is_in_use)
        };
        Some((cluster, listed.into_iter().find(is_own)?))
    };
    responses
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(find)
        .collect()
}
