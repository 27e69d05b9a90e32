//! The content of one file: what a reader sees, and what a power loss would leave of it.

use std::collections::BTreeMap;
use std::ops::Range;

use super::sectors::SectorSet;
use crate::random::Stream;

/// The unit in which written bytes survive a power loss.
pub const SECTOR_BYTES: usize = 512;

/// One file's bytes, twice.
#[derive(Clone, Debug, Default)]
pub(super) struct Content {
    /// What a reader sees: the page cache.
    current: Vec<u8>,
    /// What is on the platter.
    durable: Vec<u8>,
    /// Sectors of `current` that were written since the last sync.
    dirty: SectorSet,
    /// Sectors of `durable` that the disk spoilt, as they should be.
    corrupted: BTreeMap<usize, CorruptSector>,
    /// Counts syncs that had something to write.
    syncs: u64,
    /// The sectors that the last of them wrote.
    last_synced: SectorSet,
    /// Whether it is a log. What the last sync of a log lost cannot be missed by its reader: without its last
    /// batch it looks as if that had never been written.
    is_wal: bool,
}

/// A sector that is not what it should be.
#[derive(Clone, Debug)]
struct CorruptSector {
    /// What it should be.
    correct_durable: Vec<u8>,
    /// What it should be once everything is synced that was written since.
    correct_cached: Vec<u8>,
    /// What became of it.
    cause: CorruptionCause,
}

/// How a sector was spoilt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CorruptionCause {
    /// It rotted where it lay.
    BitRot,
    /// The write of this sync went astray.
    WriteFault(u64),
    /// A power loss left it half written. A member that takes it as it is, and writes it again, is right to do so.
    Torn,
}

/// How a write goes astray although its sync succeeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteFault {
    /// It goes nowhere.
    Lost,
    /// It goes to another sector of the file.
    Misdirected,
}

/// Which of a set of unsynced things survive.
#[derive(Clone, Copy, Debug)]
pub(super) enum Survival {
    None,
    All,
    /// The first this many.
    Prefix(u64),
    /// Each with this probability.
    Each(u32),
}

impl Survival {
    /// How a power loss treats `count` unsynced things.
    pub(super) fn sample(stream: &mut Stream, count: u64) -> Self {
        match stream.below(4) {
            0 => Self::None,
            1 => Self::All,
            2 => Self::Prefix(stream.between(0, count)),
            _ => Self::Each(*stream.pick(&[100_000, 500_000, 900_000])),
        }
    }

    /// Whether the one at `position` survives.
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
    /// Allocated zeros, whose length is not durable yet.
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

    /// The file as only what is synced makes it.
    pub(super) fn durable_only(&self) -> Self {
        Self {
            current: self.durable.clone(),
            durable: self.durable.clone(),
            ..Self::default()
        }
        .restored(&self.corrupted)
    }

    fn restored(mut self, corrupted: &BTreeMap<usize, CorruptSector>) -> Self {
        for (&sector, corrupt) in corrupted {
            put_sector(&mut self.durable, sector, &corrupt.correct_durable);
            put_sector(&mut self.current, sector, &corrupt.correct_durable);
        }
        self
    }

    /// Whether something on the platter is not what it should be.
    pub(super) fn is_corrupted(&self) -> bool {
        !self.corrupted.is_empty()
    }

    /// Puts everything on the platter right again.
    pub(super) fn repair(&mut self) {
        for (sector, corrupt) in std::mem::take(&mut self.corrupted) {
            put_sector(&mut self.durable, sector, &corrupt.correct_durable);
            put_sector(&mut self.current, sector, &corrupt.correct_cached);
        }
    }

    /// Sectors that rot may hit: those in use, of a log without what would not be missed.
    pub(super) fn sectors_to_rot(&self) -> Vec<usize> {
        let mut sectors = self.sectors_in_use();
        sectors.retain(|sector| !self.is_wal || !self.last_synced.contains(*sector));
        sectors
    }

    /// Sectors on the platter that hold something.
    fn sectors_in_use(&self) -> Vec<usize> {
        let sectors = self.durable.chunks(SECTOR_BYTES).enumerate();
        let is_nonzero = |(_, bytes): &(usize, &[u8])| bytes.iter().any(|&byte| byte != 0);
        sectors
            .filter(is_nonzero)
            .map(|(sector, _)| sector)
            .collect()
    }

    /// Some bits of a sector change where they lie. What reads it from now on reads the same each time.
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
            // The page cache has a copy of its own, as it was meant.
            let start = sector * SECTOR_BYTES;
            let end = (start + SECTOR_BYTES).min(self.current.len());
            corrupt.correct_cached = self.current[start.min(end)..end].to_vec();
        }
    }

    /// Notes that a sector of the platter is not what it should be.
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

    /// New zeros at the end hide older bytes on the platter, so they count as written there.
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

    /// A sync that promises everything and loses, or misdirects, one of the sectors. `false` when there was none.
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

    /// A sync that did not work: some sectors reached the platter, and the page cache takes all for clean.
    pub(super) fn sync_partly(&mut self, stream: &mut Stream, mark_clean: bool) {
        if stream.chance(500_000) {
            self.durable.resize(self.current.len(), 0);
        }
        let survival = Survival::sample(stream, self.dirty.len());
        for (position, sector) in (0..).zip(self.dirty.clone().iter()) {
            if survival.keeps(stream, position) {
                self.write_back(sector, SECTOR_BYTES);
            }
        }
        if mark_clean {
            self.dirty.clear();
        }
    }

    /// These bytes of the page cache were written: they are as they were meant, whatever lies beside them.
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

    /// A sector that was spoilt is written to the platter again.
    fn update_correct_durable(&mut self, sector: usize, start: usize, end: usize) {
        let Some(corrupt) = self.corrupted.get_mut(&sector) else {
            return;
        };
        let length = end - start;
        corrupt
            .correct_cached
            .resize(corrupt.correct_cached.len().max(length), 0);
        corrupt
            .correct_durable
            .resize(corrupt.correct_durable.len().max(length), 0);
        corrupt.correct_durable[..length].copy_from_slice(&corrupt.correct_cached[..length]);
        let is_correct = corrupt.correct_durable[..length] == self.current[start..end];
        if is_correct || corrupt.cause == CorruptionCause::Torn {
            self.corrupted.remove(&sector);
        }
    }

    /// Copies the first `bytes` of a sector to the platter, as far as the file reaches there.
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

    /// Which bytes of a dirty sector are not on the platter: from the first to the last of them. `None` if there are fewer
    /// than two, of which no part could survive.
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

    /// The power goes; of what does not survive, this many sectors in a million survive in part. Returns how many did.
    pub(super) fn lose_power(&mut self, stream: &mut Stream, torn_ppm: u32) -> u64 {
        // What cannot be noticed need not be: that write is made good.
        let last = if self.is_wal { self.syncs } else { u64::MAX };
        let (undetectable, detectable) = std::mem::take(&mut self.corrupted)
            .into_iter()
            .partition(|(_, corrupt)| corrupt.cause == CorruptionCause::WriteFault(last));
        self.corrupted = undetectable;
        self.repair();
        self.corrupted = detectable;
        if self.dirty.is_empty() && self.current.len() == self.durable.len() {
            // What a failed sync left behind is forgotten here, too.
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
                // It is torn where it has changed: anywhere else it would be whole.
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

/// Puts a sector's bytes in their place, as far as the file reaches there.
fn put_sector(file: &mut [u8], sector: usize, bytes: &[u8]) {
    let start = sector * SECTOR_BYTES;
    let end = (start + bytes.len()).min(file.len());
    if start < end {
        file[start..end].copy_from_slice(&bytes[..end - start]);
    }
}
