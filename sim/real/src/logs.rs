//! Reads the Raft log from the WAL files of a stopped or idle member. etcd and Quorate use the same
//! WAL format.

use std::fs;
use std::path::Path;

use quorate_core::disk::{Disk, DiskFile};
use quorate_core::types::Index;
use quorate_core::wal;
use quorate_proto::raftpb::Entry;
use quorate_sim::disk::{DiskFaults, SimDisk};
use quorate_sim::random::{Purpose, Stream};

/// The minimum number of zero bytes that follow the last record in the in-memory copy of a WAL
/// segment. The WAL reader needs these zeros to detect the end of the segment.
const PADDING_BYTES: usize = 4096;

/// Returns all Raft entries in the WAL of data directory `data`. Recovery runs on an in-memory
/// copy, so the files are not modified.
pub fn read(data: &Path) -> Result<Vec<Entry>, String> {
    let options = wal::Options {
        segment_bytes: PADDING_BYTES as u64,
        ..wal::Options::default()
    };
    let directory = data.join(&options.directory);
    let fail = |error: &dyn std::fmt::Display| format!("{}: {error}", directory.display());
    let faults = DiskFaults {
        torn_ppm: 0,
        capacity_bytes: None,
    };
    let mut disk = SimDisk::new(Stream::new(0, Purpose::Disk, 0), faults);
    let created = disk.make_directory(&options.directory);
    created.map_err(|error| fail(&error))?;
    for file in fs::read_dir(&directory).map_err(|error| fail(&error))? {
        let path = file.map_err(|error| fail(&error))?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if !name.ends_with(".wal") {
            continue;
        }
        let bytes = fs::read(&path).map_err(|error| fail(&error))?;
        let end = bytes
            .iter()
            .rposition(|byte| *byte != 0)
            .map_or(0, |at| at + 1);
        let length = (end + PADDING_BYTES).next_multiple_of(PADDING_BYTES);
        let copied = disk
            .create(&format!("{}/{name}", options.directory), length as u64)
            .and_then(|mut copy| copy.write_at(0, &bytes[..end]));
        copied.map_err(|error| fail(&error))?;
    }
    let mut recovered = wal::recover(disk, options).map_err(|error| fail(&error))?;
    let Some(first) = recovered.wal.first_index() else {
        return Ok(Vec::new());
    };
    let entries = recovered.wal.read_entries(first, Index(u64::MAX), u64::MAX);
    entries.map_err(|error| fail(&error))
}

#[cfg(test)]
mod tests {
    use quorate_core::boundary::Write;
    use quorate_core::types::{ClusterId, MemberId, WriteNumber};
    use quorate_core::wal::{Metadata, Wal};
    use quorate_proto::raftpb::HardState;

    use super::*;

    #[test]
    fn reading_returns_entries_and_leaves_the_wal_unchanged() {
        let faults = DiskFaults {
            torn_ppm: 0,
            capacity_bytes: None,
        };
        let mut disk = SimDisk::new(Stream::new(1, Purpose::Disk, 0), faults);
        disk.make_directory("member").unwrap();
        let metadata = Metadata {
            member: MemberId(1),
            cluster: ClusterId(2),
        };
        let options = wal::Options {
            segment_bytes: 64 << 10,
            ..wal::Options::default()
        };
        let mut log = Wal::create(disk.clone(), options.clone(), metadata).unwrap();
        let entries: Vec<_> = (1..=3)
            .map(|index| Entry::normal(1, index, format!("entry {index}").into_bytes().into()))
            .collect();
        let write = Write {
            number: WriteNumber(1),
            entries: entries.clone(),
            hard_state: Some(HardState {
                term: 1,
                vote: 1,
                commit: 2,
            }),
            must_sync: true,
            ..Write::default()
        };
        log.append(&write).unwrap();
        log.sync().unwrap();

        let directory = tempfile::tempdir().unwrap();
        let files = directory.path().join(&options.directory);
        fs::create_dir_all(&files).unwrap();
        for name in disk.list(&options.directory).unwrap() {
            let content = disk.read_file(&format!("{}/{name}", options.directory));
            fs::write(files.join(&name), content.unwrap()).unwrap();
        }
        let before: Vec<_> = fs::read_dir(&files).unwrap().collect();
        assert_eq!(read(directory.path()).unwrap(), entries);
        assert_eq!(fs::read_dir(&files).unwrap().count(), before.len());
        let absent = read(&directory.path().join("missing")).unwrap_err();
        assert!(absent.contains("missing/member/wal"), "{absent}");
    }
}
