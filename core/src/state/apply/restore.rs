//! Restores the replicated state from a checkpoint or a received snapshot.

use quorate_proto::{ETCD_VERSION, raftpb};

use super::reconcile::{BaseSnapshot, Reconciliation, UnverifiedMembership};
use super::v2_data::V2DataError;
use super::{State, storage_version};
use crate::files::checkpoint::{self, Contents, DATABASE, Install, Loaded};
use crate::primitives::disk::Content;
use crate::primitives::repair::REMEDY;
use crate::primitives::types::{Index, MemberId};
use crate::state::auth::Auth;
use crate::state::member::Membership;
use crate::state::member::version::major_minor;
use crate::store::lease::{self, Lessor};
use crate::store::mvcc::{BackingFile, Store};

/// An error that prevents a member from recovering its state from the data directory.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The checkpoint file cannot be read.
    #[error("snap/db: {0}")]
    Database(#[from] checkpoint::DatabaseError),
    /// The rows in the checkpoint's `key` bucket are invalid.
    #[error("snap/db: {0}")]
    Rows(String),
    /// The WAL and the checkpoint are inconsistent with each other.
    #[error("the WAL and snap/db are inconsistent: {0}")]
    Mismatch(String),
    /// The WAL and the checkpoint are each intact, but they do not form one complete history.
    #[error("the WAL and snap/db are inconsistent: {0}. {REMEDY}")]
    MissingEntries(String),
    /// The data directory holds data of etcd's v2 API.
    #[error(transparent)]
    V2Data(#[from] V2DataError),
    /// `--force-new-cluster` was used on a member that was removed or has not finished joining.
    #[error(
        "--force-new-cluster: member {:x} was removed from its cluster or has not finished joining \
         it; use another member's data directory, or restore this member's snap/db with quorateutl \
         snapshot restore --skip-hash-check", .0.0
    )]
    NotAMember(MemberId),
}

/// A snapshot that was received from the leader but is not installed yet. It has been synced to a
/// separate file and loaded into memory.
#[derive(Debug)]
pub struct ReceivedSnapshot {
    pub(crate) state: State,
    pub(crate) install: Install,
    /// Whether the membership in the received file was wrong and [`Self::reconcile`] corrected it
    /// in memory. If so, a new checkpoint should replace that file.
    pub(crate) is_stale: bool,
    path: String,
}

impl ReceivedSnapshot {
    /// Loads the snapshot in `file`, which is stored at `path`. This is slow for a large snapshot,
    /// so do not call it on the thread that drives the node.
    pub fn load(
        path: String,
        mut file: Content,
        lease: lease::Config,
    ) -> Result<Self, RecoverError> {
        let loaded = load(&mut file)?;
        let install = Install::new(path.clone(), &loaded.contents);
        let state = restore(loaded, file, lease)?;
        Ok(Self {
            state,
            install,
            is_stale: false,
            path,
        })
    }

    /// Corrects the member list in a snapshot from an etcd leader, because etcd can store a wrong
    /// list. `message` is the Raft message that came with the snapshot. Its Raft configuration and
    /// its copy of etcd's v2 store determine the correct list. Returns `None` if the snapshot needs
    /// no correction or was already corrected.
    ///
    /// The Raft node calls this method before it installs the snapshot. The server can call it
    /// earlier, in order to log the corrections.
    ///
    /// # Errors
    /// Fails if the membership cannot be determined. The node then discards the snapshot.
    pub fn reconcile(
        &mut self,
        message: &raftpb::Message,
    ) -> Result<Option<Reconciliation>, RecoverError> {
        let state = &mut self.state;
        let snapshot = message.snapshot.as_ref();
        let Some(snapshot) = snapshot.filter(|snapshot| {
            state.unverified.is_some() && snapshot.metadata.index == state.index.0
        }) else {
            return Ok(None);
        };
        let report = state.reconcile(&BaseSnapshot::from_snapshot(snapshot), &[], state.index)?;
        self.is_stale = report.as_ref().is_some_and(|report| report.is_file_stale);
        // The received `db` file is installed unchanged, even if the membership in it is wrong.
        // `Install` writes the corrected membership to the accompanying `.snap` file. After a
        // restart, recovery uses the `.snap` file to make the same correction again.
        self.install = Install::new(self.path.clone(), &state.snap_contents());
        Ok(report)
    }

    /// Returns the snapshot's applied index.
    pub fn index(&self) -> Index {
        self.state.index
    }
}

impl State {
    /// Returns the part of the state that a `.snap` file holds.
    pub(crate) fn snap_contents(&self) -> Contents {
        Contents {
            consistent_index: self.index,
            term: self.term,
            conf_state: self.membership.conf_state(),
            cluster_version: self.cluster_version.clone(),
            members: self.membership.members().cloned().collect(),
            members_removed: self.membership.removed().collect(),
            ..Contents::default()
        }
    }
}

/// Verifies a checkpoint's checksum and restores the state from it.
pub(crate) fn load_state(mut file: Content, lease: lease::Config) -> Result<State, RecoverError> {
    restore(load(&mut file)?, file, lease)
}

/// Restores the state from a checkpoint without verifying its checksum. The caller must verify the
/// checksum itself, which can run in parallel with this function, and must discard the state if
/// that check fails.
pub(crate) fn load_state_unchecked(
    file: Content,
    lease: lease::Config,
) -> Result<State, RecoverError> {
    let loaded = checkpoint::load_unchecked(file.bytes().clone())?;
    restore(loaded, file, lease)
}

/// Verifies a checkpoint and reads its metadata. The rows are read later, by `restore`.
fn load(file: &mut Content) -> Result<Loaded, RecoverError> {
    let bytes = file.bytes().clone();
    Ok(checkpoint::load_with_progress(bytes, |bytes| {
        file.on_read(bytes)
    })?)
}

/// Builds the state from a loaded checkpoint's metadata and rows.
fn restore(loaded: Loaded, mut file: Content, lease: lease::Config) -> Result<State, RecoverError> {
    let Loaded { contents, rows } = loaded;
    let cluster = contents.cluster_version.as_deref();
    if cluster.and_then(major_minor) > major_minor(ETCD_VERSION) {
        return Err(RecoverError::Mismatch(format!(
            "invalid downgrade; server version {ETCD_VERSION} is lower than determined cluster version {}",
            cluster.unwrap_or_default()
        )));
    }
    let unverified = UnverifiedMembership::from_contents(&contents).map(Box::new);
    let loaded_storage_version = storage_version::decode(&contents);
    let source = BackingFile::new(
        DATABASE,
        file.clone(),
        Index(contents.consistent_index.0.saturating_add(1)),
    );
    let rows = rows.inspect(|row| {
        let bytes = row.as_ref().map_or(0, |row| row.key_value.len());
        file.on_read(bytes);
    });
    let (store, attachments) = Store::restore_from(
        Some(&source),
        rows,
        contents.scheduled_compact,
        contents.finished_compact,
    )
    .map_err(|error| RecoverError::Rows(error.to_string()))?;
    let mut lessor = Lessor::restore(lease, contents.leases, attachments);
    lessor.demote();
    Ok(State {
        store,
        lessor,
        membership: Membership::restore(contents.members, contents.members_removed),
        unverified,
        membership_index: None,
        alarms: contents
            .alarms
            .iter()
            .map(|alarm| (alarm.member_id, alarm.alarm))
            .collect(),
        auth: Auth::restore(contents.auth),
        cluster_version: contents.cluster_version,
        loaded_storage_version,
        downgrade: contents.downgrade,
        index: contents.consistent_index,
        term: contents.term,
    })
}
