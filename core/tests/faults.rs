//! Checks that every bug in `docs/internals/etcd-bugs.md` names regression tests that exist.
//!
//! On that page, a bug is a list item. Each of its tests follows on an indented line, in backticks,
//! as `path::function` or as the path of a scenario.

use std::path::Path;

fn read(path: &str) -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    std::fs::read_to_string(root.join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

fn assert_exists(test: &str) {
    let Some((path, name)) = test.split_once("::") else {
        let is_scenario = test.starts_with("scenarios/") && !read(test).is_empty();
        assert!(is_scenario, "{test} is neither a test nor a scenario");
        return;
    };
    let source = read(path);
    let (before, _) = source
        .split_once(&format!("fn {name}("))
        .unwrap_or_else(|| panic!("{path} has no function {name}"));
    let attribute = before.trim_end().trim_end_matches("async").trim_end();
    assert!(attribute.ends_with(']'), "{test} has no test attribute");
}

#[test]
fn every_listed_etcd_bug_has_a_regression_test() {
    let page = read("docs/internals/etcd-bugs.md");
    let bugs: Vec<_> = page.split("\n- ").skip(1).collect();
    assert!(bugs.len() > 50, "found only {} bugs", bugs.len());
    for bug in bugs {
        let tests: Vec<_> = bug
            .lines()
            .filter_map(|line| line.strip_prefix("  `"))
            .map(|test| test.trim_end_matches('`'))
            .collect();
        assert!(!tests.is_empty(), "this bug names no test: {bug}");
        for test in tests {
            assert_exists(test);
        }
    }
}
