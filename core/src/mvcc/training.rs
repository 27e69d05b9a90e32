//! Trains zstd dictionaries on samples of the values that are being compressed.

use super::codec::{Dictionary, ZstdEncoder};

/// After each attempt to train a zstd dictionary, the amount of data that must pass before the next
/// attempt grows by this factor. Retraining is needed because the data can change over time. It is
/// also expensive, so it happens less and less often.
const INTERVAL_GROWTH: usize = 8;
/// The maximum number of sample values. More samples barely improve the dictionary.
const SAMPLES_MAX: usize = 256;
/// The maximum length of a sample. Longer values are truncated.
const SAMPLE_BYTES_MAX: usize = 16 << 10;
/// A zstd dictionary is trained only if the samples total at least this many bytes. With less data,
/// the dictionary would save too little to justify the several megabytes of memory that training
/// needs.
const TRAINING_BYTES_MIN: usize = 256 << 10;
/// The maximum dictionary size, as recommended by zstd.
const DICTIONARY_BYTES_MAX: usize = 112 << 10;

/// Samples stored values and periodically trains a new zstd dictionary on the samples. The interval
/// between trainings is measured in bytes of values seen, and grows exponentially.
#[derive(Debug)]
pub(super) struct Trainer {
    samples: Samples,
    /// The total size in bytes of the values observed since a dictionary was last trained. The next
    /// dictionary is trained when this total reaches `due_bytes`.
    seen_bytes: usize,
    due_bytes: usize,
}

impl Trainer {
    /// Creates a trainer that trains its first dictionary after observing `due_bytes` of values.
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

    /// Trains a new zstd dictionary from the sampled values, if enough bytes have been observed
    /// since the last training. If `require_savings` is set, the new dictionary is returned only if
    /// it beats `current`: it must reduce the compressed size of the samples by more than 1/16.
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
        if require_savings && !have_common_content(&samples) {
            return None;
        }
        let trained = Dictionary::new(&build_dictionary(&samples))?;
        (!require_savings || is_better(&trained, current, &samples)).then_some(trained)
    }
}

/// Returns whether `new` compresses every eighth sample at least 1/16 smaller than `old` does.
fn is_better(new: &Dictionary, old: Option<&Dictionary>, samples: &[Vec<u8>]) -> bool {
    let len = |dictionary: Option<&Dictionary>| -> usize {
        let mut encoder = ZstdEncoder::default();
        let subset = samples.iter().step_by(8);
        subset
            .map(|value| encoder.compress_base(value, dictionary).compressed_len())
            .sum()
    };
    len(Some(new)) < len(old) / 16 * 15
}

/// Returns whether some samples help to compress the others. If not, as with hashes or encrypted
/// text, no dictionary can. Training is then skipped.
fn have_common_content(samples: &[Vec<u8>]) -> bool {
    // Use samples that `is_better` does not compress.
    let others: Vec<_> = samples.iter().skip(1).step_by(8).cloned().collect();
    Dictionary::new(&raw_dictionary(&others.concat()))
        .is_some_and(|dictionary| is_better(&dictionary, None, samples))
}

/// A bounded sample of values, evenly spaced over all values observed.
#[derive(Debug, Default)]
struct Samples {
    kept: Vec<Vec<u8>>,
    seen: usize,
    /// Every 2^`stride_log2`-th value is sampled. The stride doubles whenever `kept` is full.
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

/// Returns the contents of a zstd dictionary for `samples`.
fn build_dictionary(samples: &[Vec<u8>]) -> Vec<u8> {
    let lengths: Vec<usize> = samples.iter().map(Vec::len).collect();
    let mut joined = samples.concat();
    if joined.len() >= TRAINING_BYTES_MIN {
        let mut content = Vec::with_capacity(DICTIONARY_BYTES_MAX);
        if zstd_safe::train_from_buffer(&mut content, &joined, &lengths).is_ok() {
            return content;
        }
    }
    // There is too little data to train on, or training has failed.
    joined.truncate(DICTIONARY_BYTES_MAX);
    raw_dictionary(&joined)
}

/// Returns a raw-content dictionary. Its first byte is zero, so that it cannot start with zstd's
/// dictionary magic number.
fn raw_dictionary(content: &[u8]) -> Vec<u8> {
    [&[0], content].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::codec::tests::noise;

    fn train_on(value: impl Fn(u64) -> Vec<u8>) -> Option<Dictionary> {
        let mut trainer = Trainer::new(1);
        (0..32).for_each(|number| trainer.observe(&value(number)));
        trainer.train(None, true)
    }

    #[test]
    fn only_values_with_common_content_get_a_dictionary() {
        let unique = |number: u64| noise(1 + number, 4, 1_000);
        assert!(train_on(unique).is_none());
        assert!(train_on(|number| [noise(99, 4, 500), unique(number)].concat()).is_some());
    }
}
