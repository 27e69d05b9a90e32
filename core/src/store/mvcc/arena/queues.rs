//! The FIFO queues of the value cache, which order the frozen chunks by the time of their writes.
//!
//! Reads never change the order, so they need no write lock, and a scan cannot evict anything. The
//! page cache holds the file-backed values that are read often.

use std::collections::BTreeSet;

use super::rewrite::FrozenChunk;
use super::{Arena, allocated};
use crate::primitives::sizes::Size;
use crate::primitives::sync::SMALL_SIZES;
use crate::primitives::types::Index;
use crate::store::mvcc::usage::{SizeClass, Tier, ValueUsage};

/// The bytes of small values that loading a checkpoint or replaying a WAL copies to memory. The
/// budget is unknown at that time, so this amount must fit under any memory limit.
const LOADED_BYTES_MAX: Size = Size::new(
    "queues loaded bytes",
    if SMALL_SIZES { 256 } else { 32 << 20 },
);

/// One queue for each tier and size class. A chunk is in every queue for which it has values.
#[derive(Debug, Default)]
pub(super) struct Queues {
    usage: ValueUsage,
    queues: [[Queue; 3]; 2],
}

/// Chunks as (last Raft index, chunk number).
#[derive(Debug, Default)]
struct Queue {
    waiting: BTreeSet<(Index, usize)>,
    /// The chunks that were dequeued and have not changed since, as when no file had their values.
    tried: BTreeSet<(Index, usize)>,
}

impl Queues {
    fn of(&mut self, tier: Tier, class: SizeClass) -> &mut Queue {
        &mut self.queues[tier as usize][class as usize]
    }
}

impl Arena {
    pub(in crate::store::mvcc) fn usage(&self) -> ValueUsage {
        self.queues.usage
    }

    /// Returns whether a value that is being loaded from a file should stay there.
    pub(in crate::store::mvcc) fn prefers_file(&self, value_len: usize) -> bool {
        match SizeClass::of(value_len) {
            SizeClass::Tiny => false,
            SizeClass::Small => self.usage().cached_bytes() >= LOADED_BYTES_MAX.get(),
            SizeClass::Large => true,
        }
    }

    /// Dequeues the oldest chunk with values of `class` in memory, unless an entry after `until`
    /// wrote to it.
    pub(in crate::store::mvcc) fn next_to_evict(
        &mut self,
        class: SizeClass,
        until: Index,
    ) -> Option<FrozenChunk> {
        let oldest = *self.queues.of(Tier::Memory, class).waiting.first()?;
        (oldest.0 <= until).then(|| self.dequeue(Tier::Memory, class, oldest))?
    }

    /// Dequeues the newest chunk with file-backed values of `class`, if they fit in `bytes_max`.
    pub(in crate::store::mvcc) fn next_to_admit(
        &mut self,
        class: SizeClass,
        bytes_max: usize,
    ) -> Option<FrozenChunk> {
        let newest = *self.queues.of(Tier::File, class).waiting.last()?;
        let usage = allocated(self.chunks[newest.1].as_ref()).usage;
        (usage.get(Tier::File, class) <= bytes_max)
            .then(|| self.dequeue(Tier::File, class, newest))?
    }

    /// Queues the chunks again whose values could not be moved.
    pub(in crate::store::mvcc) fn requeue(&mut self) {
        for queue in self.queues.queues.as_flattened_mut() {
            queue.waiting.extend(std::mem::take(&mut queue.tried));
        }
    }

    fn dequeue(
        &mut self,
        tier: Tier,
        class: SizeClass,
        key: (Index, usize),
    ) -> Option<FrozenChunk> {
        let queue = self.queues.of(tier, class);
        queue.waiting.remove(&key);
        assert!(queue.tried.insert(key), "a chunk is queued only once");
        self.frozen_chunk(key.1)
    }

    /// Counts and queues a chunk that has just been frozen or rewritten.
    pub(super) fn register(&mut self, number: usize) {
        self.unregister(number);
        let chunk = allocated(self.chunks[number].as_mut());
        chunk.usage = chunk.count_values();
        for (tier, class, bytes) in chunk.usage.counts() {
            *self.queues.usage.get_mut(tier, class) += bytes;
            self.queues
                .of(tier, class)
                .waiting
                .insert((chunk.entries.1, number));
        }
    }

    pub(super) fn unregister(&mut self, number: usize) {
        let chunk = allocated(self.chunks[number].as_mut());
        for (tier, class, bytes) in std::mem::take(&mut chunk.usage).counts() {
            *self.queues.usage.get_mut(tier, class) -= bytes;
            let (queue, key) = (self.queues.of(tier, class), (chunk.entries.1, number));
            assert!(
                queue.waiting.remove(&key) || queue.tried.remove(&key),
                "a chunk with values is queued"
            );
        }
    }

    pub(super) fn check_queues(&self) {
        let (mut usage, mut count) = (ValueUsage::default(), 0);
        for (number, chunk) in self.chunks.iter().enumerate() {
            let Some(chunk) = chunk else { continue };
            for (tier, class, bytes) in chunk.usage.counts() {
                *usage.get_mut(tier, class) += bytes;
                count += 1;
                let queue = &self.queues.queues[tier as usize][class as usize];
                let key = (chunk.entries.1, number);
                assert!(
                    queue.waiting.contains(&key) || queue.tried.contains(&key),
                    "chunk_with_values_is_queued"
                );
            }
        }
        assert_eq!(self.queues.usage, usage, "value_bytes_are_counted");
        let queues = self.queues.queues.as_flattened().iter();
        let queued: usize = queues.map(|it| it.waiting.len() + it.tried.len()).sum();
        assert_eq!(queued, count, "queues_list_only_chunks_with_values");
    }
}
