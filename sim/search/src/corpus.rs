//! The corpus of a guided search: one way to reach each feature that any run has reached.

use std::collections::BTreeMap;

/// Chooses where a search continues. It favors the features that few runs have reached, that were
/// seldom chosen, and that are cheap to reach again.
#[derive(Debug)]
pub struct Corpus<T> {
    features: BTreeMap<u64, Entry<T>>,
}

#[derive(Debug)]
struct Entry<T> {
    input: T,
    cost: u64,
    /// The number of runs that have reached the feature.
    runs: u64,
    picks: u64,
    /// The number of picks since `input` was replaced.
    uses: u64,
}

impl<T> Default for Corpus<T> {
    fn default() -> Self {
        Self {
            features: BTreeMap::new(),
        }
    }
}

impl<T> Corpus<T> {
    /// Records that a run has reached `feature`, and that `input` reaches it again at this `cost`.
    /// It replaces an input that is more expensive, or that has been tried often enough.
    pub fn add(&mut self, feature: u64, cost: u64, input: T) {
        let Some(entry) = self.features.get_mut(&feature) else {
            let (runs, picks, uses) = (1, 0, 0);
            self.features.insert(
                feature,
                Entry {
                    input,
                    cost,
                    runs,
                    picks,
                    uses,
                },
            );
            return;
        };
        entry.runs += 1;
        if cost < entry.cost * (1 + entry.uses) {
            entry.input = input;
            entry.cost = cost;
            entry.uses = 0;
        }
    }

    /// Chooses an input, given 64 random bits. Returns `None` if the corpus is empty.
    pub fn pick(&mut self, random: u64) -> Option<&T> {
        let total: u64 = self.features.values().map(Entry::weight).sum();
        let mut left = random.checked_rem(total)?;
        for entry in self.features.values_mut() {
            if left < entry.weight() {
                entry.picks += 1;
                entry.uses += 1;
                return Some(&entry.input);
            }
            left -= entry.weight();
        }
        unreachable!("the weights add up to the total")
    }
}

impl<T> Entry<T> {
    fn weight(&self) -> u64 {
        1 + (1 << 40) / (self.runs + self.picks + 2) / self.cost.max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rare_and_cheap_features_are_picked_most() {
        let mut corpus = Corpus::default();
        assert_eq!(corpus.pick(7), None);
        (0..1_000).for_each(|_| corpus.add(0, 10, 0));
        corpus.add(1, 1_000, 1);
        corpus.add(2, 10, 2);
        let mut picks = [0; 3];
        for number in 0..100_u64 {
            picks[*corpus
                .pick(number.wrapping_mul(0x9e37_79b9_7f4a_7c15))
                .unwrap()] += 1;
        }
        assert!(picks[2] > 70 && picks[0] + picks[1] > 0, "{picks:?}");
    }

    #[test]
    fn input_gives_way_to_a_cheaper_one_or_after_use() {
        let mut corpus = Corpus::default();
        for (cost, input) in [(20, "first"), (10, "cheaper"), (15, "dearer")] {
            corpus.add(0, cost, input);
        }
        assert_eq!(corpus.pick(0), Some(&"cheaper"));
        corpus.add(0, 15, "untried");
        assert_eq!(corpus.pick(0), Some(&"untried"));
    }
}
