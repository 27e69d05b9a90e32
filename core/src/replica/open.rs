//! Opening a member's disk: what is there, and whether a member can begin with it.
//!
//! A member never starts from nothing in silence: data that cannot be read, or are not what they should be, are an error
//! that names them, and nothing on the disk is changed by then.

use super::{Replica, preflight};
use crate::apply::{self, State};
use crate::checkpoint::{self, DATABASE, DIRECTORY, SnapshotRecoveryError};
use crate::disk::{Content, Disk, DiskError, DiskErrorKind, DiskFile as _};
use crate::lease;
use crate::node::{LogContents, RecoverError, Recovered};
use crate::wal::{self, Metadata, Repair, Wal, WalError};

/// The state of a member's disk.
pub enum Opened<D: Disk> {
    /// Nothing: it is to be founded, or joins a cluster.
    Empty(EmptyDisk<D>),
    /// The power went before the first entries of its log were durable: it is to be founded again, on that log.
    Begun(ExistingData<D>),
    /// A member that ran before.
    Ready(ExistingData<D>),
}

/// A place for a new member.
pub struct EmptyDisk<D: Disk> {
    disk: D,
    log: wal::Options,
}

/// The data of a member, as they were found.
pub struct ExistingData<D: Disk> {
    /// The contents of its log.
    pub log: LogContents,
    /// Its image, if it has written one.
    pub image: Option<Content>,
    /// The torn tail that was cut off its log, if there was one.
    pub repair: Option<Repair>,
    /// Its log, ready for more.
    pub replica: Replica<D>,
}

/// The state that a member's image holds, read before its log.
pub struct PreloadedCheckpoint(pub(super) State);

/// Reads a member's image without its log, so that a driver with threads can read both at the same time. `None` if there is
/// none, if an image that has arrived may yet take its place, or if it cannot be read: [`Found::recover`] then does so
/// itself, or says why not.
///
/// `both` is to run two jobs, side by side if it can: the check of the image's seal, and the reading of its rows.
pub fn preload_checkpoint<D: Disk>(
    disk: &mut D,
    lease: lease::Config,
    join: impl FnOnce(&mut (dyn FnMut() + Send), &mut dyn FnMut()),
) -> Option<PreloadedCheckpoint> {
    let is_settled = checkpoint::has_no_pending_snapshot(disk).ok()?;
    // A map for each: both give back the memory of what they have read.
    let mut checked = read_checkpoint(disk).ok()?.filter(|_| is_settled)?;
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

/// Why a member's disk cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The log cannot be read.
    #[error(transparent)]
    Log(#[from] WalError),
    /// Another file cannot be read, or a directory cannot be made.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The remains of a snapshot cannot be sorted out.
    #[error(transparent)]
    Settle(#[from] SnapshotRecoveryError),
    /// The log and the image do not make a member.
    #[error(transparent)]
    Recover(#[from] RecoverError),
    /// There is an image, but no log.
    #[error(
        "{DATABASE} exists, but member/wal has no WAL, so the member ID is unknown; restore the \
         WAL, or move the data directory away to start with an empty one"
    )]
    ImageWithoutLog,
}

impl OpenError {
    /// Whether the disk failed, as opposed to data that do not make a member.
    pub fn is_disk_error(&self) -> bool {
        matches!(
            self,
            Self::Disk(_)
                | Self::Log(WalError::Disk(_))
                | Self::Settle(SnapshotRecoveryError::Disk(_))
        )
    }
}

/// Makes the directories of a member. Their names must be as durable as the files that will lie in them.
pub fn prepare<D: Disk>(disk: &mut D) -> Result<(), DiskError> {
    disk.make_directory(DIRECTORY)?;
    let (parent, _) = DIRECTORY.rsplit_once('/').expect("it lies in another");
    disk.sync_directory(parent)?;
    disk.sync_directory("")
}

/// Opens a member's disk: recovers the log, cuts a torn tail off it, and installs the image that the log names.
pub fn open<D: Disk + Clone>(mut disk: D, log: wal::Options) -> Result<Opened<D>, OpenError> {
    prepare(&mut disk)?;
    if !wal::exists(&disk, &log)? {
        return match read_checkpoint(&mut disk)? {
            Some(_) => Err(OpenError::ImageWithoutLog),
            None => Ok(Opened::Empty(EmptyDisk { disk, log })),
        };
    }
    let base = preflight(&mut disk, &log)?.map(|result| result.base);
    let recovered = wal::recover(disk.clone(), log)?;
    let snapshot = recovered.snapshots.last();
    let snapshot = snapshot.expect("recovery finds a snapshot record or fails");
    let log = LogContents {
        hard_state: recovered.hard_state,
        snapshot_index: snapshot.index,
        snapshot_term: snapshot.term,
        entries: recovered.entries,
        older: recovered.older,
    };
    checkpoint::recover_snapshots(&mut disk, log.snapshot_index)?;
    let image = read_checkpoint(&mut disk)?;
    let is_unfinished = log.is_incomplete_bootstrap();
    let found = ExistingData {
        log,
        image,
        repair: recovered.repair,
        replica: Replica {
            base,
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
    /// Begins the log of a new member.
    pub fn begin(self, metadata: Metadata) -> Result<Replica<D>, WalError> {
        let wal = Wal::create(self.disk.clone(), self.log, metadata)?;
        Ok(Replica::new(self.disk, metadata, wal))
    }
}

impl<D: Disk> ExistingData<D> {
    /// The state in which its node begins.
    pub fn recover(mut self, lease: lease::Config) -> Result<(Recovered, Replica<D>), OpenError> {
        let recovered =
            Recovered::from_files(self.image, self.log, self.replica.base.take(), lease)?;
        Ok((recovered, self.replica))
    }

    /// The same with an image that was read before.
    pub fn recover_preloaded(
        mut self,
        preloaded: PreloadedCheckpoint,
    ) -> Result<(Recovered, Replica<D>), OpenError> {
        let recovered = Recovered::from_state(preloaded.0, self.log, self.replica.base.take())?;
        Ok((recovered, self.replica))
    }
}

fn read_checkpoint<D: Disk>(disk: &mut D) -> Result<Option<Content>, DiskError> {
    read_file(disk, DATABASE)
}

pub(super) fn read_file<D: Disk>(disk: &mut D, path: &str) -> Result<Option<Content>, DiskError> {
    match disk.open(path) {
        Ok(file) => file.content().map(Some),
        Err(error) if error.kind == DiskErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}
