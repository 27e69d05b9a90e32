//! Sums amounts by prefix in a heavy-hitters table: Space-Saving with batched evictions.
//!
//! A full table evicts its lighter half, which amortizes the search over thousands of entries. A new
//! prefix inherits the highest evicted weight, but no amount, so sums are never overestimated.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use quorate_net::diagnostics::{PrefixReport, PrefixRow};

use super::grouping::{KubernetesKey, levels};

/// A quantity that is attributed to prefixes.
pub(super) trait Amount: Copy + Default {
    fn add(&mut self, other: Self);
    /// Decides the order of a report, and evictions.
    fn weight(&self) -> u64;
    fn into_row(self) -> PrefixRow;
}

/// Selects the rows of a report.
pub(crate) struct RowFilter<'a> {
    pub(crate) limit: usize,
    pub(crate) is_visible: &'a dyn Fn(&[u8]) -> bool,
}

/// The sums at both prefix levels.
#[derive(Clone, Debug)]
pub(super) struct Tally<T> {
    tables: [Table<T>; 2],
    total: T,
    capacity: usize,
}

#[derive(Clone, Debug, Default)]
struct Table<T> {
    /// Each prefix's sum and inherited weight.
    entries: BTreeMap<Box<[u8]>, (T, u64)>,
    evicted_weight: u64,
}

impl<T: Amount> Tally<T> {
    pub(super) fn new(capacity: usize) -> Self {
        Self {
            tables: Default::default(),
            total: T::default(),
            capacity,
        }
    }

    /// Counts `amount` for the levels of `key` below its first `base` bytes.
    pub(super) fn add(&mut self, key: &[u8], base: usize, amount: T) {
        self.total.add(amount);
        for (table, prefix) in self.tables.iter_mut().zip(levels(key, base)) {
            table.add(prefix, amount, self.capacity);
        }
    }

    /// Counts `amount` for the whole of `key`, at the first level.
    pub(super) fn add_key(&mut self, key: &[u8], amount: T) {
        self.total.add(amount);
        self.tables[0].add(key, amount, self.capacity);
    }

    /// Adds up `tallies`, and lists the heaviest prefixes.
    pub(super) fn report(tallies: &[Self], filter: &RowFilter<'_>) -> PrefixReport {
        let [prefixes, subprefixes] = [0, 1].map(|level| {
            let mut sums = BTreeMap::<&[u8], T>::new();
            for (prefix, (sum, _)) in tallies.iter().flat_map(|it| &it.tables[level].entries) {
                sums.entry(prefix).or_default().add(*sum);
            }
            let mut sums: Vec<_> = sums.into_iter().collect();
            sums.sort_by_key(|(_, sum)| Reverse(sum.weight()));
            let visible = sums.into_iter().filter(|it| (filter.is_visible)(it.0));
            visible.take(filter.limit).map(row).collect()
        });
        let mut total = T::default();
        tallies.iter().for_each(|it| total.add(it.total));
        let mut tables = tallies.iter().flat_map(|it| &it.tables);
        PrefixReport {
            prefixes,
            subprefixes,
            total: Some(total.into_row()),
            approximate: tables.any(|it| it.evicted_weight > 0),
            ..PrefixReport::default()
        }
    }
}

impl<T: Amount> Table<T> {
    fn add(&mut self, prefix: &[u8], amount: T, capacity: usize) {
        if let Some((sum, _)) = self.entries.get_mut(prefix) {
            return sum.add(amount);
        }
        if self.entries.len() >= capacity {
            let weight = |(sum, inherited): &(T, u64)| sum.weight() + inherited;
            let mut weights: Vec<_> = self.entries.values().map(weight).collect();
            self.evicted_weight = *weights.select_nth_unstable(capacity / 2).1;
            self.entries
                .retain(|_, entry| weight(entry) > self.evicted_weight);
        }
        self.entries
            .insert(prefix.into(), (amount, self.evicted_weight));
    }
}

fn row((prefix, sum): (&[u8], impl Amount)) -> PrefixRow {
    let names = KubernetesKey::parse(prefix).unwrap_or_default();
    let text = |name| String::from_utf8_lossy(name).into_owned();
    PrefixRow {
        prefix: prefix.to_vec(),
        group: text(names.group),
        resource: text(names.resource),
        namespace: text(names.namespace),
        ..sum.into_row()
    }
}

#[cfg(test)]
mod tests {
    use quorate_net::diagnostics::Load;

    use super::*;

    #[test]
    fn late_heavy_prefix_is_found_in_bounded_memory() {
        let mut tally = Tally::new(64);
        let read = Load {
            reads: 1,
            ..Load::default()
        };
        for number in 0..10_000 {
            tally.add(format!("/{}/a/b", number / 10).as_bytes(), 0, read);
            if number >= 5_000 && number % 10 == 0 {
                tally.add(b"/heavy/a", 0, read);
            }
            assert!(tally.tables.iter().all(|it| it.entries.len() <= 64));
        }
        let filter = RowFilter {
            limit: 1,
            is_visible: &|_| true,
        };
        let report = Tally::report(&[tally], &filter);
        assert!(report.approximate);
        assert_eq!(report.prefixes[0].prefix, b"/heavy/");
        assert!((450..=500).contains(&report.prefixes[0].load.unwrap().reads));
        assert_eq!(report.total.unwrap().load.unwrap().reads, 10_500);
    }
}
