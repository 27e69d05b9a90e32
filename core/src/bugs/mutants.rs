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
    /// The ID of the mutant (an injected code change) that is enabled on this thread. If no mutant
    /// is enabled, the value is `SURVEY` while `survey` is running, and `NO_MUTANT` otherwise.
    static MUTANT: Cell<u32> = Cell::new(DEFAULT_MUTANT.load(Ordering::Relaxed));
    /// For each mutant (an injected code change), the effect that it would have had if it had been
    /// enabled. Indexed by mutant ID. [`survey`] fills this in while it runs the unmodified code.
    static EFFECTS: RefCell<Vec<Effect>> = const { RefCell::new(Vec::new()) };
}

/// The effect that a mutant (an injected code change) would have had on a simulator run, if the
/// mutant had been enabled.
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

/// Returns whether mutant `number` is enabled. A mutant is a deliberate code change for mutation
/// testing.
///
/// [`survey`] runs the code with all mutants disabled. During such a run, this function also
/// records the result of `differs`, which reports whether the mutated code would give a different
/// result than the original.
#[inline]
pub fn is_mutant_enabled(number: u32, differs: impl FnOnce() -> bool) -> bool {
    let active = MUTANT.get();
    if active == SURVEY {
        record_effect(number, differs);
    }
    active == number
}

/// Enables mutant `number` on this thread and on all threads started later. A mutant is a
/// deliberate code change for mutation testing.
pub fn enable_mutant(number: u32) {
    DEFAULT_MUTANT.store(number, Ordering::Relaxed);
    MUTANT.set(number);
}

/// Calls `run` without enabling any mutant. A mutant is a code change that is injected for mutation
/// testing.
///
/// Returns the result of `run`, and an `Effect` for each mutant. The effect shows whether the run
/// reached the mutant's code, and whether the mutant would have behaved differently from the
/// original code.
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
    // `differs` evaluates this mutant's code, which can contain other mutants. A run without
    // mutations might never reach those, so they must not be recorded as reached. Turn recording
    // off while `differs` runs.
    MUTANT.set(NO_MUTANT);
    // `differs` evaluates the mutated code, which can panic. For example, the mutated code might
    // evaluate an operand that the original code skips by short-circuiting. Count a panic as a
    // difference from the original code, because a run with the mutant enabled would panic too.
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
            let never = is_mutant_enabled(1, || false)
                || is_mutant_enabled(3, || {
                    panic!("a panic in `differs` counts as a different result")
                });
            never || is_mutant_enabled(2, || true) || is_mutant_enabled(2, || false)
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
            is_mutant_enabled(2, || unreachable!("differs is only called during a survey"))
                && !is_mutant_enabled(1, || true)
        );
    }
}
