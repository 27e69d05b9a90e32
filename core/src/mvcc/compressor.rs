//! Background compression of large values. The store keeps its key versions in buffers called
//! *chunks*, which are compressed one at a time.
//!
//! The caller may run [`Compressor::step`] at any time and on any thread, and may run several
//! compressors at once. Compression affects only memory use, never the result of a read. If the
//! compressors fall too far behind, the thread that writes to the store must also compress chunks
//! ([`catch_up`]). This provides backpressure.
//!
//! A step locks the store and selects the oldest full chunk. It releases the lock to compress and
//! verify the chunk's values. It then takes the lock again and swaps in the result, unless the
//! chunk has changed in the meantime.
//!
//! Three cases are treated specially:
//!
//! - The newest chunks stay uncompressed, because watches and updates will soon read them.
//! - Values that are not in memory yet, but read from a checkpoint or WAL file, are compressed
//!   first. Later versions of the same keys can then be delta-encoded against them.
//! - Incompressible values are queued for [`super::offload`], which replaces them with references
//!   to their copies on disk.

use std::sync::Arc;

use super::arena::Arena;
use super::arena::rewrite::{FrozenChunk, NextChunk, RecordForm, RewriteOutcome, RewrittenChunk};
use super::codec::{Base, Dictionary};
use super::damage::{DamageList, Verified};
use super::record;
use super::state::Shared;
use super::stored_record::{self, RecordCompressor};
use super::training::Trainer;
use crate::sync::SMALL_SIZES;

/// The maximum number of bytes that may wait for background compression. Above this limit, the
/// thread that writes to the store also compresses values, which bounds the extra memory that a
/// write burst uses. Most stores are smaller than this limit, so their writes never wait.
pub const COMPRESSION_BACKLOG_BYTES_MAX: usize = if SMALL_SIZES { 4 << 10 } else { 512 << 20 };

/// The minimum size of a value that is worth compressing.
pub(super) const VALUE_BYTES_MIN: usize = if SMALL_SIZES { 16 } else { 1 << 10 };

/// The number of bytes to read from a mapped file before releasing its resident pages.
const RELEASE_BYTES: usize = if SMALL_SIZES { 4 << 10 } else { 16 << 20 };

/// Settings that determine which stored values are compressed.
#[derive(Clone, Copy, Debug)]
struct Policy {
    /// The number of recent chunks to leave uncompressed, counting back from the chunk that was
    /// filled last. A chunk is a buffer of stored key versions.
    newest_chunks: usize,
    /// The minimum size of a value to compress.
    value_bytes_min: usize,
    /// Whether to keep a value uncompressed if compression saves too little.
    require_savings: bool,
    /// The total size, in bytes, of the large values that the compressor must see before it trains
    /// its first zstd dictionary. The number of bytes between later trainings grows exponentially.
    training_bytes: usize,
    /// Whether to treat about half of all records as incompressible, for tests.
    skips_half: bool,
}

/// The production policy, which compresses a value only if that saves enough memory.
const DEFAULT_POLICY: Policy = Policy {
    newest_chunks: if SMALL_SIZES { 1 } else { 16 },
    value_bytes_min: VALUE_BYTES_MIN,
    require_savings: true,
    training_bytes: if SMALL_SIZES { 1 << 10 } else { 2 << 20 },
    skips_half: false,
};
/// A policy for tests, which compresses every value.
const EAGER_POLICY: Policy = Policy {
    newest_chunks: 0,
    value_bytes_min: 1,
    require_savings: false,
    training_bytes: 1 << 10,
    skips_half: false,
};

/// Compresses the large values of a store in the background; see [`super::View::compressor`].
#[derive(Debug)]
pub struct Compressor {
    shared: Arc<Shared>,
    worker: Worker,
    /// The store's count of installed snapshots, as of this compressor's last run. When the count
    /// changes, the compressor restarts the training of its zstd dictionary.
    epoch: u64,
}

impl Compressor {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self {
            shared,
            worker: Worker::new(DEFAULT_POLICY),
            epoch: 0,
        }
    }

    /// Compresses every value, even if that saves nothing, so that tests with small stores exercise
    /// compression.
    pub fn eager(self) -> Self {
        let worker = Worker::new(EAGER_POLICY);
        Self { worker, ..self }
    }

    /// Like [`Self::eager`], but treats about half of the values as incompressible. The store can
    /// read an incompressible value from a file instead of holding it in memory. This method lets
    /// tests exercise that code even if their data is compressible.
    pub fn eager_skipping_half(self) -> Self {
        let skips_half = true;
        let worker = Worker::new(Policy {
            skips_half,
            ..EAGER_POLICY
        });
        Self { worker, ..self }
    }

    /// Compresses the values in the next chunk of the store's memory, and returns whether there may
    /// be more work. Usually takes under 1 ms, or about 100 ms when it trains a dictionary.
    pub fn step(&mut self) -> bool {
        let (next, epoch) = {
            let mut state = self.shared.write_background();
            (self.worker.next(&mut state.arena), state.epoch)
        };
        if std::mem::replace(&mut self.epoch, epoch) != epoch {
            self.worker = Worker::new(self.worker.policy);
        }
        let mut chunk = match next {
            NextChunk::Nothing => return false,
            NextChunk::Skipped => return true,
            NextChunk::Chunk(chunk) => chunk,
        };
        if let Some(trained) = self.worker.train(chunk.dictionary.as_deref()) {
            chunk.dictionary = Some(Arc::new(trained));
            self.shared.write_background().arena.dictionary = chunk.dictionary.clone();
        }
        if let Some(outcome) = self.worker.compress_chunk(&chunk, &self.shared.damage) {
            let mut state = self.shared.write_background();
            state.arena.install_rewrite(&chunk, outcome);
        }
        true
    }
}

/// Returns whether the compression backlog exceeds its limit.
pub(super) fn is_behind(arena: &Arena) -> bool {
    arena.backlog_bytes() > COMPRESSION_BACKLOG_BYTES_MAX
}

/// Compresses chunks of rows (key versions) until the backlog of uncompressed data is within its
/// limit.
///
/// This function runs on the thread that writes to the store. Its duration is proportional to the
/// amount of data that the thread just wrote. It trains no zstd dictionary, because training would
/// stall all writes.
pub(super) fn catch_up(shared: &Shared) {
    let mut worker = Worker {
        trainer: None,
        ..Worker::new(DEFAULT_POLICY)
    };
    while is_behind(&shared.read().arena) {
        let next = worker.next_in_memory(&mut shared.write().arena);
        match next {
            NextChunk::Nothing => return,
            NextChunk::Skipped => {}
            NextChunk::Chunk(chunk) => {
                if let Some(outcome) = worker.compress_chunk(&chunk, &shared.damage) {
                    shared.write().arena.install_rewrite(&chunk, outcome);
                }
            }
        }
    }
}

/// The state for the compression work that runs outside the store's lock.
#[derive(Debug)]
struct Worker {
    policy: Policy,
    encoder: RecordCompressor,
    trainer: Option<Trainer>,
    /// The number of bytes that this worker has read from memory-mapped files since it last
    /// released a file's resident pages. The worker does so again when this count reaches
    /// `RELEASE_BYTES`.
    unreleased_bytes: usize,
}

impl Worker {
    fn new(policy: Policy) -> Self {
        Self {
            policy,
            encoder: RecordCompressor::new(policy.value_bytes_min, policy.require_savings),
            trainer: Some(Trainer::new(policy.training_bytes)),
            unreleased_bytes: 0,
        }
    }

    fn next(&self, arena: &mut Arena) -> NextChunk {
        // Normally, compress file-backed values before in-memory values. Reverse that order if the
        // in-memory backlog exceeds half of its limit, because writes slow down once the backlog
        // reaches the limit.
        if arena.backlog_bytes() > COMPRESSION_BACKLOG_BYTES_MAX / 2
            && let next @ (NextChunk::Chunk(_) | NextChunk::Skipped) = self.next_in_memory(arena)
        {
            return next;
        }
        match arena.next_file_backed(self.policy.value_bytes_min) {
            NextChunk::Nothing => self.next_in_memory(arena),
            next => next,
        }
    }

    fn next_in_memory(&self, arena: &mut Arena) -> NextChunk {
        if self.policy.newest_chunks == 0 {
            arena.freeze_all();
        }
        arena.next_in_memory(self.policy.newest_chunks, self.policy.value_bytes_min)
    }

    fn train(&mut self, current: Option<&Dictionary>) -> Option<Dictionary> {
        let trainer = self.trainer.as_mut()?;
        trainer.train(current, self.policy.require_savings)
    }

    /// Compresses the values in an arena chunk. Returns `None` if the result is too large for one
    /// chunk.
    fn compress_chunk(
        &mut self,
        chunk: &FrozenChunk,
        damage: &DamageList,
    ) -> Option<RewriteOutcome> {
        let mut rewritten = RewrittenChunk::default();
        let (mut has_changed, mut incompressible_bytes) = (false, 0);
        let dictionary = chunk.dictionary.as_deref();
        for (record, form) in chunk.records() {
            let start = rewritten.bytes.len();
            let base = match form {
                RecordForm::Removed => None,
                RecordForm::OutOfLine(base) => {
                    rewritten.bytes.extend_from_slice(record);
                    Some(Arc::clone(base))
                }
                RecordForm::Inline(previous) => {
                    let previous = rewritten.base_of(previous);
                    let base =
                        self.compress_record(record, previous, dictionary, &mut rewritten.bytes);
                    has_changed |= base.is_some();
                    base
                }
                RecordForm::AwaitingCompression(file_backed, previous) => {
                    let Ok(record) = damage.check(self.read_file_backed(record, file_backed))
                    else {
                        // The repair queues this chunk again.
                        rewritten.bytes.extend_from_slice(record);
                        rewritten.finish_record(start, Some(Arc::clone(file_backed)))?;
                        continue;
                    };
                    has_changed = true;
                    let previous = rewritten.base_of(previous);
                    self.compress_record(&record, previous, dictionary, &mut rewritten.bytes)
                }
            };
            let len = rewritten.bytes.len() - start;
            if base.is_none() && len >= self.policy.value_bytes_min {
                incompressible_bytes += len;
            }
            rewritten.finish_record(start, base)?;
        }
        Some(RewriteOutcome {
            rewritten: has_changed.then(|| rewritten.shrunk()),
            incompressible_bytes,
        })
    }

    /// Returns the complete encoded `KeyValue`. Reads the value from the file location
    /// `file_backed`, and takes all other fields from `record`.
    fn read_file_backed(&mut self, record: &[u8], file_backed: &Base) -> Verified<Vec<u8>> {
        let mut encoded = Vec::new();
        stored_record::append(record, file_backed, &mut encoded)?;
        self.unreleased_bytes += encoded.len();
        if self.unreleased_bytes >= RELEASE_BYTES
            && let Some(source) = file_backed.source()
        {
            self.unreleased_bytes = 0;
            source.release();
        }
        Ok(encoded)
    }

    /// Appends `record`, an encoded `KeyValue`, to `out`. The value is compressed if possible.
    ///
    /// Returns the [`Base`] that is needed to decompress the value:
    ///
    /// - `previous`, if the value was stored as a delta against `previous`.
    /// - A new `Base`, if the value was compressed on its own.
    /// - `None`, if the value was not compressed.
    fn compress_record(
        &mut self,
        record: &[u8],
        previous: Option<Arc<Base>>,
        dictionary: Option<&Dictionary>,
        out: &mut Vec<u8>,
    ) -> Option<Arc<Base>> {
        let is_skipped = self.policy.skips_half && crc32c::crc32c(record).is_multiple_of(2);
        if record.len() >= self.policy.value_bytes_min && !is_skipped {
            if let Some(trainer) = &mut self.trainer {
                trainer.observe(&record[record::fields(record).value]);
            }
            if let Some(base) = self.encoder.compress(record, previous, dictionary, out) {
                return Some(base);
            }
        }
        out.extend_from_slice(record);
        None
    }
}
