//! Invariant checkers (test oracles), one module per group of properties.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `hooks` | Feeds the steps, writes and responses of a simulated cluster to the checkers |
//! | `liveness` | Checks progress during faults, then heals the cluster and checks that it converges |
//! | All others | Pure checkers, which import nothing else from the engine. The other tiers reuse them |
//!
//! The simulations of backups, rejoins and offline tools check their own results.
//!
//! A pure checker can read everything (the committed Raft log, the disks and the clock) but
//! changes nothing. [`Facts`] counts how often each property was checked. A count of zero over a
//! whole set of runs means that a checker never ran, which is as serious as a violation.

pub mod addresses;
pub mod auth;
pub mod client;
pub mod commitment;
pub mod configuration;
pub mod contract;
pub mod convergence;
pub mod corruption;
pub mod durability;
pub(crate) mod exemptions;
#[cfg(test)]
mod fixtures;
pub mod history;
pub(super) mod hooks;
pub mod intersection;
#[cfg(feature = "museum")]
pub mod keep_going;
pub mod lease;
pub mod lease_queries;
pub mod ledger;
pub mod linearizability;
pub(super) mod liveness;
pub mod lock;
pub mod members;
pub(crate) mod metadata;
pub(crate) mod outcome;
pub mod promotion;
mod property_index;
pub mod purging;
pub mod quota;
pub mod raft;
pub(crate) mod reactions;
pub mod read_index;
pub(crate) mod rejected_changes;
pub(crate) mod restored;
pub(crate) mod scrubbing;
pub mod shadow;
pub(crate) mod show;
pub mod snapshot;
pub mod source_hints;
pub mod state;
pub mod strict;
pub mod symptoms;
pub(crate) mod timely;
pub(crate) mod tokens;
pub mod watch;

pub use crate::properties::{PROPERTIES, Property};
pub use outcome::Diagnosis;
pub use outcome::{Checked, Violation};
use symptoms::Symptom;

/// Counts how often each property in [`PROPERTIES`] was checked. The simulator calls each such
/// check, whether it passes or fails, a "fact".
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Facts([u64; PROPERTIES.len()]);

impl Default for Facts {
    fn default() -> Self {
        Self::new()
    }
}

impl Facts {
    /// Creates counters that are all zero.
    pub fn new() -> Self {
        Self([0; PROPERTIES.len()])
    }

    /// Counts one check of a property, which `symptom` names by its ID or by a [`Symptom`]. If
    /// `holds` is false, returns a violation with the message that `detail` produces.
    #[inline]
    pub fn check(
        &mut self,
        symptom: impl Into<Symptom>,
        holds: bool,
        detail: impl FnOnce() -> String,
    ) -> Checked {
        let symptom = symptom.into();
        self.0[property_index::row_of(symptom.property())] += 1;
        if holds || tolerate_violation(symptom.property()) {
            Ok(())
        } else {
            Err(Violation::new(symptom, detail()))
        }
    }

    /// Returns each property's ID and the number of times that it was checked.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let names = PROPERTIES.iter().map(Property::id);
        names.zip(self.0.iter().copied())
    }

    /// Adds the counts from another run.
    pub fn add(&mut self, other: &Self) {
        for (count, others) in self.0.iter_mut().zip(other.0) {
            *count += others;
        }
    }
}

#[cfg(feature = "museum")]
use keep_going::tolerate_violation;

/// Returns `false`, so that every violation ends the run. Only builds with bug injection (the
/// `museum` feature) can continue after a violation.
#[cfg(not(feature = "museum"))]
const fn tolerate_violation(_: &str) -> bool {
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passing_and_failing_checks_are_both_counted() {
        let mut facts = Facts::new();
        assert!(facts.check("raft.monotone", true, String::new).is_ok());
        let violation = facts.check("raft.monotone", false, || "7 < 8".to_owned());
        assert_eq!(violation.unwrap_err().to_string(), "raft.monotone: 7 < 8");
        assert!(facts.iter().any(|fact| fact == ("raft.monotone", 2)));
        assert!(facts.iter().any(|fact| fact == ("durable.ack", 0)));
    }
}
