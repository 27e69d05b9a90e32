//! A member whose cluster has lost its quorum: what its disk holds, and a new cluster made of that.
//!
//! The new cluster has other ids than the old one, and so has its member. Members of the old one that come back are
//! strangers to it: neither side takes a message of the other.

use std::collections::BTreeMap;

use quorate_proto::raftpb::{Entry, EntryType};

use super::{OfflineError, Replay, RestoreObserver, RestorePlan};
use crate::checkpoint::{Job, MemberRecord};
use crate::disk::Disk;
use crate::lease;
use crate::replica::{self, Opened};
use crate::types::{Index, MemberId, Revision, Term};
use crate::wal::{self, Metadata};

/// What the disk of a member holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskSummary {
    /// The member and its cluster.
    pub own: Metadata,
    /// The last term that it has taken part in.
    pub term: Term,
    /// The index up to which it knows entries to be committed.
    pub committed: Index,
    /// The last entry. Those behind the committed ones may have been acknowledged as well.
    pub last: Index,
    /// Its term. Of two members the one with the later term has more, and with equal terms the one with the higher index.
    pub last_term: Term,
    /// The revision that all entries lead to.
    pub revision: Revision,
    /// The members of the old cluster.
    pub members: Vec<MemberRecord>,
}

/// A member that does not run, with all that it knows.
#[derive(Debug)]
pub struct Survivor {
    summary: DiskSummary,
    own: MemberRecord,
    others: Vec<MemberRecord>,
    replay: Replay,
}

impl Survivor {
    /// Reads a member's disk as its start would, and applies its log as long as the next entry is `wanted`. A caller
    /// that wants to lose nothing wants all: entries that the member does not know to be committed may be all that is
    /// left of acknowledged writes.
    ///
    /// # Errors
    /// If there is no member that could start, or one that was removed from its cluster.
    pub fn read<D: Disk + Clone>(
        disk: D,
        log: wal::Options,
        lease: lease::Config,
        learners_max: usize,
        mut should_apply: impl FnMut(&Replay, &Entry) -> bool,
    ) -> Result<Self, OfflineError> {
        let Opened::Ready(found) = replica::open(disk, log)? else {
            return Err(OfflineError::NoMember);
        };
        let own = found.replica.metadata();
        let (recovered, _) = found.recover(lease)?;
        let (hard_state, entries, state) = recovered.into_parts();
        let mut replay = Replay::from_state(state, learners_max);
        let record = |replay: &Replay| replay.state.membership.member(own.member).cloned();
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
            // A removal that may never have been committed does not count.
            if entry.index <= hard_state.commit {
                latest = record(&replay);
            } else {
                latest = record(&replay).or(latest);
            }
        }
        let Some(record) = latest else {
            return Err(OfflineError::NotAMember(own.member));
        };
        let summary = DiskSummary {
            own,
            term: Term(hard_state.term),
            committed: Index(hard_state.commit),
            last: replay.index(),
            last_term: replay.state.term,
            revision: replay.revision(),
            members: replay.members(),
        };
        others.extend(replay.members().into_iter().map(|it| (it.id, it)));
        others.remove(&own.member);
        Ok(Self {
            summary,
            own: record,
            others: others.into_values().collect(),
            replay,
        })
    }

    /// What the disk holds.
    pub fn summary(&self) -> &DiskSummary {
        &self.summary
    }

    /// What a backup of it would hold.
    pub fn checkpoint(&self) -> Job {
        self.replay.state.checkpoint()
    }

    /// The member as the old cluster knew it.
    pub fn own(&self) -> &MemberRecord {
        &self.own
    }

    /// The other members, including those whose removal is not known to be committed.
    pub fn others(&self) -> &[MemberRecord] {
        &self.others
    }

    /// Writes the first data directory of the new cluster into an empty place.
    ///
    /// # Errors
    /// If the disk refuses.
    ///
    /// # Panics
    ///
    /// If the plan keeps the id of the cluster or of the member: then the old members could come back.
    pub fn restore<D: Disk + Clone>(
        self,
        disk: D,
        plan: &RestorePlan,
        observer: &mut impl RestoreObserver,
    ) -> Result<(), OfflineError> {
        let old = &self.summary;
        assert_ne!(plan.own.cluster, old.own.cluster, "another cluster");
        let is_known = |id| old.members.iter().any(|member| member.id == id);
        assert!(
            plan.members.iter().all(|member| !is_known(member.id)),
            "other members"
        );
        self.replay.restore(disk, plan, observer)
    }
}
