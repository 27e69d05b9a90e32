//! Joins a running cluster. This member must already have been added to the cluster's membership.
//! It fetches its member ID and the cluster ID from its peers.
//!
//! The member starts with an empty WAL, and the leader sends it entries or a snapshot.

use futures_util::future::join_all;
use quorate_core::files::wal::Metadata;
use quorate_core::machine::node::Recovered;
use quorate_core::machine::replica::EmptyDisk;
use quorate_core::primitives::disk::Disk;
use quorate_core::primitives::types::{ClusterId, MemberId};
use quorate_core::protocol::interface::Peer;
use quorate_core::state::member::version::major_minor;
use quorate_net::peer::{Endpoint, PeerClient, TransportConfig, Versions};
use quorate_proto::etcdserverpb as pb;
use tracing::{info, warn};

use super::{BootstrapError, BootstrapState, lease_config};
use crate::config::{Config, ETCD_VERSION, Url, resolve, texts};

/// The oldest cluster version that this member can join. The newest is `ETCD_VERSION`.
const CLUSTER_VERSION_MIN: (u64, u64) = (3, 0);

/// The peers and versions that a new member fetches when it joins, before it has any data.
#[derive(Debug, Default)]
pub(crate) struct JoinedCluster {
    pub(crate) peers: Vec<Peer>,
    /// The peers that report a version before etcd 3.5, which cannot apply some requests.
    pub(crate) legacy_versions: Vec<(MemberId, String)>,
}

/// Fetches the cluster ID and this member's ID from the running cluster, checks version
/// compatibility, and creates an empty WAL.
pub(super) async fn join<D: Disk + Clone>(
    config: &Config,
    transport: &TransportConfig,
    empty: EmptyDisk<D>,
) -> Result<BootstrapState<D>, BootstrapError> {
    let listed = config.check_join()?;
    let client = PeerClient::new(transport);
    let others = listed.iter().filter(|(name, _)| **name != config.name);
    let endpoints: Vec<_> = others
        .flat_map(|(_, urls)| urls)
        .filter_map(|url| Endpoint::parse(&url.to_string()).ok())
        .collect();
    let (cluster, running) = running_members(&client, &endpoints).await?;
    let listed: Vec<(&str, &[Url])> = listed
        .iter()
        .map(|(name, urls)| (name.as_str(), urls.as_slice()))
        .collect();
    let member = find_local_id(&listed, &config.name, &running)?;
    // etcd would start here, and panic on the leader's first heartbeat or vote a second time.
    if running
        .iter()
        .any(|it| it.id == member.0 && !it.client_urls.is_empty())
    {
        return Err(BootstrapError::AlreadyBootstrapped(member));
    }
    let others = running.into_iter().filter(|it| it.id != member.0);
    let peers: Vec<Peer> = others
        .map(|it| Peer {
            member: MemberId(it.id),
            peer_urls: it.peer_urls,
        })
        .collect();
    let legacy_versions = check_versions(&client, &peers)
        .await?
        .into_iter()
        .filter_map(|(peer, versions)| Some((peer, legacy_version(versions)?)))
        .collect();
    let metadata = Metadata { member, cluster };
    info!(
        member = %format_args!("{:x}", member.0),
        cluster = %format_args!("{:x}", cluster.0),
        "joining a running cluster"
    );
    let replica = empty.with_placeholder()?.begin(metadata)?;
    let recovered = Recovered::joining(lease_config(config));
    Ok(BootstrapState {
        joined: JoinedCluster {
            peers,
            legacy_versions,
        },
        ..BootstrapState::new(recovered, replica)
    })
}

/// Returns the cluster ID and member list from the first endpoint that provides a non-empty list.
async fn running_members(
    client: &PeerClient,
    endpoints: &[Endpoint],
) -> Result<(ClusterId, Vec<pb::Member>), BootstrapError> {
    for endpoint in endpoints {
        match client.members(endpoint).await {
            Ok((cluster, members)) if !members.is_empty() => return Ok((cluster, members)),
            Ok(_) => warn!(%endpoint, "peer returned an empty member list"),
            Err(error) => warn!(%endpoint, %error, "failed to get cluster response"),
        }
    }
    Err(BootstrapError::NoMemberList)
}

/// Returns the ID of the member named `local`. `listed` holds the members in `--initial-cluster`,
/// and `running` holds the members of the running cluster. Fails unless the two lists match one to
/// one by peer URLs.
fn find_local_id(
    listed: &[(&str, &[Url])],
    local: &str,
    running: &[pb::Member],
) -> Result<MemberId, BootstrapError> {
    let mismatch = |reason: String| {
        let urls = running.iter().map(|member| member.peer_urls.join(","));
        let running = urls.collect::<Vec<_>>().join(" ");
        BootstrapError::MemberMismatch { running, reason }
    };
    if listed.len() != running.len() {
        return Err(mismatch("member count is unequal".to_owned()));
    }
    let mut unmatched: Vec<&pb::Member> = running.iter().collect();
    let mut found = None;
    for (name, urls) in listed {
        let index = unmatched
            .iter()
            .position(|member| has_peer_urls(urls, member));
        let Some(index) = index else {
            let urls = texts(urls).join(",");
            let reason = format!("unmatched member while checking PeerURLs ({urls})");
            return Err(mismatch(reason));
        };
        let member = unmatched.swap_remove(index);
        if *name == local {
            found = Some(MemberId(member.id));
        }
    }
    found.ok_or_else(|| mismatch("this member is not in the cluster's member list".to_owned()))
}

/// Whether `urls` equals the member's peer URLs, either literally or after DNS resolution.
fn has_peer_urls(urls: &[Url], member: &pb::Member) -> bool {
    let theirs = member.peer_urls.iter().map(|url| Url::parse(url));
    let Ok(theirs) = theirs.collect::<Result<Vec<_>, _>>() else {
        return false;
    };
    let sorted = |urls: &[Url]| {
        let mut texts = texts(urls);
        texts.sort_unstable();
        texts
    };
    if sorted(urls) == sorted(&theirs) {
        return true;
    }
    let resolved = |urls: &[Url]| {
        let resolved = urls.iter().map(|url| {
            let mut addresses = resolve(url).ok()?;
            addresses.sort_unstable();
            Some((url.scheme.as_str(), addresses))
        });
        let mut resolved = resolved.collect::<Option<Vec<_>>>()?;
        resolved.sort_unstable();
        Some(resolved)
    };
    let ours = resolved(urls);
    ours.is_some() && ours == resolved(&theirs)
}

/// Checks that at least one peer reports its version, and that every reported cluster version is
/// supported. Returns the reports.
async fn check_versions(
    client: &PeerClient,
    peers: &[Peer],
) -> Result<Vec<(MemberId, Versions)>, BootstrapError> {
    let requests = peers.iter().map(|peer| async move {
        let urls = peer.peer_urls.iter();
        for endpoint in urls.filter_map(|url| Endpoint::parse(url).ok()) {
            if let Ok(versions) = client.versions(&endpoint).await {
                return Some((peer.member, versions));
            }
        }
        None
    });
    let known: Vec<_> = join_all(requests).await.into_iter().flatten().collect();
    let is_compatible = |cluster: &str| {
        let version = major_minor(cluster);
        version.is_none_or(|version| {
            Some(version) <= major_minor(ETCD_VERSION) && version >= CLUSTER_VERSION_MIN
        })
    };
    let is_incompatible = known.iter().any(|(_, it)| !is_compatible(&it.cluster));
    if known.is_empty() || is_incompatible {
        return Err(BootstrapError::Incompatible);
    }
    Ok(known)
}

/// Returns the peer's own version, or else its cluster version, if that is older than etcd 3.5. The
/// cluster version reveals an old member that is down. Version 3.0 is only a placeholder.
fn legacy_version(versions: Versions) -> Option<String> {
    let is_legacy = |version: &String| {
        major_minor(version).is_some_and(|it| CLUSTER_VERSION_MIN < it && it < (3, 5))
    };
    [versions.server, versions.cluster]
        .into_iter()
        .find(is_legacy)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn running(ids_and_urls: &[(u64, &str)]) -> Vec<pb::Member> {
        let member = |&(id, url): &(u64, &str)| pb::Member {
            id,
            peer_urls: vec![url.to_owned()],
            ..pb::Member::default()
        };
        ids_and_urls.iter().map(member).collect()
    }

    #[test]
    fn joining_member_is_identified_by_its_peer_urls() {
        let a = Url::parse_list("http://127.0.0.1:1").unwrap();
        let b = Url::parse_list("http://127.0.0.1:2").unwrap();
        let listed: [(&str, &[Url]); 2] = [("a", &a), ("b", &b)];
        let known = running(&[(7, "http://127.0.0.1:2"), (8, "http://127.0.0.1:1")]);
        assert_eq!(find_local_id(&listed, "b", &known).unwrap(), MemberId(7));
        let error = find_local_id(&listed, "b", &known[..1])
            .unwrap_err()
            .to_string();
        assert!(error.ends_with(": member count is unequal"), "{error}");
        let moved = running(&[(7, "http://127.0.0.1:3"), (8, "http://127.0.0.1:1")]);
        let error = find_local_id(&listed, "b", &moved).unwrap_err().to_string();
        let expected = "unmatched member while checking PeerURLs (http://127.0.0.1:2)";
        assert!(error.ends_with(expected), "{error}");
    }
}
