//! A member that goes on without the others of its cluster, which are lost (`--force-new-cluster`).
//!
//! No other member is left to vote, so the log is told what a vote would have said: conf changes that promote this
//! member if it only learned, and remove all others, follow the last entry and count as committed. What applies them
//! cannot tell them from others. They have a term of their own: no entry that the lost members may still hold has it.
//!
//! Everything that the log holds is kept. etcd keeps only what the member knows to be committed; but it knows that later
//! than the leader that answered the client, and the entries in between may be all that is left of acknowledged writes.
//! The one exception is a change that would remove this very member.
//!
//! ```text
//!   image ... | log ... last |            image ahead of the log:   | log ... | image |
//!                            | promote? remove remove                              | promote? remove remove
//! ```

use quorate_proto::raftpb::{ConfChangeType, Entry, HardState};

use super::{RecoverError, Recovered};
use crate::apply::reconcile::conf_change as change_in;
use crate::boundary::{MembersChange, SnapshotRecord, Write};
use crate::member::{Membership, conf_change};
use crate::types::{Index, MemberId, Term};

/// What makes a member a cluster of its own.
#[derive(Debug, Default)]
pub struct ForcedNewCluster {
    /// To be appended to the log, in order, and synced before the member begins; empty if it is alone already.
    pub writes: Vec<Write>,
    /// The members that are removed.
    pub removed: Vec<MemberId>,
    /// Entries that were dropped with the change that would have removed this member.
    pub dropped: usize,
}

impl Recovered {
    /// Leaves all other members out of the cluster. A bound on learners of `learners_max` is what the log was applied
    /// with.
    ///
    /// # Errors
    /// If this is no member of the cluster any more, or not yet.
    pub fn force_new_cluster(
        &mut self,
        own: MemberId,
        learners_max: usize,
    ) -> Result<ForcedNewCluster, RecoverError> {
        let (members, kept) = self.membership_at_log_end(own, learners_max);
        let Some(record) = members.member(own) else {
            return Err(RecoverError::NotAMember(own));
        };
        let others: Vec<_> = members.members().map(|member| member.id).collect();
        let removed: Vec<_> = others.into_iter().filter(|id| *id != own).collect();
        let mut changes = Vec::new();
        if record.is_learner {
            changes.push(MembersChange::Promote(own));
        }
        changes.extend(removed.iter().copied().map(MembersChange::Remove));
        if changes.is_empty() {
            return Ok(ForcedNewCluster::default());
        }
        let dropped = self.entries.len() - kept;
        self.entries.truncate(kept);
        Ok(ForcedNewCluster {
            writes: self.append_committed(members, &changes),
            removed,
            dropped,
        })
    }

    /// Restarts the log at the checkpoint if that is ahead of it and `own` is the only voter. etcd
    /// can leave this behind after a power loss. No leader would send the missing entries, and new
    /// ones would reuse their indexes and be skipped as already applied.
    ///
    /// Returns what to append and sync before the member starts; usually nothing.
    pub fn close_log_gap(&mut self, own: MemberId, learners_max: usize) -> Vec<Write> {
        let last = self.entries.last();
        if last.map_or(self.snapshot_index.0, |entry| entry.index) >= self.state.index.0 {
            return Vec::new();
        }
        let (members, _) = self.membership_at_log_end(own, learners_max);
        if members.conf_state().voters != [own.0] {
            return Vec::new();
        }
        self.append_committed(members, &[])
    }

    /// The members once all of the log is applied, and how many of its entries can be kept.
    fn membership_at_log_end(&self, own: MemberId, learners_max: usize) -> (Membership, usize) {
        let mut members = self.state.membership.clone();
        for (at, entry) in self.entries.iter().enumerate() {
            let is_new = entry.index > self.state.membership_index().0;
            let Some(change) = change_in(entry).filter(|_| is_new) else {
                continue;
            };
            let removes_self = change.kind() == Ok(ConfChangeType::ConfChangeRemoveNode)
                && change.node_id == own.0;
            if removes_self && entry.index > self.hard_state.commit {
                return (members, at);
            }
            // One that does not fit changes nothing, here as in the node.
            let _ = members.apply(&change, learners_max);
        }
        (members, self.entries.len())
    }

    /// Puts the changes behind everything, as committed. `members` is the membership at the end of
    /// the log.
    fn append_committed(&mut self, members: Membership, changes: &[MembersChange]) -> Vec<Write> {
        let last = self.entries.last();
        let last_index = last.map_or(self.snapshot_index, |entry| Index(entry.index));
        let last_term = last.map_or(self.snapshot_term.0, |entry| entry.term);
        let term = self.hard_state.term.max(self.state.term.0).max(last_term) + 1;
        let mut begin = Write {
            must_sync: true,
            ..Write::default()
        };
        if last_index < self.state.index {
            // The entries that the membership has yet to catch up with are dropped here.
            self.state.membership = members;
            self.state.membership_index = None;
            self.state.term = self.state.term.max(Term(last_term));
            self.restart_log_at_checkpoint();
            begin.snapshot = Some(SnapshotRecord {
                index: self.snapshot_index,
                term: self.snapshot_term,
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
        self.hard_state = hard_state(base + changes.len() as u64);
        self.entries.extend(entries.iter().cloned());
        let end = Write {
            entries,
            hard_state: Some(self.hard_state),
            must_sync: true,
            ..Write::default()
        };
        vec![begin, end]
    }

    /// The image is ahead of all of the log: etcd applies what is committed before its own disk has it.
    fn restart_log_at_checkpoint(&mut self) {
        self.entries.clear();
        self.older.clear();
        self.snapshot_index = self.state.index;
        self.snapshot_term = self.state.term;
    }
}
