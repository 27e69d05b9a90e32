//! Offline log replay: applies Raft entries to a checkpoint without running a node.

use prost::Message as _;
use quorate_proto::raftpb::{ConfChange, Entry, EntryType};

use super::{OfflineError, RestoreObserver, RestorePlan, write_new_cluster};
use crate::files::checkpoint::{CheckpointError, Contents, Job, MemberRecord};
use crate::primitives::disk::{Content, Disk};
use crate::primitives::types::{Index, Revision, Term, Time};
use crate::protocol::consensus::JOINT_CONSENSUS_UNSUPPORTED;
use crate::state::apply::kv::ResponseMode;
use crate::state::apply::{self, ApplyError, State, entry};
use crate::store::lease::{self, Lessor};
use crate::store::mvcc::{BackingFile, View};

/// The quota value that disables the quota check. Replay needs no quota: a write that exceeds the
/// quota is still applied, and only its response differs.
const NO_QUOTA: i64 = -1;

/// A state machine that applies log entries offline.
#[derive(Debug)]
pub struct Replay {
    pub(crate) state: State,
    learners_max: usize,
}

impl Replay {
    /// Starts a replay from `checkpoint`. Pass `None` to start from an empty state, which requires
    /// the complete log from index 1. `learners_max` must equal the learner limit that was in
    /// effect when the cluster applied the log.
    ///
    /// # Errors
    /// Fails if the checkpoint is corrupt.
    pub fn begin(
        checkpoint: Option<Content>,
        lease: lease::Config,
        learners_max: usize,
    ) -> Result<Self, OfflineError> {
        let state = match checkpoint {
            Some(checkpoint) => apply::load_state(checkpoint, lease)?,
            None => State::new(Lessor::new(lease)),
        };
        Ok(Self::from_state(state, learners_max))
    }

    pub(super) fn from_state(state: State, learners_max: usize) -> Self {
        Self {
            state,
            learners_max,
        }
    }

    /// Declares that later entries may be slices of the mapped file `content`. Most of their values
    /// then stay in that file instead of being copied to memory.
    pub fn add_file(&mut self, path: &str, content: Content) {
        self.state
            .store
            .add_replayed_file(BackingFile::new(path, content, Index(0)));
    }

    /// The index of the last applied entry.
    pub fn index(&self) -> Index {
        self.state.index
    }

    /// The revision of the store.
    pub fn revision(&self) -> Revision {
        self.state.store.revision()
    }

    /// Returns a hash that summarizes the state. The hash covers the revision, the compact
    /// revision, the lease IDs, the auth revision and whether auth is enabled. Within one cluster,
    /// two states that look different to clients have different hashes. Elections and restarts do
    /// not change the hash.
    pub fn fingerprint(&self) -> u64 {
        super::fingerprint(self.state.checkpoint().contents(), self.revision())
    }

    /// The data's size as counted against the quota.
    pub fn size_bytes(&self) -> u64 {
        self.state.size_bytes()
    }

    /// Returns a read handle for the store.
    pub fn view(&self) -> View {
        self.state.store.view()
    }

    /// Returns everything except the key-value data, such as leases, alarms and users.
    pub fn contents(&self) -> Contents {
        self.state.checkpoint().contents().clone()
    }

    /// Captures the state, for writing a snapshot.
    pub fn checkpoint(&self) -> Job {
        self.state.checkpoint()
    }

    /// The store's compact revision.
    pub fn compacted(&self) -> Revision {
        self.state.store.compact_revision()
    }

    /// Returns the members, sorted by ID.
    pub fn members(&self) -> Vec<MemberRecord> {
        self.state.membership.members().cloned().collect()
    }

    /// Applies a Raft entry, or skips it if the checkpoint already includes it.
    ///
    /// In a checkpoint that etcd wrote, the membership can be older than the key-value data. If
    /// only the key-value data includes the entry, the entry is applied to the membership alone.
    ///
    /// # Errors
    /// Fails if earlier entries are missing, or if this version of Quorate cannot apply the entry.
    pub fn apply(&mut self, entry: &Entry) -> Result<(), OfflineError> {
        let next = self.state.index.next();
        if entry.index < next.0 {
            if entry.index > self.state.membership_index().0 {
                self.catch_up_membership(entry);
            }
            return Ok(());
        }
        if entry.index > next.0 {
            return Err(OfflineError::Gap {
                expected: next,
                found: Index(entry.index),
            });
        }
        self.state.index = next;
        self.state.term = Term(entry.term);
        self.execute(entry)?;
        // No node runs compaction steps in the background here.
        while self.state.store.is_compacting() {
            self.state.store.compact_step(usize::MAX);
        }
        Ok(())
    }

    /// Executes an entry's request or conf change. The result is ignored: an operation that the
    /// cluster rejected is rejected in the same way here, and leaves the same state.
    fn execute(&mut self, entry: &Entry) -> Result<(), ApplyError> {
        let (state, index) = (&mut self.state, entry.index);
        match entry.kind() {
            Ok(EntryType::EntryNormal) if entry.payload().is_empty() => {}
            Ok(EntryType::EntryNormal) => {
                let request = entry::read(entry.payload())
                    .map_err(|error| entry::apply_error(index, entry::not_a_request(&error)))?;
                if let Some(request) = request {
                    let _ = state.apply(Time(0), NO_QUOTA, &request, ResponseMode::Unwanted)?;
                    state.auth.take_token_changes();
                } else {
                    state.apply_v2(&entry.payload());
                }
            }
            Ok(EntryType::EntryConfChange) => {
                let change = ConfChange::decode(entry.payload()).map_err(|error| {
                    let reason = format!("the entry is not a valid conf change: {error}");
                    ApplyError { index, reason }
                })?;
                let _ = state.membership.apply(&change, self.learners_max);
            }
            _ => {
                let reason = JOINT_CONSENSUS_UNSUPPORTED.to_owned();
                return Err(ApplyError { index, reason });
            }
        }
        Ok(())
    }

    /// Applies only the entry's effect on the membership, because the key-value store already
    /// reflects the entry. This case arises with a `db` file that etcd wrote, because such a file
    /// can be ahead of the commit index in etcd's WAL.
    fn catch_up_membership(&mut self, entry: &Entry) {
        let (index, term) = (Index(entry.index), Term(entry.term));
        let change = apply::reconcile::conf_change(entry);
        let data = change.is_none().then(|| entry.payload());
        self.state.catch_up_membership(index, term, data.as_ref());
        if let Some(change) = change {
            let _ = self.state.membership.apply(&change, self.learners_max);
        }
    }

    /// Writes this state to the data directory of a new cluster, in the same way as a restore from
    /// a backup.
    ///
    /// # Errors
    /// Fails on a disk error, or if `observer` rejects the restore.
    ///
    /// # Panics
    /// Panics if `plan` has no members.
    pub fn restore<D: Disk + Clone>(
        self,
        disk: D,
        plan: &RestorePlan,
        observer: &mut impl RestoreObserver,
    ) -> Result<(), OfflineError> {
        let job = self.state.checkpoint();
        let rows = job.rows().map(|row| {
            row.map_err(|error| match error {
                CheckpointError::Disk(error) => OfflineError::Disk(error),
                CheckpointError::Superseded => {
                    unreachable!("the replay owns the store exclusively")
                }
            })
        });
        write_new_cluster(disk, job.contents().clone(), rows, plan, observer)
    }
}
