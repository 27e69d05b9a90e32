//! Packing: long values are compressed, chunk by chunk, while everything else goes on.
//!
//! A driver calls [`Packer::step`] on whatever thread it likes, whenever it likes. No answer of the store depends on how
//! far that has come, only the memory that it takes. Any number of packers may work at once. Where they fall too far behind,
//! whoever adds rows packs, too ([`catch_up`]). The newest chunks are left as they are, since watches and updates read their
//! rows right away. Values that are borrowed from files come first: later versions are to be differences from them.
//! What does not compress is noted for [`super::loans`].
//!
//! ```text
//! take a full chunk, in order of age │ compress, open, compare │ put it back, if the old one is still there
//!        under the lock              │      without it         │        under the lock
//! ```

use std::sync::Arc;

use super::arena::Arena;
use super::arena::rewrite::{FrozenChunk, NextChunk, RecordForm, RewriteOutcome, RewrittenChunk};
use super::codec::{Base, Dictionary};
use super::record;
use super::state::Shared;
use super::stored_record::{self, RecordCompressor};
use super::training::Trainer;

/// Bytes of rows that may wait to be packed: what a store takes at most beyond its size at rest. Most stores are smaller, and
/// no burst of writes waits for packing there.
pub const COMPRESSION_BACKLOG_BYTES_MAX: usize = if cfg!(test) { 4 << 10 } else { 512 << 20 };

/// Shorter values are not worth packing.
pub(super) const VALUE_BYTES_MIN: usize = if cfg!(test) { 16 } else { 1 << 10 };

/// The memory of a file is given back each time that so much of it was read.
const RELEASE_BYTES: usize = if cfg!(test) { 4 << 10 } else { 16 << 20 };

/// How rows are chosen.
#[derive(Clone, Copy, Debug)]
struct Policy {
    /// Full chunks that are left as they are, being the newest.
    newest_chunks: usize,
    /// Shorter values stay as they are.
    value_bytes_min: usize,
    /// Whether only rows are packed that become shorter.
    require_savings: bool,
    /// Bytes of long values from one dictionary to the next at least; that grows with their number.
    training_bytes: usize,
    /// Whether about half of the records count as such that do not compress.
    skips_half: bool,
}

/// What pays.
const DEFAULT_POLICY: Policy = Policy {
    newest_chunks: if cfg!(test) { 1 } else { 16 },
    value_bytes_min: VALUE_BYTES_MIN,
    require_savings: true,
    training_bytes: if cfg!(test) { 1 << 10 } else { 2 << 20 },
    skips_half: false,
};
/// All that can be done, for tests.
const EAGER_POLICY: Policy = Policy {
    newest_chunks: 0,
    value_bytes_min: 1,
    require_savings: false,
    training_bytes: 1 << 10,
    skips_half: false,
};

/// Packs the rows of a store; see [`super::View::packer`].
#[derive(Debug)]
pub struct Compressor {
    shared: Arc<Shared>,
    worker: Worker,
    /// Which contents of the store it has trained on.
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

    /// Makes it pack every row there is, whether or not that pays: so that a small store in a test has packed rows, too.
    pub fn eager(self) -> Self {
        let worker = Worker::new(EAGER_POLICY);
        Self { worker, ..self }
    }

    /// As [`Self::eager`], but it takes about half of the rows for such that do not compress: so that files lend values in
    /// a test, whatever they hold.
    pub fn eager_skipping_half(self) -> Self {
        let skips_half = true;
        let worker = Worker::new(Policy {
            skips_half,
            ..EAGER_POLICY
        });
        Self { worker, ..self }
    }

    /// Packs the next chunk: under a millisecond, but now and then a tenth of a second, to learn what values have in common.
    /// Returns whether there may be more to do.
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
        if let Some(outcome) = self.worker.compress_chunk(&chunk) {
            let mut state = self.shared.write_background();
            state.arena.install_rewrite(&chunk, outcome);
        }
        true
    }
}

/// Whether more waits to be packed than may.
pub(super) fn is_behind(arena: &Arena) -> bool {
    arena.backlog_bytes() > COMPRESSION_BACKLOG_BYTES_MAX
}

/// For the mutator: packs what is too much, which is about as much as it has just added. It trains no dictionary, since
/// all writes would wait for that.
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
                if let Some(outcome) = worker.compress_chunk(&chunk) {
                    shared.write().arena.install_rewrite(&chunk, outcome);
                }
            }
        }
    }
}

/// What is done without the lock, and what is kept for it.
#[derive(Debug)]
struct Worker {
    policy: Policy,
    encoder: RecordCompressor,
    trainer: Option<Trainer>,
    /// Borrowed bytes that were read since memory was last given back.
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
        // Files can wait, and writers are not to.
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

    /// The records of a chunk, packed; `None` if they are too long for one.
    fn compress_chunk(&mut self, chunk: &FrozenChunk) -> Option<RewriteOutcome> {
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
                    has_changed = true;
                    let (record, previous) = (
                        self.read_file_backed(record, file_backed),
                        rewritten.base_of(previous),
                    );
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

    /// The record with its value out of the file.
    fn read_file_backed(&mut self, record: &[u8], file_backed: &Base) -> Vec<u8> {
        let mut encoded = Vec::new();
        stored_record::append(record, file_backed, &mut encoded);
        self.unreleased_bytes += encoded.len();
        if self.unreleased_bytes >= RELEASE_BYTES
            && let Some(source) = file_backed.source()
        {
            self.unreleased_bytes = 0;
            source.release();
        }
        encoded
    }

    /// Appends the record: packed, with the base that is returned, or as it is.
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
