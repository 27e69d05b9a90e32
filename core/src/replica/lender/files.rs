//! The files that lend values: the newest image, closed segments, and older ones as long as anybody has a value of them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::decode;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;

use crate::checkpoint::{DATABASE, DIRECTORY, Lookup, snap};
use crate::disk::Disk;
use crate::mvcc::{Places, Source};
use crate::types::Index;
use crate::wal::{self, Closed};

/// The values of a chunk are looked for in so many segments, the last of those that it was filled from. Hardly any has more.
const SEGMENTS_MAX: usize = 4;

/// What is known of the disk, as of the last look.
#[derive(Debug)]
pub(super) struct Files<D> {
    disk: D,
    log: wal::Options,
    pub(super) value_bytes_min: usize,
    /// The newest `.snap` file, which comes after its image; none before the first look.
    snap: Option<String>,
    image: Option<(Lookup, Arc<Source>)>,
    closed: Vec<Closed>,
    /// Those of them that the values may be in which are asked for now.
    expected: Vec<Closed>,
    /// Those that were read last.
    read: VecDeque<Segment>,
    /// All that are mapped, oldest first, each with its last entry. The last reference is always this one: to unmap a file
    /// that has no name any more frees its space, which no writer or reader is to wait for.
    mapped: Vec<(Index, Arc<Source>)>,
}

/// The long values in a segment, by length and checksum.
#[derive(Debug)]
struct Segment {
    closed: Closed,
    source: Arc<Source>,
    values: BTreeMap<(usize, u32), Bytes>,
}

impl<D: Disk> Files<D> {
    pub(super) fn new(disk: D, log: wal::Options, value_bytes_min: usize) -> Self {
        Self {
            disk,
            log,
            value_bytes_min,
            snap: None,
            image: None,
            closed: Vec::new(),
            expected: Vec::new(),
            read: VecDeque::new(),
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

    pub(super) fn image_index(&self) -> Option<Index> {
        self.image.as_ref().map(|(image, _)| image.index)
    }

    /// The last entry whose values they have.
    pub(super) fn last(&self) -> Option<Index> {
        let of_log = self.closed.last().map(|segment| segment.last);
        of_log.max(self.image_index())
    }

    /// Whether any still lends of which the image has all values.
    pub(super) fn has_outdated(&self) -> bool {
        let Some((image, newest)) = &self.image else {
            return false;
        };
        let mut lending = self.mapped.iter().filter(|it| is_lending(&it.1));
        lending.any(|(last, source)| *last <= image.index && !Arc::ptr_eq(source, newest))
    }

    /// Gives back the memory of what was read.
    pub(super) fn release(&self) {
        self.mapped.iter().for_each(|(_, source)| source.release());
    }

    /// Looks what is on the disk; whether there is a new image.
    pub(super) fn look(&mut self) -> bool {
        self.closed = wal::closed(&self.disk, &self.log).unwrap_or_default();
        let is_new = self.open_image().is_some();
        let index = self.image_index();
        self.read.retain(|it| Some(it.closed.last) > index);
        // A few at a time: a device that is told of much free space does nothing else meanwhile.
        let most = self.mapped.len().div_ceil(8);
        let unused = self.mapped.extract_if(.., |it| !is_lending(&it.1));
        unused.take(most).for_each(drop);
        is_new
    }

    /// The places in the image alone.
    pub(super) fn of_image(&self) -> impl Places {
        OfImage(self.image.as_ref())
    }

    /// The name of the newest `.snap` file, empty if there is none. `None` if the listing fails.
    pub(super) fn newest_snap(&self) -> Option<String> {
        let names = self.disk.list(DIRECTORY).ok()?;
        let newest = names.into_iter().rfind(|name| snap::is_file_name(name));
        Some(newest.unwrap_or_default())
    }

    /// `None` unless there is a new one.
    fn open_image(&mut self) -> Option<()> {
        let newest = self.newest_snap()?;
        if self.snap.as_ref() == Some(&newest) {
            return None;
        }
        let content = self.disk.map(DATABASE).ok()?;
        self.snap = Some(newest);
        let image = Lookup::open(content.bytes().clone()).ok()?;
        if self.image_index() == Some(image.index) {
            return None;
        }
        let source = Source::lent(DATABASE, content);
        self.mapped.push((image.index, Arc::clone(&source)));
        self.image = Some((image, source));
        Some(())
    }

    fn read_segment(&mut self, closed: Closed) -> Option<()> {
        let content = self.disk.map(&closed.path).ok()?;
        let mut values = BTreeMap::new();
        let data = wal::entries_in(content.bytes()).filter_map(|entry| entry.data);
        let long = data.filter(|data| data.len() >= self.value_bytes_min);
        for request in long.filter_map(|data| decode(data).ok()) {
            let long = values_of(request).filter(|it| it.len() >= self.value_bytes_min);
            values.extend(long.map(|value| (fingerprint(&value), value)));
        }
        let source = Source::lent(&closed.path, content);
        self.mapped.push((closed.last, Arc::clone(&source)));
        if self.read.len() == SEGMENTS_MAX {
            self.read.pop_front();
        }
        self.read.push_back(Segment {
            closed,
            source,
            values,
        });
        Some(())
    }
}

impl<D: Disk> Places for Files<D> {
    fn expect(&mut self, first: Index, last: Index) {
        // What the image has is not taken from a segment, which may be purged at any time.
        let first = first.max(self.image_index().map_or(first, Index::next));
        let is_near = |it: &&Closed| first <= last && it.first <= last && it.last >= first;
        let near = self.closed.iter().rev().filter(is_near).take(SEGMENTS_MAX);
        self.expected = near.cloned().collect();
    }

    fn is_outdated(&self, source: &Arc<Source>) -> bool {
        self.of_image().is_outdated(source)
    }

    fn record(&self, revision: (i64, i64)) -> Option<(Bytes, &Arc<Source>)> {
        put_at(self.image.as_ref(), revision)
    }

    fn value(&mut self, value: &[u8]) -> Option<(Bytes, &Arc<Source>)> {
        while let Some(closed) = self.expected.pop() {
            if self.read.iter().all(|it| it.closed != closed) {
                self.read_segment(closed);
            }
        }
        let wanted = fingerprint(value);
        let mut read = self.read.iter().rev();
        read.find_map(|it| Some((it.values.get(&wanted)?.clone(), &it.source)))
    }
}

struct OfImage<'a>(Option<&'a (Lookup, Arc<Source>)>);

impl Places for OfImage<'_> {
    fn expect(&mut self, _: Index, _: Index) {}

    fn is_outdated(&self, source: &Arc<Source>) -> bool {
        self.0
            .is_some_and(|(_, newest)| !Arc::ptr_eq(source, newest))
    }

    fn record(&self, revision: (i64, i64)) -> Option<(Bytes, &Arc<Source>)> {
        put_at(self.0, revision)
    }

    fn value(&mut self, _: &[u8]) -> Option<(Bytes, &Arc<Source>)> {
        None
    }
}

fn put_at(
    image: Option<&(Lookup, Arc<Source>)>,
    (main, sub): (i64, i64),
) -> Option<(Bytes, &Arc<Source>)> {
    let (image, source) = image?;
    Some((image.put_at(main, sub)?, source))
}

/// Whether anybody has it besides [`Files::mapped`].
fn is_lending(source: &Arc<Source>) -> bool {
    Arc::strong_count(source) > 1
}

fn fingerprint(value: &[u8]) -> (usize, u32) {
    (value.len(), crc32c::crc32c(value))
}

/// The values that a request may put.
fn values_of(request: pb::InternalRaftRequest) -> impl Iterator<Item = Bytes> {
    let put = request.put.map(Request::RequestPut);
    let txn = request.txn.map(Request::RequestTxn);
    let mut left: Vec<_> = put.into_iter().chain(txn).collect();
    std::iter::from_fn(move || {
        loop {
            match left.pop()? {
                Request::RequestPut(put) => return Some(put.value),
                Request::RequestTxn(txn) => {
                    let operations = txn.success.into_iter().chain(txn.failure);
                    left.extend(operations.filter_map(|it| it.request));
                }
                _ => {}
            }
        }
    })
}
