//! Batch sizes, step sizes and thresholds that affect only speed, never a result.
//!
//! Their production values are too large for a simulated workload to reach. The simulator therefore
//! lets its seed lower them, for the thread that runs the simulation. The server never does.

use std::cell::Cell;

thread_local! {
    static SEED: Cell<u64> = const { Cell::new(0) };
}

/// A size that [`vary`] can lower.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    /// A hash of the size's name, so that a new size does not change the choices for the others.
    salt: u64,
    value: usize,
    min: usize,
}

impl Size {
    /// Declares a size with its production value.
    pub const fn new(name: &str, value: usize) -> Self {
        let (mut salt, mut rest) = (0_u64, name.as_bytes());
        while let [byte, tail @ ..] = rest {
            salt = (salt ^ *byte as u64).wrapping_mul(ODD_FACTOR);
            rest = tail;
        }
        Self {
            salt,
            value,
            min: 1,
        }
    }

    /// Raises the smallest value from 1 to `min`.
    pub const fn at_least(self, min: usize) -> Self {
        Self { min, ..self }
    }

    /// Returns the value for this thread.
    #[inline]
    pub fn get(self) -> usize {
        match SEED.get() {
            0 => self.value,
            seed => self.choose(seed),
        }
    }

    #[cold]
    fn choose(self, seed: u64) -> usize {
        let mixed = (seed ^ self.salt).wrapping_mul(ODD_FACTOR);
        let choice = (mixed ^ mixed >> 32).wrapping_mul(ODD_FACTOR) >> 61;
        let factor = [1, 1, 2, 3, 8].get(choice as usize);
        factor.map_or(self.value, |factor| self.value.min(factor * self.min))
    }
}

const ODD_FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;

/// Restores the previous sizes when it is dropped.
#[derive(Debug)]
#[must_use]
pub struct Varied(u64);

/// Lets `seed` choose each size on this thread. Zero chooses the production values. A node must see
/// the same seed for its whole life.
pub fn vary(seed: u64) -> Varied {
    Varied(SEED.replace(seed))
}

impl Drop for Varied {
    fn drop(&mut self) {
        SEED.set(self.0);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn seeds_choose_sizes_independently_and_only_while_in_scope() {
        let sizes = [Size::new("a", 100), Size::new("b", 20).at_least(4)];
        let chosen = |seed| {
            let _varied = vary(seed);
            sizes.map(Size::get)
        };
        let found: BTreeSet<_> = (1..1000).map(chosen).collect();
        let expected = [1, 2, 3, 8, 100].map(|a| [4, 8, 12, 20].map(|b| [a, b]));
        assert_eq!(found, expected.into_iter().flatten().collect());
        assert_eq!(sizes.map(Size::get), [100, 20]);
    }
}
