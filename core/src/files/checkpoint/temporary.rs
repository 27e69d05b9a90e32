//! Recognizes and removes the temporary files in `member/snap`.
//!
//! Only names that Quorate or etcd generate match. Any other file belongs to the operator and must
//! never be removed, even if its name looks temporary.

use super::DIRECTORY;
use super::snap::is_hex_number;
use crate::primitives::disk::{Disk, DiskError, remove_if_exists};

/// Removes the files that an interrupted checkpoint, backup or snapshot transfer left behind.
///
/// Call this at startup, before anything needs free space. It is safe to call before reading the
/// WAL, because the WAL never refers to a file that this function removes. If etcd used the data
/// directory earlier, the WAL can refer to a complete snapshot file that etcd received. This
/// function keeps such files.
pub fn remove_temporary_files<D: Disk>(disk: &mut D) -> Result<(), DiskError> {
    // Ignore a failure to remove an unfinished checkpoint. The member retries the removal when it
    // writes its next checkpoint, and reports any error then.
    let _ = remove_matching(disk, is_unfinished_checkpoint);
    remove_matching(disk, |name| {
        is_unfinished_snapshot(name) || is_quorate_snapshot(name)
    })
}

pub(super) fn remove_matching<D: Disk>(
    disk: &mut D,
    matches: impl Fn(&str) -> bool,
) -> Result<(), DiskError> {
    let names = disk.list(DIRECTORY)?;
    let mut names = names.iter().filter(|name| matches(name));
    names.try_for_each(|name| remove_if_exists(disk, &format!("{DIRECTORY}/{name}")))
}

/// Whether `name` is a checkpoint that is being written, or a snapshot that is not installed yet.
pub(crate) fn is_unfinished(name: &str) -> bool {
    is_unfinished_checkpoint(name) || is_unfinished_snapshot(name) || is_received_snapshot(name)
}

/// Whether `name` is left over from an unfinished checkpoint (`db.tmp`, `db.tmp.membership`),
/// backup (`db.tmp.backup`) or etcd defragmentation (`db.tmp.<random>`).
pub(super) fn is_unfinished_checkpoint(name: &str) -> bool {
    matches!(name, "db.tmp" | "db.tmp.membership" | "db.tmp.backup")
        || name.strip_prefix("db.tmp.").is_some_and(is_decimal)
}

/// Whether `name` is the file name of a snapshot that was fully received but not installed.
pub(crate) fn is_received_snapshot(name: &str) -> bool {
    is_quorate_snapshot(name) || name.strip_suffix(".snap.db").is_some_and(is_hex_number)
}

/// Whether `name` is a partially received snapshot: `tmp.<n>`, or etcd's `tmp<random>`.
fn is_unfinished_snapshot(name: &str) -> bool {
    let number = name.strip_prefix("tmp.").or(name.strip_prefix("tmp"));
    number.is_some_and(is_decimal)
}

/// Whether `name` is a snapshot that Quorate received: `<index>.<n>.snap.db`, where `<n>` numbers
/// the transfer. etcd's names have no `<n>`.
fn is_quorate_snapshot(name: &str) -> bool {
    let parts = name
        .strip_suffix(".snap.db")
        .and_then(|stem| stem.split_once('.'));
    parts.is_some_and(|(index, number)| is_hex_number(index) && is_decimal(number))
}

fn is_decimal(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::checkpoint::{
        DATABASE, SnapshotFileWriter, recover_snapshots, write_checkpoint,
    };
    use crate::primitives::types::Index;
    use crate::testing::{TestDisk, contents};

    fn checkpoint(disk: &TestDisk, index: u64) -> Result<(), DiskError> {
        write_checkpoint(&mut disk.clone(), &contents(index), std::iter::empty()).map(drop)
    }

    fn temporary_files(disk: &TestDisk) -> Vec<String> {
        let mut names = disk.list(DIRECTORY).unwrap();
        names.retain(|name| name != "db" && !name.ends_with(".snap"));
        names
    }

    #[test]
    fn a_checkpoint_that_fails_at_any_step_leaves_no_temporary_file() {
        for step in 0.. {
            let disk = TestDisk::default();
            checkpoint(&disk, 10).unwrap();
            let old = disk.bytes(DATABASE);
            disk.fail_once(disk.operations() + step);
            let Err(error) = checkpoint(&disk, 20) else {
                assert!(step >= 10, "{step} steps");
                return;
            };
            assert_eq!(temporary_files(&disk), [""; 0], "{error}");
            if matches!(error.operation, "create" | "write") {
                assert!(disk.bytes(DATABASE) == old, "{error}: db was replaced");
            }
        }
    }

    #[test]
    fn a_received_snapshot_that_cannot_be_made_durable_is_removed() {
        for step in 0.. {
            let disk = TestDisk::default();
            let mut writer = SnapshotFileWriter::begin(disk.clone(), Index(20), 1).unwrap();
            writer.write(b"a snapshot").unwrap();
            disk.fail_once(disk.operations() + step);
            let Err(error) = writer.finish() else {
                assert!(step >= 3, "{step} steps");
                return;
            };
            assert_eq!(temporary_files(&disk), [""; 0], "{error}");
        }
    }

    #[test]
    fn startup_removes_leftovers_and_keeps_the_operators_files() {
        let leftovers = [
            "db.tmp",
            "db.tmp.membership",
            "db.tmp.backup",
            "db.tmp.2718281828",
            "tmp.3",
            "tmp3141592653",
            "0000000000000014.3.snap.db",
            "0000000000000014.snap.db",
        ];
        let foreign = ["db.tmp.saved", "monday.snap.db", "tmp", "tmp-notes.txt"];
        let mut disk = TestDisk::default();
        checkpoint(&disk, 10).unwrap();
        for name in leftovers.iter().chain(&foreign) {
            disk.put(&format!("{DIRECTORY}/{name}"), b"content");
        }
        recover_snapshots(&mut disk, Index(10)).unwrap();
        assert_eq!(temporary_files(&disk), foreign);
        checkpoint(&disk, 20).unwrap();
        assert_eq!(temporary_files(&disk), foreign);
    }
}
