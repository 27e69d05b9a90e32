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
    /// The ID of the mutant (the injected code change) that is enabled on this thread, or
    /// `NO_MUTANT` or `SURVEY`.
    static MUTANT: Cell<u32> = Cell::new(DEFAULT_MUTANT.load(Ordering::Relaxed));
    /// The effect that each mutant would have had, indexed by mutant number. Filled in during
    /// [`survey`], which runs the code with no mutant enabled.
    static EFFECTS: RefCell<Vec<Effect>> = const { RefCell::new(Vec::new()) };
}

/// The effect that a mutant would have had on a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// The mutated code was never executed.
    #[default]
    Unreached,
    /// The mutated code always gave the same result as the original, so enabling the mutant would
    /// not change the run.
    Same,
    /// The mutated code gave a different result at least once.
    Different,
}

/// Returns whether mutant `number` is enabled.
///
/// During [`survey`], no mutant is enabled. This function then calls `differs` to find out whether
/// the mutated code would give a different result than the original, and records the answer.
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

/// Calls `run` with no mutant (an injected code change for mutation testing) enabled. Returns the
/// result of `run`, and for each mutant whether the run reached it and whether it would have
/// changed a result.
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
    // `differs` evaluates this mutant's code, which may contain the code of other mutants. Turn
    // recording off meanwhile, so that those mutants are not marked as reached. A run without
    // mutations might never reach them.
    MUTANT.set(NO_MUTANT);
    // `differs` evaluates the mutated code, which can panic. For example, it can evaluate an
    // operand that the original code skips by short-circuiting. A run with the mutant enabled would
    // panic too, so a panic counts as a different result.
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
