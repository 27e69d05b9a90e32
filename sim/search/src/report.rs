//! The format of a failure report.

use std::fmt;

/// The text of a line whose content only an analysis of the failure could supply.
pub const NOT_ANALYZED: &str = "unknown, because this run was not analyzed";

/// A failure report: five fixed lines, then the suite that ran and any further fields. `Display`
/// prints it without a final newline.
#[derive(Clone, Debug)]
#[must_use]
pub struct Report {
    headline: [String; 5],
    fields: Vec<(&'static str, String)>,
}

impl Report {
    /// The labels of the first five lines.
    pub const LABELS: [&str; 5] = [
        "Anomaly",
        "Evidence",
        "Faults needed",
        "Where to look",
        "Reproduce",
    ];

    /// Creates the report of a failure that has not been analyzed. `anomaly` is its usual name,
    /// such as "Stale read", and `command` reproduces it.
    pub fn new(
        suite: impl Into<String>,
        anomaly: impl Into<String>,
        evidence: impl Into<String>,
        command: impl Into<String>,
    ) -> Self {
        let unknown = || NOT_ANALYZED.to_owned();
        Self {
            headline: [
                anomaly.into(),
                evidence.into(),
                unknown(),
                unknown(),
                command.into(),
            ],
            fields: vec![("Suite", suite.into())],
        }
    }

    /// Sets the "Faults needed" line.
    pub fn faults(mut self, text: impl Into<String>) -> Self {
        let [_, _, faults, ..] = &mut self.headline;
        *faults = text.into();
        self
    }

    /// Sets the "Where to look" line.
    pub fn hint(mut self, text: impl Into<String>) -> Self {
        let [.., hint, _] = &mut self.headline;
        *hint = text.into();
        self
    }

    /// Appends a line. `label` has no colon.
    pub fn field(mut self, label: &'static str, text: impl fmt::Display) -> Self {
        self.fields.push((label, text.to_string()));
        self
    }

    /// Returns only the first five lines.
    pub fn headline(&self) -> String {
        let lines = Self::LABELS.iter().zip(&self.headline);
        lines
            .map(|(label, text)| line(label, text))
            .collect::<Vec<_>>()
            .join("\n")
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.headline())?;
        self.fields
            .iter()
            .try_for_each(|(label, text)| write!(f, "\n{}", line(label, text)))
    }
}

fn line(label: &str, text: &str) -> String {
    let text = text.replace('\n', &format!("\n{:15}", ""));
    format!("{:<14} {text}", format!("{label}:"))
}
