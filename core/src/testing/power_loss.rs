//! The crash model of [`TestDisk`](super::TestDisk). Each file and directory tracks its unsynced
//! changes.
//!
//! A power loss resets each sector and each directory to a random one of the versions that it has
//! had since its last sync. Each of these choices is independent. A file's length becomes either
//! its synced length or its latest length.

use std::collections::BTreeMap;

/// The unit of atomic disk writes.
const SECTOR_BYTES: usize = 512;

/// A linear congruential random number generator, which is good enough for tests.
#[derive(Clone, Debug)]
pub struct Random(pub u64);

impl Random {
    /// Returns a number in `0..bound`.
    pub fn below(&mut self, bound: usize) -> usize {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        ((self.0 >> 33) as usize) % bound
    }
}

/// Selects the unsynced changes that a simulated power loss destroys. These are extreme cases,
/// which a random power loss rarely produces.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Loss {
    /// All unsynced changes are lost.
    Everything,
    /// All unsynced changes survive.
    Nothing,
    /// Unsynced writes to odd-numbered sectors are lost.
    OddSectors,
    /// Unsynced changes to directories (creations, renames and removals) are lost.
    NamesOnly,
    /// Unsynced changes to the content and length of files are lost.
    BytesOnly,
}

impl Loss {
    /// Every kind of loss.
    pub const ALL: [Self; 5] = [
        Self::Everything,
        Self::Nothing,
        Self::OddSectors,
        Self::NamesOnly,
        Self::BytesOnly,
    ];

    pub(super) fn destroys(self, part: Part) -> bool {
        match self {
            Self::Everything => true,
            Self::Nothing => false,
            Self::OddSectors => matches!(part, Part::Sector(number) if number % 2 == 1),
            Self::NamesOnly => part == Part::Names,
            Self::BytesOnly => part != Part::Names,
        }
    }
}

/// A part of the disk: a directory's entries, a file's length, or one sector of a file. A power
/// loss can undo the unsynced changes to each part independently.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Part {
    Names,
    Length,
    Sector(usize),
}

/// A callback that decides the outcome of a power loss. It receives a [`Part`] of the disk and the
/// number of unsynced changes to that part. If it returns `n`, the oldest `n` of those changes
/// survive.
pub(super) type Survivors<'a> = dyn FnMut(Part, usize) -> usize + 'a;

#[derive(Clone, Debug, Default)]
pub(super) struct Directory {
    /// The inode number of each entry.
    pub(super) names: BTreeMap<String, usize>,
    /// The earlier states of `names` since the directory was last synced, oldest first. The first
    /// element is the state that was synced. The current state is not included.
    versions: Vec<BTreeMap<String, usize>>,
    /// The entries removed since the last sync. Each may independently reappear after a power loss.
    removed: Vec<(String, usize)>,
}

impl Directory {
    pub(super) fn link(&mut self, name: &str, inode: usize) {
        self.versions.push(self.names.clone());
        self.names.insert(name.to_owned(), inode);
    }

    pub(super) fn unlink(&mut self, name: &str) {
        self.versions.push(self.names.clone());
        self.removed.extend(self.names.remove_entry(name));
    }

    /// Renames a directory entry atomically: after a power loss, the file has either its old or its
    /// new name.
    pub(super) fn rename(&mut self, from: &str, to: &str) {
        self.versions.push(self.names.clone());
        let inode = self.names.remove(from).expect("the entry exists");
        self.names.insert(to.to_owned(), inode);
    }

    pub(super) fn sync(&mut self) {
        self.versions.clear();
        self.removed.clear();
    }

    pub(super) fn lose_power(&mut self, survivors: &mut Survivors<'_>) {
        if let Some(version) = self
            .versions
            .get(survivors(Part::Names, self.versions.len()))
        {
            self.names.clone_from(version);
        }
        for (name, inode) in &self.removed {
            if survivors(Part::Names, 1) == 0 {
                self.names.entry(name.clone()).or_insert(*inode);
            }
        }
        self.sync();
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct File {
    pub(super) bytes: Vec<u8>,
    synced_length: usize,
    /// The earlier versions of each sector that was written since the last sync, keyed by sector
    /// number. Each list is ordered oldest first, so it starts with the synced version.
    versions: BTreeMap<usize, Vec<Vec<u8>>>,
    /// The on-disk content of the sectors that a failed fsync left unwritten. The simulated page
    /// cache (`bytes`) has newer data for these sectors, but a later fsync will not write that
    /// data.
    unwritten: BTreeMap<usize, Vec<u8>>,
}

impl File {
    pub(super) fn write(&mut self, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        for sector in offset / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES) {
            let start = (sector * SECTOR_BYTES).min(self.bytes.len());
            let stop = (start + SECTOR_BYTES).min(self.bytes.len());
            let versions = self.versions.entry(sector).or_default();
            versions.extend(self.unwritten.remove(&sector));
            versions.push(self.bytes[start..stop].to_vec());
        }
        self.bytes.resize(self.bytes.len().max(end), 0);
        self.bytes[offset..end].copy_from_slice(bytes);
    }

    pub(super) fn sync(&mut self) {
        self.versions.clear();
        self.synced_length = self.bytes.len();
    }

    /// Simulates a failed fsync: marks all sectors clean, although only a random part of the
    /// unsynced writes reaches the disk.
    pub(super) fn fail_to_sync(&mut self, random: &mut Random) {
        self.write_back(&mut |_, changes| random.below(changes + 1));
    }

    pub(super) fn lose_power(&mut self, survivors: &mut Survivors<'_>) {
        self.write_back(survivors);
        for (sector, mut durable) in std::mem::take(&mut self.unwritten) {
            durable.resize(SECTOR_BYTES, 0);
            let cached = self.bytes.iter_mut().skip(sector * SECTOR_BYTES);
            cached.zip(durable).for_each(|(byte, old)| *byte = old);
        }
        if self.synced_length < self.bytes.len() && survivors(Part::Length, 1) == 0 {
            self.bytes.truncate(self.synced_length);
        }
        self.sync();
    }

    /// Calls `survivors` to choose, for each dirty sector, which of its versions has reached the
    /// disk. If that version is not the newest, the disk now differs from the page cache, so the
    /// on-disk version is saved in `unwritten`.
    fn write_back(&mut self, survivors: &mut Survivors<'_>) {
        for (sector, mut versions) in std::mem::take(&mut self.versions) {
            let reached = survivors(Part::Sector(sector), versions.len());
            if reached < versions.len() {
                self.unwritten.insert(sector, versions.swap_remove(reached));
            }
        }
    }
}
