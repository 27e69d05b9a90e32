//! The runtime switch for mutation testing. `sim/mutants` compiles all mutants into one copy of
//! this crate, and enables one at a time.

use std::cell::{Cell, RefCell};
use std::panic::{self, AssertUnwindSafe};
use std::sync::atomic::{AtomicU32, Ordering};

/// The value of `MUTANT` when no mutant is enabled.
const NO_MUTANT: u32 = u32::MAX;
/// The value of `MUTANT` during [`survey`], a run that enables no mutant but records the effect
/// that each mutant would have.
const SURVEY: u32 = u32::MAX - 1;

/// The initial value of `MUTANT` on new threads.
static DEFAULT_MUTANT: AtomicU32 = AtomicU32::new(NO_MUTANT);

thread_local! {
    /// The number of the mutant that is enabled on this thread.
    static MUTANT: Cell<u32> = Cell::new(DEFAULT_MUTANT.load(Ordering::Relaxed));
    /// The effects recorded by the running [`survey`], indexed by mutant number.
    static EFFECTS: RefCell<Vec<Effect>> = const { RefCell::new(Vec::new()) };
}

/// The effect that a mutant would have had on a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// The mutated code was never executed.
    #[default]
    Unreached,
    /// The mutated code always gave the same result as the original, so the run would be identical.
    Same,
    /// The mutated code gave a different result at least once.
    Different,
}

/// Whether mutant `number` is enabled. Inside [`survey`], no mutant is enabled, and this function
/// instead calls `differs` to record whether the mutated code would give a different result than
/// the original.
#[inline]
pub fn planted_mutant(number: u32, differs: impl FnOnce() -> bool) -> bool {
    let active = MUTANT.get();
    if active == SURVEY {
        record_effect(number, differs);
    }
    active == number
}

/// Enables a mutant on this thread and on all threads started later.
pub fn plant_mutant(number: u32) {
    DEFAULT_MUTANT.store(number, Ordering::Relaxed);
    MUTANT.set(number);
}

/// Calls `run` with no mutant enabled. Returns its result and the effect that each mutant would
/// have had.
pub fn survey<T>(run: impl FnOnce() -> T) -> (T, Vec<Effect>) {
    EFFECTS.take();
    let before = MUTANT.replace(SURVEY);
    let result = run();
    MUTANT.set(before);
    (result, EFFECTS.take())
}

#[cold]
fn record_effect(number: u32, differs: impl FnOnce() -> bool) {
    let index = number as usize;
    let known = EFFECTS.with_borrow(|effects| effects.get(index).copied());
    if known == Some(Effect::Different) {
        return;
    }
    // `differs` evaluates mutated code, which may contain other mutants. Do not record those,
    // because the unmutated run might never reach them.
    MUTANT.set(NO_MUTANT);
    // `differs` may panic, for example on an operand that the original code skips by
    // short-circuiting. The mutant would panic too, so that counts as a different result.
    let is_different = panic::catch_unwind(AssertUnwindSafe(differs)).unwrap_or(true);
    MUTANT.set(SURVEY);
    EFFECTS.with_borrow_mut(|effects| {
        if effects.len() <= index {
            effects.resize(index + 1, Effect::Unreached);
        }
        effects[index] = match is_different {
            true => Effect::Different,
            false => Effect::Same,
        };
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn survey_records_effects_without_enabling_mutants() {
        let (is_on, effects) = survey(|| {
            let never = planted_mutant(1, || false)
                || planted_mutant(3, || {
                    panic!("a panic in `differs` counts as a different result")
                });
            never || planted_mutant(2, || true) || planted_mutant(2, || false)
        });
        assert!(!is_on);
        let expected = [
            Effect::Unreached,
            Effect::Same,
            Effect::Different,
            Effect::Different,
        ];
        assert_eq!(effects, expected);
        MUTANT.set(2);
        assert!(
            planted_mutant(2, || unreachable!("differs is only called during a survey"))
                && !planted_mutant(1, || true)
        );
    }
}
