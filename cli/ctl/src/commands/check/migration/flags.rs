//! Classifies the flags on a member's command line for a migration to Quorate. The classes are the
//! flags that Quorate rejects, the flags that Quorate ignores, and the flags to remove when the
//! member is restarted.

/// Flags that Quorate accepts but ignores, as listed in `docs/reference/compatibility.md`.
const IGNORED: [&str; 14] = [
    "snapshot-count",
    "max-snapshots",
    "backend-bbolt-freelist-type",
    "backend-batch-interval",
    "backend-batch-limit",
    "bootstrap-defrag-threshold-megabytes",
    "grpc-keepalive-min-time",
    "socket-reuse-address",
    "compaction-batch-limit",
    "compaction-sleep-interval",
    "downgrade-check-time",
    "snapshot-catchup-entries",
    // Names used by older etcd versions.
    "experimental-snapshot-catch-up-entries",
    "experimental-snapshot-catchup-entries",
];

/// The flags to remove when a member switches between etcd and Quorate, in either direction.
/// Quorate does not support etcd's legacy discovery flags, and etcd does not support Quorate's own
/// flags. `force-new-cluster` is removed because it would make the member leave its cluster at
/// every start.
const DROPPED_ON_RESTART: [&str; 17] = [
    "discovery",
    "discovery-proxy",
    "force-new-cluster",
    "adaptive-availability",
    "auto-rejoin",
    "backup-dir",
    "backup-image-interval",
    "backup-key-file",
    "backup-retention",
    "initial-root-password",
    "leave-slow-disk-after",
    "promote-learners-after",
    "replace-members-after",
    "require-auth",
    "scrub-interval",
    "value-cache-bytes",
    "prefix-quota-bytes",
];

/// A flag parsed from a command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Flag<'a> {
    name: &'a str,
    value: Option<&'a str>,
    /// Number of arguments that the flag occupies: 2 for `--name value`, otherwise 1.
    length: usize,
}

/// Parses the flag at the start of `arguments`, or returns `None` if the first argument is not a
/// flag.
fn parse_first(arguments: &[String]) -> Option<Flag<'_>> {
    let flag = arguments.first()?.strip_prefix('-')?;
    let flag = flag.strip_prefix('-').unwrap_or(flag);
    if let Some((name, value)) = flag.split_once('=') {
        let value = Some(value);
        return Some(Flag {
            name,
            value,
            length: 1,
        });
    }
    let next = arguments.get(1).filter(|next| !next.starts_with('-'));
    Some(Flag {
        name: flag,
        value: next.map(String::as_str),
        length: 1 + usize::from(next.is_some()),
    })
}

/// Parses all flags, and pairs each with the raw arguments that it occupies.
fn parse_all(mut arguments: &[String]) -> Vec<(Flag<'_>, &[String])> {
    let mut flags = Vec::new();
    while let Some((_, rest)) = arguments.split_first() {
        let Some(parsed) = parse_first(arguments) else {
            arguments = rest;
            continue;
        };
        let (raw, rest) = arguments.split_at(parsed.length);
        flags.push((parsed, raw));
        arguments = rest;
    }
    flags
}

/// Returns the arguments to keep when a member switches between etcd and Quorate, and the names of
/// the flags that were removed.
pub(super) fn for_restart(arguments: &[String]) -> (Vec<String>, Vec<&str>) {
    let (mut kept, mut dropped) = (Vec::new(), Vec::new());
    for (parsed, raw) in parse_all(arguments) {
        if DROPPED_ON_RESTART.contains(&parsed.name) {
            dropped.push(parsed.name);
        } else {
            kept.extend_from_slice(raw);
        }
    }
    (kept, dropped)
}

/// Returns the value of `--config-file`.
pub(super) fn config_file(arguments: &[String]) -> Option<&str> {
    value(arguments, "config-file")
}

pub(super) fn value<'a>(arguments: &'a [String], name: &str) -> Option<&'a str> {
    let mut flags = parse_all(arguments).into_iter();
    let (flag, _) = flags.rfind(|(flag, _)| flag.name == name)?;
    flag.value.filter(|value| !value.is_empty())
}

/// Returns the flags in `arguments` that Quorate ignores.
pub(super) fn ignored(arguments: &[String]) -> Vec<&str> {
    let names = parse_all(arguments)
        .into_iter()
        .map(|(parsed, _)| parsed.name);
    names
        .filter(|name| IGNORED.contains(&name.trim_start_matches("experimental-")))
        .collect()
}

/// Returns the flags in `arguments` that Quorate rejects: those that enable the v2 API or the v2
/// proxy. etcd 3.6 lacks these two features too.
pub(super) fn rejected(arguments: &[String]) -> Vec<&str> {
    let is_rejected = |parsed: &Flag<'_>| match (parsed.name, parsed.value) {
        ("enable-v2", value) => {
            !matches!(value, Some("false" | "f" | "F" | "0" | "FALSE" | "False"))
        }
        ("experimental-enable-v2v3", value) => value.is_some_and(|value| !value.is_empty()),
        ("proxy", value) => value.is_some_and(|value| !value.is_empty() && value != "off"),
        _ => false,
    };
    let flags = parse_all(arguments).into_iter().map(|(parsed, _)| parsed);
    flags
        .filter(is_rejected)
        .map(|parsed| parsed.name)
        .collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;

    fn arguments(line: &str) -> Vec<String> {
        line.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn ignored_flags_match_the_documentation() {
        let docs =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/compatibility.md");
        let docs = std::fs::read_to_string(docs).unwrap();
        let (_, table) = docs.split_once("<!-- flags -->").unwrap();
        let (table, _) = table.split_once("<!-- end -->").unwrap();
        let names = table.split("`--").skip(1);
        let names: BTreeSet<_> = names.filter_map(|text| text.split('`').next()).collect();
        let ours = IGNORED
            .into_iter()
            .filter(|name| !name.starts_with("experimental-"));
        assert_eq!(ours.collect::<BTreeSet<_>>(), names);
    }

    #[test]
    fn flags_are_recognized_in_every_syntax() {
        let line = arguments(
            "--name m1 -snapshot-count=5 --enable-v2 --force-new-cluster --experimental-compaction-batch-limit 7 \
             --proxy off --discovery https://example.com/1 --listen-client-urls http://127.0.0.1:1",
        );
        assert_eq!(
            ignored(&line),
            ["snapshot-count", "experimental-compaction-batch-limit"]
        );
        assert_eq!(rejected(&line), ["enable-v2"]);
        let (kept, dropped) = for_restart(&line);
        assert_eq!(dropped, ["force-new-cluster", "discovery"]);
        assert_eq!(
            kept.join(" "),
            "--name m1 -snapshot-count=5 --enable-v2 --experimental-compaction-batch-limit 7 --proxy off \
             --listen-client-urls http://127.0.0.1:1"
        );
        assert_eq!(rejected(&arguments("--enable-v2=false")), [""; 0]);
    }

    #[test]
    fn secrets_that_only_quorate_accepts_are_dropped() {
        let line = arguments("--backup-key-file key --name m1 --initial-root-password=secret");
        assert_eq!(for_restart(&line).0, ["--name", "m1"]);
    }
}
