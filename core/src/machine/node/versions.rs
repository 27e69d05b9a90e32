//! Cluster version management: the leader proposes version changes and completes downgrades.
//!
//! [`crate::state::member::version`] holds the rules.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::{ETCD_VERSION, membershippb};

use super::context::Context;
use super::upkeep::PROPOSAL_RETRY;
use crate::primitives::types::{MemberId, Ticket, Time};
use crate::protocol::consensus::Proposal;
use crate::state::apply::{ApplyError, State, v2};
use crate::state::member::version::{MajorMinor, major_minor, next_cluster_version};

/// How long a new leader waits to learn every member's version, if the cluster has no version yet.
/// After this timeout, the leader proposes `CLUSTER_VERSION_MIN` as the cluster version.
const PEER_VERSIONS_TIMEOUT: Duration = Duration::from_secs(2);
/// The version that the leader proposes if the cluster has no version yet and some member's version
/// is still unknown after `PEER_VERSIONS_TIMEOUT`.
const CLUSTER_VERSION_MIN: MajorMinor = (3, 0);

/// The members' server versions, from which the leader derives the cluster version.
#[derive(Debug)]
pub(super) struct Versions {
    /// Each member's server version, or `None` for an unreachable member. The Raft state machine
    /// does no IO, so the server or the simulator supplies these versions.
    members: BTreeMap<MemberId, Option<MajorMinor>>,
    /// The leader does not propose a new cluster version, or the end of a downgrade, before this
    /// time. This spaces out retries of those proposals.
    proposal_due: Time,
}

impl Versions {
    pub(super) fn new(cx: &Context) -> Self {
        Self {
            members: BTreeMap::from([(cx.config.member, major_minor(ETCD_VERSION))]),
            proposal_due: cx.now,
        }
    }

    pub(super) fn on_peer_version(&mut self, member: MemberId, version: Option<&str>) {
        self.members.insert(member, version.and_then(major_minor));
    }

    /// Returns whether the cluster may have a member that is older than `version`.
    ///
    /// The cluster version does not always show that. A new member has none until it catches up,
    /// and [`CLUSTER_VERSION_MIN`] is only a placeholder.
    pub(super) fn has_member_before(&self, version: MajorMinor, state: &State) -> bool {
        match cluster_version(state).filter(|it| *it > CLUSTER_VERSION_MIN) {
            Some(cluster) => cluster < version,
            None => self.members.values().flatten().any(|it| *it < version),
        }
    }

    pub(super) fn on_new_leader(&mut self, now: Time) {
        self.proposal_due = now;
    }

    /// Proposes a new cluster version if such a proposal is due. If a downgrade is in progress and
    /// all members run its target version, proposes to end the downgrade instead. Until a downgrade
    /// has ended, the cluster can neither upgrade nor start another downgrade.
    pub(super) fn propose_when_due(&mut self, cx: &mut Context, elected_at: Time) {
        if cx.now < self.proposal_due || !cx.consensus.has_committed_in_term() {
            return;
        }
        let target = downgrade_target(&cx.state);
        if target.is_some() && self.all(cx).all(|version| version == target) {
            self.proposal_due = cx.now.after(PROPOSAL_RETRY);
            let end = membershippb::DowngradeInfoSetRequest::default();
            cx.propose_internal(|request| request.downgrade_info_set = Some(end));
        } else if let Some((major, minor)) = self.desired(cx, elected_at) {
            self.proposal_due = cx.now.after(PROPOSAL_RETRY);
            let ver = format!("{major}.{minor}.0");
            // etcd 3.4 panics on `ClusterVersionSetRequest`.
            if self.all(cx).flatten().any(|version| version < (3, 5)) {
                let id = cx.ids.take();
                let proposal = Proposal::Request(v2::encode_cluster_version(id, ver));
                cx.proposals.queue(Ticket(id), proposal);
            } else {
                let set = membershippb::ClusterVersionSetRequest { ver };
                cx.propose_internal(|request| request.cluster_version_set = Some(set));
            }
        }
    }

    /// Returns the cluster version to propose, or `None` to keep the current one.
    fn desired(&self, cx: &Context, elected_at: Time) -> Option<MajorMinor> {
        // An unknown version is `None`, which sorts first. `lowest` is therefore `None` if any
        // member's version is unknown.
        let lowest = self.all(cx).min().flatten();
        match cluster_version(&cx.state) {
            Some(current) => next_cluster_version(current, lowest?, cx.state.downgrade.as_ref()),
            None => {
                let has_waited = cx.now.since(elected_at) >= PEER_VERSIONS_TIMEOUT;
                lowest.or(has_waited.then_some(CLUSTER_VERSION_MIN))
            }
        }
    }

    /// Returns each member's version, or `None` where it is unknown.
    fn all(&self, cx: &Context) -> impl Iterator<Item = Option<MajorMinor>> {
        let members = cx.state.membership.members();
        members.map(|member| *self.members.get(&member.id)?)
    }
}

pub(super) fn cluster_version(state: &State) -> Option<MajorMinor> {
    state.cluster_version.as_deref().and_then(major_minor)
}

/// Returns the target version of the downgrade in progress.
fn downgrade_target(state: &State) -> Option<MajorMinor> {
    let downgrade = state.downgrade.as_ref().filter(|it| it.enabled)?;
    major_minor(&downgrade.target_version)
}

/// Whether a downgrade is in progress and the cluster version equals its target.
pub(super) fn is_at_downgrade_target(state: &State) -> bool {
    downgrade_target(state).is_some_and(|target| cluster_version(state) == Some(target))
}

/// Checks that this binary supports a cluster version that is about to be applied.
pub(super) fn check_supported(state: &State, version: &str) -> Result<(), ApplyError> {
    if major_minor(version) > major_minor(ETCD_VERSION) {
        return Err(ApplyError {
            index: state.index.0,
            reason: format!(
                "invalid downgrade; server version {ETCD_VERSION} is lower than determined cluster version {version}"
            ),
        });
    }
    Ok(())
}
