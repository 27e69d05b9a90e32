//! Running seeds: one after the other, each in its own world, a panic being one of the ways in which a seed fails.

use std::any::Any;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

use crate::budget;
use crate::check::{Facts, Property, Violation};
use crate::decisions;
use crate::options::{Case, Options};
use crate::record;
use crate::scenario::Scenario;
use crate::trace::TraceHash;
use crate::world::World;

/// So many words of a message tell in which way a property was broken.
const SIGNATURE_WORDS: usize = 5;
/// What a panic counts as, in the place of a property.
pub const PANICKED: &str = "panic";
/// Likewise, an assertion of a user's test.
pub const ASSERTED: &str = "assertion";

thread_local! {
    /// What a panic on this thread said, while one is waited for.
    static PANIC: RefCell<Option<PanicCapture>> = const { RefCell::new(None) };
}

#[derive(Default)]
struct PanicCapture {
    text: String,
    /// Whether other hooks are left out.
    is_quiet: bool,
}

/// A panic that was caught.
pub(crate) struct Panic {
    /// What it said, after a line with its place.
    pub(crate) message: String,
    /// What it carried.
    pub(crate) payload: Box<dyn Any + Send>,
}

/// What a seed came to.
#[derive(Clone, Debug)]
pub struct SeedReport {
    /// The seed.
    pub seed: u64,
    /// The hash of its trace; `None` when it panicked.
    pub hash: Option<TraceHash>,
    /// Events in it.
    pub events: u64,
    /// Simulated time.
    pub simulated_ns: u64,
    /// Facts compared.
    pub facts: Facts,
    /// Faults and other happenings, by kind.
    pub counts: BTreeMap<&'static str, u64>,
    /// What was wrong, if something was.
    pub failure: Option<Failure>,
}

/// Why a seed failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The property that does not hold, or `panic`.
    pub checker: String,
    /// What was seen.
    pub message: String,
}

impl Failure {
    /// The violated property, or `None` for a panic or a failed assertion.
    pub fn property(&self) -> Option<&'static Property> {
        Property::find(&self.checker)
    }

    /// The usual name of the anomaly, such as "Stale read".
    pub fn anomaly(&self) -> &str {
        match &*self.checker {
            PANICKED => "Panic",
            ASSERTED => "Failed assertion",
            other => self.property().map_or(other, |it| it.anomaly()),
        }
    }

    /// The way in which the property was broken: what was said, without the members and numbers that it names. Two
    /// failures with the same property and way are taken for the same.
    pub fn signature(&self) -> String {
        if [PANICKED, ASSERTED].contains(&&*self.checker) {
            // `panicked at core/src/node/mod.rs:1:2: what was said`
            let mut words = self.message.split_whitespace();
            return words
                .find(|word| word.contains(".rs:"))
                .unwrap_or("")
                .to_owned();
        }
        // What is quoted is told in brackets of some kind.
        let mut depth = 0_usize;
        let mut unbracketed = String::new();
        for character in self.message.chars() {
            match character {
                '{' | '[' | '(' => depth += 1,
                '}' | ']' | ')' => depth = depth.saturating_sub(1),
                _ if depth == 0 => unbracketed.push(character),
                _ => {}
            }
        }
        let is_word = |word: &&str| {
            let word = word.trim_end_matches([',', ':', ';', '.']);
            !word.is_empty()
                && word
                    .bytes()
                    .all(|byte| byte.is_ascii_lowercase() || byte == b'-')
        };
        let words = unbracketed
            .split_whitespace()
            .filter(is_word)
            .take(SIGNATURE_WORDS);
        words.collect::<Vec<_>>().join(" ")
    }

    /// Whether the other one is the same property broken in the same way.
    pub fn is_equivalent(&self, other: &Self) -> bool {
        self.checker == other.checker && self.signature() == other.signature()
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.checker, self.message)
    }
}

/// Keeps panics of seeds quiet: they are told by the report of their seed. Call it before the first seed.
pub fn catch_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let previous_hook = panic::take_hook();
        panic::set_hook(Box::new(move |information| {
            let is_quiet = PANIC.with_borrow_mut(|capture| {
                capture.as_mut().is_some_and(|capture| {
                    capture.text = information.to_string();
                    capture.is_quiet
                })
            });
            if !is_quiet {
                previous_hook(information);
            }
        }));
    });
}

/// Does something that may panic. A quiet panic is not printed, if [`catch_panics`] was called.
pub(crate) fn with_panic_capture<T>(is_quiet: bool, run: impl FnOnce() -> T) -> Result<T, Panic> {
    start_panic_capture(is_quiet);
    let result = panic::catch_unwind(AssertUnwindSafe(run));
    let message = take_panic_message();
    result.map_err(|payload| Panic { message, payload })
}

/// From now on, what a panic on this thread says is kept.
pub(crate) fn start_panic_capture(is_quiet: bool) {
    let text = String::new();
    PANIC.set(Some(PanicCapture { text, is_quiet }));
}

/// What was said since then.
pub(crate) fn take_panic_message() -> String {
    PANIC.take().unwrap_or_default().text
}

/// Runs a seed with the options that it draws.
pub fn run_seed(seed: u64, verbose: bool) -> SeedReport {
    run_options(seed, Options::sample(seed), verbose)
}

/// Runs a seed of a scenario.
pub fn run_scenario(scenario: &Scenario, seed: u64, verbose: bool) -> SeedReport {
    run_at_most(scenario.case(seed), verbose, u64::MAX)
}

/// Runs a seed with these options.
pub fn run_options(seed: u64, options: Options, verbose: bool) -> SeedReport {
    run_at_most(Case::new(seed, options), verbose, u64::MAX)
}

/// Runs a case. The run ends when it has had so many events, and holds then as far as is known.
pub fn run_at_most(case: Case, verbose: bool, events_max: u64) -> SeedReport {
    let Case {
        seed,
        chance,
        policies,
        options,
    } = case;
    let mut world = None;
    let run = || {
        let world = world.insert(World::new(seed, options, verbose).with_policies(policies));
        world.run_until(events_max)
    };
    let failure = decisions::with_random_sources(chance, || failure_of(run));
    let has_panicked = failure.as_ref().is_some_and(|it| it.checker == PANICKED);
    if let Some(failure) = &failure {
        record::add(|record| record.fail(&failure.checker, &failure.message));
    }
    let outcome = world.map(|world| world.finish(None));
    budget::on_run(outcome.as_ref().map_or(0, |outcome| outcome.events));
    let hash = outcome.as_ref().map(|outcome| outcome.hash);
    SeedReport {
        seed,
        hash: hash.filter(|_| !has_panicked),
        events: outcome.as_ref().map_or(0, |outcome| outcome.events),
        simulated_ns: outcome.as_ref().map_or(0, |outcome| outcome.simulated_ns),
        counts: outcome
            .as_ref()
            .map_or_else(BTreeMap::new, |outcome| outcome.counts.clone()),
        facts: outcome.map_or_else(Facts::new, |outcome| outcome.facts),
        failure,
    }
}

/// Does something that may break a property, or panic.
pub(crate) fn failure_of(run: impl FnOnce() -> Option<Violation>) -> Option<Failure> {
    let (checker, message) = match with_panic_capture(true, run) {
        Ok(violation) => violation.map(|it| (it.property, it.detail))?,
        Err(panic) => (PANICKED, panic.message.replace('\n', " ")),
    };
    Some(Failure {
        checker: checker.to_owned(),
        message: truncate_message(&message),
    })
}

/// A failure's text, not longer than a screen.
fn truncate_message(text: &str) -> String {
    const CHARACTERS_MAX: usize = 1500;
    match text.char_indices().nth(CHARACTERS_MAX) {
        Some((end, _)) => format!("{} ...", &text[..end]),
        None => text.to_owned(),
    }
}
