//! Dictionaries, trained on the values that are packed.

use super::codec::{Dictionary, ZstdEncoder};

/// From one dictionary to the next, so many times more is packed: the data may change, but training is dear.
const INTERVAL_GROWTH: usize = 8;
/// Values that a dictionary is made from; more of them make it hardly better.
const SAMPLES_MAX: usize = 256;
/// What counts of each.
const SAMPLE_BYTES_MAX: usize = 16 << 10;
/// Fewer bytes are no base for statistics, which cost some megabytes each time.
const TRAINING_BYTES_MIN: usize = 256 << 10;
/// zstd's own advice for the length of a dictionary.
const DICTIONARY_BYTES_MAX: usize = 112 << 10;

/// Sees values, and makes a dictionary of them now and then.
#[derive(Debug)]
pub(super) struct Trainer {
    samples: Samples,
    /// Bytes of values seen since the last dictionary, and by which the next one is due.
    seen_bytes: usize,
    due_bytes: usize,
}

impl Trainer {
    /// One whose first dictionary is due after so many bytes.
    pub(super) fn new(due_bytes: usize) -> Self {
        Self {
            samples: Samples::default(),
            seen_bytes: 0,
            due_bytes,
        }
    }

    pub(super) fn observe(&mut self, value: &[u8]) {
        self.seen_bytes += value.len();
        self.samples.observe(value);
    }

    /// A new dictionary if one is due; with `gain_wanted`, only if it makes values shorter than the present one does.
    pub(super) fn train(
        &mut self,
        current: Option<&Dictionary>,
        require_savings: bool,
    ) -> Option<Dictionary> {
        if self.seen_bytes < self.due_bytes {
            return None;
        }
        let next = Self::new(self.due_bytes.saturating_mul(INTERVAL_GROWTH));
        let samples = std::mem::replace(self, next).samples.kept;
        let trained = Dictionary::new(&build_dictionary(&samples))?;
        let len = |dictionary: Option<&Dictionary>| {
            let mut compressor = ZstdEncoder::default();
            let subset = samples.iter().step_by(8);
            subset
                .map(|value| compressor.compress_base(value, dictionary).compressed_len())
                .sum::<usize>()
        };
        (!require_savings || len(Some(&trained)) < len(current) / 16 * 15).then_some(trained)
    }
}

/// Values from everywhere in what was seen, evenly.
#[derive(Debug, Default)]
struct Samples {
    kept: Vec<Vec<u8>>,
    seen: usize,
    /// One of 2^n is kept.
    stride_log2: u32,
}

impl Samples {
    fn observe(&mut self, value: &[u8]) {
        if self.seen.is_multiple_of(1 << self.stride_log2) {
            if self.kept.len() == SAMPLES_MAX {
                let mut number = 0;
                self.kept.retain(|_| {
                    number += 1;
                    number % 2 == 1
                });
                self.stride_log2 += 1;
            }
            self.kept
                .push(value[..value.len().min(SAMPLE_BYTES_MAX)].to_vec());
        }
        self.seen += 1;
    }
}

/// What values have in common.
fn build_dictionary(samples: &[Vec<u8>]) -> Vec<u8> {
    let lengths: Vec<usize> = samples.iter().map(Vec::len).collect();
    let mut joined = samples.concat();
    if joined.len() >= TRAINING_BYTES_MIN {
        let mut content = Vec::with_capacity(DICTIONARY_BYTES_MAX);
        if zstd_safe::train_from_buffer(&mut content, &joined, &lengths).is_ok() {
            return content;
        }
    }
    // There are too few to learn from: then they are it themselves. Whatever they begin with, they are no dictionary in
    // zstd's own format.
    joined.truncate(DICTIONARY_BYTES_MAX);
    joined.insert(0, 0);
    joined
}
