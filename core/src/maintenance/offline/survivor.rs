//! Disaster recovery after quorum loss: reads a surviving member's disk and builds a new cluster
//! from it.
//!
//! The new cluster gets new cluster and member IDs. If members of the old cluster come back, the
//! old and new members therefore reject each other's messages.

use std::collections::BTreeMap;

use quorate_proto::raftpb::{Entry, EntryType};

use super::{OfflineError, Replay, RestoreObserver, RestorePlan};
use crate::files::checkpoint::{Job, MemberRecord};
use crate::files::wal::{self, Metadata};
use crate::machine::replica::{self, Opened};
use crate::primitives::disk::Disk;
use crate::primitives::types::{Index, MemberId, Revision, Term};
use crate::state::apply::v2_data::V2Policy;
use crate::store::lease;

/// A summary of the Raft state on a member's disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskSummary {
    /// The member and cluster IDs.
    pub own: Metadata,
    /// The member's current term.
    pub term: Term,
    /// The member's commit index.
    pub committed: Index,
    /// The index of the last entry. Entries above `committed` might also have been acknowledged to
    /// clients, because the commit index on this disk can lag behind the cluster's.
    pub last: Index,
    /// The term of the last entry. As in an election, logs are compared by this term first and then
    /// by index.
    pub last_term: Term,
    /// The store's revision after applying all entries.
    pub revision: Revision,
    /// The members of the old cluster (the one that disaster recovery replaces), after applying all
    /// entries on this disk. A member whose removal is not known to be committed is included,
    /// because it still counts toward the quorum.
    pub members: Vec<MemberRecord>,
}

/// A stopped member's state, recovered from its disk.
#[derive(Debug)]
pub struct Survivor {
    summary: DiskSummary,
    own: MemberRecord,
    others: Vec<MemberRecord>,
    replay: Replay,
}

impl Survivor {
    /// Runs the normal startup recovery on a member's disk, and then applies WAL entries until
    /// `should_apply` returns `false`. To avoid data loss, the caller should apply every entry.
    /// Even an entry beyond this member's commit index might be the only copy of an acknowledged
    /// write.
    ///
    /// # Errors
    /// Fails if the disk holds no usable member data, or if the cluster has removed the member.
    pub fn read<D: Disk + Clone>(
        disk: D,
        log: wal::Options,
        lease: lease::Config,
        learners_max: usize,
        mut should_apply: impl FnMut(&Replay, &Entry) -> bool,
    ) -> Result<Self, OfflineError> {
        // v2 data must not block a disaster recovery, which keeps the old files anyway.
        let Opened::Ready(found) = replica::open::open_with(disk, log, V2Policy::Discard)? else {
            return Err(OfflineError::NoMember);
        };
        let identity = found.replica.metadata();
        let (recovered, _) = found.recover_state(lease, None)?;
        let (hard_state, entries, state) = recovered.into_parts();
        let mut replay = Replay::from_state(state, learners_max);
        let record = |replay: &Replay| replay.state.membership.member(identity.member).cloned();
        let mut latest = record(&replay);
        let mut others: BTreeMap<MemberId, MemberRecord> = BTreeMap::new();
        for entry in &entries {
            if !should_apply(&replay, entry) {
                break;
            }
            if entry.index > hard_state.commit && entry.kind() == Ok(EntryType::EntryConfChange) {
                others.extend(replay.members().into_iter().map(|it| (it.id, it)));
            }
            replay.apply(entry)?;
            // `latest` is this member's own `MemberRecord`, or `None` once the member has been
            // removed. Ignore a removal in an entry beyond the commit index, because that entry is
            // not known to be committed.
            if entry.index <= hard_state.commit {
                latest = record(&replay);
            } else {
                latest = record(&replay).or(latest);
            }
        }
        let Some(record) = latest else {
            return Err(OfflineError::NotAMember(identity.member));
        };
        others.extend(replay.members().into_iter().map(|it| (it.id, it)));
        let summary = DiskSummary {
            own: identity,
            term: Term(hard_state.term),
            committed: Index(hard_state.commit),
            last: replay.index(),
            last_term: replay.state.term,
            revision: replay.revision(),
            members: others.values().cloned().collect(),
        };
        others.remove(&identity.member);
        Ok(Self {
            summary,
            own: record,
            others: others.into_values().collect(),
            replay,
        })
    }

    /// Returns the summary of the member's disk.
    pub fn summary(&self) -> &DiskSummary {
        &self.summary
    }

    /// Captures the recovered state, for writing a backup.
    pub fn checkpoint(&self) -> Job {
        self.replay.state.checkpoint()
    }

    /// Returns the surviving member's entry in the member list of the old cluster, which is the
    /// cluster that disaster recovery replaces.
    pub fn own(&self) -> &MemberRecord {
        &self.own
    }

    /// Returns the other members of the old cluster. A member that is being removed is included
    /// unless its removal is known to be committed.
    pub fn others(&self) -> &[MemberRecord] {
        &self.others
    }

    /// Writes the data directory of the new cluster's first member to `disk`, which must be empty.
    ///
    /// # Errors
    /// Fails on a disk error.
    ///
    /// # Panics
    /// Panics if `plan` reuses the old cluster ID or an old member ID, which would let old members
    /// rejoin.
    pub fn restore<D: Disk + Clone>(
        self,
        disk: D,
        plan: &RestorePlan,
        observer: &mut impl RestoreObserver,
    ) -> Result<(), OfflineError> {
        let old = &self.summary;
        assert_ne!(
            plan.own.cluster, old.own.cluster,
            "the plan must use a new cluster ID"
        );
        let is_known = |id| old.members.iter().any(|member| member.id == id);
        assert!(
            plan.members.iter().all(|member| !is_known(member.id)),
            "the plan must use new member IDs"
        );
        self.replay.restore(disk, plan, observer)
    }
}
