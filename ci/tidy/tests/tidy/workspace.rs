//! Workspace-wide checks of crate dependencies, build profiles and packaging.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use crate::root;

/// Enforces the crate layering. Below, `a -> b` means that `a` is allowed to depend on `b`, and on
/// the layers below `b`.
///
/// - `server -> backup -> net -> core -> proto`
/// - `net -> client -> proto`
/// - `sim -> backup -> core`
/// - `ctl -> net` and `bench -> net`
///
/// The command-line tools share `server/etcd-cli` and `server/daemon`.
///
/// `quorate-sim-clients` holds the simulator's socket-based clients, and depends on `sim`. The
/// clients are used by `sim/server`, which simulates whole servers, and by `sim/real`, which runs
/// real server processes. `bench` also uses the clients and `sim/real`.
///
/// Only `sim/server` and `quorateutl` depend on the server. `quorateutl` reuses the server's disk
/// and configuration code.
#[test]
fn dependencies_point_down() {
    // Each crate, without the prefix `quorate-`, and the crates that it may depend on.
    let allowed = BTreeMap::from([
        ("proto", ""),
        ("core", "proto"),
        ("client", "proto"),
        ("net", "client core proto"),
        ("testkit", "net client core proto"),
        ("etcd-cli", ""),
        ("daemon", ""),
        ("backup", "net core proto"),
        ("server", "backup daemon etcd-cli net client core proto"),
        ("ctl", "daemon etcd-cli net client core proto"),
        ("utl", "server backup daemon etcd-cli net core proto"),
        ("release", ""),
        ("tidy", ""),
        ("scheduler", "client"),
        ("sim-search", "etcd-cli"),
        ("sim", "client sim-search backup etcd-cli core proto"),
        ("model", "core proto"),
        ("mutants", "etcd-cli"),
        ("sim-threads", "sim-search core proto"),
        ("sim-chaos", "sim-search sim testkit net client core proto"),
        ("sim-clients", "sim net client core proto"),
        ("sim-real", "sim-clients sim testkit net core proto"),
        (
            "sim-server",
            "sim-search sim-clients sim server backup net client core proto",
        ),
        (
            "bench",
            "sim-real sim-clients sim testkit etcd-cli net client core proto",
        ),
    ]);
    let packages = packages();
    assert_eq!(packages.len(), allowed.len(), "list every crate here");
    for package in &packages {
        let may_use = allowed[package.name.trim_start_matches("quorate-")];
        for dependency in &package.dependencies {
            if let Some(name) = dependency.name.strip_prefix("quorate-")
                && dependency.kind != cargo_metadata::DependencyKind::Development
            {
                let is_allowed = may_use.split(' ').any(|it| it == name);
                assert!(is_allowed, "{} must not depend on {name}", package.name);
            }
        }
    }
}

/// Each top-level directory of the repository is one layer. Dependencies between crates in
/// different directories, including dev-dependencies, must not form a cycle of directories.
/// `e2e/testkit` is a layer of its own, because the tests of most crates use it.
#[test]
fn top_level_directories_do_not_import_each_other() {
    let top_level = |path: &Path| {
        let path = path.strip_prefix(root()).unwrap();
        let layer = usize::from(path.starts_with("e2e/testkit"));
        path.iter().nth(layer).unwrap().to_owned()
    };
    let mut imports = BTreeSet::new();
    for package in packages() {
        let from = top_level(package.manifest_path.as_ref());
        let paths = package.dependencies.into_iter().filter_map(|it| it.path);
        imports.extend(paths.map(|path| (from.clone(), top_level(path.as_ref()))));
    }
    imports.retain(|(from, to)| from != to);
    assert!(imports.contains(&("server".into(), "testkit".into())));
    // Detect cycles in the import graph. Each round removes every edge `(from, to)` for which `to`
    // has no remaining imports. If a round removes no edge, the remaining edges contain a cycle.
    while !imports.is_empty() {
        let importers: BTreeSet<_> = imports.iter().map(|(from, _)| from.clone()).collect();
        let before = imports.len();
        imports.retain(|(_, to)| importers.contains(to));
        assert!(imports.len() < before, "import cycle in {imports:?}");
    }
}

/// `cargo install --locked` must use the dependency versions that the workspace is tested with.
#[test]
fn the_package_for_cargo_install_has_the_versions_of_the_workspace() {
    let crates = |path: &str| -> BTreeSet<String> {
        let lock = std::fs::read_to_string(root().join(path)).unwrap();
        lock.split("[[package]]")
            .filter(|package| package.contains("\nchecksum = "))
            .map(|package| {
                package
                    .split("dependencies = ")
                    .next()
                    .unwrap_or_default()
                    .trim()
                    .to_owned()
            })
            .collect()
    };
    let workspace = crates("Cargo.lock");
    let installed = crates("tools/install/Cargo.lock");
    assert!(installed.len() > 100, "{installed:?}");
    let other: Vec<_> = installed.difference(&workspace).collect();
    assert!(
        other.is_empty(),
        "copy Cargo.lock to tools/install, and run `cargo metadata` there: {other:#?}"
    );
}

fn packages() -> Vec<cargo_metadata::Package> {
    let mut command = cargo_metadata::MetadataCommand::new();
    let metadata = command.current_dir(root()).no_deps().exec();
    metadata.unwrap().packages
}

/// `cargo test-slow` and the gate select the slow suites by their prefix.
#[test]
fn suites_that_cargo_test_skips_run_elsewhere() {
    let targets = packages().into_iter().flat_map(|package| package.targets);
    for suite in targets.filter(|it| it.is_test()) {
        let has_own_check = ["chart", "simulations"].contains(&&*suite.name);
        let is_slow = suite.name.starts_with("slow_") || has_own_check;
        assert_eq!(suite.test, !is_slow, "`test` of the suite {}", suite.name);
    }
}

/// Every test binary is compiled and linked separately, and Cargo runs one at a time.
#[test]
fn a_crate_has_at_most_two_test_binaries() {
    for package in packages() {
        let suites = package.targets.iter().filter(|it| it.is_test()).count();
        assert!(suites <= 2, "add a module to a suite of {}", package.name);
    }
}

/// Tests in other packages run these binaries. `cargo test` builds a package's binaries only if it
/// also runs one of that package's integration tests, and a leftover binary would hide the gap.
#[test]
fn cargo_test_builds_the_binaries_that_other_packages_run() {
    let tested = packages().into_iter().map(|package| package.targets);
    let tested = tested.filter(|targets| targets.iter().any(|it| it.is_test() && it.test));
    let built = tested.flatten().filter(|target| target.is_bin());
    let built: BTreeSet<_> = built.map(|target| target.name).collect();
    for binary in ["quorate", "quorateutl", "quorate-sim"] {
        assert!(built.contains(binary), "{binary} is not in {built:?}");
    }
}

#[test]
fn cargo_run_starts_a_member() {
    let defaults = packages().into_iter().filter_map(|it| it.default_run);
    assert_eq!(defaults.collect::<Vec<_>>(), ["quorate"]);
}

#[test]
fn the_dist_profile_resets_every_lowered_opt_level() {
    let manifest = std::fs::read_to_string(root().join("Cargo.toml")).unwrap();
    let overrides = |profile: &str| -> Vec<(&str, &str)> {
        let (_, rest) = manifest.split_once(profile).unwrap();
        let section = rest.lines().take_while(|line| !line.starts_with('['));
        section
            .filter_map(|line| line.split_once(".opt-level = "))
            .collect()
    };
    let lowered = overrides("[profile.release.package]");
    assert!(!lowered.is_empty());
    let reset: Vec<_> = lowered.iter().map(|(name, _)| (*name, "3")).collect();
    assert_eq!(overrides("[profile.dist.package]"), reset);
}

pub(crate) fn cargo_tree(edges: &str, arguments: &[&str]) -> String {
    let cargo = std::process::Command::new(env!("CARGO"))
        .current_dir(root())
        .args(["tree", "--prefix", "none", "--color", "never"])
        .args(["--edges", edges])
        .args(arguments)
        .output()
        .unwrap();
    assert!(cargo.status.success(), "{cargo:?}");
    String::from_utf8(cargo.stdout).unwrap()
}

/// If tests enable another feature of a crate, `cargo test` compiles that crate and all of its
/// dependents again after `cargo run`.
#[test]
fn tests_reuse_the_dependencies_that_cargo_run_builds() {
    let crates_with_features = |edges: &str| -> BTreeSet<String> {
        let tree = cargo_tree(edges, &["--format", "{p} {f}"]);
        let lines = tree.lines().map(|line| line.trim_end_matches(" (*)"));
        lines.map(str::to_owned).collect()
    };
    let for_tests = crates_with_features("normal,dev,no-proc-macro");
    let for_run = crates_with_features("normal,no-proc-macro");
    let rebuilt = for_run.difference(&for_tests);
    let rebuilt: Vec<_> = rebuilt.filter_map(|it| it.split(' ').next()).collect();
    // The simulator's client, tokio's paused clock and tonic's router stay out of shipped binaries.
    assert_eq!(
        rebuilt,
        ["quorate-sim", "tokio", "tonic"],
        "enable harmless test features in e2e/testkit/Cargo.toml"
    );
}

/// madsim must be linked only into builds with `--cfg madsim`.
#[test]
fn madsim_is_absent_from_normal_builds() {
    let tree = |arguments: &[&str]| cargo_tree("normal,build", arguments);
    let ordinary = tree(&["--workspace"]);
    assert!(ordinary.contains("tokio v"), "{ordinary}");
    assert!(!ordinary.contains("madsim"), "{ordinary}");
    let simulated = tree(&[
        "--package",
        "quorate-sim-server",
        "--config",
        "build.rustflags=['--cfg','madsim']",
    ]);
    assert!(simulated.contains("madsim-tokio v"), "{simulated}");
}

/// A second crypto provider makes rustls panic in an application that relies on its default one.
#[test]
fn the_client_offers_tls_without_a_crypto_provider() {
    let arguments = [
        "--package=quorate-client",
        "--no-default-features",
        "--features=tls-no-provider",
    ];
    let tree = cargo_tree("normal", &arguments);
    let has = |name| tree.lines().any(|it| it.split(' ').next() == Some(name));
    assert!(has("rustls") && !has("aws-lc-rs") && !has("ring"), "{tree}");
}

/// A packaged crate contains only its own directory, so `include_str!` and `include_bytes!` must
/// not refer to files outside it.
#[test]
fn published_crates_contain_their_included_files() {
    let packages = packages();
    let mut checked = 0;
    for package in &packages {
        if package.publish.as_ref().is_some_and(Vec::is_empty) {
            continue;
        }
        let directory = package.manifest_path.parent().unwrap();
        let mut pending = vec![directory.join("src").into_std_path_buf()];
        while let Some(path) = pending.pop() {
            if path.is_dir() {
                let entries = std::fs::read_dir(&path).unwrap();
                pending.extend(entries.flatten().map(|entry| entry.path()));
                continue;
            }
            let is_test = path
                .iter()
                .any(|part| part == "tests" || part == "tests.rs");
            if is_test || path.extension() != Some("rs".as_ref()) {
                continue;
            }
            let text = std::fs::read_to_string(&path).unwrap();
            for included in text.split("include_").skip(1).filter_map(|rest| {
                let (kind, rest) = rest.split_once("!(\"")?;
                (kind == "str" || kind == "bytes").then(|| rest.split('"').next())?
            }) {
                // An included file must be inside the crate's directory. `cargo package` follows
                // symlinks, but omits a file whose path leaves that directory through `..`.
                let parent_segments = included.split('/').filter(|part| *part == "..").count();
                let depth = path.parent().unwrap().strip_prefix(directory);
                let depth = depth.unwrap().iter().count();
                assert!(parent_segments <= depth, "{}: {included}", path.display());
                checked += 1;
            }
        }
    }
    assert!(checked > 5, "only {checked} files are included");
}

/// The console's stylesheet is a symlink, which `cargo package` replaces with the file.
#[test]
fn the_console_and_the_html_report_have_the_same_stylesheet() {
    let read = |path: &str| std::fs::read_to_string(root().join(path)).unwrap();
    assert_eq!(
        read("cli/ctl/src/console/look.css"),
        read("sim/src/report/page/look.css")
    );
}

/// Tests and checkers may repeat the texts, as independent oracles.
#[test]
fn the_product_takes_etcds_error_texts_from_proto() {
    let table = std::fs::read_to_string(root().join("core/proto/src/errors.rs")).unwrap();
    let texts: Vec<_> = table.split('"').skip(1).step_by(2).collect();
    assert!(texts.contains(&"etcdserver: "));
    let product = ["cli", "core", "net", "server"];
    for path in product.iter().flat_map(|it| rust_files(&root().join(it))) {
        let name = path.strip_prefix(root()).unwrap().to_str().unwrap();
        let source = std::fs::read_to_string(&path).unwrap();
        let code = source.split("\nmod tests {").next().unwrap();
        let retyped = texts.iter().find(|it| code.contains(&format!("\"{it}")));
        if let Some(text) = retyped.filter(|_| !name.contains("tests") && source != table) {
            panic!("{name} retypes {text:?}: use `quorate_proto::errors`");
        }
    }
}

pub(crate) fn rust_files(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory).unwrap().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if entry.path().is_dir() && !name.starts_with("target") && !name.starts_with('.') {
            files.extend(rust_files(&entry.path()));
        } else if name.ends_with(".rs") {
            files.push(entry.path());
        }
    }
    files
}
