//! Reads flags from environment variables, following etcd's rules. A variable's name starts with
//! `ETCD_` or `QUORATE_`. A flag that etcd does not have requires the `QUORATE_` prefix. It is an
//! error to set the same flag both on the command line and in the environment.

use std::ffi::OsString;

use super::extensions::secrets::{HIDDEN, redact};
use super::extensions::{self, Ignored};
use super::flags::{FLAGS, Flag, Section, find};
use super::legacy::find_variable;
use super::notice::Notice;
use super::settings::{Settings, Value};

/// The two equivalent prefixes of environment variables.
pub(super) const PREFIXES: [&str; 2] = ["ETCD_", "QUORATE_"];

/// Whether the environment variable `name` sets `flag`. A flag that exists only in Quorate requires
/// the `QUORATE_` prefix. etcd has no `ETCD_` variable for such a flag, so a deployment script
/// might already use that name for its own purposes.
fn is_variable_for(name: &str, flag: &Flag) -> bool {
    let prefixes = match flag.is_extension() {
        true => &PREFIXES[1..],
        false => &PREFIXES,
    };
    prefixes
        .iter()
        .any(|prefix| name.strip_prefix(prefix) == Some(variable_name(flag.name).as_str()))
}

/// Converts the variables of the process to text. A variable that is not UTF-8 is dropped, unless it
/// sets a flag. Its name is then the error.
pub(crate) fn decode_variables(
    variables: impl Iterator<Item = (OsString, OsString)>,
) -> Result<Vec<(String, String)>, String> {
    let mut decoded = Vec::new();
    for (name, value) in variables {
        match (name.into_string(), value.into_string()) {
            (Ok(name), Ok(value)) => decoded.push((name, value)),
            (Ok(name), Err(_)) if FLAGS.iter().any(|flag| is_variable_for(&name, flag)) => {
                return Err(name);
            }
            _ => {}
        }
    }
    Ok(decoded)
}

/// Returns a flag's environment variable name, without the prefix.
pub(super) fn variable_name(flag_name: &str) -> String {
    flag_name.to_ascii_uppercase().replace('-', "_")
}

/// Returns the name and value of the environment variable that sets `flag_name`, if there is one.
/// Empty variables are ignored. A flag can be set with either the `ETCD_` or the `QUORATE_` prefix.
/// Fails if both variables are set, but to different values.
pub(super) fn value_of<'a>(
    environment: &'a [(String, String)],
    flag_name: &str,
) -> Result<Option<(&'a str, &'a str)>, String> {
    let flag = find(flag_name).expect("the flag is in the flag table");
    let mut found = environment
        .iter()
        .filter(|(name, value)| !value.is_empty() && is_variable_for(name, flag))
        .map(|(name, value)| (name.as_str(), value.as_str()));
    let Some(first) = found.next() else {
        return Ok(None);
    };
    match found.find(|(_, value)| *value != first.1) {
        None => Ok(Some(first)),
        Some(other) => {
            let (a, b) = (first.0.min(other.0), first.0.max(other.0));
            Err(format!(
                "environment variables {a} and {b} are set to different values"
            ))
        }
    }
}

/// An error in the environment variables.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum EnvironmentError {
    /// An environment variable sets a flag that is also given on the command line. Holds the
    /// variable's name. As in etcd, this is a fatal error.
    Shadowed(String),
    /// A variable has an invalid value, or the `ETCD_` and `QUORATE_` variables of one flag
    /// disagree. Holds the error message.
    Value(String),
}

/// Merges the environment variables into `settings`, which already contains the command-line flags.
pub(super) fn apply(
    settings: &mut Settings,
    environment: &[(String, String)],
    notices: &mut Vec<Notice>,
) -> Result<(), EnvironmentError> {
    let from_flags = settings.clone();
    let mut result = Ok(());
    for flag in FLAGS.iter().filter(|flag| !from_flags.is_set(flag.name)) {
        match value_of(environment, flag.name) {
            Ok(None) => {}
            Ok(Some((name, value))) => match set(settings, flag, name, value) {
                Ok(notice) => notices.push(notice),
                Err(message) => result = Err(EnvironmentError::Value(message)),
            },
            Err(conflict) => result = Err(EnvironmentError::Value(conflict)),
        }
    }
    for (name, value) in environment {
        record_mistake(settings, name, value);
        let Some(suffix) = PREFIXES.iter().find_map(|prefix| name.strip_prefix(prefix)) else {
            continue;
        };
        let flag = FLAGS.iter().find(|flag| is_variable_for(name, flag));
        // Setting both a flag and its environment variable is an error. As in etcd, this holds even
        // if the variable is empty.
        if flag.is_some_and(|flag| from_flags.is_set(flag.name)) {
            return Err(EnvironmentError::Shadowed(name.clone()));
        }
        if let Some(legacy) = find_variable(suffix)
            && let Some(Ok(parsed)) = legacy.parse(value)
            && !value.is_empty()
        {
            // This variable sets a flag from an older etcd version. If that flag is also on the
            // command line, the command line wins.
            if !from_flags.is_legacy_set(legacy) {
                settings.set_legacy(legacy, parsed);
            }
            continue;
        }
        if flag.is_none_or(|flag| value.is_empty() && !flag.is_extension()) {
            notices.push(unrecognized(name, value));
        }
    }
    result
}

/// Adds the variables of Quorate's own flags to the `settings` of a configuration file, unless they
/// are already set. The variables of etcd's flags do not apply, as in etcd.
pub(super) fn apply_extensions(
    settings: &mut Settings,
    environment: &[(String, String)],
    notices: &mut Vec<Notice>,
) -> Result<(), String> {
    for (name, value) in environment {
        record_mistake(settings, name, value);
        if value.is_empty() || !name.starts_with("QUORATE_") {
            continue;
        }
        match FLAGS.iter().find(|flag| is_variable_for(name, flag)) {
            None => notices.push(unrecognized(name, value)),
            Some(flag) if flag.section == Section::Meta => {}
            Some(flag) if flag.is_extension() && !settings.is_set(flag.name) => {
                notices.push(set(settings, flag, name, value)?);
            }
            Some(flag) if Value::parse(flag, value) == Ok(settings.value(flag.name)) => {}
            Some(flag) if flag.is_extension() => {
                settings.ignore(flag, Ignored::Overridden(name.clone()))
            }
            Some(flag) => settings.ignore(flag, Ignored::NotInFile),
        }
    }
    Ok(())
}

fn set(
    settings: &mut Settings,
    flag: &'static Flag,
    name: &str,
    value: &str,
) -> Result<Notice, String> {
    let shown = redact(name, value);
    let invalid = |reason| format!("invalid value {shown:?} for {name}: {reason}");
    settings.set(flag, value).map_err(invalid)?;
    Ok(Notice::info("recognized and used environment variable")
        .with("variable-name", name)
        .with("variable-value", shown))
}

/// Records a variable that seems meant for one of Quorate's own flags, but does not set it.
fn record_mistake(settings: &mut Settings, name: &str, value: &str) {
    let uppercase = name.to_ascii_uppercase();
    let suffix = PREFIXES.iter().find_map(|it| uppercase.strip_prefix(it));
    let Some(flag) = suffix.and_then(extensions::resembling) else {
        return;
    };
    let cause = match (is_variable_for(name, flag), value.is_empty()) {
        (true, true) => Ignored::Empty,
        (false, false) if uppercase.starts_with("ETCD_") => Ignored::EtcdPrefix(name.to_owned()),
        (false, false) => Ignored::Misspelled(name.to_owned()),
        (true, false) | (false, true) => return,
    };
    settings.ignore(flag, cause);
}

fn unrecognized(name: &str, value: &str) -> Notice {
    // Any unknown `QUORATE_` variable could be a misnamed password.
    let shown = match name.starts_with("QUORATE_") && !value.is_empty() {
        true => HIDDEN.to_owned(),
        false => redact(name, value),
    };
    Notice::warn("unrecognized environment variable")
        .with("environment-variable", format!("{name}={shown}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::NoticeLevel;
    use crate::config::testing::{flags, variables};

    /// Parses the command line `line`, then applies the variables in `environment` to the flags
    /// that are still unset.
    fn applied(
        line: &str,
        environment: &[(&str, &str)],
    ) -> Result<(Settings, Vec<Notice>), EnvironmentError> {
        let (mut settings, mut notices) = (flags(line), Vec::new());
        apply(&mut settings, &variables(environment), &mut notices)?;
        Ok((settings, notices))
    }

    #[test]
    fn both_prefixes_set_a_flag_and_must_agree() {
        let environment = [
            ("ETCD_NAME", "a"),
            ("QUORATE_NAME", "a"),
            ("QUORATE_MAX_TXN_OPS", "7"),
            ("PATH", "x"),
        ];
        let (settings, notices) = applied("--data-dir=d", &environment).unwrap();
        assert_eq!(settings.text("name"), "a");
        assert_eq!(settings.unsigned("max-txn-ops"), 7);
        let is_info = |notice: &Notice| notice.level == NoticeLevel::Info;
        assert!(notices.iter().all(is_info), "{notices:?}");

        let error = applied("", &[("QUORATE_NAME", "b"), ("ETCD_NAME", "a")]).unwrap_err();
        let message =
            "environment variables ETCD_NAME and QUORATE_NAME are set to different values";
        assert_eq!(error, EnvironmentError::Value(message.to_owned()));
    }

    #[test]
    fn variable_shadowed_by_a_flag_is_fatal_for_either_prefix() {
        for name in ["ETCD_NAME", "QUORATE_NAME"] {
            let error = applied("--name=a", &[(name, "a")]).unwrap_err();
            assert_eq!(error, EnvironmentError::Shadowed(name.to_owned()));
        }
    }

    #[test]
    fn empty_variables_set_nothing_and_unknown_ones_only_warn() {
        let (settings, notices) = applied("", &[("ETCD_NAME", ""), ("ETCD_FOO", "1")]).unwrap();
        assert!(!settings.is_set("name"));
        let warned: Vec<_> = notices.iter().map(|notice| &notice.fields[0].1).collect();
        assert_eq!(warned, ["ETCD_NAME=", "ETCD_FOO=1"]);
    }

    #[test]
    fn passwords_are_not_logged() {
        let names = ["ETCD_DISCOVERY_PASSWORD", "ETCD_ROOT_PASSWORD"];
        let (settings, notices) = applied("", &names.map(|name| (name, "secret"))).unwrap();
        assert_eq!(settings.text("discovery-password"), "secret");
        assert_eq!(notices.len(), 2);
        assert!(!format!("{notices:?}").contains("secret"), "{notices:?}");
    }

    #[test]
    fn a_bad_variable_is_named_in_the_message() {
        let error = applied("", &[("ETCD_HEARTBEAT_INTERVAL", "x")]).unwrap_err();
        let message = "invalid value \"x\" for ETCD_HEARTBEAT_INTERVAL: parse error";
        assert_eq!(error, EnvironmentError::Value(message.to_owned()));
    }
}
