//! The list of equivalent mutants, which behave like the original code, so that no test can detect
//! them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::Deserialize;

use crate::find::Mutant;

/// The path of the list, relative to the workspace root.
const FILE: &str = "sim/mutants/equivalent.toml";

/// The reason why each listed mutant is equivalent, by its name.
#[derive(Debug)]
pub(crate) struct Equivalent(BTreeMap<String, String>);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    because: Vec<ReasonGroup>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ReasonGroup {
    reason: String,
    mutants: Vec<String>,
}

impl Equivalent {
    /// Reads the list. Fails if it names a mutant that is not in `all`, because its code has changed.
    pub(crate) fn read(root: &Path, all: &[Mutant]) -> Result<Self, String> {
        let text = std::fs::read_to_string(root.join(FILE)).map_err(|e| format!("{FILE}: {e}"))?;
        Self::parse(&text, all).map_err(|error| format!("{FILE}: {error}"))
    }

    fn parse(text: &str, all: &[Mutant]) -> Result<Self, String> {
        let list: File = toml::from_str(text).map_err(|error| error.to_string())?;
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
                "these mutants no longer exist in the source; update or remove them:{stale}"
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
    fn every_listed_mutant_exists_in_the_core() {
        let root = Path::new(crate::WORKSPACE);
        if let Err(error) = Equivalent::read(root, &find::all(root).unwrap()) {
            panic!("{error}");
        }
    }

    #[test]
    fn stale_and_duplicate_entries_are_rejected() {
        let all = in_file(Path::new("x.rs"), "fn f(a: u64) -> bool { a < 2 }").unwrap();
        let list = |names: &str| format!("[[because]]\nreason = 'r'\nmutants = [{names}]");
        let name = "'x.rs f: `a < 2` -> `(a) <= (2)`'";
        let listed = Equivalent::parse(&list(name), &all).unwrap();
        assert_eq!(listed.reason(&all[0].name()), Some("r"));
        let stale = Equivalent::parse(&list("'x.rs f: `a < 3` -> `(a) <= (3)`'"), &all);
        assert!(stale.unwrap_err().contains("a < 3"));
        let twice = Equivalent::parse(&list(&format!("{name}, {name}")), &all);
        assert!(twice.unwrap_err().contains("twice"));
    }
}
