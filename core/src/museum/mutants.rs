//! Mutants: small changes of this crate, all in one copy of it (`sim/mutants`), of which one at a time is on.

use std::cell::{Cell, RefCell};
use std::panic::{self, AssertUnwindSafe};
use std::sync::atomic::{AtomicU32, Ordering};

/// Stands for no mutant.
const NO_MUTANT: u32 = u32::MAX;
/// None is on, and where each of them sits it is looked at what it would change.
const SURVEY: u32 = u32::MAX - 1;

/// The mutant that threads begin with.
static DEFAULT_MUTANT: AtomicU32 = AtomicU32::new(NO_MUTANT);

thread_local! {
    /// The number of the mutant that is on.
    static MUTANT: Cell<u32> = Cell::new(DEFAULT_MUTANT.load(Ordering::Relaxed));
    /// What the survey has found of each, by number.
    static EFFECTS: RefCell<Vec<Effect>> = const { RefCell::new(Vec::new()) };
}

/// What a mutant would have changed in a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// Nothing has come to where it sits.
    #[default]
    Unreached,
    /// It would have had the same result each time: the run would have been the same.
    Same,
    /// It would have had another result.
    Different,
}

/// Whether this mutant is on. `differs` tells whether its result differs from the one that it replaces.
#[inline]
pub fn planted_mutant(number: u32, differs: impl FnOnce() -> bool) -> bool {
    let active = MUTANT.get();
    if active == SURVEY {
        record_effect(number, differs);
    }
    active == number
}

/// Switches a mutant on, for this thread and all that have not begun yet.
pub fn plant_mutant(number: u32) {
    DEFAULT_MUTANT.store(number, Ordering::Relaxed);
    MUTANT.set(number);
}

/// Carries something out with no mutant on, and tells what each of them would have changed in it.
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
    // What looks may come to other mutants, which matter only where the core itself comes to them.
    MUTANT.set(NO_MUTANT);
    // An operand that is not evaluated otherwise may well panic, and would do so with the mutant.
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
            let never = planted_mutant(1, || false) || planted_mutant(3, || panic!("unguarded"));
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
        assert!(planted_mutant(2, || unreachable!("nobody asks")) && !planted_mutant(1, || true));
    }
}
