//! Tests that every `quorate-bench` subcommand mentioned in the docs and CI scripts exists.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

#[test]
fn every_documented_subcommand_exists() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let directories = [
        "docs",
        "docs/guides",
        "docs/internals",
        "docs/reference",
        "ci",
    ];
    let pages = directories.map(|directory| root.join(directory).read_dir().unwrap());
    let pages = pages.into_iter().flatten().map(|page| page.unwrap().path());
    let mut named = BTreeSet::new();
    for page in pages
        .chain([root.join("README.md")])
        .filter(|page| page.is_file())
    {
        let Ok(text) = std::fs::read_to_string(&page) else {
            continue; // Skip binary files, such as images.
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
