//! Reads the Raft log from the WAL files of a stopped or idle member. etcd and Quorate use the same
//! WAL format. Segments can be archived first, so that the log stays complete after a purge.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use quorate_core::files::wal;
use quorate_core::primitives::disk::{Disk, DiskFile};
use quorate_core::primitives::types::Index;
use quorate_proto::raftpb::Entry;
use quorate_sim::runtime::disk::{DiskFaults, SimDisk};
use quorate_sim::runtime::random::{Purpose, Stream};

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
    for name in segment_names(&directory).map_err(|error| fail(&error))? {
        let bytes = fs::read(directory.join(&name)).map_err(|error| fail(&error))?;
        let end = length_without_zeros(&bytes);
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

/// Like [`read`], but includes the purged segments that [`archive`] has kept.
pub(crate) fn read_with_archive(data: &Path) -> Result<Vec<Entry>, String> {
    if !archive_of(data).exists() {
        return read(data);
    }
    archive(data)?;
    read(&archive_of(data))
}

/// Hard-links the current WAL segments of `data` into a sibling directory, where they survive a
/// purge. The member may be running. Call this at least once while each segment exists.
pub(crate) fn archive(data: &Path) -> Result<(), String> {
    let (from, to) = (wal_of(data), wal_of(&archive_of(data)));
    let link_all = || -> io::Result<()> {
        fs::create_dir_all(&to)?;
        for name in segment_names(&from)? {
            match fs::hard_link(from.join(&name), to.join(&name)) {
                // An earlier call linked the segment, which may have been purged just now.
                Err(_) if to.join(&name).exists() => {}
                result => result?,
            }
        }
        Ok(())
    };
    link_all().map_err(|error| format!("cannot archive {}: {error}", from.display()))
}

/// Returns the first Raft index of each WAL segment of `data`, oldest segment first.
pub fn segment_starts(data: &Path) -> Result<Vec<u64>, String> {
    let directory = wal_of(data);
    let parse = |name: &String| {
        let index = name.trim_end_matches(".wal").rsplit('-').next();
        let index = index.and_then(|index| u64::from_str_radix(index, 16).ok());
        index.ok_or_else(|| io::Error::new(ErrorKind::InvalidData, format!("invalid name {name}")))
    };
    let starts = segment_names(&directory).and_then(|names| names.iter().map(parse).collect());
    starts.map_err(|error| format!("{}: {error}", directory.display()))
}

fn archive_of(data: &Path) -> PathBuf {
    data.with_extension("archive")
}

fn wal_of(data: &Path) -> PathBuf {
    data.join(wal::Options::default().directory)
}

/// Lists the WAL segments in `directory`, oldest first.
fn segment_names(directory: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for file in fs::read_dir(directory)? {
        names.push(file?.file_name().to_string_lossy().into_owned());
    }
    names.retain(|name| name.ends_with(".wal"));
    names.sort();
    Ok(names)
}

/// Returns the length of `bytes` without its trailing zeros.
fn length_without_zeros(mut bytes: &[u8]) -> usize {
    // Most of a preallocated segment is empty, and a debug build is slow to scan single bytes.
    while let Some(rest) = bytes.strip_suffix(&[0; PADDING_BYTES]) {
        bytes = rest;
    }
    let last = bytes.iter().rposition(|byte| *byte != 0);
    last.map_or(0, |at| at + 1)
}

#[cfg(test)]
mod tests {
    use quorate_core::files::wal::{Metadata, Wal};
    use quorate_core::primitives::types::{ClusterId, MemberId, WriteNumber};
    use quorate_core::protocol::interface::Write;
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

    #[test]
    fn archive_keeps_purged_segments_and_later_appends() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path().join("m1");
        let names = [(0, 0), (1, 0x2a)].map(|(at, first)| format!("{at:016x}-{first:016x}.wal"));
        let segment = |data: &Path, at: usize| wal_of(data).join(&names[at]);
        fs::create_dir_all(wal_of(&data)).unwrap();
        fs::write(wal_of(&data).join("0.tmp"), "").unwrap();
        fs::write(segment(&data, 0), "early").unwrap();
        archive(&data).unwrap();
        fs::write(segment(&data, 0), "early, late").unwrap();
        fs::write(segment(&data, 1), "").unwrap();
        archive(&data).unwrap();
        fs::remove_file(segment(&data, 0)).unwrap();

        let kept = archive_of(&data);
        assert_eq!(segment_starts(&data), Ok(vec![0x2a]));
        assert_eq!(segment_starts(&kept), Ok(vec![0, 0x2a]));
        assert_eq!(fs::read(segment(&kept, 0)).unwrap(), b"early, late");
    }
}
