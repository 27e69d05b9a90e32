//! Shorthand for checks that run a procedure, and fail at its first error.

use std::fmt::Display;

use super::Violation;

pub(crate) type Checked<T = ()> = Result<T, Violation>;

/// Fails a check.
pub(crate) fn violation<T>(property: &'static str, evidence: String) -> Checked<T> {
    Err(Violation::new(property, evidence))
}

/// Turns an error into the evidence for a violation.
pub(crate) trait OrViolation<T> {
    fn or_violation(self, property: &'static str) -> Checked<T>;
}

impl<T, E: Display> OrViolation<T> for Result<T, E> {
    fn or_violation(self, property: &'static str) -> Checked<T> {
        self.or_else(|error| violation(property, error.to_string()))
    }
}
