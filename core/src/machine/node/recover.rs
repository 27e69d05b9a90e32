//! Builds a node's initial state, either from its checkpoint and WAL or for a new member.

use quorate_proto::raftpb;

use crate::bugs::failpoint;
use crate::files::checkpoint::MemberRecord;
use crate::primitives::disk::Content;
use crate::primitives::request_ids;
use crate::primitives::types::{Index, MemberId};
use crate::protocol::consensus::LogContents;
use crate::state::apply::reconcile::BaseSnapshot;
use crate::state::apply::{self, Reconciliation, RecoverError, State};
use crate::state::member::bootstrap_change;
use crate::store::lease::{self, Lessor};
use crate::store::mvcc::{BackingFile, View};

/// A node's initial state: the contents of its checkpoint and the log entries that follow.
#[derive(Debug)]
pub struct Recovered {
    pub(super) log: LogContents,
    pub(super) state: State,
    /// Whether the entries and hard state belong to a new cluster and still have to be written to
    /// the WAL.
    pub(super) is_bootstrap: bool,
    /// Recovery can check the membership in the `db` file against the Raft log, and correct it.
    /// This field holds the result. It is `None` unless etcd wrote the file and the file needed
    /// that check.
    pub(super) reconciliation: Option<Reconciliation>,
}

impl LogContents {
    /// Returns whether the member crashed while writing the first entries of a new cluster. The
    /// member writes a hard state after those entries, so a WAL without a hard state indicates such
    /// a crash. At that point the member had not sent any messages, so it can safely bootstrap
    /// again on this WAL.
    pub(crate) fn is_incomplete_bootstrap(&self) -> bool {
        self.hard_state.is_empty() && self.snapshot_index == Index(0)
    }

    /// Checks that this log is consistent with a checkpoint at index `applied`: no entries are
    /// missing between the two, and the commit index lies within the log.
    pub(crate) fn check_against(&self, applied: Index) -> Result<(), RecoverError> {
        if applied < self.snapshot_index {
            return Err(RecoverError::MissingEntries(format!(
                "the WAL starts after index {}, but snap/db ends at index {}",
                self.snapshot_index.0, applied.0
            )));
        }
        let last = self.last_index().0;
        let commit = self.hard_state.commit;
        if commit > last {
            return Err(RecoverError::MissingEntries(format!(
                "entries up to index {commit} are committed, but the WAL ends at index {last}"
            )));
        }
        if commit < self.snapshot_index.0 {
            return Err(RecoverError::MissingEntries(format!(
                "the WAL records a snapshot at index {}, but its commit index is only {commit}",
                self.snapshot_index.0
            )));
        }
        Ok(())
    }

    /// Returns the timestamp from which this member starts generating request IDs. The result is
    /// the same as that of [`Recovered::request_ids_begin_ms`], and takes a scan of every log
    /// entry. This method needs only the log, so the scan can run while the checkpoint is still
    /// loading.
    pub fn request_ids_begin_ms(&self, member: MemberId, unix_ms: u64, entropy: u64) -> u64 {
        request_ids::begin_ms(member, unix_ms, entropy, &self.entries)
    }
}

impl Recovered {
    /// Creates the starting state of one of a new cluster's initial members. Every initial member
    /// starts with the same Raft log entries.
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
        let mut recovered = Self::joining(lease);
        recovered.log.hard_state = hard_state;
        recovered.log.entries = entries;
        recovered.is_bootstrap = true;
        recovered
    }

    /// Returns a read handle for the recovered store.
    pub fn view(&self) -> View {
        self.state.store.view()
    }

    /// Lets replay leave values in the WAL `segments`, of which the log entries are slices.
    pub(crate) fn with_segments(mut self, segments: Vec<(&str, Content, Index)>) -> Self {
        for (path, content, last) in segments {
            self.state
                .store
                .add_replayed_file(BackingFile::new(path, content, last));
        }
        self
    }

    /// Returns the hard state, the log entries and the applied state, for offline tools that run no
    /// node.
    pub(crate) fn into_parts(self) -> (raftpb::HardState, Vec<raftpb::Entry>, State) {
        (self.log.hard_state, self.log.entries, self.state)
    }

    /// Returns the corrections that recovery made to the membership in the `db` file. If etcd wrote
    /// that file, recovery checks its membership against the Raft log. Returns `None` if the file
    /// did not need this check.
    pub fn reconciliation(&self) -> Option<&Reconciliation> {
        self.reconciliation.as_ref()
    }

    pub(crate) fn state(&self) -> &State {
        &self.state
    }

    /// Returns the members in the recovered state, sorted by ID.
    pub fn members(&self) -> Vec<MemberRecord> {
        self.state.membership.members().cloned().collect()
    }

    /// Returns the timestamp to pass to [`RequestIds::new`], based on the wall clock time
    /// `unix_ms`. Request IDs that are generated from this timestamp do not collide with earlier
    /// ones. Earlier IDs include those in the member's log, and those of requests that were in
    /// flight when the member stopped.
    ///
    /// [`RequestIds::new`]: crate::protocol::interface::RequestIds::new
    pub fn request_ids_begin_ms(&self, member: MemberId, unix_ms: u64, entropy: u64) -> u64 {
        self.log.request_ids_begin_ms(member, unix_ms, entropy)
    }

    /// Creates the empty state of a member that joins a running cluster and catches up from the
    /// leader.
    pub fn joining(lease: lease::Config) -> Self {
        Self {
            log: LogContents::default(),
            state: State::new(Lessor::new(lease)),
            is_bootstrap: false,
            reconciliation: None,
        }
    }

    /// Recovers a restarted member's state from disk. `checkpoint` is the content of the file
    /// `snap/db`, or `None` if that file does not exist.
    pub fn from_disk(
        checkpoint: Option<Content>,
        log: LogContents,
        lease: lease::Config,
    ) -> Result<Self, RecoverError> {
        let state = Self::load_state(checkpoint, lease)?;
        log.check_against(state.index)?;
        Self::from_state(state, log, None)
    }

    pub(crate) fn load_state(
        checkpoint: Option<Content>,
        lease: lease::Config,
    ) -> Result<State, RecoverError> {
        match checkpoint {
            Some(checkpoint) => apply::load_state(checkpoint, lease),
            None => Ok(State::new(Lessor::new(lease))),
        }
    }

    /// Joins a loaded state and a log that has passed [`LogContents::check_against`]. If etcd wrote
    /// the `db` file, its membership is verified from `base`, the Raft snapshot before the log.
    pub(crate) fn from_state(
        mut state: State,
        log: LogContents,
        base: Option<BaseSnapshot>,
    ) -> Result<Self, RecoverError> {
        let unknown = raftpb::ConfState::default();
        let base = base
            .unwrap_or_else(|| BaseSnapshot::new(log.snapshot_index, log.snapshot_term, &unknown));
        let reconciliation = state.reconcile(&base, &log.entries, Index(log.hard_state.commit))?;
        failpoint!(let log = hook node::forget_vote(log));
        Ok(Self {
            log,
            state,
            is_bootstrap: false,
            reconciliation,
        })
    }
}
