//! The cluster's version: settled by the leader, taken down when an operator wants to go back to an earlier version.
//!
//! What follows from which versions is decided in [`crate::member::version`].

use quorate_proto::etcdserverpb as pb;
use quorate_proto::membershippb;

use super::{ETCD_VERSION, Node};
use crate::apply::ApplyError;
use crate::member::version::{MajorMinor, major_minor, next_cluster_version};
use crate::node::upkeep::PROPOSAL_RETRY;

/// How long a leader waits to learn the versions of all members before it settles for the lowest.
const PEER_VERSIONS_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);
/// The cluster version as long as not every member is known.
const CLUSTER_VERSION_MIN: MajorMinor = (3, 0);

impl Node {
    /// The leader proposes another cluster version when one is due, and the end of a downgrade once all members have the
    /// version that it goes to: until then the cluster can go neither up nor further down.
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

    /// Whether a downgrade is under way although all members have its version.
    fn is_downgrade_complete(&self) -> bool {
        let target = self.state.downgrade.as_ref().filter(|it| it.enabled);
        let Some(target) = target.and_then(|it| major_minor(&it.target_version)) else {
            return false;
        };
        self.versions().all(|version| version == Some(target))
    }

    /// The lowest version of all members; `None` as long as one is not known.
    fn lowest_version(&self) -> Option<MajorMinor> {
        let lower = |one: Option<MajorMinor>, other: Option<MajorMinor>| Some(one?.min(other?));
        self.versions().reduce(lower)?
    }

    /// The versions of all members; `None` for one that is not known.
    fn versions(&self) -> impl Iterator<Item = Option<MajorMinor>> + '_ {
        let members = self.state.membership.members();
        members.map(|member| *self.member_versions.get(&member.id.0)?)
    }

    /// Whether the cluster has the version that a downgrade goes to, durably on this member.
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

    /// Looks at a new cluster version before it is applied. One that is lower than before wants a checkpoint, so that
    /// what is read at the next start, perhaps by an earlier version, holds nothing of the higher one.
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
