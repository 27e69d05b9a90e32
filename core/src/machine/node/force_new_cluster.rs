//! `--force-new-cluster`: turns a surviving member into a single-member cluster.
//!
//! There is no quorum to commit anything, so conf changes are appended directly to the log and
//! marked as committed. These conf changes promote this member if it is a learner, and remove all
//! other members. They are applied like any other entry. They use a new term, so that they differ
//! from any entry that the lost members may hold.
//!
//! etcd keeps only the entries that the member knows to be committed, but Quorate keeps the whole
//! log. A follower learns the commit index only after the leader has replied to the client, so the
//! entries beyond the follower's commit index may be the only copy of acknowledged writes. There is
//! one exception: if an uncommitted entry removes this member, the log is truncated at that entry.
//!
//! The conf changes normally follow the last log entry. If the checkpoint is ahead of the log, the
//! log is discarded, and the conf changes follow the checkpoint's index instead.

use quorate_proto::raftpb::{Entry, HardState};

use super::{RecoverError, Recovered};
use crate::files::checkpoint::MemberRecord;
use crate::primitives::types::{MemberId, Term};
use crate::protocol::interface::{MembersChange, SnapshotRecord, Write};
use crate::state::apply::reconcile::conf_change as change_in;
use crate::state::member::{Membership, conf_change, is_removal_of};

/// The result of `--force-new-cluster`, which makes this member the only member of its cluster.
#[derive(Debug, Default)]
pub struct ForcedNewCluster {
    /// The WAL writes that the caller must append in order, and then sync, before the member
    /// starts. The list is empty if this member is already the only member of the cluster.
    pub writes: Vec<Write>,
    /// The members before the change, including this one. Empty if `writes` is.
    pub previous_members: Vec<MemberRecord>,
    /// The members that are removed.
    pub removed: Vec<MemberId>,
    /// The number of entries that were dropped from the end of the Raft log. If an uncommitted
    /// entry would remove this member from the cluster, that entry and all later entries are
    /// dropped.
    pub dropped: usize,
}

impl Recovered {
    /// Removes every member except `member_id` from the cluster.
    ///
    /// `learners_max` is the cluster's limit on the number of learners. Pass the same limit that
    /// the member used when it originally applied its log, because this method replays the log's
    /// membership changes.
    ///
    /// # Errors
    /// Fails if `member_id` has been removed from the cluster or has not joined it yet.
    pub fn force_new_cluster(
        &mut self,
        member_id: MemberId,
        learners_max: usize,
    ) -> Result<ForcedNewCluster, RecoverError> {
        self.drop_superseded_entries();
        let (members, kept) = self.membership_at_log_end(member_id, learners_max);
        let Some(record) = members.member(member_id) else {
            return Err(RecoverError::NotAMember(member_id));
        };
        let ids = members.members().map(|member| member.id);
        let removed: Vec<_> = ids.filter(|id| *id != member_id).collect();
        let mut changes = Vec::new();
        if record.is_learner {
            changes.push(MembersChange::Promote(member_id));
        }
        changes.extend(removed.iter().copied().map(MembersChange::Remove));
        // The log may already remove all other members, but that cannot commit without them.
        let is_pending =
            |it: &Entry| it.index > self.log.hard_state.commit && change_in(it).is_some();
        if changes.is_empty() && !self.log.entries.iter().any(is_pending) {
            return Ok(ForcedNewCluster::default());
        }
        let dropped = self.log.entries.len() - kept;
        self.log.entries.truncate(kept);
        Ok(ForcedNewCluster {
            previous_members: members.members().cloned().collect(),
            writes: self.append_committed(members, &changes),
            removed,
            dropped,
        })
    }

    /// Handles a Raft log that ends before the checkpoint's index. If `member_id` is the only
    /// voter, resets the log so that it continues from the checkpoint's index.
    ///
    /// etcd can leave such a gap after a power loss. A sole voter cannot get the missing entries
    /// from a leader. Without the reset, the voter would give its new entries the indexes of the
    /// missing ones, and would then skip the new entries as already applied.
    ///
    /// Returns the WAL writes to append and sync before the member starts. The list is usually
    /// empty.
    pub fn close_log_gap(&mut self, member_id: MemberId, learners_max: usize) -> Vec<Write> {
        if self.log.last_index() >= self.state.index {
            return Vec::new();
        }
        let (members, _) = self.membership_at_log_end(member_id, learners_max);
        if members.conf_state().voters != [member_id.0] {
            return Vec::new();
        }
        self.append_committed(members, &[])
    }

    /// Drops the uncommitted entries if they conflict with the checkpoint, as they can after a crash
    /// during a snapshot installation. The old cluster has replaced them.
    fn drop_superseded_entries(&mut self) {
        let (state, commit) = (&self.state, self.log.hard_state.commit);
        let conflicts = |it: &Entry| it.index == state.index.0 && it.term != state.term.0;
        if state.index.0 > commit
            && state.membership_index() == state.index
            && self.log.entries.iter().any(conflicts)
        {
            self.log.entries.retain(|it| it.index <= commit);
        }
    }

    /// Applies the log's conf changes to a copy of the membership. Returns that copy, and the
    /// number of log entries to keep. Normally all entries are kept. If an uncommitted entry
    /// removes `member_id`, that entry and all later entries are neither applied nor kept.
    fn membership_at_log_end(
        &self,
        member_id: MemberId,
        learners_max: usize,
    ) -> (Membership, usize) {
        let mut members = self.state.membership.clone();
        for (at, entry) in self.log.entries.iter().enumerate() {
            let is_new = entry.index > self.state.membership_index().0;
            let Some(change) = change_in(entry).filter(|_| is_new) else {
                continue;
            };
            if is_removal_of(&change, member_id) && entry.index > self.log.hard_state.commit {
                return (members, at);
            }
            // An invalid conf change is a no-op, as it is in a running node.
            let _ = members.apply(&change, learners_max);
        }
        (members, self.log.entries.len())
    }

    /// Appends `changes` to the log in a new term and marks them as committed. `members` is the
    /// membership that results from the existing log, without `changes`.
    fn append_committed(&mut self, members: Membership, changes: &[MembersChange]) -> Vec<Write> {
        let last = self.log.entries.last();
        let last_index = self.log.last_index();
        let last_term = last.map_or(self.log.snapshot_term.0, |entry| entry.term);
        let term = last_term
            .max(self.log.hard_state.term)
            .max(self.state.term.0)
            + 1;
        let mut begin = Write {
            must_sync: true,
            ..Write::default()
        };
        if last_index < self.state.index {
            // The checkpoint is ahead of the Raft log, so the log is about to be discarded.
            // `members` already includes the log's conf changes. Store `members` as the current
            // membership, so that those changes are not lost.
            self.state.membership = members;
            self.state.membership_index = None;
            self.state.term = self.state.term.max(Term(last_term));
            self.restart_log_at_checkpoint();
            begin.snapshot = Some(SnapshotRecord {
                index: self.log.snapshot_index,
                term: self.log.snapshot_term,
                conf_state: self.state.membership.conf_state(),
            });
        }
        let base = last_index.max(self.state.index).0;
        let hard_state = |commit| HardState {
            term,
            vote: 0,
            commit,
        };
        begin.hard_state = Some(hard_state(base));
        let entries: Vec<_> = (base + 1..)
            .zip(changes)
            .map(|(index, change)| Entry::conf_change(term, index, &conf_change(0, change)))
            .collect();
        self.log.hard_state = hard_state(base + changes.len() as u64);
        self.log.entries.extend(entries.iter().cloned());
        let end = Write {
            entries,
            hard_state: Some(self.log.hard_state),
            must_sync: true,
            ..Write::default()
        };
        vec![begin, end]
    }

    /// Discards a Raft log whose last index is below the checkpoint's index. A data directory
    /// written by etcd can be in this state, because an etcd member applies committed entries
    /// before it has written them to its own WAL.
    fn restart_log_at_checkpoint(&mut self) {
        self.log.entries.clear();
        self.log.older.clear();
        self.log.snapshot_index = self.state.index;
        self.log.snapshot_term = self.state.term;
    }
}
