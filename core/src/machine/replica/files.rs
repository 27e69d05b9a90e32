//! Keeps a member's files in place: reserves space for the WAL, supplies a missing `.snap` file,
//! and notices deleted files.

use super::{Replica, Work};
use crate::files::checkpoint::{self, Contents, DATABASE, DIRECTORY, snap};
use crate::files::wal::{self, SegmentRequest, WalError};
use crate::primitives::disk::{Disk, DiskError, DiskFile as _, remove_on_error, write_synced};
use crate::primitives::repair::{DamagedData, FileDamage};
use crate::protocol::interface::Write;

impl<D: Disk> Replica<D> {
    /// Allocates the space that [`Self::append`] needs for `work`. Returns `false` if the disk is
    /// full. The caller must then try again later, with the same work first.
    pub fn reserve(&mut self, work: &[Work]) -> Result<bool, WalError> {
        if std::mem::take(&mut self.has_etcd_segment) {
            self.wal.close_oversized_segment()?;
        }
        if self.allocate(work)? {
            return Ok(true);
        }
        // Deleting a discarded snapshot may free the space that earlier writes need.
        let mut has_deleted = false;
        for work in work {
            if let Work::Discard(install) = work {
                // Ignore errors: the batch repeats the deletion, and reports any failure.
                has_deleted |= install.discard(&mut self.disk).is_ok();
            }
        }
        Ok(has_deleted && self.allocate(work)?)
    }

    fn allocate(&mut self, work: &[Work]) -> Result<bool, WalError> {
        let (mut wal_bytes, mut install_bytes) = (0, 0);
        for work in work {
            if let Work::Append(write) = work {
                wal_bytes += wal::encoded_bytes_max(write);
                if let Some(install) = &write.install {
                    // Storing the snapshot's term may need a separate WAL write.
                    wal_bytes += wal::encoded_bytes_max(&Write::default());
                    install_bytes += install.extra_bytes();
                }
                let missing = self.missing_snap_for(write);
                install_bytes += missing.map_or(0, |it| snap::encode(&it).len() as u64);
            }
        }
        let lacks = |bytes| self.disk.free_bytes(DIRECTORY).is_some_and(|it| it < bytes);
        let can_install = || install_bytes == 0 || !lacks(install_bytes);
        Ok(self.wal.reserve(wal_bytes)? && can_install())
    }

    /// Returns the contents of the `.snap` file that the snapshot record in `write` still needs.
    fn missing_snap_for(&mut self, write: &Write) -> Option<Contents> {
        let (record, loaded) = (write.snapshot.as_ref()?, self.loaded.as_deref()?);
        let is_needed = record.index == loaded.consistent_index
            && checkpoint::read_snap_membership(&mut self.disk, record.index, record.term)
                .is_none();
        is_needed.then(|| Contents {
            term: record.term,
            conf_state: record.conf_state.clone(),
            ..loaded.clone()
        })
    }

    /// Gives every snapshot record its `.snap` file. etcd 3.6 and older ignore a record without
    /// one, and then need WAL segments that may have been purged.
    pub(super) fn write_missing_snap(&mut self, write: &Write) -> Result<(), DiskError> {
        let Some(contents) = self.missing_snap_for(write) else {
            return Ok(());
        };
        // etcd may have been killed before its last fsync.
        self.disk.open(DATABASE)?.sync()?;
        let path = format!("{DIRECTORY}/{}", snap::file_name(&contents));
        write_synced(&mut self.disk, &path, &snap::encode(&contents))?;
        self.disk.sync_directory(DIRECTORY)
    }

    /// Returns the size of the active segment's unused end.
    pub fn tail_bytes(&self) -> u64 {
        self.wal.tail_bytes()
    }

    /// Deletes the preallocated segment, because the next checkpoint needs its space.
    pub fn drop_spare(&mut self) -> Result<(), DiskError> {
        self.wal.drop_spare()
    }

    /// Returns whether recent syncs were so large that zero-filling the next segment does not pay.
    pub fn has_large_syncs(&self) -> bool {
        self.wal.has_large_syncs()
    }

    /// Looks for files that the next start needs, and that have been deleted. Call this between
    /// batches. [`Self::take_damage`] returns each such file once.
    pub fn find_missing_files(&mut self) -> Result<(), WalError> {
        let mut found = self.wal.find_missing_segments()?;
        let is_database = |name: &String| DATABASE.rsplit('/').next() == Some(name);
        let lacks_database = |names: Vec<String>| !names.iter().any(is_database);
        if self.wal.needs_checkpoint() && self.disk.list(DIRECTORY).is_ok_and(lacks_database) {
            found.push(FileDamage::missing(DATABASE, DamagedData::Checkpoint));
        }
        let paths = found.iter().map(|it| it.path.clone()).collect();
        let reported = std::mem::replace(&mut self.missing, paths);
        found.retain(|it| !reported.contains(&it.path));
        self.damage.append(&mut found);
        Ok(())
    }
}

impl SegmentRequest {
    /// Creates the segment file, zero-filled, preallocated and synced.
    pub fn make<D: Disk>(&self, disk: &mut D) -> Result<D::File, DiskError> {
        self.make_with(disk, D::create)
    }

    /// Like [`Self::make`], but uses [`Disk::allocate`].
    pub fn make_unfilled<D: Disk>(&self, disk: &mut D) -> Result<D::File, DiskError> {
        self.make_with(disk, D::allocate)
    }

    fn make_with<D: Disk>(
        &self,
        disk: &mut D,
        create: impl FnOnce(&mut D, &str, u64) -> Result<D::File, DiskError>,
    ) -> Result<D::File, DiskError> {
        remove_on_error(disk, &self.path, |disk| {
            let mut file = create(disk, &self.path, self.length)?;
            file.sync()?;
            Ok(file)
        })
    }
}
