//! The memory-mapped files that back values: the newest checkpoint, the closed WAL segments, and any
//! older file that the store still reads a value from.
//!
//! To evict a chunk's values from memory, the store must find their copies on disk. It names the
//! Raft entries that wrote the chunk ([`ValueLocator::select_entries`]), and then looks up each
//! value: in the checkpoint by its revision, or in a WAL segment by a fingerprint of its bytes.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use quorate_proto::decode;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;

use crate::files::checkpoint::{DATABASE, DIRECTORY, Lookup, snap};
use crate::files::wal::{self, ClosedSegment};
use crate::primitives::disk::{Content, Disk};
use crate::primitives::sizes::Size;
use crate::primitives::types::Index;
use crate::store::mvcc::{BackingFile, FileChanges, ValueLocator};

/// The maximum number of WAL segments to search for the values of one chunk (an in-memory buffer of
/// key versions). The search looks for each value's copy on disk. In rare cases, the Raft entries
/// that wrote the chunk span more segments than this. Only the newest of those segments are then
/// searched.
const SEGMENTS_MAX: Size = Size::new("files segments", 4);

/// The files from which the store can read values instead of keeping those values in memory. These
/// files are the checkpoint and the WAL segments. This struct lists only the files that existed
/// when it was last refreshed.
#[derive(Debug)]
pub(super) struct BackingFiles<D> {
    disk: D,
    log: wal::Options,
    /// The newest `.snap` file when the checkpoint was last mapped. `None` before that, and after
    /// [`Self::close`].
    snap: Option<NewestSnap>,
    checkpoint: Option<MappedCheckpoint>,
    /// The closed WAL segments, oldest first.
    closed: Vec<ClosedSegment>,
    /// The index of a checkpoint that was written twice, so that its first file is outdated.
    rewritten: Option<Index>,
    /// The first of the entries whose values are being looked up.
    first_selected: Index,
    window: LoadedWindow,
    /// The segments with the selected entries that may still have to be indexed, newest first.
    candidates: Vec<ClosedSegment>,
    /// One lookup table for each recently read WAL segment. A table locates the values in its
    /// segment. At most [`SEGMENTS_MAX`] tables are kept, the most recently used one last.
    indexed: VecDeque<IndexedSegment>,
    /// All memory-mapped files, oldest first.
    ///
    /// A file stays in this list until nothing else refers to it, so this list always drops the
    /// last reference. Dropping that reference unmaps the file and, if the file was deleted, frees
    /// its disk space. The store's readers and writers must not block on that work.
    mapped: Vec<Arc<BackingFile>>,
}

/// The newest `.snap` file in the directory. A `.snap` file is written after each checkpoint, so a
/// change means that there is a new checkpoint.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum NewestSnap {
    Absent,
    Named(String),
}

/// The newest checkpoint, opened for lookups by revision.
#[derive(Debug)]
struct MappedCheckpoint {
    lookup: Lookup,
    file: Arc<BackingFile>,
}

/// An index of the values in a WAL segment.
#[derive(Debug)]
struct IndexedSegment {
    closed: ClosedSegment,
    file: Arc<BackingFile>,
    /// Sorted by fingerprint.
    values: Vec<ValueLocation>,
}

/// The position of one value in a WAL segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ValueLocation {
    fingerprint: u32,
    offset: u32,
}

impl IndexedSegment {
    /// Returns the `len` bytes at a value with this `fingerprint`, without reading them.
    fn find(&self, fingerprint: u32, len: usize) -> Option<&[u8]> {
        let position = self
            .values
            .binary_search_by_key(&fingerprint, |value| value.fingerprint)
            .ok()?;
        let offset = self.values[position].offset as usize;
        self.file.content.bytes()[offset..].get(..len)
    }
}

/// The addresses that were last loaded for the current chunk. Its values are mostly adjacent in a
/// file, so they need not cost a system call each. One thread uses them, but `Offloader` is `Sync`.
#[derive(Debug, Default)]
struct LoadedWindow {
    start: AtomicUsize,
    end: AtomicUsize,
}

impl LoadedWindow {
    const BYTES: usize = 128 << 10;

    /// Returns whether `part`, a slice of `content`, is readable.
    fn load(&self, content: &Content, part: &[u8]) -> bool {
        let start = part.as_ptr().addr();
        let end = start + part.len();
        let is_in_window = self.start.load(Relaxed) <= start && end <= self.end.load(Relaxed);
        if is_in_window {
            return true;
        }
        // Move the window to `part`, but only if all of the new window is in the page cache.
        let offset = start - content.bytes().as_ptr().addr();
        let rest = &content.bytes()[offset..];
        let window = &rest[..Self::BYTES.clamp(part.len(), rest.len())];
        if !content.is_cached(window) {
            return content.load(part);
        }
        self.start.store(start, Relaxed);
        self.end.store(start + window.len(), Relaxed);
        true
    }
}

impl<D: Disk> BackingFiles<D> {
    pub(super) fn new(disk: D, log: wal::Options) -> Self {
        Self {
            disk,
            log,
            snap: None,
            checkpoint: None,
            closed: Vec::new(),
            rewritten: None,
            first_selected: Index(0),
            window: LoadedWindow::default(),
            candidates: Vec::new(),
            indexed: VecDeque::new(),
            mapped: Vec::new(),
        }
    }

    /// Takes note of the files that the store has loaded or rewritten. Returns whether there were
    /// any.
    pub(super) fn apply(&mut self, changes: FileChanges) -> bool {
        let has_changes = changes.rewritten.is_some() || !changes.loaded.is_empty();
        self.mapped.splice(..0, changes.loaded);
        if changes.rewritten.is_some() {
            self.rewritten = changes.rewritten;
            self.close();
        }
        has_changes
    }

    /// Gives up the files that were opened for lookups, until the next [`Self::refresh`].
    pub(super) fn close(&mut self) {
        self.snap = None;
        self.checkpoint = None;
        self.closed.clear();
        self.indexed.clear();
    }

    #[cfg(test)]
    pub(super) fn mapped_count(&self) -> usize {
        self.mapped.len()
    }

    fn checkpoint_index(&self) -> Option<Index> {
        let checkpoint = self.checkpoint.as_ref()?;
        Some(checkpoint.lookup.index)
    }

    /// Returns the highest Raft index that is stored in the checkpoint or in a closed WAL segment.
    pub(super) fn last(&self) -> Option<Index> {
        let wal_last = self.closed.last().map(|segment| segment.last);
        wal_last.max(self.checkpoint_index())
    }

    /// Returns whether any value is still read from a file that is obsolete, or that a rewrite at
    /// the same index has replaced. A WAL segment or an older checkpoint is obsolete if the newest
    /// checkpoint covers all of its Raft entries.
    pub(super) fn has_outdated(&self) -> bool {
        self.outdated().next().is_some()
    }

    /// Returns the total size of those files.
    pub(super) fn outdated_bytes(&self) -> u64 {
        self.outdated()
            .map(|it| it.content.bytes().len() as u64)
            .sum()
    }

    fn outdated(&self) -> impl Iterator<Item = &Arc<BackingFile>> {
        self.mapped
            .iter()
            .filter(|it| is_in_use(it) && self.is_outdated(it))
    }

    /// Releases the resident pages of all mapped files.
    pub(super) fn release(&self) {
        self.mapped.iter().for_each(|file| file.release());
    }

    /// Looks for new WAL segments and a new checkpoint on disk. Returns whether it found the latter.
    pub(super) fn refresh(&mut self) -> bool {
        self.closed = wal::closed_segments(&self.disk, &self.log).unwrap_or_default();
        let new_checkpoint = self.open_new_checkpoint();
        let is_new = new_checkpoint.is_some();
        if let Some(checkpoint) = new_checkpoint {
            self.mapped.push(Arc::clone(&checkpoint.file));
            self.checkpoint = Some(checkpoint);
        }
        if let Some(covered) = self.checkpoint_index() {
            self.indexed.retain(|segment| segment.closed.last > covered);
        }
        is_new
    }

    /// Unmaps a few unused files. That frees the disk space of deleted ones, and freeing a lot at
    /// once can stall the disk.
    pub(super) fn unmap_unused(&mut self) {
        /// One call unmaps at most this fraction of the files.
        const UNMAP_DIVISOR: usize = 8;

        let mut unmaps_left = self.mapped.len().div_ceil(UNMAP_DIVISOR);
        for file in std::mem::take(&mut self.mapped) {
            // The checkpoint that the store was loaded from is mapped twice. The later mapping must
            // go last, because only `Disk::map` frees a deleted file gradually. Both mappings have
            // the same `obsolete_at`.
            let mut kept = self.mapped.iter();
            let has_earlier_mapping = kept.any(|it| it.obsolete_at == file.obsolete_at);
            if unmaps_left == 0 || is_in_use(&file) || has_earlier_mapping {
                self.mapped.push(file);
            } else {
                unmaps_left -= 1;
            }
        }
    }

    /// Lists the checkpoint's directory. Returns `None` if that fails.
    pub(super) fn newest_snap(&self) -> Option<NewestSnap> {
        let names = self.disk.list(DIRECTORY).ok()?;
        let newest = names.into_iter().rfind(|name| snap::is_file_name(name));
        Some(newest.map_or(NewestSnap::Absent, NewestSnap::Named))
    }

    /// Memory-maps the checkpoint file if it has changed since it was last mapped. Returns `None`
    /// if the file is unchanged or unreadable.
    fn open_new_checkpoint(&mut self) -> Option<MappedCheckpoint> {
        let newest = self.newest_snap()?;
        if self.snap.as_ref() == Some(&newest) {
            return None;
        }
        let content = self.disk.map(DATABASE).ok()?;
        self.snap = Some(newest);
        let lookup = Lookup::open(content.bytes().clone()).ok()?;
        if self.checkpoint_index() == Some(lookup.index) {
            return None;
        }
        let file = BackingFile::new(DATABASE, content, lookup.index.next());
        Some(MappedCheckpoint { lookup, file })
    }

    /// Makes sure that the candidates are indexed, and are the most recently used segments.
    fn index_candidates(&mut self) {
        while let Some(closed) = self.candidates.pop() {
            match self.indexed.iter().position(|it| it.closed == closed) {
                Some(position) => {
                    let segment = self
                        .indexed
                        .remove(position)
                        .expect("the position is valid");
                    self.indexed.push_back(segment);
                }
                None => self.index_segment(closed),
            }
        }
    }

    /// Maps and indexes a segment. If it cannot be mapped, its values stay in memory.
    fn index_segment(&mut self, closed: ClosedSegment) {
        let Ok(content) = self.disk.map(&closed.path) else {
            return;
        };
        let file = BackingFile::new(&closed.path, content, closed.last);
        let values = locate_values(&file);
        self.mapped.push(Arc::clone(&file));
        if self.indexed.len() == SEGMENTS_MAX.get() {
            self.indexed.pop_front();
        }
        self.indexed.push_back(IndexedSegment {
            closed,
            file,
            values,
        });
    }

    /// Returns whether a file that the checkpoint at `index` makes obsolete is still mapped.
    pub(super) fn maps_file_obsolete_at(&self, index: Index) -> bool {
        self.mapped
            .iter()
            .any(|it| it.obsolete_at <= index || self.is_outdated(it))
    }
}

impl<D: Disk> ValueLocator for BackingFiles<D> {
    fn select_entries(&mut self, first: Index, last: Index) {
        self.first_selected = first;
        self.window = LoadedWindow::default();
        // Skip the entries that the checkpoint already covers, because the WAL segments that hold
        // those entries can be purged at any time.
        let first_uncovered = match self.checkpoint_index() {
            Some(covered) => first.max(covered.next()),
            None => first,
        };
        let has_uncovered = first_uncovered <= last;
        let overlaps = |it: &ClosedSegment| it.first <= last && it.last >= first_uncovered;
        let newest_first = self.closed.iter().rev();
        self.candidates = newest_first
            .filter(|segment| has_uncovered && overlaps(segment))
            .take(SEGMENTS_MAX.get())
            .cloned()
            .collect();
    }

    fn is_outdated(&self, file: &Arc<BackingFile>) -> bool {
        let Some(newest) = &self.checkpoint else {
            return false;
        };
        let is_covered = file.obsolete_at <= newest.lookup.index;
        let was_rewritten = self.rewritten == Some(newest.lookup.index);
        let is_other_copy =
            file.obsolete_at == newest.file.obsolete_at && !Arc::ptr_eq(file, &newest.file);
        is_covered || (was_rewritten && is_other_copy)
    }

    fn find_record(&mut self, revision: (i64, i64)) -> Option<(Bytes, &Arc<BackingFile>)> {
        let MappedCheckpoint { lookup, file } = self.checkpoint.as_mut()?;
        if lookup.index < self.first_selected {
            return None;
        }
        let load = |page: &[u8]| self.window.load(&file.content, page);
        let record = lookup.get_put(revision, load)?;
        Some((record, file))
    }

    fn find_value(&mut self, value: &[u8]) -> Option<(&[u8], &Arc<BackingFile>)> {
        self.index_candidates();
        let wanted = fingerprint(value);
        for segment in self.indexed.iter().rev() {
            let Some(found) = segment.find(wanted, value.len()) else {
                continue;
            };
            let is_readable = self.window.load(&segment.file.content, found);
            if is_readable {
                return Some((found, &segment.file));
            }
        }
        None
    }
}

/// Returns the sorted locations of the values in a WAL segment, or none if it is unreadable.
fn locate_values(segment: &BackingFile) -> Vec<ValueLocation> {
    let bytes = segment.content.bytes();
    let is_readable = segment.content.load(bytes);
    if !is_readable {
        return Vec::new();
    }
    let requests = wal::entries_in(bytes).filter_map(|entry| decode(entry.data?).ok());
    let locate = |value: Bytes| {
        let offset = u32::try_from(segment.offset_of(&value)?).ok()?;
        Some(ValueLocation {
            fingerprint: fingerprint(&value),
            offset,
        })
    };
    let mut locations: Vec<_> = requests.flat_map(values_of).filter_map(locate).collect();
    locations.sort_unstable();
    locations
}

/// Returns whether `source` has any reference other than the one in [`BackingFiles::mapped`].
fn is_in_use(source: &Arc<BackingFile>) -> bool {
    Arc::strong_count(source) > 1
}

/// Hashes a value for lookups. A collision only keeps it in memory until the next checkpoint.
fn fingerprint(value: &[u8]) -> u32 {
    crc32fast::hash(value)
}

/// Returns the value of every put in `request`. For a transaction, this includes the puts in both
/// branches and in nested transactions.
fn values_of(request: pb::InternalRaftRequest) -> impl Iterator<Item = Bytes> {
    let put = request.put.map(Request::RequestPut);
    let txn = request.txn.map(Request::RequestTxn);
    // The outermost request stays off the stack, so that a plain put allocates nothing.
    let mut outermost = put.or(txn);
    let mut stack = Vec::new();
    std::iter::from_fn(move || {
        loop {
            let next = outermost.take().or_else(|| stack.pop())?;
            match next {
                Request::RequestPut(put) => return Some(put.value),
                Request::RequestTxn(txn) => {
                    let operations = txn.success.into_iter().chain(txn.failure);
                    stack.extend(operations.filter_map(|it| it.request));
                }
                _ => {}
            }
        }
    })
}
