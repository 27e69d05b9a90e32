//! The placeholder: an empty `db` file that a member has until its first checkpoint.
//!
//! etcd creates `db` before its WAL. Init scripts therefore take a directory without that file for
//! one without data, and remove the member from its cluster. Like etcd's new file, the placeholder
//! has no index and no storage version, so every etcd version replays the whole WAL onto it.
//! Quorate's recovery treats it exactly like a missing file.

use bytes::Bytes;

use super::job::DATABASE_TEMPORARY;
use super::{Contents, DATABASE, DIRECTORY, has_checksum, load, load_membership, write_database};
use crate::primitives::disk::{Disk, DiskError, DiskFile as _, remove_if_exists, remove_on_error};
use crate::primitives::types::Index;

/// Durably and atomically creates the placeholder, unless a `db` file exists.
pub fn create_placeholder(disk: &mut impl Disk) -> Result<(), DiskError> {
    let is_database = |name: &String| DATABASE.rsplit('/').next() == Some(name);
    if disk.list(DIRECTORY)?.iter().any(is_database) {
        return Ok(());
    }
    remove_if_exists(disk, DATABASE_TEMPORARY)?;
    remove_on_error(disk, DATABASE_TEMPORARY, |disk| {
        let file = disk.create(DATABASE_TEMPORARY, 0)?;
        let (mut file, _) = write_database(file, &Contents::default(), std::iter::empty())?;
        file.sync()?;
        drop(file);
        disk.rename(DATABASE_TEMPORARY, DATABASE)
    })?;
    disk.sync_directory(DIRECTORY)
}

/// Returns whether a `db` file is an intact placeholder.
pub fn is_placeholder(bytes: &Bytes) -> bool {
    // The first two checks are cheap, and reject every checkpoint.
    has_checksum(bytes.clone())
        && load_membership(bytes.clone()).is_ok_and(|it| it.consistent_index == Index(0))
        && load(bytes.clone())
            .is_ok_and(|mut it| it.contents == Contents::default() && it.rows.next().is_none())
}
