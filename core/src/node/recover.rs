//! From what the disk holds to where a node begins.

use quorate_proto::raftpb;

use crate::apply::reconcile::BaseSnapshot;
use crate::apply::{self, Reconciliation, RecoverError, State};
use crate::checkpoint::MemberRecord;
use crate::disk::Content;
use crate::lease::{self, Lessor};
use crate::member::bootstrap_change;
use crate::museum::{self, Bug};
use crate::mvcc::View;
use crate::request_ids;
use crate::types::{Index, MemberId, Term};

/// Where a member begins: the state that its checkpoint holds, and the log after it.
#[derive(Debug)]
pub struct Recovered {
    pub(super) hard_state: raftpb::HardState,
    pub(super) snapshot_index: Index,
    pub(super) snapshot_term: Term,
    pub(super) entries: Vec<raftpb::Entry>,
    pub(super) older: Vec<(Index, Term)>,
    pub(super) state: State,
    /// Whether entries and hard state are new and must be written first.
    pub(super) is_bootstrap: bool,
    /// Set if the state comes from a file of etcd whose membership had to be verified.
    pub(super) reconciliation: Option<Reconciliation>,
}

/// What the log on disk holds, as its recovery found it.
#[derive(Clone, Debug, Default)]
pub struct LogContents {
    /// The last hard state.
    pub hard_state: raftpb::HardState,
    /// The last valid snapshot record.
    pub snapshot_index: Index,
    /// Its term.
    pub snapshot_term: Term,
    /// The entries after that snapshot, without gaps.
    pub entries: Vec<raftpb::Entry>,
    /// Entries up to the snapshot that the disk still has, as (first index, term) of each run of one term, ascending
    /// and without gaps up to the snapshot: they can be read back for followers.
    pub older: Vec<(Index, Term)>,
}

impl LogContents {
    /// Whether the log's owner lost power before the entries that found its cluster were durable: the hard state that
    /// ends them is missing. Nothing was said to anybody then, and the member is to be founded again, on this log.
    pub fn is_incomplete_bootstrap(&self) -> bool {
        self.hard_state.is_empty() && self.snapshot_index == Index(0)
    }

    /// Checks that this log can continue a checkpoint at index `applied`.
    pub(crate) fn check_against(&self, applied: Index) -> Result<(), RecoverError> {
        if applied < self.snapshot_index {
            return Err(RecoverError::Mismatch(format!(
                "the WAL starts after index {}, but snap/db ends at index {}; restore snap/db from \
                 a backup, or remove this member and add it again with an empty data directory",
                self.snapshot_index.0, applied.0
            )));
        }
        let last = self
            .entries
            .last()
            .map_or(self.snapshot_index.0, |entry| entry.index);
        let commit = self.hard_state.commit;
        if commit > last {
            return Err(RecoverError::Mismatch(format!(
                "entries up to index {commit} are committed, but the WAL ends at index {last}"
            )));
        }
        if commit < self.snapshot_index.0 {
            return Err(RecoverError::Mismatch(format!(
                "the WAL records a snapshot at index {}, but its commit index is only {commit}",
                self.snapshot_index.0
            )));
        }
        Ok(())
    }

    /// [`Recovered::request_ids_begin_ms`], which looks at every entry, for who still waits for the image.
    pub fn request_ids_begin_ms(&self, member: MemberId, unix_ms: u64, entropy: u64) -> u64 {
        request_ids::begin_ms(member, unix_ms, entropy, &self.entries)
    }
}

impl Recovered {
    /// A member of a new cluster. All its first members begin with the same entries.
    pub fn fresh(members: &[MemberRecord], lease: lease::Config) -> Self {
        let mut members: Vec<_> = members.to_vec();
        members.sort_unstable_by_key(|member| member.id);
        let changes: Vec<_> = members.iter().map(bootstrap_change).collect();
        let entries = apply::bootstrap_entries(&changes);
        let hard_state = raftpb::HardState {
            term: 1,
            vote: 0,
            commit: entries.len() as u64,
        };
        Self {
            hard_state,
            snapshot_index: Index(0),
            snapshot_term: Term(0),
            entries,
            older: Vec::new(),
            state: State::new(Lessor::new(lease)),
            is_bootstrap: true,
            reconciliation: None,
        }
    }

    /// The data that it begins with.
    pub fn view(&self) -> View {
        self.state.store.view()
    }

    /// What was durable, the entries after the state, and the state: for tools that go on without a node.
    pub(crate) fn into_parts(self) -> (raftpb::HardState, Vec<raftpb::Entry>, State) {
        (self.hard_state, self.entries, self.state)
    }

    /// How the membership in etcd's `db` file was corrected; `None` if the file could be trusted.
    pub fn reconciliation(&self) -> Option<&Reconciliation> {
        self.reconciliation.as_ref()
    }

    /// The members that it knows of, by id.
    pub fn members(&self) -> Vec<MemberRecord> {
        self.state.membership.members().cloned().collect()
    }

    /// Where the ids of this member's requests begin if it starts at this wall clock time, for [`RequestIds::new`]: no id
    /// comes again that is in its log, or was on its way when it ended.
    ///
    /// [`RequestIds::new`]: crate::boundary::RequestIds::new
    pub fn request_ids_begin_ms(&self, member: MemberId, unix_ms: u64, entropy: u64) -> u64 {
        request_ids::begin_ms(member, unix_ms, entropy, &self.entries)
    }

    /// A member that joins a running cluster: it knows nothing, and its leader tells it everything.
    pub fn joining(lease: lease::Config) -> Self {
        Self {
            hard_state: raftpb::HardState::default(),
            snapshot_index: Index(0),
            snapshot_term: Term(0),
            entries: Vec::new(),
            older: Vec::new(),
            state: State::new(Lessor::new(lease)),
            is_bootstrap: false,
            reconciliation: None,
        }
    }

    /// A member that was here before. `image` is the content of `snap/db` if there is one.
    pub fn from_disk(
        checkpoint: Option<Content>,
        log: LogContents,
        lease: lease::Config,
    ) -> Result<Self, RecoverError> {
        Self::from_files(checkpoint, log, None, lease)
    }

    /// The same with the Raft snapshot that the log continues from, if that was read.
    pub(crate) fn from_files(
        checkpoint: Option<Content>,
        log: LogContents,
        base: Option<BaseSnapshot>,
        lease: lease::Config,
    ) -> Result<Self, RecoverError> {
        let state = match checkpoint {
            Some(checkpoint) => apply::load_state(checkpoint, lease)?,
            None => State::new(Lessor::new(lease)),
        };
        Self::from_state(state, log, base)
    }

    /// The same with the state of an image that was read before.
    pub(crate) fn from_state(
        mut state: State,
        log: LogContents,
        base: Option<BaseSnapshot>,
    ) -> Result<Self, RecoverError> {
        log.check_against(state.index)?;
        let unknown = raftpb::ConfState::default();
        let base = base
            .unwrap_or_else(|| BaseSnapshot::new(log.snapshot_index, log.snapshot_term, &unknown));
        let reconciliation = state.reconcile(&base, &log.entries, Index(log.hard_state.commit))?;
        let mut hard_state = log.hard_state;
        if hard_state.term != 0 && museum::strikes(Bug::VoteForgotten) {
            (hard_state.term, hard_state.vote) = (0, 0);
        }
        Ok(Self {
            hard_state,
            snapshot_index: log.snapshot_index,
            snapshot_term: log.snapshot_term,
            entries: log.entries,
            older: log.older,
            state,
            is_bootstrap: false,
            reconciliation,
        })
    }
}
