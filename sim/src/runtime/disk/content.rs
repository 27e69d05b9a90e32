//! The contents of one simulated file: its page cache, its durable bytes, and the sector-level
//! faults that make them differ.

use std::collections::BTreeMap;
use std::ops::Range;

use super::sectors::SectorSet;
use crate::runtime::random::Stream;

/// The sector size. A power loss keeps or discards each unsynced sector independently.
pub const SECTOR_BYTES: usize = 512;

/// One file's cached and durable bytes.
#[derive(Clone, Debug, Default)]
pub(super) struct Content {
    /// The bytes that a read returns, as held in the page cache.
    current: Vec<u8>,
    /// The bytes in durable storage.
    durable: Vec<u8>,
    /// Sectors of `current` that were written since the last sync.
    dirty: SectorSet,
    /// The corrupted sectors of `durable`, keyed by sector number. Each entry holds the contents
    /// that the sector should have.
    corrupted: BTreeMap<usize, CorruptSector>,
    /// The number of syncs that wrote at least one sector.
    syncs: u64,
    /// The sectors written by the most recent sync that had dirty sectors.
    last_synced: SectorSet,
    /// Whether the file is a WAL segment. If so, the simulator must not corrupt the sectors that
    /// the most recent sync wrote. WAL recovery cannot distinguish damage in those sectors from
    /// records that were never written.
    is_wal: bool,
}

/// The correct contents of a corrupted sector, kept for checkers and for repair.
#[derive(Clone, Debug)]
struct CorruptSector {
    /// The bytes that durable storage would hold without the corruption.
    correct_durable: Vec<u8>,
    /// The bytes that the page cache would hold without the corruption, including unsynced writes.
    correct_cached: Vec<u8>,
    cause: CorruptionCause,
}

/// The fault that corrupted a sector.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CorruptionCause {
    BitRot,
    /// A lost or misdirected write. The number identifies the sync during which the fault occurred.
    /// It equals the counter `Content::syncs` right after that sync.
    WriteFault(u64),
    /// A power loss left the sector partially written (a torn write). A member need not report this
    /// as corruption: it is allowed to keep running and overwrite the sector.
    Torn,
}

/// A silent write fault: the sync reports success, but one sector is not stored correctly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteFault {
    /// The sector is never stored.
    Lost,
    /// The sector overwrites another sector of the same file.
    Misdirected,
}

/// Selects which unsynced sectors or directory changes survive a power loss.
#[derive(Clone, Copy, Debug)]
pub(super) enum Survival {
    None,
    All,
    /// The first `n` items survive, where `n` is this value. The rest are lost.
    Prefix(u64),
    /// Each item survives with this probability, in parts per million.
    Each(u32),
}

impl Survival {
    /// Randomly chooses which of `count` unsynced sectors or directory changes survive a power
    /// loss.
    pub(super) fn sample(stream: &mut Stream, count: u64) -> Self {
        match stream.below(4) {
            0 => Self::None,
            1 => Self::All,
            2 => Self::Prefix(stream.between(0, count)),
            _ => Self::Each(*stream.pick(&[100_000, 500_000, 900_000])),
        }
    }

    /// Returns whether the unsynced sector or directory change at `position` survives a power loss.
    pub(super) fn keeps(self, stream: &mut Stream, position: u64) -> bool {
        match self {
            Self::None => false,
            Self::All => true,
            Self::Prefix(first) => position < first,
            Self::Each(ppm) => stream.chance(ppm),
        }
    }
}

impl Content {
    /// Creates a zero-filled file. Its length is not durable until the first sync.
    pub(super) fn zeros(length: usize, is_wal: bool) -> Self {
        Self {
            current: vec![0; length],
            is_wal,
            ..Self::default()
        }
    }

    pub(super) fn current(&self) -> &[u8] {
        &self.current
    }

    /// Reads `range` from the device, which reveals the lost and misdirected writes that the page
    /// cache hides. As with `O_DIRECT`, the result includes unsynced writes.
    pub(super) fn read_uncached(&self, range: Range<usize>) -> Vec<u8> {
        let end = range.end.min(self.current.len());
        let start = range.start.min(end);
        let mut bytes = self.current[start..end].to_vec();
        for sector in self
            .corrupted
            .keys()
            .filter(|it| !self.dirty.contains(**it))
        {
            let from = (sector * SECTOR_BYTES).max(start);
            let to = ((sector + 1) * SECTOR_BYTES).min(end.min(self.durable.len()));
            if from < to {
                bytes[from - start..to - start].copy_from_slice(&self.durable[from..to]);
            }
        }
        bytes
    }

    /// Returns a copy that holds only the synced bytes, with corrupted sectors restored.
    pub(super) fn durable_only(&self) -> Self {
        let mut durable = self.durable.clone();
        for (&sector, corrupt) in &self.corrupted {
            put_sector(&mut durable, sector, &corrupt.correct_durable);
        }
        Self {
            current: durable.clone(),
            durable,
            ..Self::default()
        }
    }

    pub(super) fn is_corrupted(&self) -> bool {
        !self.corrupted.is_empty()
    }

    /// Restores the correct contents of all corrupted sectors.
    pub(super) fn repair(&mut self) {
        for (sector, corrupt) in std::mem::take(&mut self.corrupted) {
            put_sector(&mut self.durable, sector, &corrupt.correct_durable);
            put_sector(&mut self.current, sector, &corrupt.correct_cached);
        }
    }

    /// Returns the sectors that bit rot is allowed to corrupt: all nonzero sectors, with one
    /// exception. In a WAL segment, the sectors written by the most recent sync are excluded,
    /// because recovery would mistake corruption there for an unfinished write.
    pub(super) fn sectors_to_rot(&self) -> Vec<usize> {
        let mut sectors = self.sectors_in_use();
        sectors.retain(|sector| !self.is_wal || !self.last_synced.contains(*sector));
        sectors
    }

    /// Returns the durable sectors that contain a nonzero byte.
    fn sectors_in_use(&self) -> Vec<usize> {
        let sectors = self.durable.chunks(SECTOR_BYTES).enumerate();
        let used = sectors.filter(|(_, bytes)| bytes.iter().any(|&byte| byte != 0));
        used.map(|(sector, _)| sector).collect()
    }

    /// Flips a few bits in a durable sector. The damage is persistent, so repeated reads return the
    /// same wrong bytes.
    pub(super) fn rot(&mut self, stream: &mut Stream, sector: usize) {
        let before = self.durable_sector(sector).to_vec();
        for _ in 0..stream.between(1, 8) {
            let byte = stream.below(before.len() as u64) as usize;
            self.durable[sector * SECTOR_BYTES + byte] ^= 1 << stream.below(8);
        }
        if self.durable_sector(sector) == before {
            self.durable[sector * SECTOR_BYTES] ^= 1;
        }
        self.mark_corrupted(sector, before, CorruptionCause::BitRot);
        if !self.dirty.contains(sector) {
            let rotted = self.durable_sector(sector).to_vec();
            put_sector(&mut self.current, sector, &rotted);
        } else if let Some(corrupt) = self.corrupted.get_mut(&sector) {
            // The sector is dirty, so the page cache still holds an undamaged copy.
            let start = sector * SECTOR_BYTES;
            let end = (start + SECTOR_BYTES).min(self.current.len());
            corrupt.correct_cached = self.current[start.min(end)..end].to_vec();
        }
    }

    /// Marks `sector` as corrupted on disk, and saves its correct contents.
    fn mark_corrupted(&mut self, sector: usize, correct_durable: Vec<u8>, cause: CorruptionCause) {
        let corrupt = CorruptSector {
            correct_cached: correct_durable.clone(),
            correct_durable,
            cause,
        };
        self.corrupted.entry(sector).or_insert(corrupt);
    }

    fn durable_sector(&self, sector: usize) -> &[u8] {
        let start = sector * SECTOR_BYTES;
        let end = (start + SECTOR_BYTES).min(self.durable.len());
        &self.durable[start..end]
    }

    pub(super) fn write(&mut self, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        if end > self.current.len() {
            self.grow(end);
        }
        self.current[offset..end].copy_from_slice(bytes);
        self.update_correct_cached(offset, end);
        self.mark_dirty(offset, end);
    }

    pub(super) fn set_length(&mut self, length: usize) {
        if length > self.current.len() {
            self.grow(length);
        } else {
            self.current.truncate(length);
            self.dirty.truncate(length.div_ceil(SECTOR_BYTES));
        }
    }

    /// Extends the file with zeros. After a truncation that has not been synced, the disk can still
    /// hold old bytes in the added range. The part of the range that overlaps those bytes is marked
    /// dirty, so that the next sync overwrites them with zeros.
    fn grow(&mut self, length: usize) {
        let old_length = self.current.len();
        self.current.resize(length, 0);
        self.update_correct_cached(old_length, length);
        self.mark_dirty(old_length, length.min(self.durable.len()));
    }

    fn mark_dirty(&mut self, start: usize, end: usize) {
        if start < end {
            self.dirty
                .insert(start / SECTOR_BYTES, end.div_ceil(SECTOR_BYTES));
        }
    }

    /// Syncs the file, but injects a fault into the write of one dirty sector: the write is either
    /// lost or stored at the wrong offset. Returns `false` if no fault was injected, because no
    /// sector was dirty or the chosen sector was unchanged.
    pub(super) fn sync_with_fault(&mut self, stream: &mut Stream, fault: WriteFault) -> bool {
        let dirty: Vec<_> = self.dirty.iter().collect();
        if dirty.is_empty() {
            self.sync();
            return false;
        }
        let sector = *stream.pick(&dirty);
        self.durable.resize(self.current.len(), 0);
        let before = self.durable_sector(sector).to_vec();
        let others = self.sectors_in_use();
        self.sync();
        let intended = self.durable_sector(sector).to_vec();
        if intended == before {
            return false;
        }
        let cause = CorruptionCause::WriteFault(self.syncs);
        put_sector(&mut self.durable, sector, &before);
        if fault == WriteFault::Misdirected {
            let others: Vec<_> = others.into_iter().filter(|&it| it != sector).collect();
            if let Some(&other) = (!others.is_empty()).then(|| stream.pick(&others)) {
                let original = self.durable_sector(other).to_vec();
                put_sector(&mut self.durable, other, &intended);
                if self.durable_sector(other) != original {
                    self.mark_corrupted(other, original, cause);
                }
            }
        }
        self.mark_corrupted(sector, intended, cause);
        true
    }

    pub(super) fn sync(&mut self) {
        self.durable.resize(self.current.len(), 0);
        let dirty = std::mem::take(&mut self.dirty);
        if dirty.is_empty() {
            return;
        }
        for sector in dirty.iter() {
            self.write_back(sector, SECTOR_BYTES);
        }
        self.syncs += 1;
        self.last_synced = dirty;
    }

    /// Simulates an incomplete sync, in which a random subset of the dirty sectors becomes durable.
    /// With `mark_clean`, all sectors are then marked clean, as after a failed fsync.
    pub(super) fn sync_partly(&mut self, stream: &mut Stream, mark_clean: bool) {
        if stream.chance(500_000) {
            self.durable.resize(self.current.len(), 0);
        }
        let survival = Survival::sample(stream, self.dirty.len());
        for (position, sector) in (0..).zip(self.dirty.clone().iter()) {
            // A sector is written whole. Its first part alone would be torn once the file has grown.
            let is_cut = self.durable.len() < self.current.len().min((sector + 1) * SECTOR_BYTES);
            if survival.keeps(stream, position) && !is_cut {
                self.write_back(sector, SECTOR_BYTES);
            }
        }
        if mark_clean {
            self.dirty.clear();
        }
    }

    /// Copies the newly written bytes `start..end` into `correct_cached` for each corrupted sector
    /// that they overlap. `correct_cached` holds the sector's uncorrupted contents. A later repair
    /// restores the sector from those contents, so without this copy the repair would undo the
    /// write.
    fn update_correct_cached(&mut self, start: usize, end: usize) {
        let sectors = start / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES);
        for (sector, corrupt) in self.corrupted.range_mut(sectors) {
            let begin = sector * SECTOR_BYTES;
            let (from, to) = (start.max(begin), end.min(begin + SECTOR_BYTES));
            if corrupt.correct_cached.len() < to - begin {
                corrupt.correct_cached.resize(to - begin, 0);
            }
            corrupt.correct_cached[from - begin..to - begin]
                .copy_from_slice(&self.current[from..to]);
        }
    }

    /// Updates a sector's corruption record when the sector is written to durable storage. Does
    /// nothing unless the sector is marked as corrupted.
    ///
    /// Updates `correct_durable`, the bytes that the sector would hold without the corruption. Then
    /// removes the corruption mark if the bytes being written are correct, or if the corruption was
    /// a torn write from a power loss.
    fn update_correct_durable(&mut self, sector: usize, start: usize, end: usize) {
        let Some(corrupt) = self.corrupted.get_mut(&sector) else {
            return;
        };
        let length = end - start;
        for bytes in [&mut corrupt.correct_cached, &mut corrupt.correct_durable] {
            bytes.resize(bytes.len().max(length), 0);
        }
        corrupt.correct_durable[..length].copy_from_slice(&corrupt.correct_cached[..length]);
        let is_correct = corrupt.correct_durable[..length] == self.current[start..end];
        if is_correct || corrupt.cause == CorruptionCause::Torn {
            self.corrupted.remove(&sector);
        }
    }

    /// Makes the first `bytes` bytes of a sector durable, stopping at the end of the file.
    fn write_back(&mut self, sector: usize, bytes: usize) {
        let start = sector * SECTOR_BYTES;
        let end = (start + bytes)
            .min(self.current.len())
            .min(self.durable.len());
        if start < end {
            self.update_correct_durable(sector, start, end);
            self.durable[start..end].copy_from_slice(&self.current[start..end]);
        }
    }

    /// Compares a dirty sector with its durable content, and returns the range from the first
    /// changed byte to the last. Returns `None` if fewer than two bytes changed, because such a
    /// write cannot be torn.
    fn changed_bytes(&self, sector: usize) -> Option<Range<usize>> {
        let start = sector * SECTOR_BYTES;
        let end = (start + SECTOR_BYTES)
            .min(self.current.len())
            .min(self.durable.len());
        let (new, old) = (self.current.get(start..end)?, &self.durable[start..end]);
        let differs = |at: &usize| new[*at] != old[*at];
        let first = (0..new.len()).find(differs)?;
        let last = (0..new.len()).rev().find(differs)?;
        (first < last).then_some(first..last + 1)
    }

    /// Simulates a power loss, and returns the number of torn (partially written) sectors. A random
    /// subset of the unsynced sectors reaches the disk intact. Each of the others is torn with
    /// probability `torn_ppm`, in parts per million.
    pub(super) fn lose_power(&mut self, stream: &mut Stream, torn_ppm: u32) -> u64 {
        // If a write was lost or misdirected in the last sync of a WAL file, recovery could not
        // detect it, so undo that fault. `repair` restores every sector in `self.corrupted`. The
        // other corrupted sectors must stay corrupted, so take them out of that map while `repair`
        // runs.
        let last = if self.is_wal { self.syncs } else { u64::MAX };
        let (undetectable, detectable) = std::mem::take(&mut self.corrupted)
            .into_iter()
            .partition(|(_, corrupt)| corrupt.cause == CorruptionCause::WriteFault(last));
        self.corrupted = undetectable;
        self.repair();
        self.corrupted = detectable;
        if self.dirty.is_empty() && self.current.len() == self.durable.len() {
            // Discard any data that a failed sync left only in the page cache.
            self.current.copy_from_slice(&self.durable);
            return 0;
        }
        let mut torn = 0;
        if stream.chance(500_000) {
            self.durable.resize(self.current.len(), 0);
        }
        let survival = Survival::sample(stream, self.dirty.len());
        for (position, sector) in (0..).zip(std::mem::take(&mut self.dirty).iter()) {
            if survival.keeps(stream, position) {
                self.write_back(sector, SECTOR_BYTES);
            } else if stream.chance(torn_ppm)
                && let Some(changed) = self.changed_bytes(sector)
            {
                // Keep the new bytes up to a random offset inside the changed range. With an offset
                // outside that range, the sector would be entirely old or entirely new, not torn.
                let first = changed.start as u64 + 1;
                let kept = stream.between(first, changed.end as u64 - 1) as usize;
                let before = self.durable_sector(sector).to_vec();
                self.write_back(sector, kept);
                self.mark_corrupted(sector, before, CorruptionCause::Torn);
                torn += 1;
            }
        }
        self.current.clone_from(&self.durable);
        for corrupt in self.corrupted.values_mut() {
            corrupt.correct_cached.clone_from(&corrupt.correct_durable);
        }
        torn
    }
}

/// Copies `bytes` into a sector of `file`, stopping at the end of the file.
fn put_sector(file: &mut [u8], sector: usize, bytes: &[u8]) {
    let start = sector * SECTOR_BYTES;
    let end = (start + bytes.len()).min(file.len());
    if start < end {
        file[start..end].copy_from_slice(&bytes[..end - start]);
    }
}
