//! The allowlist for mutation testing. It lists the mutants (injected code changes) that the
//! simulator cannot detect, and explains why for each one.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::Deserialize;

use crate::find::Mutant;

/// The path of the allowlist, relative to the workspace root.
const FILE: &str = "sim/mutants/accepted.toml";

/// The allowlist of mutants (injected code changes) that the simulator cannot detect. Maps each
/// mutant's name to the reason why it goes undetected.
#[derive(Debug)]
pub(crate) struct Accepted(BTreeMap<String, String>);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AcceptedFile {
    because: Vec<ReasonGroup>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ReasonGroup {
    reason: String,
    mutants: Vec<String>,
}

impl Accepted {
    /// Reads the allowlist of mutants that the simulator cannot detect. `all` lists every possible
    /// mutant. Fails if the allowlist names a mutant that is not in `all`, which means that the
    /// source code has changed since the name was added.
    pub(crate) fn read(root: &Path, all: &[Mutant]) -> Result<Self, String> {
        let text = std::fs::read_to_string(root.join(FILE)).map_err(|e| format!("{FILE}: {e}"))?;
        Self::parse(&text, all).map_err(|error| format!("{FILE}: {error}"))
    }

    fn parse(text: &str, all: &[Mutant]) -> Result<Self, String> {
        let list: AcceptedFile = toml::from_str(text).map_err(|error| error.to_string())?;
        let mut reasons = BTreeMap::new();
        for ReasonGroup { reason, mutants } in list.because {
            for name in mutants {
                if reasons.insert(name.clone(), reason.clone()).is_some() {
                    return Err(format!("mutant listed twice: {name}"));
                }
            }
        }
        let names: BTreeSet<_> = all.iter().map(Mutant::name).collect();
        let stale = reasons.keys().filter(|name| !names.contains(*name));
        let stale: String = stale.map(|name| format!("\n{name}")).collect();
        if !stale.is_empty() {
            return Err(format!(
                "these accepted mutants no longer exist in the source; update or remove them:{stale}"
            ));
        }
        Ok(Self(reasons))
    }

    pub(crate) fn reason(&self, mutant: &str) -> Option<&str> {
        self.0.get(mutant).map(String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::find::{self, in_file};

    #[test]
    fn every_accepted_mutant_exists_in_the_core() {
        let root = Path::new(crate::WORKSPACE);
        if let Err(error) = Accepted::read(root, &find::all(root).unwrap()) {
            panic!("{error}");
        }
    }

    #[test]
    fn stale_and_duplicate_entries_are_rejected() {
        let all = in_file(Path::new("x.rs"), "fn f(a: u64) -> bool { a < 2 }").unwrap();
        let list = |names: &str| format!("[[because]]\nreason = 'r'\nmutants = [{names}]");
        let name = "'x.rs f: `a < 2` -> `(a) <= (2)`'";
        let accepted = Accepted::parse(&list(name), &all).unwrap();
        assert_eq!(accepted.reason(&all[0].name()), Some("r"));
        let stale = Accepted::parse(&list("'x.rs f: `a < 3` -> `(a) <= (3)`'"), &all);
        assert!(stale.unwrap_err().contains("a < 3"));
        let twice = Accepted::parse(&list(&format!("{name}, {name}")), &all);
        assert!(twice.unwrap_err().contains("twice"));
    }
}
