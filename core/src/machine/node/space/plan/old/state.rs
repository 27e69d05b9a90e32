//! The states of a member's disk space. `docs/reference/limits.md` describes their effect on
//! clients.

/// How a member uses its volume. The states are ordered by severity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SpaceState {
    /// Entries are stored while the next checkpoint still fits, and otherwise wait for it.
    #[default]
    Normal,
    /// Entries have waited too long for a checkpoint. A peer should lead.
    Stalled,
    /// The data must not grow. Checkpoints still free the WAL, so deletes always fit.
    Full,
    /// No checkpoint is in sight. A follower keeps storing entries, so that it stays a useful
    /// voter, but leaves space for a snapshot.
    Overdrawn,
    /// Only that space is left, and the quorum does not need this member. It stores no entries.
    Aside,
    /// The quorum needs this member, so entries may use all remaining space.
    LastResort,
}

/// The inputs of [`SpaceState::next`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Facts {
    /// Whether the data, or the WAL behind failing checkpoints, has reached its limit.
    pub(crate) is_outgrown: bool,
    /// Whether a compaction that a checkpoint held back is about to shrink the data.
    pub(crate) is_shrinking: bool,
    /// Whether an entry fits beside the next checkpoint, or that checkpoint is under way.
    pub(crate) can_store_or_checkpoint: bool,
    /// Whether a purge may be about to free space.
    pub(crate) is_purging: bool,
    /// Whether an entry fits beside the space that is left for a snapshot.
    pub(crate) can_overdraw: bool,
    /// Whether no entry has been admitted for several election timeouts.
    pub(crate) is_stalled: bool,
    pub(crate) is_leader: bool,
    /// Whether the other voters that can store entries are too few for a quorum.
    pub(crate) is_needed: bool,
}

impl SpaceState {
    /// The only transition function.
    pub(crate) fn next(self, it: Facts) -> Self {
        let awaits_compaction = !self.is_full() && it.is_shrinking;
        let awaits_purge = !self.is_stuck() && it.is_purging;
        if it.can_store_or_checkpoint || awaits_compaction || awaits_purge {
            return if it.is_outgrown && !awaits_compaction {
                Self::Full
            } else if it.is_stalled {
                Self::Stalled
            } else {
                Self::Normal
            };
        }
        let has_no_successor = it.is_leader && (it.is_stalled || self == Self::LastResort);
        if it.is_needed || has_no_successor {
            Self::LastResort
        } else if it.can_overdraw && !it.is_leader {
            Self::Overdrawn
        } else {
            Self::Aside
        }
    }

    /// Returns whether a voter in this state must stop the growth of the cluster's data.
    pub(crate) fn needs_alarm(self, has_quorum_with_room: bool) -> bool {
        self == Self::LastResort || (self.is_full() && !has_quorum_with_room)
    }

    /// Returns whether the member has no space for more data.
    pub(crate) fn is_full(self) -> bool {
        self >= Self::Full
    }

    /// Returns whether the member has no space for a checkpoint either.
    pub(crate) fn is_stuck(self) -> bool {
        self >= Self::Overdrawn
    }
}
