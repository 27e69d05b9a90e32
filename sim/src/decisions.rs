//! The decisions of a run: everything that was left to chance, and the same run with some of it decided otherwise.
//!
//! Chance is only ever drawn from a [`Stream`](crate::random::Stream), whose draws are a function of (seed, purpose, node,
//! counter). So a log of a run need not hold the draws: it holds which streams were drawn from and how often, and
//! [`Log::drawn`] gives any of them back. A log with edits is another run, as exactly determined as the first: each edit
//! is a draw that comes out otherwise. Nothing is recorded unless a run is made through [`record`], and a stream that was
//! made outside costs no more than a comparison.
//!
//! ```text
//! decisions 1
//! seed 4711
//! stream 4 13224969916287180189 802        purpose, node, draws
//! edit 4 13224969916287180189 17 0         purpose, node, which draw, what it is
//! ```

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::str::FromStr;

pub use crate::compat::decisions::*;
use crate::prng::{self, Purpose};
use crate::record::{self, RandomChoice};

thread_local! {
    /// The recorder of the run that is made on this thread.
    static RECORDER: RefCell<Option<Recorder>> = const { RefCell::new(None) };
    /// What is left to chance in the run that is made on this thread.
    static RANDOM_SOURCES: Cell<RandomSources> = const { Cell::new(RandomSources::ALL) };
}

/// What is left to chance in a run. The draws of everything else are plain: numbers from the middle, and nothing happens
/// that is less likely than not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RandomSources(u32);

/// What can be left to chance, by the names that scenarios use.
pub const SOURCES: &[(&str, &[Purpose])] = &[
    ("clients", &[Purpose::Client]),
    ("members", &[Purpose::Node, Purpose::Restart]),
    ("network", &[Purpose::Network]),
    ("disks", &[Purpose::Disk]),
    ("timing", &[Purpose::DiskTiming]),
    ("clocks", &[Purpose::Clock, Purpose::RequestIds]),
    (
        "faults",
        &[Purpose::Faults, Purpose::Heal, Purpose::Operator],
    ),
    (
        "checks",
        &[Purpose::Audit, Purpose::Compare, Purpose::Backup],
    ),
];

impl RandomSources {
    /// Everything.
    pub const ALL: Self = Self(u32::MAX);

    /// Whether this is left to chance.
    pub fn has(self, purpose: Purpose) -> bool {
        self.0 >> purpose as u32 & 1 == 1
    }

    /// The same, without what has this name among [`CHANCES`].
    #[must_use]
    pub fn without(self, name: &str) -> Self {
        let named = SOURCES.iter().filter(|(known, _)| *known == name);
        let purposes = named.flat_map(|(_, purposes)| *purposes);
        Self(purposes.fold(self.0, |left, purpose| left & !(1 << *purpose as u32)))
    }

    /// The names of [`CHANCES`] that are left to chance.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        let left = SOURCES
            .iter()
            .filter(move |(_, purposes)| self.has(purposes[0]));
        left.map(|(name, _)| *name)
    }
}

/// Does something in which only this is left to chance.
pub fn with_random_sources<T>(sources: RandomSources, run: impl FnOnce() -> T) -> T {
    let before = RANDOM_SOURCES.replace(sources);
    let result = run();
    RANDOM_SOURCES.set(before);
    result
}

/// What is left to chance in the present run.
pub(crate) fn current_random_sources() -> RandomSources {
    RANDOM_SOURCES.get()
}

/// Draws that come out otherwise without being named: those that are made during some events of the run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resample {
    /// The events, by their number in the trace: draws that are made after the first of them and before the last.
    pub events: Range<u64>,
    /// What the new draws follow from.
    pub salt: u64,
}

/// One draw: the purpose of its stream, its node, and which of its draws, from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Decision {
    /// The [`Purpose`](crate::random::Purpose), as a number.
    pub purpose: u64,
    /// The node, client or fault.
    pub node: u64,
    /// Its place among the draws of the stream, from 1.
    pub counter: u64,
}

/// Draws that come out otherwise.
pub type Edits = BTreeMap<Decision, u64>;

/// What was left to chance in a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Log {
    /// The seed.
    pub seed: u64,
    /// How many draws were made from the stream of each (purpose, node).
    pub streams: BTreeMap<(u64, u64), u64>,
    /// The draws that came out otherwise than the seed says.
    pub edits: Edits,
}

/// A log that cannot be understood.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogError {
    /// The line, from 1.
    pub line: usize,
}

#[derive(Debug, Default)]
struct Recorder {
    /// (purpose, node, draws) of each stream that was made; a stream's number is its place plus one.
    streams: Vec<(u64, u64, u64)>,
    stream_ids: BTreeMap<(u64, u64), u32>,
    edits: Edits,
    /// Edits that a draw has met.
    applied_edits: Edits,
    resample: Option<Resample>,
    /// The last event of the trace.
    event: u64,
}

/// Does something that draws from streams of `seed` that it makes itself, with these edits. Returns what came of it and
/// the log of it.
pub fn record<T>(seed: u64, edits: Edits, run: impl FnOnce() -> T) -> (T, Log) {
    record_resampled(seed, edits, None, run)
}

/// The same, with fresh draws for a part of the run; the log has them as edits.
pub fn record_resampled<T>(
    seed: u64,
    edits: Edits,
    resample: Option<Resample>,
    run: impl FnOnce() -> T,
) -> (T, Log) {
    let recorder = Recorder {
        edits,
        resample,
        ..Recorder::default()
    };
    let before = RECORDER.replace(Some(recorder));
    let result = run();
    let recorder = RECORDER
        .replace(before)
        .expect("the book that was put there");
    let streams = recorder
        .streams
        .iter()
        .filter(|(_, _, samples)| *samples > 0);
    let log = Log {
        seed,
        streams: streams
            .map(|&(purpose, node, samples)| ((purpose, node), samples))
            .collect(),
        edits: recorder.applied_edits,
    };
    (result, log)
}

/// A stream is made. Its number, or 0 if the run is not recorded.
pub(crate) fn on_stream(purpose: u64, node: u64) -> u32 {
    RECORDER.with_borrow_mut(|recorder| {
        let Some(recorder) = recorder else { return 0 };
        let next = u32::try_from(recorder.streams.len() + 1).expect("few streams");
        let number = *recorder.stream_ids.entry((purpose, node)).or_insert(next);
        if number == next {
            recorder.streams.push((purpose, node, 0));
        }
        number
    })
}

/// A stream with a number is drawn from: what comes out.
pub(crate) fn on_sample(number: u32, counter: u64, value: u64) -> u64 {
    RECORDER.with_borrow_mut(|recorder| {
        let Some(recorder) = recorder else {
            return value;
        };
        let (purpose, node, samples) = &mut recorder.streams[number as usize - 1];
        *samples = counter.max(*samples);
        let decision = Decision {
            purpose: *purpose,
            node: *node,
            counter,
        };
        let resample = recorder.resample.as_ref();
        let resample = resample.filter(|resample| resample.events.contains(&recorder.event));
        let resample =
            resample.map(|resample| prng::sample_at(resample.salt, *purpose, *node, counter));
        let edited = recorder.edits.get(&decision).copied().or(resample);
        recorder
            .applied_edits
            .extend(edited.map(|edited| (decision, edited)));
        let value = edited.unwrap_or(value);
        record::add(|record| {
            record.draws.push(RandomChoice {
                after: record.now(),
                purpose: decision.purpose,
                node: decision.node,
                counter,
                value,
            });
        });
        value
    })
}

/// So many events have happened in the run.
pub(crate) fn on_event(event: u64) {
    #[cfg(feature = "museum")]
    quorate_core::museum::on_event(event);
    RECORDER.with_borrow_mut(|recorder| {
        if let Some(recorder) = recorder {
            recorder.event = event;
        }
    });
}

impl Log {
    /// What a draw came to; `None` if the run did not make it.
    pub fn value_of(&self, decision: Decision) -> Option<u64> {
        let Decision {
            purpose,
            node,
            counter,
        } = decision;
        let samples = *self.streams.get(&(purpose, node))?;
        if counter == 0 || counter > samples {
            return None;
        }
        let edited = self.edits.get(&decision).copied();
        Some(edited.unwrap_or_else(|| prng::sample_at(self.seed, purpose, node, counter)))
    }

    /// Every draw of the run, stream by stream.
    pub fn decisions(&self) -> impl Iterator<Item = Decision> {
        self.streams
            .iter()
            .flat_map(|(&(purpose, node), &samples)| {
                (1..=samples).map(move |counter| Decision {
                    purpose,
                    node,
                    counter,
                })
            })
    }

    /// Makes the run again, with the edits that it had and these.
    pub fn replay<T>(&self, more: &Edits, run: impl FnOnce() -> T) -> (T, Log) {
        let mut edits = self.edits.clone();
        edits.extend(more);
        record(self.seed, edits, run)
    }
}

impl fmt::Display for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "decisions 1\nseed {}", self.seed)?;
        for ((purpose, node), samples) in &self.streams {
            writeln!(f, "stream {purpose} {node} {samples}")?;
        }
        for (edit, value) in &self.edits {
            let Decision {
                purpose,
                node,
                counter,
            } = edit;
            writeln!(f, "edit {purpose} {node} {counter} {value}")?;
        }
        Ok(())
    }
}

impl FromStr for Log {
    type Err = LogError;

    fn from_str(text: &str) -> Result<Self, LogError> {
        let mut log = Self::default();
        for (line, content) in (1..).zip(text.lines()) {
            let error = LogError { line };
            let (word, rest) = content.split_once(' ').ok_or(error.clone())?;
            let numbers: Result<Vec<u64>, _> = rest.split(' ').map(str::parse).collect();
            match (word, numbers.map_err(|_| error.clone())?.as_slice()) {
                ("decisions", [1]) if line == 1 => {}
                ("seed", &[seed]) if line == 2 => log.seed = seed,
                ("stream", &[purpose, node, samples]) if line > 2 => {
                    log.streams.insert((purpose, node), samples);
                }
                ("edit", &[purpose, node, counter, value]) if line > 2 => {
                    let decision = Decision {
                        purpose,
                        node,
                        counter,
                    };
                    log.edits.insert(decision, value);
                }
                _ => return Err(error),
            }
        }
        match text.lines().count() {
            0 | 1 => Err(LogError { line: 1 }),
            _ => Ok(log),
        }
    }
}

impl fmt::Display for LogError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "invalid decision log: cannot parse line {}", self.line)
    }
}

impl std::error::Error for LogError {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Options;
    use crate::random::Purpose;
    use crate::run::{SeedReport, run_options, run_seed};

    fn run(seed: u64) -> SeedReport {
        run_options(seed, Options::sample(seed), false)
    }

    #[test]
    fn replaying_a_log_reproduces_the_run() {
        for seed in 20..24 {
            let plain = run_seed(seed, false);
            let (first, log) = record(seed, Edits::new(), || run(seed));
            assert_eq!(first.hash, plain.hash, "recording changes nothing");
            let text = log.to_string();
            let (again, log_again) = text
                .parse::<Log>()
                .unwrap()
                .replay(&Edits::new(), || run(seed));
            assert_eq!(again.hash, plain.hash);
            assert_eq!(log_again, log);
            assert!(text.len() < 20_000, "{} bytes", text.len());
        }
    }

    #[test]
    fn edit_changes_the_run_and_is_logged() {
        let seed = 21;
        let (first, log) = record(seed, Edits::new(), || run(seed));
        let client = |decision: &Decision| decision.purpose == Purpose::Client as u64;
        let decision = log.decisions().find(client).expect("clients draw");
        let value = log.value_of(decision).unwrap();
        let (same, _) = log.replay(&Edits::from([(decision, value)]), || run(seed));
        assert_eq!(same.hash, first.hash, "what the seed says anyway");
        let edits = Edits::from([(decision, !value)]);
        let (edited, edited_log) = log.replay(&edits, || run(seed));
        assert_ne!(edited.hash, first.hash);
        assert_eq!(edited_log.value_of(decision), Some(!value));
        let text = edited_log.to_string();
        let again = text.parse::<Log>().unwrap();
        assert_eq!(again, edited_log);
        let (again, _) = again.replay(&Edits::new(), || run(seed));
        assert_eq!(again.hash, edited.hash);
    }

    #[test]
    fn edit_of_an_unused_decision_is_ignored() {
        let unused = Decision {
            purpose: 1,
            node: 99,
            counter: 1,
        };
        let (report, log) = record(20, Edits::from([(unused, 0)]), || run(20));
        assert_eq!(report.hash, run_seed(20, false).hash);
        assert!(log.edits.is_empty());
        assert_eq!(log.value_of(unused), None);
    }

    #[test]
    fn parse_error_reports_the_line_number() {
        for (text, line) in [
            ("", 1),
            ("decisions 1\n", 1),
            ("decisions 2\nseed 1\n", 1),
            ("decisions 1\nseed x\n", 2),
            ("decisions 1\nseed 1\nstream 1 2\n", 3),
            ("decisions 1\nseed 1\nedit 1 2 3 4\nnothing 1\n", 4),
        ] {
            assert_eq!(text.parse::<Log>(), Err(LogError { line }), "{text:?}");
        }
    }
}
