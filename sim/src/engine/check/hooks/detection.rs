//! Determines whether the members' corruption checks, which compare hashes, are able to detect the
//! corruption that the simulator injected.

use quorate_core::primitives::types::{MemberId, Revision};
use quorate_core::store::mvcc::{HashKv, View};

use super::Checkers;
use crate::engine::check::show;
use crate::engine::check::symptoms::Symptom;
use crate::engine::world::machine::Machines;

impl Checkers {
    /// Returns the reason why the cluster is not idle yet, or `None` if it has a leader and all
    /// members have caught up.
    pub(crate) fn pending_activity(&self, machines: &Machines) -> Option<(Symptom, String)> {
        if self.leader(machines).is_none() {
            return Some((
                Symptom::NoStableLeader,
                "the cluster has no leader".to_owned(),
            ));
        }
        let last = self.ledger.last();
        machines.members().into_iter().find_map(|member| {
            let machine = &machines[&member];
            let applied = self.raft.position(member).applied;
            if machine.failed_initial_check {
                return None;
            }
            let member = show::member(member);
            if machine.process.is_none() {
                return Some(("converge.live".into(), format!("{member} is not running")));
            }
            (applied != last).then(|| {
                let lag =
                    format!("{member} has applied index {applied}, but the commit index is {last}");
                (Symptom::StalledReplication, lag)
            })
        })
    }

    /// Returns read handles for the stores of the leader and of each other running member.
    fn views(&self, machines: &Machines) -> Option<(View, Vec<(MemberId, View)>)> {
        let leader = self.leader(machines)?;
        let view = |member: MemberId| {
            let process = machines[&member].process.as_ref();
            process.map(|process| process.node.view())
        };
        let others = machines.peers_of(leader).into_iter();
        let others = others.filter_map(|member| Some((member, view(member)?)));
        Some((view(leader)?, others.collect()))
    }

    /// Describes a data mismatch between the leader and a peer, if the leader's periodic `HashKV`
    /// check is required to detect it. Returns `None` if there is no such mismatch, or if the
    /// periodic check is disabled.
    pub(crate) fn full_check_mismatch(&self, machines: &Machines) -> Option<String> {
        if self.setup.options.comparisons.everything.is_zero() {
            return None;
        }
        let (leader_view, others) = self.views(machines)?;
        let hash = leader_view.hash_kv(Revision(0)).ok()?;
        let differing = others.iter().find(|(_, other)| {
            // A peer also counts as a mismatch if its revision or compact revision is higher than
            // the leader's. The leader can detect that only if the peer returns a hash. If the
            // requested revision is already compacted on the peer, the peer returns only an error.
            let can_hash = other.hash_kv(hash.hash_revision).is_ok();
            let is_ahead = other.revision() > leader_view.revision()
                || other.compact_revision() > leader_view.compact_revision();
            can_hash && is_ahead || differs(hash, other)
        });
        let member = show::member(differing?.0);
        Some(format!("{member} has different data than the leader"))
    }

    /// Returns a description of the mismatch if a peer disagrees with the leader's latest
    /// compaction hash. The simulator expects the leader's own hash check to detect any such
    /// mismatch. Returns `None` if the hashes agree, or if the leader's check is disabled.
    pub(crate) fn compaction_check_mismatch(&self, machines: &Machines) -> Option<String> {
        self.setup.options.comparisons.compactions?;
        let (leader_view, others) = self.views(machines)?;
        let hashes = leader_view.compaction_hashes();
        let newest = hashes.iter().max_by_key(|hash| hash.hash_revision)?;
        let differing = others.iter().find(|(_, other)| differs(*newest, other));
        let member = show::member(differing?.0);
        Some(format!(
            "{member} has a different compaction hash than the leader"
        ))
    }

    /// Returns an error message if no member has stored a hash for the compaction at revision
    /// `compacted`. Such a hash must exist, because the simulator requested the compaction while
    /// the cluster was idle. Returns `None` if the members in this run are not configured to
    /// compare compaction hashes.
    pub(crate) fn missing_compaction_hash(
        &self,
        machines: &Machines,
        compacted: Revision,
    ) -> Option<String> {
        self.setup.options.comparisons.compactions?;
        let (leader_view, others) = self.views(machines)?;
        let mut views = others.iter().map(|(_, view)| view).chain([&leader_view]);
        let has_hash = |view: &View| {
            let hashes = view.compaction_hashes();
            hashes.iter().any(|hash| hash.hash_revision == compacted)
        };
        let revision = compacted.0;
        let missing = || format!("no member has a hash for the compaction at revision {revision}");
        (!views.any(has_hash)).then(missing)
    }

    /// Returns whether the cluster has lost its quorum because members failed their initial
    /// corruption check.
    pub(crate) fn lost_quorum_to_initial_checks(&self, machines: &Machines) -> bool {
        let refused =
            machines.members_where(|_, it| it.process.is_none() && it.failed_initial_check);
        let running = machines.running().into_iter().collect();
        !refused.is_empty() && !self.has_quorum(machines, &running)
    }
}

fn differs(hash: HashKv, other: &View) -> bool {
    let other = other.hash_kv(hash.hash_revision);
    other.is_ok_and(|other| {
        other.compact_revision == hash.compact_revision && other.hash != hash.hash
    })
}
