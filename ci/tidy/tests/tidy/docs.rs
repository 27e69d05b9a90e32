//! Checks the documentation: its links, the paths and tests that it mentions, and its line width.
//! The commands in the README and the tutorials are run separately, by `ci/release/docs.sh`.

use std::path::{Path, PathBuf};

const MAX_COLUMNS: usize = 120;

use crate::root;

fn read(path: impl AsRef<Path>) -> String {
    let path = root().join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Returns the paths of the README and of every page under `docs`.
fn manual() -> Vec<PathBuf> {
    let mut pages = vec![root().join("README.md")];
    let mut pending = vec![root().join("docs")];
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            pending.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
        } else if path.extension() == Some("md".as_ref()) {
            pages.push(path);
        }
    }
    assert!(pages.len() > 20, "found only {pages:?}");
    pages
}

fn all_pages() -> Vec<PathBuf> {
    let others = [
        "CHANGELOG.md",
        "net/client/README.md",
        "e2e/bench/README.md",
        "core/tests/etcd-bugs.md",
        "server/backup/README.md",
        "e2e/chaos/README.md",
        "e2e/chaos/programs/README.md",
        "CONTRIBUTING.md",
        "SECURITY.md",
        "scenarios/README.md",
    ];
    [manual(), others.map(|page| root().join(page)).to_vec()].concat()
}

/// The anchor that GitHub generates for a heading.
fn anchor(heading: &str) -> String {
    let kept = heading.trim_start_matches('#').trim().chars();
    kept.filter(|c| c.is_alphanumeric() || " -_".contains(*c))
        .flat_map(char::to_lowercase)
        .map(|c| if c == ' ' { '-' } else { c })
        .collect()
}

#[test]
fn every_link_resolves() {
    let mut checked = 0;
    for page in all_pages() {
        let text = read(&page);
        let links = text.split("](").skip(1);
        let links = links.filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.contains("://")) {
            let (path, heading) = link.split_once('#').unwrap_or((link, ""));
            let path = match path {
                "" => page.clone(),
                path => page.with_file_name(path),
            };
            assert!(path.exists(), "{}: {link}", page.display());
            if !heading.is_empty() {
                let linked = read(&path);
                let mut headings = linked.lines().filter(|line| line.starts_with('#'));
                let exists = headings.any(|line| anchor(line) == heading);
                assert!(exists, "{}: {link}", page.display());
            }
            checked += 1;
        }
    }
    assert!(checked > 50, "found only {checked} links");
}

#[test]
fn the_index_lists_every_page() {
    let (index, docs) = (read("docs/README.md"), root().join("docs"));
    let pages = manual();
    for page in pages.iter().filter_map(|it| it.strip_prefix(&docs).ok()) {
        let link = format!("]({})", page.display());
        let is_listed = page == Path::new("README.md") || index.contains(&link);
        assert!(is_listed, "docs/README.md lacks {}", page.display());
    }
}

#[test]
fn every_source_path_exists() {
    let directories = "ci core ctl docs e2e net proto scenarios server sim tools";
    let mut checked = 0;
    for page in all_pages() {
        for quoted in read(&page).split('`').skip(1).step_by(2) {
            let top = quoted.split_once('/').map_or("", |(top, _)| top);
            // Capital letters mark a placeholder, such as `scenarios/NAME.toml`.
            let is_plain = |c| matches!(c, 'a'..='z' | '0'..='9' | '/' | '.' | '_' | '-');
            if directories.split(' ').any(|name| name == top) && quoted.chars().all(is_plain) {
                assert!(root().join(quoted).exists(), "{}: {quoted}", page.display());
                checked += 1;
            }
        }
    }
    assert!(checked > 50, "found only {checked} paths");
}

/// A member that is restarted with another data directory has neither its data nor its users.
#[test]
fn guides_and_packages_use_one_data_directory() {
    let files = [
        "docs/systemd/quorate.yml",
        "tools/release/debian/quorate.yml",
    ];
    let mut checked = 0;
    for page in manual().into_iter().chain(files.map(PathBuf::from)) {
        for rest in read(&page).split("data-dir").skip(1) {
            let path = rest
                .split([' ', ':', '=', '`', '\n'])
                .find(|it| !it.is_empty());
            if let Some(path) = path.filter(|it| it.starts_with("/var/lib/quorate")) {
                assert_eq!(path, "/var/lib/quorate/data", "{}", page.display());
                checked += 1;
            }
        }
    }
    assert!(checked > 4, "found only {checked} directories");
}

#[test]
fn the_security_guide_only_adds_tls_to_the_deployed_member() {
    let [deployed, secured] = ["deploy", "secure"].map(|guide| {
        let page = read(format!("docs/guides/{guide}.md")).replace("\\\n", "");
        let command = page.lines().find(|it| it.contains("$ quorate --name"));
        let words: Vec<_> = command.unwrap().split_whitespace().collect();
        words
            .join(" ")
            .replace("client-urls https:", "client-urls http:")
    });
    assert!(secured.starts_with(&deployed), "{deployed}\n{secured}");
}

/// A plain HTTP listener, even on loopback, would bypass the client certificates.
#[test]
fn the_production_configuration_serves_keys_only_over_tls() {
    let file = read("docs/systemd/quorate.yml");
    for key in ["listen-client-urls: ", "listen-peer-urls: "] {
        let urls = file.lines().find_map(|it| it.strip_prefix(key)).unwrap();
        for url in urls.split(',') {
            assert!(url.starts_with("https://"), "{key}{url}");
        }
    }
}

/// Code blocks are exempt from the line width limit, because they show real output.
#[test]
fn prose_is_wrapped() {
    for page in all_pages() {
        for line in read(&page).split("```").step_by(2).flat_map(str::lines) {
            let columns = line.chars().count();
            assert!(columns <= MAX_COLUMNS, "{}: {line}", page.display());
        }
    }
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

/// Checks that every bug in `etcd-bugs.md` names at least one existing test. On that page, each bug
/// is a list item, followed by one indented line per test. Each such line holds a name in
/// backticks: either `path::function` or the path of a simulator scenario file.
#[test]
fn every_listed_etcd_bug_has_a_regression_test() {
    let page = read("core/tests/etcd-bugs.md");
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

#[test]
fn the_architecture_diagram_shows_every_input_and_output() {
    let page = read("docs/architecture.md");
    let diagram = page.split("```").nth(1).unwrap();
    let input = read("core/src/protocol/interface/input.rs");
    let output = read("core/src/protocol/interface/output.rs");
    for source in [input, output] {
        let body = source
            .split_once("pub enum ")
            .unwrap()
            .1
            .split("\n}")
            .next()
            .unwrap();
        let lines = body.lines().filter_map(|line| line.strip_prefix("    "));
        let variants = lines.filter(|line| line.starts_with(char::is_uppercase));
        let is_separator = |it: char| !it.is_alphabetic();
        for name in variants.filter_map(|line| line.split(is_separator).next()) {
            assert!(diagram.split(is_separator).any(|it| it == name), "{name}");
        }
    }
}
