//! The memory-mapped files that hold *offloaded* values. These are large values that the store
//! reads from disk instead of keeping them on the heap. The mapped files are the newest checkpoint,
//! the WAL segments that are no longer written to, and any older file that the store still reads a
//! value from.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::decode;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;

use crate::checkpoint::{DATABASE, DIRECTORY, Lookup, snap};
use crate::disk::Disk;
use crate::mvcc::{BackingFile, ValueLocator};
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
    pub(super) value_bytes_min: usize,
    /// The name of the newest `.snap` file when the directory was last listed, or `None` before the
    /// first listing. A `.snap` file is written after each checkpoint, so a new name means that
    /// there is a new checkpoint.
    snap: Option<String>,
    checkpoint: Option<(Lookup, Arc<BackingFile>)>,
    closed: Vec<ClosedSegment>,
    /// The closed WAL segments that might contain the values currently being offloaded. Offloading
    /// replaces a value in memory with a reference to its copy in a file.
    candidates: Vec<ClosedSegment>,
    /// One lookup table for each recently read WAL segment. A table locates the large values in its
    /// segment. At most [`SEGMENTS_MAX`] tables are kept.
    indexed: VecDeque<IndexedSegment>,
    /// All memory-mapped files, oldest first. Each file is paired with the index of its last Raft
    /// entry.
    ///
    /// A file stays in this list until nothing else refers to it, so this list always drops the
    /// last reference. Dropping that reference unmaps the file and, if the file was deleted, frees
    /// its disk space. The store's readers and writers must not block on that work.
    mapped: Vec<(Index, Arc<BackingFile>)>,
}

/// An index of the large values in a WAL segment, keyed by length and checksum.
#[derive(Debug)]
struct IndexedSegment {
    closed: ClosedSegment,
    source: Arc<BackingFile>,
    values: BTreeMap<(usize, u32), Bytes>,
}

impl<D: Disk> BackingFiles<D> {
    pub(super) fn new(disk: D, log: wal::Options, value_bytes_min: usize) -> Self {
        Self {
            disk,
            log,
            value_bytes_min,
            snap: None,
            checkpoint: None,
            closed: Vec::new(),
            candidates: Vec::new(),
            indexed: VecDeque::new(),
            mapped: Vec::new(),
        }
    }

    pub(super) fn is_unused(&self) -> bool {
        self.mapped.is_empty()
    }

    #[cfg(test)]
    pub(super) fn mapped_count(&self) -> usize {
        self.mapped.len()
    }

    pub(super) fn checkpoint_index(&self) -> Option<Index> {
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
        let Some((checkpoint, newest)) = &self.checkpoint else {
            return false;
        };
        let mut in_use = self.mapped.iter().filter(|it| is_in_use(&it.1));
        in_use.any(|(last, source)| *last <= checkpoint.index && !Arc::ptr_eq(source, newest))
    }

    /// Releases the resident pages of all mapped files.
    pub(super) fn release(&self) {
        self.mapped.iter().for_each(|(_, source)| source.release());
    }

    /// Looks for new WAL segments and a new checkpoint on disk, and unmaps a few of the files that
    /// are no longer used. Returns whether there is a new checkpoint.
    pub(super) fn refresh(&mut self) -> bool {
        self.closed = wal::closed_segments(&self.disk, &self.log).unwrap_or_default();
        let is_new = self.open_new_checkpoint().is_some();
        let index = self.checkpoint_index();
        self.indexed.retain(|it| Some(it.closed.last) > index);
        // Unmap only a few files at a time. Unmapping a deleted file frees its disk space, and
        // freeing a lot of space at once can stall the disk.
        let unmap_max = self.mapped.len().div_ceil(8);
        let unused = self.mapped.extract_if(.., |it| !is_in_use(&it.1));
        unused.take(unmap_max).for_each(drop);
        is_new
    }

    /// Returns a [`ValueLocator`] that looks for values only in the checkpoint, not in WAL
    /// segments.
    pub(super) fn checkpoint_only(&self) -> impl ValueLocator {
        CheckpointOnly(self.checkpoint.as_ref())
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
        let source = BackingFile::for_offloading(DATABASE, content);
        self.mapped.push((checkpoint.index, Arc::clone(&source)));
        self.checkpoint = Some((checkpoint, source));
        Some(())
    }

    fn read_segment(&mut self, closed: ClosedSegment) -> Option<()> {
        let content = self.disk.map(&closed.path).ok()?;
        let mut values = BTreeMap::new();
        let data = wal::entries_in(content.bytes()).filter_map(|entry| entry.data);
        let large = data.filter(|data| data.len() >= self.value_bytes_min);
        for request in large.filter_map(|data| decode(data).ok()) {
            let large = values_of(request).filter(|it| it.len() >= self.value_bytes_min);
            values.extend(large.map(|value| (fingerprint(&value), value)));
        }
        let source = BackingFile::for_offloading(&closed.path, content);
        self.mapped.push((closed.last, Arc::clone(&source)));
        if self.indexed.len() == SEGMENTS_MAX.get() {
            self.indexed.pop_front();
        }
        self.indexed.push_back(IndexedSegment {
            closed,
            source,
            values,
        });
        Some(())
    }
}

impl<D: Disk> ValueLocator for BackingFiles<D> {
    fn select_entries(&mut self, first: Index, last: Index) {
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

    fn is_outdated(&self, source: &Arc<BackingFile>) -> bool {
        self.checkpoint_only().is_outdated(source)
    }

    fn find_record(&self, revision: (i64, i64)) -> Option<(Bytes, &Arc<BackingFile>)> {
        put_at(self.checkpoint.as_ref(), revision)
    }

    fn find_value(&mut self, value: &[u8]) -> Option<(Bytes, &Arc<BackingFile>)> {
        while let Some(closed) = self.candidates.pop() {
            if self.indexed.iter().all(|it| it.closed != closed) {
                self.read_segment(closed);
            }
        }
        let wanted = fingerprint(value);
        let mut read = self.indexed.iter().rev();
        read.find_map(|it| Some((it.values.get(&wanted)?.clone(), &it.source)))
    }
}

struct CheckpointOnly<'a>(Option<&'a (Lookup, Arc<BackingFile>)>);

impl ValueLocator for CheckpointOnly<'_> {
    fn select_entries(&mut self, _: Index, _: Index) {}

    fn is_outdated(&self, source: &Arc<BackingFile>) -> bool {
        self.0
            .is_some_and(|(_, newest)| !Arc::ptr_eq(source, newest))
    }

    fn find_record(&self, revision: (i64, i64)) -> Option<(Bytes, &Arc<BackingFile>)> {
        put_at(self.0, revision)
    }

    fn find_value(&mut self, _: &[u8]) -> Option<(Bytes, &Arc<BackingFile>)> {
        None
    }
}

fn put_at(
    checkpoint: Option<&(Lookup, Arc<BackingFile>)>,
    (main, sub): (i64, i64),
) -> Option<(Bytes, &Arc<BackingFile>)> {
    let (checkpoint, source) = checkpoint?;
    Some((checkpoint.get_put(main, sub)?, source))
}

/// Returns whether `source` has any reference other than the one in [`BackingFiles::mapped`].
fn is_in_use(source: &Arc<BackingFile>) -> bool {
    Arc::strong_count(source) > 1
}

fn fingerprint(value: &[u8]) -> (usize, u32) {
    (value.len(), crc32c::crc32c(value))
}

/// Returns the value of every put in `request`. For a transaction, this includes the puts in both
/// branches and in nested transactions.
fn values_of(request: pb::InternalRaftRequest) -> impl Iterator<Item = Bytes> {
    let put = request.put.map(Request::RequestPut);
    let txn = request.txn.map(Request::RequestTxn);
    let mut stack: Vec<_> = put.into_iter().chain(txn).collect();
    std::iter::from_fn(move || {
        loop {
            match stack.pop()? {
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
