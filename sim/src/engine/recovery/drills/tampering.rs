//! The primitives with which drills damage files.

use bytes::Bytes;
use quorate_core::files::checkpoint::bolt::MemoryFile;
use quorate_core::files::checkpoint::{self, Contents, DATABASE, DIRECTORY, snap};
use quorate_core::primitives::disk::{Disk as _, DiskFile as _};

use crate::runtime::disk::SimDisk;
use crate::runtime::random::Stream;

pub(super) const NO_FAULTS: &str = "a copy of a disk has no faults";

/// A change to a data directory.
pub(super) struct Damage {
    pub(super) description: String,
    /// Whether a crash can cause this state, or the checkpoint covers the damage.
    pub(super) must_start: bool,
}

impl From<String> for Damage {
    fn from(description: String) -> Self {
        Self {
            description,
            must_start: false,
        }
    }
}

/// Flips a random bit of the byte at `offset`, and returns a description.
pub(super) fn flip_bit(disk: &mut SimDisk, path: &str, offset: u64, stream: &mut Stream) -> String {
    let (byte, bit) = (
        disk.read_file(path).expect(NO_FAULTS)[offset as usize],
        stream.below(8),
    );
    let mut file = disk.open(path).expect(NO_FAULTS);
    file.write_at(offset, &[byte ^ 1 << bit]).expect(NO_FAULTS);
    format!("flipping bit {bit} at offset {offset} of {path}")
}

pub(super) fn truncate(disk: &mut SimDisk, path: &str, length: u64) {
    let truncated = disk.open(path).and_then(|mut file| file.truncate(length));
    truncated.expect(NO_FAULTS);
}

/// Returns the checkpoint `file`, after `change` has modified its contents.
fn changed(file: Bytes, change: impl FnOnce(&mut Contents)) -> Bytes {
    const LOADED_BEFORE: &str = "the drill has loaded this checkpoint before";
    let mut loaded = checkpoint::load(file).expect(LOADED_BEFORE);
    change(&mut loaded.contents);
    let rows = loaded.rows.map(|row| row.expect(LOADED_BEFORE));
    let written = checkpoint::write_database(MemoryFile::default(), &loaded.contents, rows);
    written
        .and_then(|(file, _)| file.read())
        .expect("a write to memory cannot fail")
}

/// Returns the checkpoint `file` without its storage version, as etcd 3.5 and older write it.
/// `change` can modify the other contents.
pub(super) fn as_etcd(file: Bytes, change: impl FnOnce(&mut Contents)) -> Bytes {
    changed(file, without_version(change))
}

fn without_version(change: impl FnOnce(&mut Contents)) -> impl FnOnce(&mut Contents) {
    |contents| {
        contents.storage_version = None;
        change(contents);
    }
}

/// Replaces the checkpoint on `disk` with the result of [`as_etcd`].
pub(super) fn rewrite_as_etcd(disk: &mut SimDisk, change: impl FnOnce(&mut Contents)) {
    rewrite_checkpoint(disk, without_version(change));
}

pub(super) fn rewrite_checkpoint(disk: &mut SimDisk, change: impl FnOnce(&mut Contents)) {
    let bytes = changed(
        disk.read_file(DATABASE).expect("the checkpoint exists"),
        change,
    );
    write_checkpoint(disk, &bytes);
}

pub(super) fn write_checkpoint(disk: &mut SimDisk, bytes: &[u8]) {
    disk.make_directory(DIRECTORY).expect(NO_FAULTS);
    let mut file = disk.create(DATABASE, 0).expect(NO_FAULTS);
    file.write_at(0, bytes)
        .and_then(|()| file.sync())
        .expect(NO_FAULTS);
}

pub(super) fn remove_snap_files(disk: &mut SimDisk) {
    for name in disk.list(DIRECTORY).expect(NO_FAULTS) {
        if snap::is_file_name(&name) {
            let path = format!("{DIRECTORY}/{name}");
            disk.remove(&path).expect(NO_FAULTS);
        }
    }
}
