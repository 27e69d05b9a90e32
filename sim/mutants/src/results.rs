//! What became of each mutant, kept in a file so that a further run repeats survivors only.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::Write as _;
use std::path::Path;

use serde_json::{Value, json};

/// What became of a mutant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// A property did not hold.
    Killed {
        /// The first one.
        by: String,
        /// All that did not hold in this run once it went on.
        all: Vec<String>,
        /// The run.
        run: String,
    },
    /// It changed this many runs, and every property held in those of them that were carried out.
    Unnoticed { runs: usize, changed: usize },
    /// No run came to anything that it changes.
    Unchanged,
    /// No run came to where it is.
    Unreached,
}

/// The ends that are known, by the names of the mutants.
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

/// The display name of a property, or of another cause of death, as the results file stores it.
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
    /// What earlier runs have left in a file.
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
