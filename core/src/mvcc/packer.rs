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
use super::arena::repack::{Form, Next, Outcome, Repacked, Unpacked};
use super::compression::{Base, Dictionary};
use super::packed::{self, Encoder};
use super::record;
use super::state::Shared;
use super::training::Trainer;

/// Bytes of rows that may wait to be packed: what a store takes at most beyond its size at rest. Most stores are smaller, and
/// no burst of writes waits for packing there.
pub const UNPACKED_BYTES_MAX: usize = if cfg!(test) { 4 << 10 } else { 512 << 20 };

/// Shorter values are not worth packing.
pub(super) const VALUE_BYTES_MIN: usize = if cfg!(test) { 16 } else { 1 << 10 };

/// The memory of a file is given back each time that so much of it was read.
const RELEASE_BYTES: usize = if cfg!(test) { 4 << 10 } else { 16 << 20 };

/// How rows are chosen.
#[derive(Clone, Copy, Debug)]
struct Choice {
    /// Full chunks that are left as they are, being the newest.
    newest_chunks: usize,
    /// Shorter values stay as they are.
    value_bytes_min: usize,
    /// Whether only rows are packed that become shorter.
    gain_wanted: bool,
    /// Bytes of long values from one dictionary to the next at least; that grows with their number.
    learn_bytes: usize,
    /// Whether about half of the records count as such that do not compress.
    is_picky: bool,
}

/// What pays.
const USUAL: Choice = Choice {
    newest_chunks: if cfg!(test) { 1 } else { 16 },
    value_bytes_min: VALUE_BYTES_MIN,
    gain_wanted: true,
    learn_bytes: if cfg!(test) { 1 << 10 } else { 2 << 20 },
    is_picky: false,
};
/// All that can be done, for tests.
const EAGER: Choice = Choice {
    newest_chunks: 0,
    value_bytes_min: 1,
    gain_wanted: false,
    learn_bytes: 1 << 10,
    is_picky: false,
};

/// Packs the rows of a store; see [`super::View::packer`].
#[derive(Debug)]
pub struct Packer {
    shared: Arc<Shared>,
    worker: Worker,
    /// Which contents of the store it has trained on.
    epoch: u64,
}

impl Packer {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self {
            shared,
            worker: Worker::new(USUAL),
            epoch: 0,
        }
    }

    /// Makes it pack every row there is, whether or not that pays: so that a small store in a test has packed rows, too.
    pub fn eager(self) -> Self {
        let worker = Worker::new(EAGER);
        Self { worker, ..self }
    }

    /// As [`Self::eager`], but it takes about half of the rows for such that do not compress: so that files lend values in
    /// a test, whatever they hold.
    pub fn picky(self) -> Self {
        let is_picky = true;
        let worker = Worker::new(Choice { is_picky, ..EAGER });
        Self { worker, ..self }
    }

    /// Packs the next chunk: under a millisecond, but now and then a tenth of a second, to learn what values have in common.
    /// Returns whether there may be more to do.
    pub fn step(&mut self) -> bool {
        let (next, epoch) = {
            let mut state = self.shared.write_at_leisure();
            (self.worker.next(&mut state.arena), state.epoch)
        };
        if std::mem::replace(&mut self.epoch, epoch) != epoch {
            self.worker = Worker::new(self.worker.choice);
        }
        let mut chunk = match next {
            Next::Nothing => return false,
            Next::Skipped => return true,
            Next::Chunk(chunk) => chunk,
        };
        if let Some(trained) = self.worker.train(chunk.dictionary.as_deref()) {
            chunk.dictionary = Some(Arc::new(trained));
            self.shared.write_at_leisure().arena.dictionary = chunk.dictionary.clone();
        }
        if let Some(outcome) = self.worker.pack(&chunk) {
            let mut state = self.shared.write_at_leisure();
            state.arena.repack(&chunk, outcome);
        }
        true
    }
}

/// Whether more waits to be packed than may.
pub(super) fn is_behind(arena: &Arena) -> bool {
    arena.unpacked_bytes() > UNPACKED_BYTES_MAX
}

/// For the mutator: packs what is too much, which is about as much as it has just added. It trains no dictionary, since
/// all writes would wait for that.
pub(super) fn catch_up(shared: &Shared) {
    let mut worker = Worker {
        trainer: None,
        ..Worker::new(USUAL)
    };
    while is_behind(&shared.read().arena) {
        let next = worker.next_in_memory(&mut shared.write().arena);
        match next {
            Next::Nothing => return,
            Next::Skipped => {}
            Next::Chunk(chunk) => {
                if let Some(outcome) = worker.pack(&chunk) {
                    shared.write().arena.repack(&chunk, outcome);
                }
            }
        }
    }
}

/// What is done without the lock, and what is kept for it.
#[derive(Debug)]
struct Worker {
    choice: Choice,
    encoder: Encoder,
    trainer: Option<Trainer>,
    /// Borrowed bytes that were read since memory was last given back.
    unreleased_bytes: usize,
}

impl Worker {
    fn new(choice: Choice) -> Self {
        Self {
            choice,
            encoder: Encoder::new(choice.value_bytes_min, choice.gain_wanted),
            trainer: Some(Trainer::new(choice.learn_bytes)),
            unreleased_bytes: 0,
        }
    }

    fn next(&self, arena: &mut Arena) -> Next {
        // Files can wait, and writers are not to.
        if arena.unpacked_bytes() > UNPACKED_BYTES_MAX / 2
            && let next @ (Next::Chunk(_) | Next::Skipped) = self.next_in_memory(arena)
        {
            return next;
        }
        match arena.next_borrowing(self.choice.value_bytes_min) {
            Next::Nothing => self.next_in_memory(arena),
            next => next,
        }
    }

    fn next_in_memory(&self, arena: &mut Arena) -> Next {
        if self.choice.newest_chunks == 0 {
            arena.seal_all();
        }
        arena.next_unpacked(self.choice.newest_chunks, self.choice.value_bytes_min)
    }

    fn train(&mut self, present: Option<&Dictionary>) -> Option<Dictionary> {
        let trainer = self.trainer.as_mut()?;
        trainer.train(present, self.choice.gain_wanted)
    }

    /// The records of a chunk, packed; `None` if they are too long for one.
    fn pack(&mut self, chunk: &Unpacked) -> Option<Outcome> {
        let mut repacked = Repacked::default();
        let (mut has_changed, mut dense_bytes) = (false, 0);
        let dictionary = chunk.dictionary.as_deref();
        for (record, form) in chunk.records() {
            let start = repacked.bytes.len();
            let base = match form {
                Form::Removed => None,
                Form::Packed(base) => {
                    repacked.bytes.extend_from_slice(record);
                    Some(Arc::clone(base))
                }
                Form::Plain(earlier) => {
                    let earlier = repacked.base_of(earlier);
                    let base = self.pack_record(record, earlier, dictionary, &mut repacked.bytes);
                    has_changed |= base.is_some();
                    base
                }
                Form::Borrowed(borrowed, earlier) => {
                    has_changed = true;
                    let (record, earlier) =
                        (self.fetch(record, borrowed), repacked.base_of(earlier));
                    self.pack_record(&record, earlier, dictionary, &mut repacked.bytes)
                }
            };
            let len = repacked.bytes.len() - start;
            if base.is_none() && len >= self.choice.value_bytes_min {
                dense_bytes += len;
            }
            repacked.note(start, base)?;
        }
        Some(Outcome {
            repacked: has_changed.then(|| repacked.fitted()),
            dense_bytes,
        })
    }

    /// The record with its value out of the file.
    fn fetch(&mut self, record: &[u8], borrowed: &Base) -> Vec<u8> {
        let mut opened = Vec::new();
        packed::append(record, borrowed, &mut opened);
        self.unreleased_bytes += opened.len();
        if self.unreleased_bytes >= RELEASE_BYTES
            && let Some(source) = borrowed.source()
        {
            self.unreleased_bytes = 0;
            source.release();
        }
        opened
    }

    /// Appends the record: packed, with the base that is returned, or as it is.
    fn pack_record(
        &mut self,
        record: &[u8],
        earlier: Option<Arc<Base>>,
        dictionary: Option<&Dictionary>,
        out: &mut Vec<u8>,
    ) -> Option<Arc<Base>> {
        let is_refused = self.choice.is_picky && crc32c::crc32c(record).is_multiple_of(2);
        if record.len() >= self.choice.value_bytes_min && !is_refused {
            if let Some(trainer) = &mut self.trainer {
                trainer.see(&record[record::fields(record).value]);
            }
            if let Some(base) = self.encoder.pack(record, earlier, dictionary, out) {
                return Some(base);
            }
        }
        out.extend_from_slice(record);
        None
    }
}
