//! Hides passwords, keys and URL credentials before a setting is logged or served.

pub(crate) const HIDDEN: &str = "***";

/// Only administrators see the values of these flags, because they name keys or storage locations.
pub(crate) const PRIVATE_FLAGS: [&str; 2] = ["backup-dir", "prefix-quota-bytes"];

/// Returns the text to log for the value of the flag or variable `name`.
pub(crate) fn redact(name: &str, value: &str) -> String {
    let name = name.to_ascii_lowercase();
    // Container images pass passwords to their scripts in variables, which the server inherits.
    if !value.is_empty() && (name.contains("pass") || name.contains("secret")) {
        return HIDDEN.to_owned();
    }
    // A backup key that was given in place of its file's path.
    if value.contains("AGE-SECRET-KEY-") {
        return HIDDEN.to_owned();
    }
    match value.split_once(':') {
        Some((scheme, _)) if name.contains("backup") && may_hold_credentials(value) => {
            format!("{scheme}://{HIDDEN}")
        }
        _ => value.to_owned(),
    }
}

/// Whether `text` is a URL with user information or query parameters.
pub(crate) fn may_hold_credentials(text: &str) -> bool {
    let after_scheme = text.split_once("://").map(|(_, rest)| rest);
    let Some(rest) = after_scheme.or(text.strip_prefix("s3:")) else {
        return false;
    };
    // An AWS secret key can contain a slash, so the `@` can follow the first one.
    let host = rest
        .split('/')
        .find(|it| !it.is_empty())
        .unwrap_or_default();
    let has_parameters = rest.split_once('?').is_some_and(|it| it.1.contains('='));
    has_parameters || (host.contains([':', '@']) && rest.contains('@'))
}

/// Returns the command line to show in the log.
pub(crate) fn redact_arguments(arguments: &[String]) -> Vec<String> {
    replace_values(arguments, redact)
}

/// Returns the command line to show at the debug endpoints, which need no login.
pub(crate) fn public_arguments(arguments: &[String]) -> Vec<String> {
    replace_values(arguments, |flag, value| {
        match PRIVATE_FLAGS.contains(&flag.trim_start_matches('-')) {
            true => HIDDEN.to_owned(),
            false => redact(flag, value),
        }
    })
}

/// Replaces the value of each flag in `arguments` with `redact(flag, value)`.
fn replace_values(arguments: &[String], redact: fn(&str, &str) -> String) -> Vec<String> {
    let mut flag = "";
    let mut shown = Vec::new();
    for argument in arguments {
        let as_value = redact(flag, argument);
        let is_flag = argument.starts_with('-') && as_value == *argument;
        let pair = argument.split_once('=');
        flag = if is_flag && pair.is_none() {
            argument
        } else {
            ""
        };
        shown.push(match pair {
            Some((name, value)) if is_flag => format!("{name}={}", redact(name, value)),
            _ => as_value,
        });
    }
    shown
}
