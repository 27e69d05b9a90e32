//! Stores the outcome of each mutant in a JSON Lines file, so that later runs retest only the
//! survivors.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::Write as _;
use std::path::Path;

use serde_json::{Value, json};

/// The result of testing one mutant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// A run failed with the mutant enabled.
    Killed {
        /// The first violated property, or another cause such as `abort`.
        by: String,
        /// Every property that was violated when the run continued past the first violation.
        all: Vec<String>,
        /// The failing run: its seed, followed by its scenario file if it has one.
        run: String,
    },
    /// The mutant survived: it affects `changed` runs, and the `runs` of those that were executed
    /// all passed.
    Unnoticed { runs: usize, changed: usize },
    /// The mutated code was executed, but the mutant never behaved differently from the original.
    Unchanged,
    /// No run executed the mutated code.
    Unreached,
}

/// The known outcomes by mutant name, and the file to which new ones are appended.
#[derive(Debug)]
pub(crate) struct Results {
    outcomes: BTreeMap<String, Outcome>,
    file: File,
}

impl Outcome {
    pub(crate) fn is_killed(&self) -> bool {
        matches!(self, Self::Killed { .. })
    }

    fn to_json(&self, mutant: &str) -> Value {
        match self {
            Self::Killed { by, all, run } => {
                json!({"mutant": mutant, "end": "killed", "by": by, "all": all, "run": run})
            }
            Self::Unnoticed { runs, changed } => {
                json!({"mutant": mutant, "end": "unnoticed", "runs": runs, "changed": changed})
            }
            Self::Unchanged => json!({"mutant": mutant, "end": "unchanged"}),
            Self::Unreached => json!({"mutant": mutant, "end": "unreached"}),
        }
    }

    fn read(line: &Value) -> Option<Self> {
        let text = |value: &Value| value.as_str().map(str::to_owned);
        let number = |name: &str| usize::try_from(line[name].as_u64()?).ok();
        Some(match line["end"].as_str()? {
            "killed" => Self::Killed {
                by: text(&line["by"])?,
                all: line["all"].as_array()?.iter().filter_map(text).collect(),
                run: text(&line["run"])?,
            },
            "unnoticed" => Self::Unnoticed {
                runs: number("runs")?,
                changed: number("changed")?,
            },
            "unchanged" => Self::Unchanged,
            _ => Self::Unreached,
        })
    }
}

/// Returns the display name of `cause`, which is a property ID or another failure cause from the
/// results file.
pub(crate) fn label(cause: &str) -> &str {
    match cause {
        "no end" => "timeout",
        "no end of memory" => "out of memory",
        other => other,
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Killed { by, run, .. } => write!(f, "killed by {} in {run}", label(by)),
            Self::Unnoticed { runs, changed } => {
                write!(f, "survived {runs} of the {changed} runs that it affects")
            }
            Self::Unchanged => write!(f, "survived: reached, but affects no run"),
            Self::Unreached => write!(f, "survived: never reached"),
        }
    }
}

impl Results {
    /// Loads the outcomes of earlier runs from `path`, and opens the file for appending.
    pub(crate) fn open(path: &Path) -> Result<Self, String> {
        let text = std::fs::read_to_string(path).unwrap_or_default();
        let lines = text
            .lines()
            .filter_map(|line| serde_json::from_str(line).ok());
        let known = lines.filter_map(|line: Value| {
            Some((line["mutant"].as_str()?.to_owned(), Outcome::read(&line)?))
        });
        let file = OpenOptions::new().create(true).append(true).open(path);
        Ok(Self {
            outcomes: known.collect(),
            file: file.map_err(|error| format!("{}: {error}", path.display()))?,
        })
    }

    pub(crate) fn get(&self, mutant: &str) -> Option<&Outcome> {
        self.outcomes.get(mutant)
    }

    pub(crate) fn add(&mut self, mutant: String, outcome: Outcome) -> Result<(), String> {
        let written = writeln!(self.file, "{}", outcome.to_json(&mutant));
        self.outcomes.insert(mutant, outcome);
        written.map_err(|error| format!("cannot save the results: {error}"))
    }
}
