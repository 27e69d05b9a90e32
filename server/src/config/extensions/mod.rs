//! The rules for Quorate's own settings, which etcd does not have.
//!
//! Such a setting is never dropped or changed silently: it takes effect as written, or the member
//! logs why not, or refuses to start. etcd's settings keep etcd's more lenient rules.

pub(super) mod prefix_quotas;
pub(crate) mod secrets;

use std::path::Path;
use std::time::Duration;

use quorate_etcd_cli::cobra::lookup::edit_distance;

use super::backups::KEY_FILE;
use super::flags::{FLAGS, Flag, find};
use super::settings::Settings;
use super::{Config, ConfigError, Notice, duration_text};

pub(super) const PASSWORD: &str = "initial-root-password";

/// The largest edit distance at which an unknown name counts as a misspelling.
const MISSPELLING_DISTANCE_MAX: usize = 2;
/// A shorter `--backup-retention` is probably a number of months.
const RETENTION_PLAUSIBLE_MIN: Duration = Duration::from_secs(3600);
/// A smaller `--value-cache-bytes` probably lacks its unit.
const CACHE_BYTES_PLAUSIBLE_MIN: usize = 100_000;

/// The reason why an attempt to set a flag had no effect.
#[derive(Clone, Debug)]
pub(super) enum Ignored {
    Empty,
    Repeated,
    /// A source with higher precedence has another value. Holds the flag or variable that lost.
    Overridden(String),
    /// A `QUORATE_` variable sets one of etcd's flags, which a configuration file replaces.
    NotInFile,
    /// Holds the key or variable as written.
    Misspelled(String),
    /// Holds a variable that starts with `ETCD_`. A deployment script may have its own use for it.
    EtcdPrefix(String),
}

/// Returns the flags that etcd does not have.
pub(super) fn flags() -> impl Iterator<Item = &'static Flag> {
    FLAGS.iter().filter(|flag| flag.is_extension())
}

/// Returns the flag that `name` resembles, ignoring case, punctuation and a suffix such as `-days`.
pub(super) fn resembling(name: &str) -> Option<&'static Flag> {
    let letters = |name: &str| name.replace(|it: char| !it.is_alphanumeric(), "");
    let name = letters(name).to_lowercase();
    let name = name.strip_prefix("quorate").unwrap_or(&name);
    flags().find(|flag| {
        let known = letters(flag.name);
        name.starts_with(&known) || edit_distance(name, &known) <= MISSPELLING_DISTANCE_MAX
    })
}

/// Returns a notice for each setting that was ignored, was adjusted or looks like a mistake.
///
/// # Errors
/// Fails for a misspelled setting whose default would delete backups, or leave them or the cluster
/// unprotected.
pub(super) fn check(settings: &Settings, config: &Config) -> Result<Vec<Notice>, ConfigError> {
    let mut notices = ignored(settings)?;
    notices.extend(adjusted(settings, config));
    notices.extend(suspicious(config));
    Ok(notices)
}

fn ignored(settings: &Settings) -> Result<Vec<Notice>, ConfigError> {
    let mut notices = Vec::new();
    for (Flag { name, .. }, cause) in settings.ignored() {
        let is_security = matches!(*name, "require-auth" | PASSWORD | KEY_FILE);
        let variable = format!("QUORATE_{}", super::environment::variable_name(name));
        let reason = match cause {
            Ignored::Empty if settings.is_set(name) => continue,
            Ignored::Empty => "the value is empty, so the default applies".to_owned(),
            Ignored::Repeated => {
                "only one value applies; set it once, and not in a later YAML document".to_owned()
            }
            Ignored::Overridden(source) => format!(
                "{source} is overridden; the configuration file comes first, then flags, then \
                 variables"
            ),
            Ignored::NotInFile => format!("--config-file replaces {variable}; set it in the file"),
            Ignored::EtcdPrefix(given) => format!("{given} is ignored; did you mean {variable}?"),
            Ignored::Misspelled(given) => {
                let reason = format!(
                    "unknown setting {given:?}; use the top-level key {name} or the variable \
                     {variable}"
                );
                if (is_security || *name == "backup-retention") && !settings.is_set(name) {
                    return Err(reason.into());
                }
                reason
            }
        };
        notices.push(match is_security {
            true => Notice::unenforced(name, &reason),
            false => not_applied(name, &reason),
        });
    }
    Ok(notices)
}

/// Reports the settings whose effect another setting changes.
fn adjusted(settings: &Settings, config: &Config) -> Vec<Notice> {
    let mut notices = Vec::new();
    for name in ["backup-image-interval", KEY_FILE, "backup-retention"] {
        if config.backups.is_none() && find(name).is_some_and(|it| settings.is_changed(it)) {
            notices.push(not_applied(name, "backups are off; set backup-dir"));
        }
    }
    let is_auth_declined = settings.is_set("require-auth") && !settings.bool("require-auth");
    if is_auth_declined && config.required_auth.is_some() {
        notices.push(not_applied(
            "require-auth",
            "initial-root-password turns it on",
        ));
    }
    if settings.bool("auto-rejoin") && !config.repair.auto_rejoin {
        notices.push(not_applied("auto-rejoin", "force-new-cluster turns it off"));
    }
    if config.replace_members_after() != config.policies.replace_members_after {
        let minimum = duration_text(config.replace_members_after());
        let reason = format!("raised to {minimum}, the minimum for this election timeout");
        notices.push(not_applied("replace-members-after", &reason));
    }
    notices
}

fn not_applied(name: &str, reason: &str) -> Notice {
    let notice = Notice::warn("a setting does not apply as written");
    notice.with("key", name).with("reason", reason)
}

/// Reports valid values that are rarely intended.
fn suspicious(config: &Config) -> Vec<Notice> {
    let mut notices = Vec::new();
    let mut warn = |name: &str, reason: &str| {
        let notice = Notice::warn("a setting looks like a mistake");
        notices.push(notice.with("key", name).with("reason", reason));
    };
    if let Some(backups) = &config.backups {
        if let Some(kept) = backups.kept.filter(|it| *it < RETENTION_PLAUSIBLE_MIN) {
            let kept = duration_text(kept);
            let reason = format!("backups expire after {kept}; m is minutes, and a month is 30d");
            warn("backup-retention", &reason);
        }
        let address = &backups.address;
        if !address.contains("://") && Path::new(address).is_relative() {
            let reason = format!("{address:?} is relative to the working directory");
            warn("backup-dir", &reason);
        }
    }
    if let Some(bytes @ ..CACHE_BYTES_PLAUSIBLE_MIN) = config.value_cache_bytes {
        let reason = format!("the cache holds only {bytes} bytes; add a unit such as MiB");
        warn("value-cache-bytes", &reason);
    }
    for (prefix, _) in &config.prefix_quotas {
        if prefix_quotas::is_suspicious(prefix) {
            let reason = format!("a quota applies only to keys that start with exactly {prefix:?}");
            warn("prefix-quota-bytes", &reason);
        }
    }
    if config.root_password().is_some_and(|it| it.trim() != it) {
        warn(
            PASSWORD,
            "the password includes a leading or trailing space or line break",
        );
    }
    notices
}

#[cfg(test)]
mod tests;
