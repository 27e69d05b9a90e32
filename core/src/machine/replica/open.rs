//! Startup recovery: opens a member's data directory and determines whether it can start.
//!
//! A member never silently starts empty. Unreadable or inconsistent data causes an error that names
//! the problem, and the disk is left unchanged.

use super::pairing::pair;
use super::{Replica, preflight};
use crate::files::checkpoint::{self, DATABASE, DIRECTORY, DatabaseError, SnapshotRecoveryError};
use crate::files::wal::{self, Metadata, Repair, Wal, WalError};
use crate::machine::node::{LogContents, RecoverError, Recovered};
use crate::primitives::disk::{Content, Disk, DiskError, DiskErrorKind, DiskFile as _};
use crate::primitives::repair::Cause;
use crate::protocol::interface::SnapshotRecord;
use crate::state::apply::v2_data::V2Policy;
use crate::state::apply::{self, State};
use crate::store::lease;

/// The state of a member's disk.
pub enum Opened<D: Disk> {
    /// The disk has no data, so the member must bootstrap or join a cluster.
    Empty(EmptyDisk<D>),
    /// The member crashed while it was bootstrapping a new cluster, before the first Raft entries
    /// were durable. The member must bootstrap again, using the existing WAL.
    Begun(ExistingData<D>),
    /// The disk holds a member that has run before.
    Ready(ExistingData<D>),
}

/// A data directory in which a new member can be created.
pub struct EmptyDisk<D: Disk> {
    disk: D,
    log: wal::Options,
}

/// The data that recovery found in a member's directory.
pub struct ExistingData<D: Disk> {
    /// The contents of the WAL.
    pub log: LogContents,
    /// The checkpoint file, if one exists.
    pub checkpoint: Option<Content>,
    /// The torn tail that was truncated from the WAL, if any.
    pub repair: Option<Repair>,
    /// The open storage, ready for appends.
    pub replica: Replica<D>,
}

/// The state that was loaded from a checkpoint early, without waiting for WAL recovery to finish.
pub struct PreloadedCheckpoint(pub(super) State);

/// Loads the checkpoint. This function does not need the WAL, so the caller can read the WAL in
/// parallel.
///
/// Returns `None` if the checkpoint is missing or unreadable, or if recovery might still replace it
/// with a snapshot received from the leader. [`ExistingData::recover_state`] then loads the checkpoint or
/// reports the error.
///
/// `join` must run the two closures that it receives, in parallel if possible. The first closure
/// verifies the checksum, and the second loads the data.
pub fn preload_checkpoint<D: Disk>(
    disk: &mut D,
    lease: lease::Config,
    join: impl FnOnce(&mut (dyn FnMut() + Send), &mut dyn FnMut()),
) -> Option<PreloadedCheckpoint> {
    let is_final = checkpoint::has_no_pending_snapshot(disk).ok()?;
    // Map the file twice: once to verify the checksum, and once to load the data. Each reader
    // releases the pages that it has finished reading. With a shared mapping, one reader would
    // release pages that the other still needs.
    let mut checked = read_checkpoint(disk).ok()?.filter(|_| is_final)?;
    let read = read_checkpoint(disk).ok()??;
    let (mut is_intact, mut state) = (false, None);
    let mut check = || {
        let bytes = checked.bytes().clone();
        is_intact = checkpoint::verify_checksum(bytes, |bytes| checked.on_read(bytes)).is_ok();
    };
    join(&mut check, &mut || {
        state = apply::load_state_unchecked(read.clone(), lease).ok();
    });
    state.filter(|_| is_intact).map(PreloadedCheckpoint)
}

/// Why a member cannot start from its data directory.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The WAL cannot be read.
    #[error(transparent)]
    Log(#[from] WalError),
    /// A file other than the WAL cannot be read, or a directory cannot be created.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// An interrupted snapshot installation cannot be completed or cleaned up.
    #[error(transparent)]
    Settle(#[from] SnapshotRecoveryError),
    /// The member's state cannot be recovered, for example because the checkpoint is invalid or is
    /// inconsistent with the WAL.
    #[error(transparent)]
    Recover(#[from] RecoverError),
    /// A checkpoint exists without a WAL.
    #[error(
        "{DATABASE} exists, but member/wal has no WAL, so the member ID is unknown; restore the \
         WAL, or move the data directory away to start with an empty one"
    )]
    CheckpointWithoutWal,
}

impl OpenError {
    /// Returns the reason to rejoin, if the member's own data is damaged or missing. Data that only
    /// this version cannot use does not count, because a copy from the peers would not help.
    pub fn damage(&self) -> Option<Cause> {
        let is_damage = match self {
            Self::Recover(RecoverError::Database(error))
            | Self::Settle(SnapshotRecoveryError::Database(error)) => {
                !matches!(error, DatabaseError::Version(_))
            }
            Self::Log(WalError::Damaged(_))
            | Self::Recover(RecoverError::Rows(_) | RecoverError::MissingEntries(_))
            | Self::CheckpointWithoutWal => true,
            _ => false,
        };
        is_damage.then(|| Cause::of_damage(self))
    }

    /// Whether a disk operation failed, as opposed to the data being invalid.
    pub fn is_disk_error(&self) -> bool {
        matches!(
            self,
            Self::Disk(_)
                | Self::Log(WalError::Disk(_))
                | Self::Settle(SnapshotRecoveryError::Disk(_))
        )
    }
}

/// Creates a member's directories and fsyncs their parents. Otherwise a power loss could remove a
/// new directory, together with the files that were synced in it.
pub fn prepare<D: Disk>(disk: &mut D) -> Result<(), DiskError> {
    disk.make_directory(DIRECTORY)?;
    let (parent, _) = DIRECTORY
        .rsplit_once('/')
        .expect("the snapshot directory has a parent");
    disk.sync_directory(parent)?;
    disk.sync_directory("")
}

/// Opens a member's disk: recovers the WAL, truncates any torn tail, and finishes installing the
/// snapshot that the WAL refers to. Rejects a disk that holds data of etcd's v2 API.
pub fn open<D: Disk + Clone>(disk: D, log: wal::Options) -> Result<Opened<D>, OpenError> {
    open_with(disk, log, V2Policy::Refuse)
}

/// Like [`open`], but `v2` decides about data of etcd's v2 API.
pub fn open_with<D: Disk + Clone>(
    mut disk: D,
    log: wal::Options,
    v2: V2Policy,
) -> Result<Opened<D>, OpenError> {
    prepare(&mut disk)?;
    if !wal::exists(&disk, &log)? {
        return match read_checkpoint(&mut disk)? {
            Some(_) => Err(OpenError::CheckpointWithoutWal),
            None => Ok(Opened::Empty(EmptyDisk { disk, log })),
        };
    }
    let base = preflight(&mut disk, &log, v2)?.map(|result| result.base);
    let (mut recovered, skipped) = wal::recover_skipping_covered_damage(disk.clone(), log)?;
    let skipped = skipped.map(|damage| recovered.wal.retire_segment(damage));
    let damage = Vec::from_iter(skipped.transpose()?);
    pair(&mut disk, &mut recovered)?;
    let (log, _) = take_log(&mut recovered);
    checkpoint::recover_snapshots(&mut disk, log.snapshot_index)?;
    let checkpoint_file = read_checkpoint(&mut disk)?;
    let is_unfinished = log.is_incomplete_bootstrap();
    let is_from_etcd = |it: &Content| !checkpoint::has_checksum(it.bytes().clone());
    let has_etcd_segment = checkpoint_file.as_ref().is_some_and(is_from_etcd);
    let found = ExistingData {
        log,
        checkpoint: checkpoint_file,
        repair: recovered.repair,
        replica: Replica {
            base,
            damage,
            has_etcd_segment,
            ..Replica::new(disk, recovered.metadata, recovered.wal)
        },
    };
    Ok(if is_unfinished {
        Opened::Begun(found)
    } else {
        Opened::Ready(found)
    })
}

impl<D: Disk + Clone> EmptyDisk<D> {
    /// Creates the empty `db` file first, so that no crash leaves a WAL without that file.
    pub fn with_placeholder(mut self) -> Result<Self, DiskError> {
        checkpoint::create_placeholder(&mut self.disk)?;
        Ok(self)
    }

    /// Creates the WAL of a new member.
    pub fn begin(self, metadata: Metadata) -> Result<Replica<D>, WalError> {
        let wal = Wal::create(self.disk.clone(), self.log, metadata)?;
        Ok(Replica::new(self.disk, metadata, wal))
    }
}

impl<D: Disk> ExistingData<D> {
    /// Loads the checkpoint, unless [`preload_checkpoint`] has done so. Returns the initial state of
    /// the Raft node, and the member's storage, which is open for appends.
    pub fn recover_state(
        mut self,
        lease: lease::Config,
        preloaded: Option<PreloadedCheckpoint>,
    ) -> Result<(Recovered, Replica<D>), OpenError> {
        let state = match preloaded {
            Some(preloaded) => preloaded.0,
            None => Recovered::load_state(self.checkpoint, lease)?,
        };
        self.log.check_against(state.index)?;
        if state.index > self.log.snapshot_index {
            // The WAL may get purged up to this checkpoint, whose rename may not be durable yet.
            self.replica.disk.sync_directory(DIRECTORY)?;
        }
        let recovered = Recovered::from_state(state, self.log, self.replica.base.take())?;
        self.replica.loaded = Some(Box::new(recovered.state().snap_contents()));
        let recovered = recovered.with_segments(self.replica.wal.mapped_segments());
        Ok((recovered, self.replica))
    }
}

/// Moves the Raft log out of a recovered WAL. Also returns the snapshot record that the log starts
/// from.
pub(super) fn take_log<D: Disk>(wal: &mut wal::Recovered<D>) -> (LogContents, SnapshotRecord) {
    let record = wal.snapshots.pop().expect("recovery found a record");
    let log = LogContents {
        hard_state: wal.hard_state,
        snapshot_index: record.index,
        snapshot_term: record.term,
        entries: std::mem::take(&mut wal.entries),
        older: std::mem::take(&mut wal.older),
    };
    (log, record)
}

/// Returns the `db` file, unless it is missing or only a placeholder.
pub(super) fn read_checkpoint<D: Disk>(disk: &mut D) -> Result<Option<Content>, DiskError> {
    Ok(read_file(disk, DATABASE)?.filter(|it| !checkpoint::is_placeholder(it.bytes())))
}

pub(crate) fn read_file<D: Disk>(disk: &mut D, path: &str) -> Result<Option<Content>, DiskError> {
    match disk.open(path) {
        Ok(file) => file.content().map(Some),
        Err(error) if error.kind == DiskErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}
