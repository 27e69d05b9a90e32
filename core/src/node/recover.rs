//! Builds a node's initial state, either from its checkpoint and WAL or for a new member.

use quorate_proto::raftpb;

use crate::apply::reconcile::BaseSnapshot;
use crate::apply::{self, Reconciliation, RecoverError, State};
use crate::checkpoint::MemberRecord;
use crate::consensus::LogContents;
use crate::disk::Content;
use crate::lease::{self, Lessor};
use crate::member::bootstrap_change;
use crate::museum::failpoint;
use crate::mvcc::View;
use crate::request_ids;
use crate::types::{Index, MemberId};

/// A node's initial state: the contents of its checkpoint and the log entries that follow.
#[derive(Debug)]
pub struct Recovered {
    pub(super) log: LogContents,
    pub(super) state: State,
    /// Whether the entries and hard state belong to a new cluster and still have to be written to
    /// the WAL.
    pub(super) is_bootstrap: bool,
    /// The result of checking the membership in the `db` file against the Raft log, including any
    /// corrections. Set only if etcd wrote the file and the check was needed.
    pub(super) reconciliation: Option<Reconciliation>,
}

impl LogContents {
    /// Whether the member crashed while it wrote the first entries of a new cluster. A hard state
    /// follows those entries, so a WAL without one indicates such a crash. The member has sent no
    /// messages yet, so it can bootstrap again on this WAL.
    pub fn is_incomplete_bootstrap(&self) -> bool {
        self.hard_state.is_empty() && self.snapshot_index == Index(0)
    }

    /// Checks that this log is consistent with a checkpoint at index `applied`: no entries are
    /// missing between the two, and the commit index lies within the log.
    pub(crate) fn check_against(&self, applied: Index) -> Result<(), RecoverError> {
        if applied < self.snapshot_index {
            return Err(RecoverError::Mismatch(format!(
                "the WAL starts after index {}, but snap/db ends at index {}; restore snap/db from \
                 a backup, or remove this member and add it again with an empty data directory",
                self.snapshot_index.0, applied.0
            )));
        }
        let last = self.last_index().0;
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

    /// Returns the start timestamp for generating request IDs, like
    /// [`Recovered::request_ids_begin_ms`]. The computation scans every log entry. This method does
    /// not need the checkpoint, so it can run while the checkpoint is still loading.
    pub fn request_ids_begin_ms(&self, member: MemberId, unix_ms: u64, entropy: u64) -> u64 {
        request_ids::begin_ms(member, unix_ms, entropy, &self.entries)
    }
}

impl Recovered {
    /// Creates the state of an initial member of a new cluster. All initial members get the same
    /// entries.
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

    /// Returns the hard state, the log entries and the applied state, for offline tools that run no
    /// node.
    pub(crate) fn into_parts(self) -> (raftpb::HardState, Vec<raftpb::Entry>, State) {
        (self.log.hard_state, self.log.entries, self.state)
    }

    /// Recovery checks the membership in a `db` file that etcd wrote against the Raft log, and
    /// corrects any errors. Returns those corrections, or `None` if the file did not need the
    /// check.
    pub fn reconciliation(&self) -> Option<&Reconciliation> {
        self.reconciliation.as_ref()
    }

    /// Returns the members in the recovered state, sorted by ID.
    pub fn members(&self) -> Vec<MemberRecord> {
        self.state.membership.members().cloned().collect()
    }

    /// Returns the start timestamp for [`RequestIds::new`], given the wall clock time. IDs
    /// generated from this timestamp differ from every ID that is in the member's log, and from
    /// every ID that was in flight when the member stopped.
    ///
    /// [`RequestIds::new`]: crate::boundary::RequestIds::new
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

    /// Recovers a restarted member. `checkpoint` is the content of `snap/db`, if that exists.
    pub fn from_disk(
        checkpoint: Option<Content>,
        log: LogContents,
        lease: lease::Config,
    ) -> Result<Self, RecoverError> {
        Self::from_files(checkpoint, log, None, lease)
    }

    /// Like [`Self::from_disk`], but also takes `base`, the Raft snapshot that the WAL continues
    /// from. It is needed to verify the membership in a `db` file that etcd wrote.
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

    /// Like [`Self::from_files`], with a state already loaded from the checkpoint.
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
        failpoint!(let log = hook node::forget_vote(log));
        Ok(Self {
            log,
            state,
            is_bootstrap: false,
            reconciliation,
        })
    }
}
