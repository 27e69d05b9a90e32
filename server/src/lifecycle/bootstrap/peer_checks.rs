//! Compares a member's data directory with what the member lists of its peers say about it.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_core::files::checkpoint::MemberRecord;
use quorate_core::files::wal::Metadata;
use quorate_core::primitives::repair::{Cause, PARTIAL_RESTORE};
use quorate_core::primitives::types::{ClusterId, MemberId};
use quorate_net::peer::{Endpoint, PeerClient, PeerMembers, TokenDigest, TransportConfig};
use quorate_proto::etcdserverpb as pb;
use tokio::time::timeout;
use tracing::warn;

use super::BootstrapError;
use crate::config::{Config, ConfigError, Url};

/// Timeout for fetching the member list from a peer, the same as in etcd.
const MEMBER_LIST_TIMEOUT: Duration = Duration::from_secs(1);

/// A peer's record of this member.
struct Listing {
    entry: pb::Member,
    /// The peer's cluster.
    cluster: ClusterId,
    /// The `--initial-cluster-token` in the peer's flags. etcd does not report it.
    token: Option<TokenDigest>,
}

impl Listing {
    /// Returns whether this member's flags request a new cluster in place of the peer's.
    ///
    /// Another cluster ID does not show that, because a restore or a recovery changes the IDs but
    /// not the members' flags. Only another token does.
    fn is_being_replaced(&self, own: Metadata, config: &Config) -> bool {
        // An entry has no name between `member add` and the member's first start.
        let is_awaited = self.entry.name.is_empty();
        if self.cluster == own.cluster || is_awaited || config.repair.auto_rejoin {
            return false;
        }
        // etcd accepts a new cluster next to it, whatever the tokens are.
        let own_token = TokenDigest::of(&config.initial_cluster_token);
        self.token.is_none_or(|token| token != own_token)
    }
}

/// Fails if a peer reports that this member has run before, or was replaced. A member publishes its
/// client URLs when it starts, so a peer that lists client URLs for it proves an earlier run. The
/// member might have voted during that run, so it must not start with an empty WAL.
pub(super) async fn check_not_bootstrapped(
    transport: &TransportConfig,
    members: &[MemberRecord],
    own: Metadata,
    config: &Config,
) -> Result<(), BootstrapError> {
    for listing in own_listings(transport, members, own).await {
        if listing.is_being_replaced(own, config) {
            warn!(
                "peer-cluster-id" = %format_args!("{:x}", listing.cluster.0),
                "a peer belongs to another cluster that lists this member; bootstrapping a new, \
                 empty cluster. To join the peer's cluster instead, restart with --auto-rejoin"
            );
            continue;
        }
        let entry = listing.entry;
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
    config: &Config,
) -> Option<MemberId> {
    let mut listings = own_listings(transport, members, own).await.into_iter();
    let found =
        listings.find(|it| it.cluster != own.cluster && !it.is_being_replaced(own, config))?;
    Some(MemberId(found.entry.id))
}

/// Fails if a peer reports that this freshly restored member has run before. That peer was not
/// restored, and its Raft log would overwrite or corrupt the restored data.
pub(super) async fn check_restore_is_complete(
    transport: &TransportConfig,
    members: &[MemberRecord],
    own: Metadata,
) -> Result<(), ConfigError> {
    let mut listings = own_listings(transport, members, own).await.into_iter();
    match listings.any(|it| it.cluster == own.cluster && !it.entry.client_urls.is_empty()) {
        true => Err(ConfigError(PARTIAL_RESTORE.to_owned())),
        false => Ok(()),
    }
}

/// Fails if `--force-new-cluster` would break up a working cluster, as it would if it was left in
/// place after a recovery. The other members may have writes that this member lacks.
pub(super) async fn check_quorum_is_lost(
    transport: &TransportConfig,
    members: &[MemberRecord],
    own: Metadata,
    config: &Config,
) -> Result<(), ConfigError> {
    let Some(local) = members.iter().find(|it| it.id == own.member) else {
        return Ok(());
    };
    let voters = members.iter().filter(|it| !it.is_learner);
    let quorum = voters.clone().count() / 2 + 1;
    let others: Vec<_> = voters.filter(|it| it.id != own.member).collect();
    // If every quorum includes this member, it has every write.
    if others.len() < quorum {
        return Ok(());
    }
    // A copy of the data directory at another address does not affect the original cluster.
    if !may_receive_peer_traffic(local, config) {
        return Ok(());
    }
    let client = PeerClient::new(transport);
    let responses = join_all(others.iter().map(|it| is_running(&client, it, own.cluster))).await;
    let running = responses.into_iter().filter(|it| *it).count();
    let has_quorum = running + usize::from(!local.is_learner) >= quorum;
    // This process does not serve its peer URLs yet, so a response there also shows it is a copy.
    if !has_quorum || is_running(&client, local, own.cluster).await {
        return Ok(());
    }
    Err(ConfigError(format!(
        "--force-new-cluster is set, but the cluster has not lost its quorum: {running} of the \
         other {} voters are running, and may have writes that this member lacks. If they have lost \
         their data, or to discard them, stop them and keep the setting. If it is left from an \
         earlier recovery, remove it from the flags, the configuration file or \
         ETCD_FORCE_NEW_CLUSTER",
        others.len()
    )))
}

/// Returns whether the peers of `local` may reach this process. The advertised URLs have no effect
/// after the first start, and so are often outdated. A listener on the same port therefore counts.
fn may_receive_peer_traffic(local: &MemberRecord, config: &Config) -> bool {
    let mut stored = local.peer_urls.iter().filter_map(|it| Url::parse(it).ok());
    stored.any(|url| {
        let mut listeners = config.listen_peer_urls.iter();
        config.initial_advertise_peer_urls.contains(&url) || listeners.any(|it| it.port == url.port)
    })
}

/// Returns whether a member of `cluster` responds at a peer URL of `member`.
async fn is_running(client: &PeerClient, member: &MemberRecord, cluster: ClusterId) -> bool {
    let urls = member.peer_urls.iter();
    let endpoints: Vec<_> = urls.filter_map(|url| Endpoint::parse(url).ok()).collect();
    let responses = join_all(endpoints.iter().map(|it| query_peer(client, it))).await;
    let mut peers = responses.into_iter().flatten();
    peers.any(|peer| peer.cluster == cluster)
}

/// Returns the reason to rejoin if this removed member has since run under another ID, for example
/// while its volume was not mounted. A member that an operator has removed has no such successor.
pub(crate) async fn find_successor(
    transport: &TransportConfig,
    members: &[MemberRecord],
    own: Metadata,
) -> Option<Cause> {
    let listings = own_listings(transport, members, own).await.into_iter();
    let successor = listings
        .filter(|it| it.cluster == own.cluster)
        .map(|it| it.entry)
        .find(|it| it.id != own.member.0 && !it.name.is_empty())?;
    Some(Cause::Damaged(format!(
        "this data directory is outdated: it belongs to member {:x}, which {:x} has replaced",
        own.member.0, successor.id
    )))
}

/// Returns each peer's entry with this member's ID or peer URLs. An entry in another cluster counts
/// only if that cluster has had a leader.
async fn own_listings(
    transport: &TransportConfig,
    members: &[MemberRecord],
    own: Metadata,
) -> Vec<Listing> {
    let client = PeerClient::new(transport);
    let (local, others): (Vec<_>, Vec<_>) = members.iter().partition(|it| it.id == own.member);
    let urls = others.iter().flat_map(|member| &member.peer_urls);
    let endpoints: Vec<_> = urls.filter_map(|url| Endpoint::parse(url).ok()).collect();
    let request = |endpoint| query_peer(&client, endpoint);
    let responses = join_all(endpoints.iter().map(request)).await;
    let find = |peer: PeerMembers| {
        let cluster = peer.cluster;
        let is_in_use = peer.members.iter().any(|it| !it.client_urls.is_empty());
        let is_own = |entry: &pb::Member| {
            let has_own_urls = local.iter().any(|it| it.peer_urls == entry.peer_urls);
            (entry.id == own.member.0 || has_own_urls) && (cluster == own.cluster || is_in_use)
        };
        Some(Listing {
            entry: peer.members.into_iter().find(is_own)?,
            cluster,
            token: peer.token,
        })
    };
    responses.into_iter().flatten().filter_map(find).collect()
}

async fn query_peer(client: &PeerClient, endpoint: &Endpoint) -> Option<PeerMembers> {
    // A timeout is not an error: a peer that is still starting has bound its port, but does not
    // respond yet.
    let peer = timeout(MEMBER_LIST_TIMEOUT, client.describe_members(endpoint));
    peer.await.ok()?.ok()
}
