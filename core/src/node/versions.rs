//! Cluster version management: the leader proposes version changes and completes downgrades.
//!
//! [`crate::member::version`] holds the rules.

use quorate_proto::etcdserverpb as pb;
use quorate_proto::membershippb;

use super::{ETCD_VERSION, Node};
use crate::apply::ApplyError;
use crate::member::version::{MajorMinor, major_minor, next_cluster_version};
use crate::node::upkeep::PROPOSAL_RETRY;

/// How long a new leader waits for all members' versions before it falls back to
/// `CLUSTER_VERSION_MIN`.
const PEER_VERSIONS_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);
/// The cluster version to use while some member's version is unknown.
const CLUSTER_VERSION_MIN: MajorMinor = (3, 0);

impl Node {
    /// Proposes a new cluster version if one is due, or ends a downgrade once all members run its
    /// target version. Until a downgrade ends, the cluster can neither upgrade nor downgrade
    /// further.
    pub(super) fn update_cluster_version(&mut self) {
        if self.now < self.upkeep.version_due || !self.consensus.has_committed_in_term() {
            return;
        }
        if self.is_downgrade_complete() {
            self.upkeep.version_due = self.now.after(PROPOSAL_RETRY);
            let end = membershippb::DowngradeInfoSetRequest::default();
            return self.propose_internal(pb::InternalRaftRequest {
                downgrade_info_set: Some(end),
                ..Default::default()
            });
        }
        let Some((major, minor)) = self.desired_cluster_version() else {
            return;
        };
        self.upkeep.version_due = self.now.after(PROPOSAL_RETRY);
        let ver = format!("{major}.{minor}.0");
        let set = membershippb::ClusterVersionSetRequest { ver };
        self.propose_internal(pb::InternalRaftRequest {
            cluster_version_set: Some(set),
            ..Default::default()
        });
    }

    fn desired_cluster_version(&self) -> Option<MajorMinor> {
        let current = self.state.cluster_version.as_deref().and_then(major_minor);
        let lowest = self.lowest_version();
        match (current, lowest) {
            (None, Some(lowest)) => Some(lowest),
            (None, None) => {
                let has_waited =
                    self.now.since(self.leadership.elected_at) >= PEER_VERSIONS_TIMEOUT;
                has_waited.then_some(CLUSTER_VERSION_MIN)
            }
            (Some(current), Some(lowest)) => {
                next_cluster_version(current, lowest, self.state.downgrade.as_ref())
            }
            (Some(_), None) => None,
        }
    }

    /// Whether a downgrade is enabled and every member already runs its target version.
    fn is_downgrade_complete(&self) -> bool {
        let target = self.state.downgrade.as_ref().filter(|it| it.enabled);
        let Some(target) = target.and_then(|it| major_minor(&it.target_version)) else {
            return false;
        };
        self.versions().all(|version| version == Some(target))
    }

    /// Returns the lowest version among the members, or `None` if any version is unknown.
    fn lowest_version(&self) -> Option<MajorMinor> {
        let lower = |one: Option<MajorMinor>, other: Option<MajorMinor>| Some(one?.min(other?));
        self.versions().reduce(lower)?
    }

    /// Returns each member's version, or `None` where it is unknown.
    fn versions(&self) -> impl Iterator<Item = Option<MajorMinor>> + '_ {
        let members = self.state.membership.members();
        members.map(|member| *self.member_versions.get(&member.id.0)?)
    }

    /// Whether the cluster version equals the downgrade target and this member has checkpointed
    /// that change.
    pub(super) fn is_ready_for_downgrade(&self) -> bool {
        let target = self.state.downgrade.as_ref().filter(|it| it.enabled);
        let Some(target) = target.and_then(|it| major_minor(&it.target_version)) else {
            return false;
        };
        let checkpoints = &self.checkpoints;
        let current = self.state.cluster_version.as_deref().and_then(major_minor);
        current == Some(target)
            && checkpoints
                .downgrade_index
                .is_none_or(|at| at <= checkpoints.last)
    }

    /// Validates a new cluster version before it is applied. A lower version triggers a checkpoint,
    /// so that an older binary finds no data from the newer version at the next start.
    pub(super) fn on_cluster_version(&mut self, version: &str) -> Result<(), ApplyError> {
        let current = self.state.cluster_version.as_deref().and_then(major_minor);
        let next = major_minor(version);
        if next > major_minor(ETCD_VERSION) {
            return Err(ApplyError {
                index: self.state.index.0,
                reason: format!(
                    "invalid downgrade; server version {ETCD_VERSION} is lower than determined cluster version {version}"
                ),
            });
        }
        if next < current {
            self.checkpoints.downgrade_index = Some(self.state.index);
        }
        Ok(())
    }
}
