//! Reads etcd's configuration file, in YAML or JSON.
//!
//! Keys are flag names, except in the groups that etcd nests, such as
//! `client-transport-security.cert-file`. Each value is parsed by its flag's type, whether or not
//! it is quoted. A duration is integer nanoseconds or a string like `10m`, and a list is a sequence
//! or a comma-separated string. A key without a value keeps its default. If a key repeats, the last
//! value wins. Quorate's own keys have stricter rules, in [`extensions`].

mod extensions;

use std::path::Path;

use quorate_etcd_cli::config_file::yaml::{self, Data, Node};
use quorate_etcd_cli::config_file::{GROUPS, audit, group_keys};
use quorate_etcd_cli::go::duration;
use quorate_etcd_cli::go::number::{parse_bool, parse_uint};
use quorate_net::text::decode;

use super::ConfigError;
use super::extensions::{Ignored, PASSWORD, resembling};
use super::flags::{Flag, Kind, Section, find, find_setting};
use super::legacy::{LegacyFlag, find_legacy};
use super::notice::Notice;
use super::settings::{Settings, Value};

/// Flags for which etcd has no configuration file key.
const NOT_IN_FILES: [&str; 5] = [
    "raft-read-timeout",
    "raft-write-timeout",
    "discovery-fallback",
    "config-file",
    "version",
];

/// Reads the settings from the file at `path`.
pub(super) fn read(path: &str, notices: &mut Vec<Notice>) -> Result<Settings, ConfigError> {
    let bytes = std::fs::read(Path::new(path)).map_err(|error| format!("open {path}: {error}"))?;
    let text = decode(&bytes).map_err(|error| format!("{path}: {error}"))?;
    let settings = parse(&text, notices).map_err(|error| with_foreign_syntax_hint(error, &text))?;
    let message = "loaded server configuration, other configuration command line flags and \
                   environment variables will be ignored if provided";
    notices.push(Notice::info(message).with("path", path));
    Ok(settings)
}

fn parse(text: &str, notices: &mut Vec<Notice>) -> Result<Settings, ConfigError> {
    let syntax_error = |error: String| {
        let hint = line_with_non_breaking_space(text);
        let hint = hint.map_or(String::new(), |line| {
            format!("; line {line} contains a non-breaking space, replace it with a normal space")
        });
        let tab = text.lines().position(|line| line.starts_with('\t'));
        let tab = tab.map_or(String::new(), |index| {
            format!("; line {} is indented with a tab, use spaces", index + 1)
        });
        format!("error converting YAML to JSON: yaml: {error}{hint}{tab}")
    };
    let mut settings = Settings::default();
    let document = yaml::parse(text).map_err(syntax_error)?;
    if let Some(document) = document.filter(|document| !is_null(document)) {
        add_group("", &document, &mut settings, notices)?;
        let repeated = document.discarded_keys().filter_map(find);
        for flag in repeated.filter(|it| it.is_extension()) {
            settings.ignore(flag, Ignored::Repeated);
        }
        // Quorate's own keys have their own checks.
        let mut findings = audit::findings(&document);
        findings.retain(|it| !find(&it.key).is_some_and(Flag::is_extension));
        for finding in findings {
            let (key, problem, remedy) = (finding.key, finding.problem, finding.remedy);
            if finding.is_fatal {
                return Err(format!("configuration file: {key} is not supported; {remedy}").into());
            }
            let warning = unknown_key_notice(key.clone());
            notices.retain(|notice| *notice != warning);
            let reason = format!("{problem} in the configuration file; {remedy}");
            notices.push(Notice::unenforced(&key, &reason));
        }
    }
    Ok(settings)
}

/// Adds the number of the first line that is a Markdown fence or a JavaScript comment.
fn with_foreign_syntax_hint(error: ConfigError, text: &str) -> ConfigError {
    let is_foreign = |line: &str| {
        ["```", "// "]
            .iter()
            .any(|it| line.trim_start().starts_with(it))
    };
    match text.lines().position(is_foreign) {
        Some(index) => format!(
            "{error}; line {} is neither YAML nor JSON, remove it",
            index + 1
        )
        .into(),
        None => error,
    }
}

/// Returns the number of the first line with a non-breaking space, which is common in text copied
/// from web pages.
fn line_with_non_breaking_space(text: &str) -> Option<usize> {
    let found = text.lines().position(|line| line.contains('\u{a0}'));
    found.map(|line| line + 1)
}

fn add_group(
    group: &str,
    node: &Node,
    settings: &mut Settings,
    notices: &mut Vec<Notice>,
) -> Result<(), ConfigError> {
    let Data::Mapping(pairs) = &node.data else {
        let section = if group.is_empty() {
            "configuration file"
        } else {
            group
        };
        let reason = format!("invalid {section}: expected a mapping of keys to values");
        return Err(error_at(node, &reason));
    };
    for (key_node, value) in pairs.iter() {
        let Some(key) = key_node.text() else {
            let reason = "keys in the configuration file must be strings";
            return Err(error_at(key_node, reason));
        };
        // etcd converts the file to JSON, and Go's JSON decoder matches keys case-insensitively.
        let key = key.to_ascii_lowercase();
        let path = if group.is_empty() {
            key.clone()
        } else {
            format!("{group}.{key}")
        };
        let is_group = group_keys(&path).is_some();
        if is_group && !is_null(value) {
            add_group(&path, value, settings, notices)?;
        } else if let Some(flag) = find(&path).filter(|it| is_empty_extension(it, value)) {
            settings.ignore(flag, Ignored::Empty);
        } else if is_null(value) {
            // A null value keeps the default.
        } else if let Some(flag) = flag_for_key(group, &key) {
            let value =
                read_value(&path, flag, value).map_err(|reason| error_at(value, &reason))?;
            if let Some(value) = value {
                settings.set_value(flag, value);
            }
        } else if let Some(legacy) = find_legacy(&key).filter(|_| group.is_empty()) {
            add_legacy_key(&path, legacy, value, settings, notices)?;
        } else if !is_group {
            if let Some(flag) = resembling(&key) {
                settings.ignore(flag, Ignored::Misspelled(path.clone()));
            }
            for (child, _) in value.entries() {
                if let Some(flag) = resembling(&format!("{key}.{child}")) {
                    settings.ignore(flag, Ignored::Misspelled(format!("{path}.{child}")));
                }
            }
            notices.push(unknown_key_notice(path));
        }
    }
    Ok(())
}

fn unknown_key_notice(path: String) -> Notice {
    Notice::warn("unknown key in the configuration file").with("key", path)
}

fn error_at(node: &Node, reason: &str) -> ConfigError {
    ConfigError(format!("{reason} (line {})", node.line))
}

/// Returns whether the flag `name` belongs in a nested section of a configuration file, such as
/// `client-transport-security`, rather than at the top level.
fn is_nested(name: &str) -> bool {
    let mut keys = GROUPS.iter().flat_map(|(_, keys)| *keys);
    keys.any(|(_, flag)| *flag == name)
}

fn flag_for_key(group: &str, key: &str) -> Option<&'static Flag> {
    if group.is_empty() {
        let is_top_level = !is_nested(key) && !NOT_IN_FILES.contains(&key);
        return find(key).filter(|flag| is_top_level && flag.section != Section::Obsolete);
    }
    let (_, flag) = group_keys(group)?.iter().find(|(name, _)| *name == key)?;
    find_setting(flag)
}

/// Handles a configuration file key that only older etcd versions have. Normally stores the key's
/// value in `settings`. If the value would enable a removed feature, adds an "unknown key" warning
/// to `notices` instead.
fn add_legacy_key(
    path: &str,
    legacy: &'static LegacyFlag,
    node: &Node,
    settings: &mut Settings,
    notices: &mut Vec<Notice>,
) -> Result<(), ConfigError> {
    let value = match legacy.renamed_flag() {
        Some(flag) => read_value(path, flag, node).map_err(|reason| error_at(node, &reason))?,
        None => {
            let text = node.text().unwrap_or_default();
            let as_bool = parse_yaml_1_1_bool(text).map(|on| on.to_string());
            let value = legacy.parse(as_bool.as_deref().unwrap_or(text));
            value.transpose().map_err(|reason| {
                error_at(node, &format!("configuration file: {path}: {reason}"))
            })?
        }
    };
    match value {
        Some(value) => settings.set_legacy(legacy, value),
        None => notices.push(unknown_key_notice(path.to_owned())),
    }
    Ok(())
}

fn is_null(node: &Node) -> bool {
    matches!(node.data, Data::Null)
}

/// Whether `node` leaves one of Quorate's own flags unset. An empty password counts as unset, so
/// that a placeholder in the file cannot override the variable and leave the cluster open.
fn is_empty_extension(flag: &Flag, node: &Node) -> bool {
    flag.is_extension() && (is_null(node) || (flag.name == PASSWORD && node.text() == Some("")))
}

/// Parses `node` as a value of `flag`. Returns `None` to keep the default.
fn read_value(path: &str, flag: &'static Flag, node: &Node) -> Result<Option<Value>, String> {
    let invalid = |reason: String| format!("configuration file: {path}: {reason}");
    if flag.kind == Kind::Quotas {
        return Ok(Some(Value::List(
            extensions::quotas(node).map_err(invalid)?,
        )));
    }
    let texts = match &node.data {
        // As in etcd, a null item is an empty name. Dropping it could leave an empty allowlist,
        // which admits everyone.
        Data::Sequence(items) if flag.name.contains("-allowed-") => {
            let names = items
                .iter()
                .map(|it| it.text().or(is_null(it).then_some("")));
            names.collect()
        }
        Data::Sequence(items) => {
            let items = items.iter().filter(|item| !is_null(item));
            items.map(Node::text).collect::<Option<Vec<_>>>()
        }
        _ => node.text().map(|text| vec![text]),
    };
    let mismatch = |expected: &str| {
        let found = node
            .text()
            .map_or(String::new(), |text| format!(", found {text:?}"));
        format!("configuration file: {path}: expected {expected}{found}")
    };
    let is_list = matches!(node.data, Data::Sequence(_));
    let takes_list = matches!(flag.kind, Kind::Set | Kind::List | Kind::Urls | Kind::Gates);
    let texts = match texts {
        Some(texts) if !is_list || takes_list => texts,
        _ if takes_list => return Err(mismatch("a list of strings")),
        _ => return Err(mismatch("a single value")),
    };
    if is_list && matches!(flag.kind, Kind::Set | Kind::List) {
        let mut texts: Vec<_> = texts.into_iter().map(str::to_owned).collect();
        if flag.kind == Kind::Set {
            texts.sort();
            texts.dedup();
        }
        return Ok(Some(Value::List(texts)));
    }
    let text = texts.join(",");
    Ok(Some(match flag.kind {
        Kind::Bool => {
            let word = if flag.is_extension() {
                text.trim()
            } else {
                &text
            };
            Value::Bool(parse_yaml_1_1_bool(word).ok_or_else(|| mismatch("true or false"))?)
        }
        Kind::Unsigned(max) => {
            let number = parse_integer(&text).ok_or_else(|| mismatch("an integer"))?;
            let number = u64::try_from(number).ok().filter(|number| *number <= max);
            Value::Unsigned(number.ok_or_else(|| mismatch(&format!("a number from 0 to {max}")))?)
        }
        Kind::Signed => {
            let number = parse_integer(&text).and_then(|number| i64::try_from(number).ok());
            Value::Signed(number.ok_or_else(|| mismatch("an integer"))?)
        }
        Kind::Duration => {
            let nanoseconds = parse_integer(&text).and_then(|number| i64::try_from(number).ok());
            let read = nanoseconds.or_else(|| duration::parse(&text).ok());
            let expected = "a duration such as 10m or an integer number of nanoseconds";
            Value::Duration(read.ok_or_else(|| mismatch(expected))?)
        }
        Kind::ExtendedDuration | Kind::Size => extensions::quantity(flag, &text)
            .map_err(|expected| invalid(format!("{expected}, found {text:?}")))?,
        _ => return read_text(path, flag, &text),
    }))
}

fn read_text(path: &str, flag: &'static Flag, text: &str) -> Result<Option<Value>, String> {
    let keeps_default = matches!(
        flag.kind,
        Kind::Urls | Kind::Set | Kind::Choice(_) | Kind::Gates
    );
    if text.is_empty() && keeps_default {
        return Ok(None);
    }
    let value = Value::parse(flag, text).map_err(|reason| match flag.kind {
        Kind::Urls => format!("unexpected error setting up {path}: {reason}"),
        Kind::Choice(_) if flag.name == "initial-cluster-state" => {
            format!("unexpected clusterState {text:?}")
        }
        _ => reason,
    })?;
    Ok(Some(value))
}

/// Parses an integer in any YAML or Go notation. A float without a fractional part is accepted too,
/// because Helm renders large integers as floats, such as `8.589934592e+09`.
fn parse_integer(text: &str) -> Option<i128> {
    // YAML 1.1 allows underscores anywhere after the first character.
    let text = match text.starts_with('_') {
        true => text,
        false => &text.replace('_', ""),
    };
    let (sign, digits) = match text.strip_prefix('-') {
        Some(digits) => (-1, digits),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    };
    if let Ok(number) = parse_uint(digits, 0) {
        return Some(sign * i128::from(number));
    }
    if !digits.starts_with(|c: char| c.is_ascii_digit() || c == '.') {
        return None;
    }
    let number = digits.parse::<f64>().ok()?;
    // Above 2^53, an `f64` cannot represent every integer.
    let is_exact = number.fract() == 0.0 && number <= 9_007_199_254_740_992.0;
    is_exact.then_some(sign * number as i128)
}

/// Parses a boolean. Accepts the spellings of YAML 1.1 (etcd's YAML version), such as `yes` and
/// `off`, and the spellings that are valid on the command line.
fn parse_yaml_1_1_bool(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "y" | "yes" | "on" => Some(true),
        "n" | "no" | "off" => Some(false),
        word => parse_bool(word).ok(),
    }
}

#[cfg(test)]
mod reference;
#[cfg(test)]
mod tests;
