//! The stamp in a `db` file, which records whether the file lacks writes that only its member's
//! WAL has. A copy of the file carries the stamp along, so a tool can recognize a stale copy.
//!
//! The stamp is the only part of the file that changes in place. It has its own sector at the end
//! of page 0, which neither bbolt nor any checksum reads, so a torn write can lose only the stamp:
//!
//! ```text
//! stamp  magic u64 | txid u64 | Unix time in ms i64, or 0 | is complete u32 | CRC-32 of these u32
//! ```
//!
//! A stamp applies only to the bbolt transaction `txid`. etcd's first commit therefore voids it.

use bytes::Bytes;

use super::page::{u32_at, u64_at};
use super::{Database, PAGE_SIZE};
use crate::files::checkpoint::{DATABASE, DatabaseError};
use crate::primitives::disk::{Disk, DiskError, DiskErrorKind, DiskFile};

const STAMP_AT: usize = PAGE_SIZE - 512;
const STAMP_BYTES: usize = 32;
const MAGIC: [u8; 8] = *b"quorate\x02";

/// Whether a `db` file can be used without its member's WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// etcd was the last to use the file, or the member saved all its data there when it stopped.
    Complete {
        /// The time of the stop, which etcd does not record.
        unix_ms: Option<i64>,
    },
    /// The member was running or did not stop cleanly.
    InUse {
        /// The time after which writes went only to the WAL.
        unix_ms: i64,
    },
    /// Quorate wrote the file without a stamp. That holds for snapshots, for the files of version
    /// 0.1.4 and older, and for a checkpoint in the moment after its rename.
    Unknown,
}

/// Returns the freshness of the `db` file in `bytes`. Reads only the meta pages.
pub fn freshness(bytes: Bytes) -> Result<Freshness, DatabaseError> {
    Ok(Database::open(bytes)?.freshness())
}

/// Durably records that the member's `db` file lacks the writes after `unix_ms`. An earlier time
/// in the file's stamp stays.
pub fn stamp_in_use(disk: &mut impl Disk, unix_ms: i64) -> Result<(), DiskError> {
    restamp(disk, |old| {
        let unix_ms = match old {
            Freshness::Complete { unix_ms: stopped } => stopped.unwrap_or(unix_ms),
            Freshness::InUse { unix_ms: earlier } => earlier,
            Freshness::Unknown => unix_ms,
        };
        Freshness::InUse { unix_ms }
    })
}

/// Durably records that the member has stopped at `unix_ms`, with all its data in its `db` file.
pub fn stamp_complete(disk: &mut impl Disk, unix_ms: i64) -> Result<(), DiskError> {
    let unix_ms = Some(unix_ms);
    restamp(disk, |_| Freshness::Complete { unix_ms })
}

/// Durably changes the stamp of the member's `db` file. Skips a missing or unreadable file, which no
/// tool could use.
pub(crate) fn restamp(
    disk: &mut impl Disk,
    change: impl FnOnce(Freshness) -> Freshness,
) -> Result<(), DiskError> {
    disk.check_ownership()?;
    let mut file = match disk.open(DATABASE) {
        Err(error) if error.kind == DiskErrorKind::NotFound => return Ok(()),
        file => file?,
    };
    let Ok(database) = Database::open(file.read()?) else {
        return Ok(());
    };
    // With smaller pages, the stamp would overwrite data.
    if (database.meta.page_size as usize) < PAGE_SIZE {
        return Ok(());
    }
    write_stamp(&mut file, database.meta.txid, change(database.freshness()))?;
    file.sync()
}

/// Writes the stamp of transaction `txid`, without syncing the file.
pub(super) fn write_stamp(
    file: &mut impl DiskFile,
    txid: u64,
    freshness: Freshness,
) -> Result<(), DiskError> {
    let (unix_ms, is_complete) = match freshness {
        Freshness::Complete { unix_ms } => (unix_ms.unwrap_or(0), true),
        Freshness::InUse { unix_ms } => (unix_ms, false),
        Freshness::Unknown => return Ok(()),
    };
    let mut stamp = MAGIC.to_vec();
    stamp.extend(txid.to_le_bytes());
    stamp.extend(unix_ms.to_le_bytes());
    stamp.extend(u32::from(is_complete).to_le_bytes());
    stamp.extend(crc32fast::hash(&stamp).to_le_bytes());
    file.write_at(STAMP_AT as u64, &stamp)
}

impl Database {
    pub(crate) fn freshness(&self) -> Freshness {
        match (self.stamp(), self.stored_sum()) {
            (Some(stamp), _) => stamp,
            (None, Some(_)) => Freshness::Unknown,
            (None, None) => Freshness::Complete { unix_ms: None },
        }
    }

    fn stamp(&self) -> Option<Freshness> {
        let stamp = self.bytes.get(STAMP_AT..STAMP_AT + STAMP_BYTES)?;
        let (fields, sum) = stamp.split_last_chunk()?;
        let is_intact = fields[..8] == MAGIC && crc32fast::hash(fields).to_le_bytes() == *sum;
        if !is_intact || u64_at(fields, 8) != self.meta.txid {
            return None;
        }
        let unix_ms = u64_at(fields, 16).cast_signed();
        Some(match u32_at(fields, 24) {
            0 => Freshness::InUse { unix_ms },
            _ => Freshness::Complete {
                unix_ms: (unix_ms != 0).then_some(unix_ms),
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::{META_BYTES, Meta, PAGE_HEADER_BYTES, without_checksum};
    use super::*;
    use crate::files::checkpoint::{load, write_checkpoint};
    use crate::maintenance::offline::defragment;
    use crate::testing::{Loss, TestDisk, contents};

    const FROM_ETCD: Freshness = Freshness::Complete { unix_ms: None };

    fn disk_with_checkpoint() -> TestDisk {
        let mut disk = TestDisk::with_directory("member/snap");
        write_checkpoint::<_, DiskError>(&mut disk, &contents(10), std::iter::empty()).unwrap();
        disk
    }

    fn disk_of_etcd() -> TestDisk {
        let disk = disk_with_checkpoint();
        disk.put(DATABASE, &without_checksum(&disk.bytes(DATABASE)));
        disk
    }

    /// Also verifies the file's checksum.
    fn read(disk: &TestDisk) -> Freshness {
        load(disk.bytes(DATABASE).into()).unwrap();
        freshness(disk.bytes(DATABASE).into()).unwrap()
    }

    #[test]
    fn a_start_durably_withdraws_a_clean_stop_and_keeps_its_time() {
        let mut disk = disk_with_checkpoint();
        assert_eq!(read(&disk), Freshness::Unknown);
        stamp_complete(&mut disk, 5).unwrap();
        assert_eq!(read(&disk), Freshness::Complete { unix_ms: Some(5) });
        for start in [6, 7] {
            stamp_in_use(&mut disk, start).unwrap();
            let survivor = disk.after_loss(Loss::Everything);
            assert_eq!(read(&survivor), Freshness::InUse { unix_ms: 5 });
        }
    }

    #[test]
    fn etcds_file_is_in_use_from_a_start_until_etcd_commits_again() {
        let mut disk = disk_of_etcd();
        assert_eq!(read(&disk), FROM_ETCD);
        stamp_in_use(&mut disk, 5).unwrap();
        assert_eq!(read(&disk), Freshness::InUse { unix_ms: 5 });

        // An odd transaction goes to page 1, so the stamp's bytes survive.
        let mut file = disk.bytes(DATABASE);
        let meta = Meta::decode(&file[PAGE_HEADER_BYTES..]).unwrap();
        let next = Meta { txid: 3, ..meta }.encode();
        file[PAGE_SIZE + PAGE_HEADER_BYTES..][..META_BYTES].copy_from_slice(&next);
        disk.put(DATABASE, &file);
        assert_eq!(read(&disk), FROM_ETCD);
    }

    #[test]
    fn a_damaged_stamp_does_not_claim_a_clean_stop() {
        let mut disk = disk_with_checkpoint();
        stamp_in_use(&mut disk, 5).unwrap();
        let intact = disk.bytes(DATABASE);
        for at in STAMP_AT..STAMP_AT + STAMP_BYTES {
            let mut damaged = intact.clone();
            damaged[at] ^= 1;
            disk.put(DATABASE, &damaged);
            assert_eq!(read(&disk), Freshness::Unknown, "byte {at}");
        }
    }

    #[test]
    fn a_rewrite_keeps_the_freshness() {
        let mut in_use = disk_of_etcd();
        stamp_in_use(&mut in_use, 5).unwrap();
        for mut disk in [disk_with_checkpoint(), disk_of_etcd(), in_use] {
            let before = read(&disk);
            defragment(&mut disk).unwrap();
            assert_eq!(read(&disk), before);
        }
    }
}
