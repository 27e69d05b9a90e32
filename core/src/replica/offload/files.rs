//! The memory-mapped files that back values: the newest checkpoint, the closed WAL segments, and any
//! older file that the store still reads a value from.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use quorate_proto::decode;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;

use crate::checkpoint::{DATABASE, DIRECTORY, Lookup, snap};
use crate::disk::{Content, Disk};
use crate::mvcc::{BackingFile, FileChanges, ValueLocator};
use crate::sizes::Size;
use crate::types::Index;
use crate::wal::{self, ClosedSegment};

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
    /// The name of the newest `.snap` file when the directory was last listed, or `None` before the
    /// first listing. A `.snap` file is written after each checkpoint, so a new name means that
    /// there is a new checkpoint.
    snap: Option<String>,
    checkpoint: Option<(Lookup, Arc<BackingFile>)>,
    closed: Vec<ClosedSegment>,
    /// The index of a checkpoint that was written twice, so that its first file is outdated.
    rewritten: Option<Index>,
    /// The first of the entries whose values are being looked up.
    first_selected: Index,
    window: LoadedWindow,
    /// The segments with the selected entries that may still have to be indexed.
    candidates: Vec<ClosedSegment>,
    /// One lookup table for each recently read WAL segment. A table locates the values in its
    /// segment. At most [`SEGMENTS_MAX`] tables are kept.
    indexed: VecDeque<IndexedSegment>,
    /// All memory-mapped files, oldest first.
    ///
    /// A file stays in this list until nothing else refers to it, so this list always drops the
    /// last reference. Dropping that reference unmaps the file and, if the file was deleted, frees
    /// its disk space. The store's readers and writers must not block on that work.
    mapped: Vec<Arc<BackingFile>>,
}

/// An index of the values in a WAL segment.
#[derive(Debug)]
struct IndexedSegment {
    closed: ClosedSegment,
    file: Arc<BackingFile>,
    /// The fingerprint and offset of each value, sorted.
    values: Vec<(u32, u32)>,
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
        if self.start.load(Relaxed) <= start && start + part.len() <= self.end.load(Relaxed) {
            return true;
        }
        let rest = &content.bytes()[start - content.bytes().as_ptr().addr()..];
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

    /// Returns whether there were any changes.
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
        (self.snap, self.checkpoint) = (None, None);
        self.closed.clear();
        self.indexed.clear();
    }

    #[cfg(test)]
    pub(super) fn mapped_count(&self) -> usize {
        self.mapped.len()
    }

    fn checkpoint_index(&self) -> Option<Index> {
        self.checkpoint
            .as_ref()
            .map(|(checkpoint, _)| checkpoint.index)
    }

    /// Returns the highest Raft index that is stored in the checkpoint or in a closed WAL segment.
    pub(super) fn last(&self) -> Option<Index> {
        let wal_last = self.closed.last().map(|segment| segment.last);
        wal_last.max(self.checkpoint_index())
    }

    /// Returns whether any value is still read from an obsolete file. A WAL segment or an older
    /// checkpoint is obsolete if the newest checkpoint covers all of its Raft entries.
    pub(super) fn has_outdated(&self) -> bool {
        self.mapped
            .iter()
            .any(|it| is_in_use(it) && self.is_outdated(it))
    }

    /// Releases the resident pages of all mapped files.
    pub(super) fn release(&self) {
        self.mapped.iter().for_each(|file| file.release());
    }

    /// Looks for new WAL segments and a new checkpoint on disk. Returns whether it found the latter.
    pub(super) fn refresh(&mut self) -> bool {
        self.closed = wal::closed_segments(&self.disk, &self.log).unwrap_or_default();
        let is_new = self.open_new_checkpoint().is_some();
        let index = self.checkpoint_index();
        self.indexed.retain(|it| Some(it.closed.last) > index);
        is_new
    }

    /// Unmaps a few unused files. That frees the disk space of deleted ones, and freeing a lot at
    /// once can stall the disk.
    pub(super) fn unmap_unused(&mut self) {
        let unmap_max = self.mapped.len().div_ceil(8);
        // The checkpoint that the store was loaded from is mapped twice. The later mapping must go
        // last, because only `Disk::map` frees a deleted file gradually.
        let mut kept = Vec::new();
        let unused = self.mapped.extract_if(.., |it| {
            kept.extend(is_in_use(it).then_some(it.obsolete_at));
            !is_in_use(it) && !kept.contains(&it.obsolete_at)
        });
        unused.take(unmap_max).for_each(drop);
    }

    /// The name of the newest `.snap` file, empty if there is none. `None` if the listing fails.
    pub(super) fn newest_snap(&self) -> Option<String> {
        let names = self.disk.list(DIRECTORY).ok()?;
        let newest = names.into_iter().rfind(|name| snap::is_file_name(name));
        Some(newest.unwrap_or_default())
    }

    /// Memory-maps the checkpoint file if it has changed since it was last mapped. Returns `None`
    /// if the file is unchanged or unreadable.
    fn open_new_checkpoint(&mut self) -> Option<()> {
        let newest = self.newest_snap()?;
        if self.snap.as_ref() == Some(&newest) {
            return None;
        }
        let content = self.disk.map(DATABASE).ok()?;
        self.snap = Some(newest);
        let checkpoint = Lookup::open(content.bytes().clone()).ok()?;
        if self.checkpoint_index() == Some(checkpoint.index) {
            return None;
        }
        let file = BackingFile::new(DATABASE, content, checkpoint.index.next());
        self.mapped.push(Arc::clone(&file));
        self.checkpoint = Some((checkpoint, file));
        Some(())
    }

    fn index_segment(&mut self, closed: ClosedSegment) -> Option<()> {
        let file = BackingFile::new(&closed.path, self.disk.map(&closed.path).ok()?, closed.last);
        let (bytes, mut values) = (file.content.bytes(), Vec::new());
        if file.content.load(bytes) {
            let requests = wal::entries_in(bytes).filter_map(|entry| decode(entry.data?).ok());
            values.extend(requests.flat_map(values_of).filter_map(|value| {
                let offset = u32::try_from(file.offset_of(&value)?).ok()?;
                Some((fingerprint(&value), offset))
            }));
        }
        values.sort_unstable();
        self.mapped.push(Arc::clone(&file));
        if self.indexed.len() == SEGMENTS_MAX.get() {
            self.indexed.pop_front();
        }
        self.indexed.push_back(IndexedSegment {
            closed,
            file,
            values,
        });
        Some(())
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
        (self.first_selected, self.window) = (first, LoadedWindow::default());
        // Skip the entries that the checkpoint already covers, because the WAL segments that hold
        // those entries can be purged at any time.
        let first = first.max(self.checkpoint_index().map_or(first, Index::next));
        let overlaps = |it: &&ClosedSegment| first <= last && it.first <= last && it.last >= first;
        let overlapping = self
            .closed
            .iter()
            .rev()
            .filter(overlaps)
            .take(SEGMENTS_MAX.get());
        self.candidates = overlapping.cloned().collect();
    }

    fn is_outdated(&self, file: &Arc<BackingFile>) -> bool {
        self.checkpoint
            .as_ref()
            .is_some_and(|(checkpoint, newest)| {
                let is_replaced = self.rewritten == Some(checkpoint.index)
                    && file.obsolete_at == newest.obsolete_at
                    && !Arc::ptr_eq(file, newest);
                file.obsolete_at <= checkpoint.index || is_replaced
            })
    }

    fn find_record(&mut self, revision: (i64, i64)) -> Option<(Bytes, &Arc<BackingFile>)> {
        let (checkpoint, file) = self.checkpoint.as_mut()?;
        if checkpoint.index < self.first_selected {
            return None;
        }
        let load = |page: &[u8]| self.window.load(&file.content, page);
        Some((checkpoint.get_put(revision, load)?, file))
    }

    fn find_value(&mut self, value: &[u8]) -> Option<(&[u8], &Arc<BackingFile>)> {
        while let Some(closed) = self.candidates.pop() {
            match self.indexed.iter().position(|it| it.closed == closed) {
                Some(at) => self.indexed.make_contiguous()[at..].rotate_left(1),
                None => _ = self.index_segment(closed),
            }
        }
        let wanted = fingerprint(value);
        self.indexed
            .iter()
            .rev()
            .find_map(|IndexedSegment { file, values, .. }| {
                let at = values.binary_search_by_key(&wanted, |it| it.0).ok()?;
                let found = file.content.bytes()[values[at].1 as usize..].get(..value.len())?;
                self.window
                    .load(&file.content, found)
                    .then_some((found, file))
            })
    }
}

/// Returns whether `source` has any reference other than the one in [`BackingFiles::mapped`].
fn is_in_use(source: &Arc<BackingFile>) -> bool {
    Arc::strong_count(source) > 1
}

/// A collision only keeps a value in memory until the next checkpoint.
fn fingerprint(value: &[u8]) -> u32 {
    crc32fast::hash(value)
}

/// Returns the value of every put in `request`. For a transaction, this includes the puts in both
/// branches and in nested transactions.
fn values_of(request: pb::InternalRaftRequest) -> impl Iterator<Item = Bytes> {
    let put = request.put.map(Request::RequestPut);
    let txn = request.txn.map(Request::RequestTxn);
    let (mut first, mut stack) = (put.or(txn), Vec::new());
    std::iter::from_fn(move || {
        loop {
            match first.take().or_else(|| stack.pop())? {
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
