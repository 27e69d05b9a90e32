//! Reads flags from environment variables, following etcd's rules. A variable's name starts with
//! `ETCD_` or `QUORATE_`. A flag that etcd does not have requires the `QUORATE_` prefix. It is an
//! error to set the same flag both on the command line and in the environment.

use super::flags::{FLAGS, Flag, Section, find};
use super::legacy::find_variable;
use super::notice::Notice;
use super::settings::Settings;

/// The two equivalent prefixes of environment variables.
pub(super) const PREFIXES: [&str; 2] = ["ETCD_", "QUORATE_"];

/// Whether the environment variable `name` sets `flag`. A flag that exists only in Quorate requires
/// the `QUORATE_` prefix. etcd has no `ETCD_` variable for such a flag, so a deployment script
/// might already use that name for its own purposes.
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
            Ok(Some((name, value))) => match settings.set(flag, value) {
                Ok(()) => notices.push(
                    Notice::info("recognized and used environment variable")
                        .with("variable-name", name)
                        .with("variable-value", redact(name, value)),
                ),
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
        if flag.is_none() || value.is_empty() {
            let text = format!("{name}={}", redact(name, value));
            notices.push(
                Notice::warn("unrecognized environment variable")
                    .with("environment-variable", text),
            );
        }
    }
    result
}

/// Returns the value to log for an environment variable. The value is hidden if the name contains
/// `PASSWORD`. Container images use such variables to pass passwords to their scripts, and the
/// server process inherits the variables.
fn redact<'a>(name: &str, value: &'a str) -> &'a str {
    if name.contains("PASSWORD") && !value.is_empty() {
        return "***";
    }
    value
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
