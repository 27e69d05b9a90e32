//! Reads flags from environment variables by etcd's rules. Each flag has an `ETCD_` and a
//! `QUORATE_` variable, and setting both a flag and its variable is an error.

use super::flags::{FLAGS, Flag, Section, find};
use super::legacy::find_variable;
use super::notice::Notice;
use super::settings::Settings;

/// The two equivalent prefixes of environment variables.
pub(super) const PREFIXES: [&str; 2] = ["ETCD_", "QUORATE_"];

/// Whether the environment variable `name` sets `flag`. Quorate-only flags accept only the
/// `QUORATE_` prefix, so that an `ETCD_` variable meant for a script cannot enable them by
/// accident.
fn is_variable_for(name: &str, flag: &Flag) -> bool {
    let prefixes = match flag.section {
        Section::Backup | Section::Policies => &PREFIXES[1..],
        _ => &PREFIXES,
    };
    prefixes
        .iter()
        .any(|prefix| name.strip_prefix(prefix) == Some(variable_name(flag.name).as_str()))
}

/// Returns a flag's environment variable name, without the prefix.
pub(super) fn variable_name(flag_name: &str) -> String {
    flag_name.to_ascii_uppercase().replace('-', "_")
}

/// Returns the name and value of the non-empty variable that sets a flag, if any. Fails if the two
/// prefixes give different values.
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
            let mut names = [first.0, other.0];
            names.sort_unstable();
            Err(format!(
                "environment variables {} and {} are set to different values",
                names[0], names[1]
            ))
        }
    }
}

/// An error in the environment variables.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum EnvironmentError {
    /// The named variable is also set as a command-line flag, which is fatal in etcd.
    Shadowed(String),
    /// A value is invalid, or differs between the two prefixes.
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
            Ok(Some((name, value))) => match settings.set(flag, value) {
                Ok(()) => notices.push(Notice::info(
                    "recognized and used environment variable",
                    vec![
                        ("variable-name", name.to_owned()),
                        ("variable-value", redact(name, value).to_owned()),
                    ],
                )),
                Err(reason) => {
                    result = Err(EnvironmentError::Value(format!(
                        "invalid value {value:?} for {name}: {reason}"
                    )));
                }
            },
            Err(conflict) => result = Err(EnvironmentError::Value(conflict)),
        }
    }
    for (name, value) in environment {
        let Some(suffix) = PREFIXES.iter().find_map(|prefix| name.strip_prefix(prefix)) else {
            continue;
        };
        let flag = FLAGS.iter().find(|flag| is_variable_for(name, flag));
        // As in etcd, even an empty variable conflicts with its flag.
        if flag.is_some_and(|flag| from_flags.is_set(flag.name)) {
            return Err(EnvironmentError::Shadowed(name.clone()));
        }
        if let Some(legacy) = find_variable(suffix)
            && let Some(Ok(parsed)) = legacy.parse(value)
            && !value.is_empty()
        {
            // A command-line flag takes precedence over the legacy variable.
            if !from_flags.is_legacy_set(legacy) {
                settings.set_legacy(legacy, parsed);
            }
            continue;
        }
        if flag.is_none() || value.is_empty() {
            let text = format!("{name}={}", redact(name, value));
            notices.push(Notice::warn(
                "unrecognized environment variable",
                vec![("environment-variable", text)],
            ));
        }
    }
    result
}

/// Redacts passwords for logging. Container images pass passwords to their scripts in variables
/// that the server also sees.
fn redact<'a>(name: &str, value: &'a str) -> &'a str {
    if name.contains("PASSWORD") && !value.is_empty() {
        return "***";
    }
    value
}

#[cfg(test)]
mod tests {
    use super::super::command_line::{self, CommandLine};
    use super::super::notice::NoticeLevel;
    use super::*;

    fn flags(line: &str) -> Settings {
        let arguments: Vec<_> = line.split_whitespace().map(str::to_owned).collect();
        match command_line::parse(&arguments) {
            Ok(CommandLine::Flags(settings)) => settings,
            other => panic!("{line}: {other:?}"),
        }
    }

    fn variables(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
        pairs
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect()
    }

    #[test]
    fn both_prefixes_set_a_flag_and_must_agree() {
        let mut notices = Vec::new();
        let mut settings = flags("--data-dir=d");
        let environment = variables(&[
            ("ETCD_NAME", "a"),
            ("QUORATE_NAME", "a"),
            ("QUORATE_MAX_TXN_OPS", "7"),
            ("PATH", "x"),
        ]);
        apply(&mut settings, &environment, &mut notices).unwrap();
        assert_eq!(
            (settings.text("name"), settings.unsigned("max-txn-ops")),
            ("a".to_owned(), 7)
        );
        assert!(
            notices
                .iter()
                .all(|notice| notice.level == NoticeLevel::Info),
            "{notices:?}"
        );

        let environment = variables(&[("QUORATE_NAME", "b"), ("ETCD_NAME", "a")]);
        assert_eq!(
            apply(&mut flags(""), &environment, &mut notices),
            Err(EnvironmentError::Value(
                "environment variables ETCD_NAME and QUORATE_NAME are set to different values"
                    .to_owned()
            ))
        );
    }

    #[test]
    fn variable_shadowed_by_a_flag_is_fatal_for_either_prefix() {
        for name in ["ETCD_NAME", "QUORATE_NAME"] {
            assert_eq!(
                apply(
                    &mut flags("--name=a"),
                    &variables(&[(name, "a")]),
                    &mut Vec::new()
                ),
                Err(EnvironmentError::Shadowed(name.to_owned()))
            );
        }
    }

    #[test]
    fn empty_variables_set_nothing_and_unknown_ones_only_warn() {
        let mut notices = Vec::new();
        let mut settings = flags("");
        let environment = variables(&[("ETCD_NAME", ""), ("ETCD_FOO", "1")]);
        apply(&mut settings, &environment, &mut notices).unwrap();
        assert!(!settings.is_set("name"));
        let warned: Vec<_> = notices
            .iter()
            .map(|notice| notice.fields[0].1.as_str())
            .collect();
        assert_eq!(warned, ["ETCD_NAME=", "ETCD_FOO=1"]);
    }

    #[test]
    fn passwords_are_not_logged() {
        let mut notices = Vec::new();
        let environment = variables(&[
            ("ETCD_DISCOVERY_PASSWORD", "secret"),
            ("ETCD_ROOT_PASSWORD", "secret"),
        ]);
        let mut settings = flags("");
        apply(&mut settings, &environment, &mut notices).unwrap();
        assert_eq!(settings.text("discovery-password"), "secret");
        assert_eq!(notices.len(), 2);
        assert!(!format!("{notices:?}").contains("secret"), "{notices:?}");
    }

    #[test]
    fn a_bad_variable_is_named_in_the_message() {
        assert_eq!(
            apply(
                &mut flags(""),
                &variables(&[("ETCD_HEARTBEAT_INTERVAL", "x")]),
                &mut Vec::new()
            ),
            Err(EnvironmentError::Value(
                "invalid value \"x\" for ETCD_HEARTBEAT_INTERVAL: parse error".to_owned()
            ))
        );
    }
}
