//! Records and replays a run's random decisions, with optional overrides.
//!
//! All randomness comes from a [`Stream`](crate::runtime::random::Stream). Each value is a pure function of
//! four inputs: the run's seed, the stream's purpose (such as disk behavior), the node that the
//! stream belongs to, and a counter. A [`Log`] therefore stores only how many values each stream
//! produced, and [`Log::value_of`] recomputes any of them. An *edit* overrides one value. A log
//! with edits describes a different, equally deterministic run.
//!
//! Only runs started through [`record`] are recorded. In other runs the overhead is one comparison
//! per value.
//!
//! A decision log has this text format. The notes on the right are not part of it.
//! ```text
//! decisions 1                              format version
//! seed 4711
//! stream 4 13224969916287180189 802        purpose, node, number of values
//! edit 4 13224969916287180189 17 0         purpose, node, counter, new value
//! ```

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use crate::runtime::prng::{self, Purpose};
use crate::runtime::record::{self, RandomChoice};

thread_local! {
    /// Records the random decisions of the simulation run on this thread.
    static RECORDER: RefCell<Option<Recorder>> = const { RefCell::new(None) };
    /// The sources of randomness that are enabled for the run on this thread.
    static RANDOM_SOURCES: Cell<RandomSources> = const { Cell::new(RandomSources::ALL) };
}

/// The set of enabled sources of randomness, with one bit per [`Purpose`]. If a source is disabled,
/// its random number streams always return the midpoint of the requested range. A random event from
/// that source then never occurs if its probability is below 50%.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RandomSources(u32);

/// Maps the name of each source of randomness, as written in scenario files, to the random streams
/// that the name covers. A stream is identified by its `Purpose`.
pub(crate) const SOURCES: &[(&str, &[Purpose])] = &[
    ("clients", &[Purpose::Client]),
    ("members", &[Purpose::Node, Purpose::Restart]),
    ("network", &[Purpose::Network]),
    ("disks", &[Purpose::Disk]),
    ("timing", &[Purpose::DiskTiming]),
    ("clocks", &[Purpose::Clock]),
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
    /// All sources enabled.
    pub const ALL: Self = Self(u32::MAX);

    /// Returns whether randomness is enabled for `purpose`. If it is disabled, the random number
    /// streams with that purpose always return the midpoint of the requested range.
    pub fn has(self, purpose: Purpose) -> bool {
        self.0 >> purpose as u32 & 1 == 1
    }

    /// Returns a copy of this set in which the source of randomness called `name`, such as
    /// "network", is disabled. [`SOURCES`] lists the names.
    #[must_use]
    pub fn without(self, name: &str) -> Self {
        let named = SOURCES.iter().filter(|(known, _)| *known == name);
        let purposes = named.flat_map(|(_, purposes)| *purposes);
        Self(purposes.fold(self.0, |left, purpose| left & !(1 << *purpose as u32)))
    }

    /// Returns the names of the enabled sources of randomness, as listed in [`SOURCES`].
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        let left = SOURCES
            .iter()
            .filter(move |(_, purposes)| self.has(purposes[0]));
        left.map(|(name, _)| *name)
    }
}

/// Calls `run` with only the given sources of randomness enabled on this thread.
pub(crate) fn with_random_sources<T>(sources: RandomSources, run: impl FnOnce() -> T) -> T {
    let before = RANDOM_SOURCES.replace(sources);
    let result = run();
    RANDOM_SOURCES.set(before);
    result
}

/// Returns the sources of randomness that are enabled on this thread.
pub(crate) fn current_random_sources() -> RandomSources {
    RANDOM_SOURCES.get()
}

/// A request to replay a simulation run, but with different random values during a given range of
/// its events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resample {
    /// The numbers of the simulation events to resample. For each of these events, the replay
    /// replaces all random values that are sampled from that event until the next one.
    pub events: Range<u64>,
    /// The seed for the replacement values.
    pub salt: u64,
}

/// Identifies one random value in a run. `purpose` and `node` select a random number stream, and
/// `counter` is the value's position in that stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Decision {
    /// The stream's [`Purpose`](crate::runtime::random::Purpose), as a number.
    pub purpose: u64,
    /// The number of the node, client or fault that owns the stream.
    pub node: u64,
    /// The 1-based position of the value in its stream.
    pub counter: u64,
}

/// Overrides for individual random values.
pub type Edits = BTreeMap<Decision, u64>;

/// A log of the random decisions in one run, sufficient to replay it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Log {
    /// The run's seed.
    pub seed: u64,
    /// The number of values sampled from each random number stream. The map key identifies the
    /// stream as `(purpose, owner)`. The owner is the number of a member, client or fault.
    pub streams: BTreeMap<(u64, u64), u64>,
    /// The values that were overridden instead of being derived from the seed.
    pub edits: Edits,
}

/// An error from parsing a decision log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogError {
    /// The 1-based number of the invalid line.
    pub line: usize,
}

#[derive(Debug, Default)]
struct Recorder {
    /// One tuple per random number stream: (the stream's purpose, the number of the node, client or
    /// fault that owns the stream, the count of values sampled so far). A stream's ID is its index
    /// in this list plus one.
    streams: Vec<(u64, u64, u64)>,
    stream_ids: BTreeMap<(u64, u64), u32>,
    edits: Edits,
    /// The entries of `edits` that took effect. An entry overrides one random value, and takes
    /// effect only if the run samples that value.
    applied_edits: Edits,
    resample: Option<Resample>,
    /// The sequence number of the most recent event in the simulation's trace.
    event: u64,
}

/// Calls `run` and logs its random decisions. `edits` overrides selected random values, which would
/// otherwise be derived from `seed`. Returns the result of `run` and the log.
///
/// `run` must create its own random number streams, and must derive them from `seed`.
pub fn record<T>(seed: u64, edits: Edits, run: impl FnOnce() -> T) -> (T, Log) {
    record_resampled(seed, edits, None, run)
}

/// Like [`record`], but also samples new random values during the range of simulator events that
/// `resample` gives. The returned log lists the new values in its `edits` field.
pub(crate) fn record_resampled<T>(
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
        .expect("the recorder is installed until the run returns");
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

/// Registers a stream of random numbers with the recorder, and returns the stream's ID. Returns 0
/// if the run's random choices are not being recorded.
pub(crate) fn on_stream(purpose: u64, node: u64) -> u32 {
    RECORDER.with_borrow_mut(|recorder| {
        let Some(recorder) = recorder else { return 0 };
        let next =
            u32::try_from(recorder.streams.len() + 1).expect("the stream count fits in a u32");
        let number = *recorder.stream_ids.entry((purpose, node)).or_insert(next);
        if number == next {
            recorder.streams.push((purpose, node, 0));
        }
        number
    })
}

/// Records a value sampled from a random stream. Returns the value to use, which differs from
/// `value` if the replay overrides it.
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

/// Passes the current number of simulation events to the recorder that logs the run's random
/// decisions.
pub(crate) fn on_event(event: u64) {
    #[cfg(feature = "museum")]
    quorate_core::bugs::on_event(event);
    RECORDER.with_borrow_mut(|recorder| {
        if let Some(recorder) = recorder {
            recorder.event = event;
        }
    });
}

impl Log {
    /// Returns the random value that the run used for `decision`. A decision identifies one
    /// position in one random number stream. Returns `None` if the run never read that position.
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

    /// Returns an identifier for each random value that the run sampled, grouped by random number
    /// stream.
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

    /// Calls `run` and overrides some of the random values that it samples. Both this log's
    /// overrides and those in `more` apply. Returns the result of `run` and a new log of its random
    /// decisions.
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
    use crate::case::options::Options;
    use crate::engine::run::{SeedReport, run_options};
    use crate::runtime::random::Purpose;

    fn run(seed: u64) -> SeedReport {
        run_options(seed, Options::sample(seed), false)
    }

    #[test]
    fn replaying_a_log_reproduces_the_run() {
        for seed in 20..24 {
            let plain = run(seed);
            let (first, log) = record(seed, Edits::new(), || run(seed));
            assert_eq!(first.hash, plain.hash, "recording must not change the run");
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
        let decision = log.decisions().find(client).unwrap();
        let value = log.value_of(decision).unwrap();
        let (same, _) = log.replay(&Edits::from([(decision, value)]), || run(seed));
        assert_eq!(
            same.hash, first.hash,
            "an edit to the same value must not change the run"
        );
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
        assert_eq!(report.hash, run(20).hash);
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
