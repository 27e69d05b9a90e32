//! The states of a member's disk space. `docs/reference/limits.md` describes their effect on
//! clients.
//!
//! | State            | Full | A checkpoint can free space | Space for new entries             |
//! |------------------|------|-----------------------------|-----------------------------------|
//! | `Normal`         | no   | yes                         | the plan's allowance              |
//! | `SlowCheckpoint` | no   | yes                         | the same, but it is used up       |
//! | `AtLimit`        | yes  | yes                         | the plan's allowance              |
//! | `WalOnly`        | yes  | no                          | all but the space for a snapshot  |
//! | `Aside`          | yes  | no                          | none                              |
//! | `LastResort`     | yes  | no                          | up to the WAL's hard limit        |

/// How a member uses its volume. The states are ordered by severity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum SpaceState {
    /// Entries are stored while the next checkpoint still fits, and otherwise wait for it.
    #[default]
    Normal,
    /// The data fits, but the member is stalled until a checkpoint ends. A peer should lead.
    SlowCheckpoint,
    /// The data must not grow. Checkpoints still free the WAL, so deletes always fit.
    AtLimit,
    /// No checkpoint can free space. A follower keeps storing entries, so that it stays a useful
    /// voter, but leaves space for a snapshot from the leader.
    WalOnly,
    /// The member has stepped aside: it stores no entries, and the quorum does not need it. A
    /// follower keeps its remaining space for a snapshot, and a leader transfers leadership.
    Aside,
    /// The quorum needs this member, so entries may use the space of the next checkpoint too.
    LastResort,
}

/// The inputs of [`SpaceState::next`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Facts {
    /// Whether the data has reached its limit, or the WAL is too long because checkpoints fail.
    pub(crate) is_at_limit: bool,
    /// Whether a compaction that a checkpoint held back is about to shrink the data.
    pub(crate) is_shrinking: bool,
    /// Whether the plan has an allowance, or a checkpoint is running or about to start.
    pub(crate) can_store_or_checkpoint: bool,
    /// Whether a purge of the WAL may be about to free space.
    pub(crate) is_purging: bool,
    /// Whether the member would have an allowance in [`SpaceState::WalOnly`].
    pub(crate) has_wal_only_allowance: bool,
    /// Whether the member is stalled, and both the previous allowance and the new one are zero.
    pub(crate) stays_stalled: bool,
    pub(crate) is_leader: bool,
    /// Whether the other voters that can free space are too few for a quorum.
    pub(crate) is_needed: bool,
}

impl SpaceState {
    /// Returns the state that follows this one.
    pub(crate) fn next(self, facts: Facts) -> Self {
        // Space that is about to be freed keeps the state from getting worse, but does not yet
        // improve it.
        let awaits_compaction = facts.is_shrinking && !self.is_full();
        let awaits_purge = facts.is_purging && !self.cannot_free_space();
        let can_free_space = facts.can_store_or_checkpoint || awaits_compaction || awaits_purge;
        if !can_free_space {
            self.next_without_checkpoint(facts)
        } else if facts.is_at_limit && !awaits_compaction {
            Self::AtLimit
        } else if facts.stays_stalled {
            Self::SlowCheckpoint
        } else {
            Self::Normal
        }
    }

    fn next_without_checkpoint(self, facts: Facts) -> Self {
        // A leader first steps aside. If it stalls there, no peer has taken over, so it must store
        // entries again for as long as it leads.
        let has_no_successor = facts.is_leader && (facts.stays_stalled || self == Self::LastResort);
        if facts.is_needed || has_no_successor {
            Self::LastResort
        } else if facts.has_wal_only_allowance && !facts.is_leader {
            Self::WalOnly
        } else {
            Self::Aside
        }
    }

    /// Returns whether a voter in this state must raise NOSPACE, which stops the growth of the
    /// cluster's data.
    pub(crate) fn needs_alarm(self, has_quorum_with_room: bool) -> bool {
        self == Self::LastResort || (self.is_full() && !has_quorum_with_room)
    }

    /// Returns whether the member is *full*: its disk cannot take more data.
    pub(crate) fn is_full(self) -> bool {
        self >= Self::AtLimit
    }

    /// Returns whether the member is full, and no checkpoint can free space either.
    pub(crate) fn cannot_free_space(self) -> bool {
        self >= Self::WalOnly
    }
}
