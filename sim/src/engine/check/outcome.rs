//! The result of a check: a violation that carries its diagnosis to the report.

use std::fmt::{self, Display};

use super::source_hints::Hint;
use super::symptoms::Symptom;

/// The result of a check.
pub type Checked<T = ()> = Result<T, Violation>;

/// A failed check. Its diagnosis selects the headline and the source hint, and never its text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The classification of the violation.
    pub diagnosis: Diagnosis,
    /// The observation that violates the property.
    pub detail: String,
}

/// The symptom of a failed check, and the source hint for its cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Diagnosis {
    /// The way in which the property was violated.
    pub symptom: Symptom,
    /// The symptom's hint, unless a caller of the checker has replaced it.
    pub(crate) hint: Option<Hint>,
}

impl Violation {
    /// Creates a violation from a [`Symptom`], or from the ID of a property whose defaults apply.
    pub fn new(symptom: impl Into<Symptom>, detail: impl Into<String>) -> Self {
        let symptom = symptom.into();
        let hint = symptom.hint();
        Self {
            diagnosis: Diagnosis { symptom, hint },
            detail: detail.into(),
        }
    }

    /// Returns the ID of the violated property.
    pub fn property(&self) -> &'static str {
        self.diagnosis.symptom.property()
    }

    /// Prefixes the violation's message with `summary`. In a report, failures are grouped by the
    /// first words of their message, so `summary` determines this violation's group.
    pub(crate) fn with_summary(mut self, summary: &str) -> Self {
        self.detail = format!("{summary}: {}", self.detail);
        self
    }

    /// Appends `context` to the violation's description, in parentheses. The caller of a checker
    /// uses this to add details that the checker does not know.
    pub(crate) fn with_context(mut self, context: &str) -> Self {
        self.detail += &format!(" ({context})");
        self
    }
}

impl Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.property(), self.detail)
    }
}

/// Fails a check.
pub(crate) fn violation<T>(symptom: impl Into<Symptom>, evidence: String) -> Checked<T> {
    Err(Violation::new(symptom, evidence))
}

/// Turns an error into the evidence for a violation.
pub(crate) trait OrViolation<T> {
    fn or_violation(self, symptom: impl Into<Symptom>) -> Checked<T>;
}

impl<T, E: Display> OrViolation<T> for Result<T, E> {
    fn or_violation(self, symptom: impl Into<Symptom>) -> Checked<T> {
        self.or_else(|error| violation(symptom, error.to_string()))
    }
}

/// Lets the caller of a checker refine the diagnosis.
pub(crate) trait Diagnose<T> {
    /// Classifies a violation of the symptom's property as `symptom`.
    fn shows(self, symptom: Symptom) -> Checked<T>;

    /// Replaces the hint, for a caller that knows better which code has run.
    fn hinted(self, hint: impl Into<Option<Hint>>) -> Checked<T>;
}

impl<T> Diagnose<T> for Checked<T> {
    fn shows(self, symptom: Symptom) -> Checked<T> {
        self.map_err(|error| match error {
            other if other.property() != symptom.property() => other,
            found => Violation::new(symptom, found.detail),
        })
    }

    fn hinted(mut self, hint: impl Into<Option<Hint>>) -> Checked<T> {
        if let Err(violation) = &mut self {
            violation.diagnosis.hint = hint.into();
        }
        self
    }
}
