//! Checks the order of the core's and the server's top-level modules against the tables in
//! `docs/architecture.md`.

use std::collections::BTreeSet;

use crate::imports::{ImportGraph, ROOT};

/// The modules that the tables leave out: entry points and injected bugs.
const UNLISTED: [&str; 5] = ["bugs", "embed", "program", "proxy", "simulated"];

/// Returns the first column of the table for the crate in `directory`.
pub(crate) fn of(directory: &str) -> Vec<String> {
    let page = std::fs::read_to_string(crate::root().join("docs/architecture.md")).unwrap();
    let (_, section) = page.split_once(&format!("## The {directory}'s ")).unwrap();
    let section = section.lines().take_while(|line| !line.starts_with("## "));
    let names = section.filter_map(|line| line.strip_prefix("| `")?.split('`').next());
    names.map(str::to_owned).collect()
}

#[test]
fn a_module_imports_only_those_above_it_in_the_architecture_table() {
    for directory in ["core", "server"] {
        let layers = of(directory);
        let imports = ImportGraph::read(&crate::root().join(directory).join("src/lib.rs"));
        let listed = imports
            .modules
            .iter()
            .filter(|it| !UNLISTED.contains(&it.as_str()));
        assert_eq!(BTreeSet::from_iter(listed), BTreeSet::from_iter(&layers));

        let position = |module: &String| layers.iter().position(|it| it == module);
        let upward = imports.edges.iter().filter(|((user, used), _)| {
            // An exported macro names its own module through the crate root.
            let is_above = |user| used != ROOT && position(used).is_none_or(|used| used > user);
            position(user).is_some_and(is_above)
        });
        let upward: Vec<_> = upward.collect();
        assert!(upward.is_empty(), "these imports run upward: {upward:#?}");
    }
}
