//! Draws a sample of the mutants from a seed.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use sha2::{Digest as _, Sha256};

use crate::find::Mutant;

/// The mutants that caused compile errors, by name. The value is `true` if the mutated code itself
/// does not compile, and `false` if the cause might be only `Mutant::differs`.
pub(crate) type Rejected = BTreeMap<String, bool>;

/// A request for `count` random mutants.
#[derive(Debug)]
pub(crate) struct Sample {
    shuffled: Vec<Mutant>,
    count: usize,
}

impl Sample {
    /// A mutant's rank depends only on its name and the seed, so an edit to the core leaves the
    /// rest of the sample as it was.
    pub(crate) fn new(mut all: Vec<Mutant>, seed: u64, count: usize) -> Self {
        all.sort_by_cached_key(|it| Sha256::digest(format!("{seed} {}", it.name())));
        Self {
            shuffled: all,
            count,
        }
    }

    /// Returns the mutants, numbered in source order. The next ones in rank take the place of those
    /// that do not compile.
    pub(crate) fn draw(&self, rejected: &Rejected) -> Vec<Mutant> {
        let compiles = |it: &&Mutant| rejected.get(&it.name()) != Some(&true);
        let usable = self.shuffled.iter().filter(compiles);
        let mut mutants: Vec<Mutant> = usable.take(self.count).cloned().collect();
        mutants.sort_by_key(|it| (it.file.clone(), it.range.start, Reverse(it.range.end)));
        for (number, mutant) in (0..).zip(&mut mutants) {
            mutant.number = number;
            if rejected.contains_key(&mutant.name()) {
                mutant.differs = None;
            }
        }
        mutants
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::find::in_file;

    fn names(seed: u64, rejected: &Rejected) -> Vec<String> {
        let statements: String = (0..100).map(|it| format!("go({it});")).collect();
        let all = in_file("x.rs".as_ref(), &format!("fn f() {{ {statements} }}")).unwrap();
        let mutants = Sample::new(all, seed, 10).draw(rejected);
        mutants.iter().map(Mutant::name).collect()
    }

    #[test]
    fn seed_decides_the_sample() {
        let none = Rejected::new();
        assert_eq!(names(1, &none), names(1, &none));
        assert_ne!(names(1, &none), names(2, &none));
    }

    #[test]
    fn mutant_that_does_not_compile_is_replaced() {
        let before = names(1, &Rejected::new());
        let after = names(1, &Rejected::from([(before[0].clone(), true)]));
        assert_eq!(after.len(), 10);
        assert!(!after.contains(&before[0]));
        assert!(before[1..].iter().all(|it| after.contains(it)));
    }
}
