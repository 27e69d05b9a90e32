//! Tests that every `quorate-bench` subcommand mentioned in the docs and CI scripts exists.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

#[test]
fn every_documented_subcommand_exists() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut pending = ["README.md", "docs", "ci"].map(|it| root.join(it)).to_vec();
    let mut named = BTreeSet::new();
    while let Some(page) = pending.pop() {
        if let Ok(entries) = page.read_dir() {
            pending.extend(entries.map(|entry| entry.unwrap().path()));
        }
        let Ok(text) = std::fs::read_to_string(&page) else {
            continue; // A directory or a binary file.
        };
        for after in text.split("quorate-bench").skip(1) {
            let after = after
                .trim_start_matches('"')
                .strip_prefix(' ')
                .unwrap_or_default();
            let word = after
                .split(|c: char| !c.is_ascii_alphanumeric() && c != '-')
                .next();
            let word = word.unwrap_or_default();
            if word.starts_with(|c: char| c.is_ascii_lowercase()) {
                named.insert(word.to_owned());
            }
        }
    }
    assert!(
        named.contains("compare") && named.contains("kill"),
        "{named:?}"
    );
    for command in named {
        let help = Command::new(env!("CARGO_BIN_EXE_quorate-bench"))
            .args([&command, "--help"])
            .output()
            .unwrap();
        assert!(
            help.status.success(),
            "the docs mention `quorate-bench {command}`, which does not exist"
        );
    }
}
