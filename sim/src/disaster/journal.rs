//! The event log of a run, and the report that is built from it.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;

use super::component::{BACKUP, UNKNOWN};
use crate::run::Panic;
use crate::trace::{Trace, TraceHash};

/// The number of events that a report shows, which fits on a screen.
const RECENT_EVENTS_MAX: usize = 30;

/// The result of running one seed.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Report {
    /// The hash of all events.
    pub hash: TraceHash,
    /// How often each fault was injected and each check was made.
    pub counts: BTreeMap<&'static str, u64>,
    /// The last events, oldest first.
    pub recent_events: Vec<String>,
    /// The violation, or `None` if the run passed.
    pub finding: Option<Finding>,
}

/// A violated property.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// The usual name of the anomaly, such as "Split brain".
    pub anomaly: &'static str,
    /// The component that the evidence implicates, or "unknown".
    pub component: &'static str,
    /// The observed and the expected behavior.
    pub evidence: String,
}

pub(super) type Checked<T = ()> = Result<T, Finding>;

/// Fails a check.
pub(super) fn violation<T>(
    anomaly: &'static str,
    component: &'static str,
    evidence: String,
) -> Checked<T> {
    Err(Finding {
        anomaly,
        component,
        evidence,
    })
}

/// Turns an error into the evidence for a violation.
pub(super) trait OrViolation<T> {
    fn or_violation(self, anomaly: &'static str, component: &'static str) -> Checked<T>;
}

impl<T, E: Display> OrViolation<T> for Result<T, E> {
    fn or_violation(self, anomaly: &'static str, component: &'static str) -> Checked<T> {
        self.or_else(|error| violation(anomaly, component, error.to_string()))
    }
}

pub(super) struct Journal {
    trace: Trace,
    is_verbose: bool,
    recent: VecDeque<String>,
    counts: BTreeMap<&'static str, u64>,
}

impl Journal {
    /// Creates a journal. With `is_verbose`, it prints every event.
    pub(super) fn new(is_verbose: bool) -> Self {
        Self {
            trace: Trace::new(is_verbose),
            is_verbose,
            recent: VecDeque::new(),
            counts: BTreeMap::new(),
        }
    }

    /// Records an event that a failure report should show.
    pub(super) fn log(&mut self, time_ms: u64, event: String) {
        self.trace(time_ms, &event, &[]);
        if self.recent.len() == RECENT_EVENTS_MAX {
            self.recent.pop_front();
        }
        let (seconds, millis) = (time_ms / 1000, time_ms % 1000);
        self.recent
            .push_back(format!("{seconds:4}.{millis:03}  {event}"));
    }

    /// Records a routine event, which only a verbose run shows. `content` is only hashed.
    pub(super) fn trace(&mut self, time_ms: u64, event: &str, content: &[u8]) {
        let line = || if self.is_verbose { event } else { "" };
        self.trace
            .event(time_ms * 1_000_000, &[], event.as_bytes(), line);
        self.trace.absorb_bytes(content);
    }

    pub(super) fn count(&mut self, name: &'static str) {
        *self.counts.entry(name).or_default() += 1;
    }

    pub(super) fn report(&self, result: Result<Checked, Panic>) -> Report {
        let result = result.unwrap_or_else(|panic| {
            let is_in_backup = panic.message.contains("lib/backup/");
            let component = if is_in_backup { BACKUP } else { UNKNOWN };
            violation("Panic", component, panic.message)
        });
        Report {
            hash: self.trace.hash(),
            counts: self.counts.clone(),
            recent_events: self.recent.iter().cloned().collect(),
            finding: result.err(),
        }
    }
}
