//! Tests that the documentation matches the flag definitions in `FLAGS`. The tests cover
//! `docs/reference/compatibility.md`, the systemd example and the help text.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::Path;

use super::flags::{FLAGS, Support};
use super::gates::GATES;

/// Returns how a flag or gate with this level of support differs from etcd, or `None` if it behaves
/// the same. Obsolete flags behave the same, because etcd ignores them too.
fn difference(support: Support) -> Option<&'static str> {
    match support {
        Support::Works | Support::Obsolete => None,
        Support::NoEffect(reason) => Some(reason),
        Support::NotYet => Some("not supported yet; rejected at startup"),
    }
}

/// The maximum length of a table row, which is the line width limit of the Markdown documentation.
const ROW_WIDTH_MAX: usize = 120;

/// Renders a Markdown table of the flags or gates that differ from etcd. Names that differ for the
/// same reason share a row, and continue in another row when the line is full.
fn table(title: &str, differences: impl Iterator<Item = (String, Support)>) -> String {
    let mut rows: Vec<(&str, Vec<String>)> = Vec::new();
    for (name, support) in differences {
        let Some(reason) = difference(support) else {
            continue;
        };
        let fits = |names: &[String]| {
            format!("| {}, {name} | {reason} |", names.join(", ")).len() <= ROW_WIDTH_MAX
        };
        match rows
            .iter_mut()
            .find(|(other, names)| *other == reason && fits(names))
        {
            Some((_, names)) => names.push(name),
            None => rows.push((reason, vec![name])),
        }
    }
    let mut table = format!("| {title} | reason |\n|---|---|\n");
    for (reason, names) in rows {
        writeln!(table, "| {} | {reason} |", names.join(", ")).unwrap();
    }
    table
}

/// Returns `page` with `table` between the `<!-- name -->` and `<!-- end -->` markers.
fn with_table(page: &str, name: &str, table: &str) -> String {
    let start = format!("<!-- {name} -->\n");
    let (before, rest) = page
        .split_once(&start)
        .expect("the page marks where the table starts");
    let (_, after) = rest
        .split_once("<!-- end -->")
        .expect("the page marks where the table ends");
    format!("{before}{start}{table}<!-- end -->{after}")
}

/// Checks the flag and gate tables in `compatibility.md`. To regenerate them, run `ci/reference.sh`.
#[test]
fn reference_page_of_differences_is_current() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/compatibility.md");
    let page = std::fs::read_to_string(&path).unwrap();
    let flags = FLAGS
        .iter()
        .map(|it| (format!("`--{}`", it.name), it.support));
    let gates = GATES
        .iter()
        .map(|it| (format!("`{}`", it.name), it.support));
    let expected = with_table(&page, "flags", &table("flag", flags));
    let expected = with_table(&expected, "gates", &table("gate", gates));
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        std::fs::write(&path, &expected).unwrap();
    } else {
        assert!(page == expected, "{}: run ci/reference.sh", path.display());
    }
}

fn systemd_example_path(name: &str) -> std::path::PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../docs/systemd")
        .join(name)
}

#[test]
fn example_config_is_valid_and_matches_the_systemd_unit() {
    let example = systemd_example_path("quorate.yml");
    let argument = format!("--config-file={}", example.display());
    let config = super::load(&[argument], &[]).unwrap();
    let notices: Vec<_> = config
        .notices
        .iter()
        .skip(1) // The first notice only reports that a file was loaded.
        .map(|notice| &notice.message)
        .collect();
    assert_eq!(
        notices,
        ["Running http and grpc server on single port. This is not recommended for production."]
    );
    assert!(config.memory_mlock && config.gates.enabled("CompactHashCheck"));
    let unit = std::fs::read_to_string(systemd_example_path("quorate.service")).unwrap();
    for line in [
        "Type=notify",
        "LimitMEMLOCK=infinity",
        "LimitNICE=-15",
        "StateDirectory=quorate",
        "ExecStart=/usr/bin/quorate --config-file /etc/quorate/quorate.yml",
    ] {
        assert!(unit.lines().any(|found| found == line), "{line}");
    }
    assert!(config.data_dir.starts_with("/var/lib/quorate"));
}

/// Flags that etcd's help lists but its parser rejects.
const ONLY_IN_ETCD_HELP: [&str; 2] = ["discovery", "discovery-proxy"];

/// Flags that appear in the flag list of Quorate's help, but only in the usage lines of etcd's
/// help.
const ONLY_IN_ETCD_USAGE: [&str; 2] = ["config-file", "version"];

/// Defaults that etcd's help misstates, as (flag, stated default, actual default).
const MISSTATED_DEFAULTS: [(&str, &str, &str); 6] = [
    ("backend-bbolt-freelist-type", "map", ""),
    ("backend-batch-interval", "", "0s"),
    ("compaction-batch-limit", "1000", "0"),
    ("max-concurrent-streams", "math.MaxUint32", "4294967295"),
    ("v2-deprecation", "write-only", ""),
    ("watch-progress-notify-interval", "10m", "0s"),
];

/// Flags that Quorate's help lists in a different group than etcd's help does, because etcd's group
/// is unrelated to the flag. Each pair is (flag, etcd's group).
const REGROUPED_FLAGS: [(&str, &str); 1] = [("peer-skip-client-san-verification", "Features")];

/// Parses a help text into a map from flag name to group and default value.
fn parse_help(help: &str) -> BTreeMap<String, (String, Option<String>)> {
    let (mut group, mut flags) = (String::new(), BTreeMap::new());
    for line in help.lines() {
        if let Some(title) = line.strip_suffix(':').filter(|_| !line.starts_with(' ')) {
            group = title.to_owned();
        } else if let Some(flag) = line.strip_prefix("  --").filter(|_| !group.is_empty()) {
            let (name, default) = flag.split_once(' ').unwrap_or((flag, "''"));
            let default = default.trim_matches('\'').to_owned();
            flags.insert(name.to_owned(), (group.clone(), Some(default)));
        }
    }
    flags
}

fn etcd_flags() -> BTreeMap<String, (String, Option<String>)> {
    let (mut group, mut flags) = (String::new(), BTreeMap::new());
    for line in include_str!("etcd-3.7.4.txt").lines() {
        match line
            .strip_prefix('[')
            .and_then(|line| line.strip_suffix(']'))
        {
            Some(title) => group = title.to_owned(),
            None if line.starts_with('#') => {}
            None => {
                let (name, default) = match line.split_once('\t') {
                    Some((name, default)) => (name, Some(default.to_owned())),
                    None => (line, None),
                };
                flags.insert(name.to_owned(), (group.clone(), default));
            }
        }
    }
    flags
}

#[test]
fn help_has_etcds_flags_in_etcds_groups_with_etcds_defaults() {
    let (ours, mut theirs) = (parse_help(&super::help::flags_text()), etcd_flags());
    for name in ONLY_IN_ETCD_HELP {
        assert!(theirs.remove(name).is_some(), "{name}");
        let outcome = super::load(&[format!("--{name}=a")], &[]);
        assert!(
            matches!(outcome, Err(super::NotRunnable::Misused(_))),
            "{name}"
        );
    }
    let names = |flags: &BTreeMap<_, _>| flags.keys().cloned().collect::<BTreeSet<String>>();
    let missing: Vec<_> = names(&theirs).difference(&names(&ours)).cloned().collect();
    assert_eq!(missing, [""; 0], "etcd flags are missing from the help");
    let is_quorate_only = |name: &str| super::flags::find(name).is_some_and(|it| it.is_extension());
    let (our_names, etcd_names) = (names(&ours), names(&theirs));
    let added = our_names.difference(&etcd_names).cloned();
    let added: Vec<_> = added.filter(|name| !is_quorate_only(name)).collect();
    assert_eq!(
        added, ONLY_IN_ETCD_USAGE,
        "the help lists flags that etcd does not have"
    );
    for (name, (group, default)) in &theirs {
        let (our_group, our_default) = &ours[name];
        let differs = REGROUPED_FLAGS
            .iter()
            .any(|(flag, etcd_group)| flag == name && etcd_group == group);
        assert!(
            our_group == group || differs,
            "{name}: {our_group:?}, etcd {group:?}"
        );
        let Some(default) = default else { continue };
        let actual = MISSTATED_DEFAULTS
            .iter()
            .find(|(flag, stated, _)| flag == name && stated == default)
            .map_or(default.as_str(), |(_, _, actual)| actual);
        assert_eq!(our_default.as_deref(), Some(actual), "{name}");
    }
}
