//! Stores the test outcome of each mutant (an injected code change) in a JSON Lines file. Later
//! invocations of this tool then retest only the mutants that the simulator did not detect.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::Write as _;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::io::error_on;

/// The result of testing one mutant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "end", rename_all = "lowercase")]
pub(crate) enum Outcome {
    /// A run failed with the mutant enabled.
    Killed {
        /// The ID of the first violated property, or the way in which the simulator process died,
        /// such as `abort`.
        by: String,
        /// The IDs of all properties that were violated when the failing run was repeated without
        /// stopping at the first violation.
        all: Vec<String>,
        /// The failing run: its seed, followed by its scenario file if it has one.
        run: String,
    },
    /// The mutant survived, because no simulator run failed with it. `changed` is the number of
    /// runs whose behavior the mutant would change. `runs` is the number of those runs that were
    /// actually executed with the mutant. It can be lower than `changed`, because each mutant has a
    /// budget of simulated events.
    Unnoticed { runs: usize, changed: usize },
    /// The mutated code was executed, but the mutant never behaved differently from the original.
    Unchanged,
    /// No run executed the mutated code.
    Unreached,
}

/// One line of the results file: a mutant (a deliberate code change), and the outcome of testing
/// it.
#[derive(Serialize, Deserialize)]
struct Line {
    mutant: String,
    #[serde(flatten)]
    outcome: Outcome,
}

/// The results of mutation testing so far, keyed by the name of the mutant (an injected code
/// change). New results are also appended to `file`.
#[derive(Debug)]
pub(crate) struct Results {
    outcomes: BTreeMap<String, Outcome>,
    file: File,
}

impl Outcome {
    pub(crate) fn is_killed(&self) -> bool {
        matches!(self, Self::Killed { .. })
    }
}

/// Returns the display name of a failure cause from the results file. `cause` is the ID of a
/// violated property, or another cause such as a timeout.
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
    /// Loads the outcomes that earlier invocations saved in `path`, and opens the file for
    /// appending.
    pub(crate) fn open(path: &Path) -> Result<Self, String> {
        let text = std::fs::read_to_string(path).unwrap_or_default();
        let lines = text.lines().flat_map(serde_json::from_str::<Line>);
        let file = OpenOptions::new().create(true).append(true).open(path);
        Ok(Self {
            outcomes: lines.map(|line| (line.mutant, line.outcome)).collect(),
            file: file.map_err(error_on(path))?,
        })
    }

    pub(crate) fn get(&self, mutant: &str) -> Option<&Outcome> {
        self.outcomes.get(mutant)
    }

    pub(crate) fn add(&mut self, mutant: String, outcome: Outcome) -> Result<(), String> {
        let line = Line { mutant, outcome };
        let json = serde_json::to_value(&line).expect("an outcome is serializable");
        self.outcomes.insert(line.mutant, line.outcome);
        writeln!(self.file, "{json}").map_err(|error| format!("cannot save the results: {error}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_file_keeps_its_format() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let outcome = Outcome::Unnoticed {
            runs: 1,
            changed: 2,
        };
        let open = || Results::open(file.path()).unwrap();
        open().add("m".to_owned(), outcome.clone()).unwrap();
        let line = r#"{"changed":2,"end":"unnoticed","mutant":"m","runs":1}"#;
        assert_eq!(crate::io::read(file.path()).unwrap().trim_end(), line);
        assert_eq!(open().get("m"), Some(&outcome));
    }
}
