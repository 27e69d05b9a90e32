//! Black-box linearizability checker for client histories of a key-value store. It needs neither
//! the server's Raft log nor the simulator.
//!
//! Each operation has a start time and, if it received a response, an end time. All times come from
//! one clock. As in etcd, each response carries a revision: the revision that a write created, or
//! at which a read was served. An operation without a response is *indeterminate*: it may have
//! taken effect at any time after it started, or never.
//!
//! The check has three stages:
//!
//! - Keys and values are replaced by integer IDs. The keys are split into groups so that each
//!   operation touches only one group.
//! - One pass over the completed operations checks that their revisions respect real-time order.
//! - For each key group, a search decides which indeterminate writes took effect.
//!
//! Revisions determine the order of the completed operations, so only the indeterminate writes need
//! a search. That search is complete: it reports a violation only if no choice of those writes and
//! their revisions explains the responses.

mod compile;
mod elle;
#[cfg(test)]
pub(crate) mod fixtures;
mod lines;
mod porcupine;
mod search;
#[cfg(test)]
mod tests;

pub use elle::write_elle;
pub use lines::{LineError, read_lines, write_line};
pub use porcupine::write_porcupine;

use compile::Compiled;

/// The default limit on the steps of the linearizability search. Reaching it usually takes a
/// few seconds.
pub const STEPS_MAX: u64 = 20_000_000;

/// The operations that clients invoked, with the responses that they received.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History(pub Vec<Operation>);

/// One client operation. Every operation is modeled as a transaction, so a plain put has one step
/// and no comparisons.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The ID of the client that sent the request. The linearizability check ignores it.
    pub client: u64,
    /// The time at which the client sent the request.
    pub began_ns: u64,
    /// The comparisons. If all hold, the `success` steps run; otherwise, the `failure` steps run.
    pub compares: Vec<Compare>,
    /// The steps that run if all comparisons hold.
    pub success: Vec<Step>,
    /// The steps that run if any comparison fails.
    pub failure: Vec<Step>,
    /// The response, or `None` if the outcome is indeterminate, for example after a timeout.
    pub answer: Option<OperationResponse>,
}

/// A transaction's comparison on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compare {
    /// The key to compare.
    pub key: String,
    /// The condition that the key must satisfy.
    pub is: CompareCondition,
}

/// The condition that a comparison tests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CompareCondition {
    /// The key has this mod revision. A value of 0 means that the key does not exist.
    ModRevision(i64),
    /// The key exists and has this value.
    Value(String),
}

/// A put, get or delete within an operation, like a `RequestOp` in an etcd transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Writes a key.
    Put {
        /// The key to write.
        key: String,
        /// The value to write.
        value: String,
    },
    /// Reads keys.
    Get(Keys),
    /// Deletes keys.
    Delete(Keys),
}

/// A single key, or the half-open range from `key` to `range_end`, as in etcd.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keys {
    /// The single key, or the start of the range.
    pub key: String,
    /// The exclusive end of the range, or `None` for a single key. `"\0"` means that the range has
    /// no end.
    pub range_end: Option<String>,
}

/// The response to an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OperationResponse {
    /// The time at which the client received the response.
    pub ended_ns: u64,
    /// The revision in the response header.
    pub revision: i64,
    /// Whether all comparisons held.
    pub succeeded: bool,
    /// The result of each step in the branch that ran.
    pub results: Vec<StepResult>,
}

/// The result of one put, get or delete within a client operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepResult {
    /// The put succeeded.
    Put,
    /// The key-value pairs that a read returned, sorted by key.
    Got(Vec<KeyValue>),
    /// The number of keys that a delete removed.
    Deleted(i64),
}

/// A key-value pair that a read returned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyValue {
    /// The key.
    pub key: String,
    /// The value.
    pub value: String,
    /// The revision at which the key was last modified.
    pub mod_revision: i64,
}

/// Statistics from a successful linearizability check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CheckStats {
    /// The number of completed operations that changed the store.
    pub writes: usize,
    /// The number of completed operations that changed nothing.
    pub reads: usize,
    /// The number of writes that received no response, and so may or may not have taken effect.
    pub unknown: usize,
    /// The number of writes that received no response, but that the checker had to treat as applied
    /// in order to explain the history.
    pub unknown_seen: usize,
    /// The number of key groups. The checker partitions the keys so that no operation spans two
    /// groups, and checks each group separately.
    pub groups: usize,
    /// The number of search steps taken.
    pub steps: u64,
    /// The largest number of possible store states that the search tracked at once. The search is
    /// depth-first, so this is always 1.
    pub states_max: usize,
}

/// The reason why the checker did not accept a history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HistoryError {
    /// The history is not linearizable.
    Violation {
        /// The zero-based index of the operation that no linearization explains.
        operation: usize,
        /// The index of a second operation, if the two contradict each other directly.
        other: Option<usize>,
        /// A description of the contradiction.
        reason: String,
    },
    /// An operation is invalid by itself, for example because its response does not match its
    /// request.
    Malformed {
        /// The zero-based index of the invalid operation.
        operation: usize,
        /// A description of the problem.
        reason: String,
    },
    /// The search reached a limit before it could decide whether the history is linearizable.
    GaveUp {
        /// The zero-based index of the operation at which the search stopped.
        operation: usize,
    },
}

impl std::fmt::Display for HistoryError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Violation {
                operation,
                other: Some(other),
                reason,
            } => write!(
                f,
                "operation {operation} conflicts with operation {other}: {reason}"
            ),
            Self::Violation {
                operation, reason, ..
            }
            | Self::Malformed { operation, reason } => write!(f, "operation {operation}: {reason}"),
            Self::GaveUp { operation } => {
                write!(
                    f,
                    "the search reached its limit at operation {operation}, without a verdict"
                )
            }
        }
    }
}

impl History {
    /// Checks that the history is linearizable: a single store could have executed the operations
    /// in an order that respects real time, and returned these results and revisions.
    pub fn check(&self) -> Result<CheckStats, HistoryError> {
        self.check_with_limit(STEPS_MAX)
    }

    /// Like [`Self::check`], but gives up after `steps_max` search steps.
    pub fn check_with_limit(&self, steps_max: u64) -> Result<CheckStats, HistoryError> {
        let compiled = Compiled::new(self)?;
        compiled.check_real_time()?;
        search::search(&compiled, steps_max)
    }
}

impl Operation {
    /// Creates an operation that puts one key.
    pub fn put(client: u64, start_ns: u64, key: &str, value: &str) -> Self {
        let (key, value) = (key.to_owned(), value.to_owned());
        Self::of(client, start_ns, Step::Put { key, value })
    }

    /// Creates an operation that reads one key.
    pub fn get(client: u64, start_ns: u64, key: &str) -> Self {
        Self::of(client, start_ns, Step::Get(Keys::one(key)))
    }

    /// Creates an operation that deletes one key.
    pub fn delete(client: u64, start_ns: u64, key: &str) -> Self {
        Self::of(client, start_ns, Step::Delete(Keys::one(key)))
    }

    /// Creates an operation with a single step, no comparisons and no response.
    pub fn of(client: u64, start_ns: u64, step: Step) -> Self {
        Self {
            client,
            began_ns: start_ns,
            compares: Vec::new(),
            success: vec![step],
            failure: Vec::new(),
            answer: None,
        }
    }

    /// Adds a response to this operation. The response reports that all of the operation's
    /// comparisons succeeded.
    pub fn with_response(mut self, ended_ns: u64, revision: i64, results: Vec<StepResult>) -> Self {
        self.answer = Some(OperationResponse {
            ended_ns,
            revision,
            succeeded: true,
            results,
        });
        self
    }

    /// Returns the steps of both branches.
    pub(crate) fn steps(&self) -> impl Iterator<Item = &Step> {
        self.success.iter().chain(&self.failure)
    }

    /// Returns the steps that run, given whether all comparisons hold.
    pub(crate) fn branch(&self, succeeded: bool) -> &[Step] {
        match succeeded {
            true => &self.success,
            false => &self.failure,
        }
    }
}

impl OperationResponse {
    /// Returns whether the operation changed the store, and so created a revision.
    pub(crate) fn is_write(&self) -> bool {
        let changes = |it: &StepResult| matches!(it, StepResult::Put | StepResult::Deleted(1..));
        self.results.iter().any(changes)
    }
}

impl Step {
    /// Returns the step's key, or the start of its range.
    pub(crate) fn key(&self) -> &str {
        match self {
            Self::Put { key, .. } => key,
            Self::Get(keys) | Self::Delete(keys) => &keys.key,
        }
    }
}

impl Keys {
    /// Selects a single key.
    pub fn one(key: &str) -> Self {
        Self {
            key: key.to_owned(),
            range_end: None,
        }
    }
}
