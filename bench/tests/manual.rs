//! What the manual and the checks say of `quorate-bench`, beside the binary.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

#[test]
fn every_documented_subcommand_exists() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let directories = [
        "docs",
        "docs/guides",
        "docs/internals",
        "docs/reference",
        "ci",
    ];
    let pages = directories.map(|directory| root.join(directory).read_dir().expect("a folder"));
    let pages = pages
        .into_iter()
        .flatten()
        .map(|page| page.expect("a file").path());
    let mut named = BTreeSet::new();
    for page in pages
        .chain([root.join("README.md")])
        .filter(|page| page.is_file())
    {
        let Ok(text) = std::fs::read_to_string(&page) else {
            continue; // A picture.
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
            .expect("the binary runs");
        assert!(help.status.success(), "there is no quorate-bench {command}");
    }
}
