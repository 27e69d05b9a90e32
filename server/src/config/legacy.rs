//! Backward compatibility for flags of etcd 3.4 to 3.6 that etcd 3.7 has removed.
//!
//! Deployment templates often still use these flags. A removed flag is therefore mapped to its
//! replacement, with a warning. If the user sets both the removed flag and its replacement, the
//! replacement takes precedence. A flag without a replacement is accepted, unless its value would
//! enable a feature that no longer exists.

use quorate_etcd_cli::go::number::parse_bool;

use super::flags::{Flag, Kind, find};
use super::notice::Notice;
use super::settings::{Settings, Value};

/// A flag that etcd 3.7 has removed.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct LegacyFlag {
    /// The flag's name, without leading dashes.
    pub(super) name: &'static str,
    successor: Successor,
}

#[derive(Debug, PartialEq, Eq)]
enum Successor {
    /// Renamed to the given flag.
    Flag(&'static str),
    /// Replaced by the given feature gate.
    Gate(&'static str),
    /// A boolean flag that sets another flag to a fixed value, given as (flag, value). For example,
    /// `--debug` means `--log-level=debug`.
    Setting(&'static str, &'static str),
    /// A boolean flag without a replacement. If `enables_feature` is set, the flag turns on a
    /// removed feature, so only `false` is accepted. Otherwise any value is accepted.
    RemovedBool { enables_feature: bool },
    /// A flag without a replacement. Only the listed values are accepted, or any value if the list
    /// is empty.
    Removed(&'static [&'static str]),
}

use Successor::{Gate, Removed, RemovedBool, Setting};

const fn legacy(name: &'static str, successor: Successor) -> LegacyFlag {
    LegacyFlag { name, successor }
}

const fn renamed(name: &'static str, replacement: &'static str) -> LegacyFlag {
    legacy(name, Successor::Flag(replacement))
}

#[rustfmt::skip]
const LEGACY_FLAGS: &[LegacyFlag] = &[
    renamed("experimental-backend-bbolt-freelist-type", "backend-bbolt-freelist-type"),
    renamed("experimental-bootstrap-defrag-threshold-megabytes", "bootstrap-defrag-threshold-megabytes"),
    renamed("experimental-compact-hash-check-time", "compact-hash-check-time"),
    renamed("experimental-compaction-batch-limit", "compaction-batch-limit"),
    renamed("experimental-compaction-sleep-interval", "compaction-sleep-interval"),
    renamed("experimental-corrupt-check-time", "corrupt-check-time"),
    renamed("experimental-distributed-tracing-address", "distributed-tracing-address"),
    renamed("experimental-distributed-tracing-instance-id", "distributed-tracing-instance-id"),
    renamed("experimental-distributed-tracing-sampling-rate", "distributed-tracing-sampling-rate"),
    renamed("experimental-distributed-tracing-service-name", "distributed-tracing-service-name"),
    renamed("experimental-downgrade-check-time", "downgrade-check-time"),
    renamed("experimental-enable-distributed-tracing", "enable-distributed-tracing"),
    renamed("experimental-max-learners", "max-learners"),
    renamed("experimental-memory-mlock", "memory-mlock"),
    renamed("experimental-peer-skip-client-san-verification", "peer-skip-client-san-verification"),
    renamed("experimental-snapshot-catch-up-entries", "snapshot-catchup-entries"),
    renamed("experimental-snapshot-catchup-entries", "snapshot-catchup-entries"),
    renamed("experimental-warning-apply-duration", "warning-apply-duration"),
    renamed("experimental-warning-unary-request-duration", "warning-unary-request-duration"),
    renamed("experimental-watch-progress-notify-interval", "watch-progress-notify-interval"),
    renamed("log-output", "log-outputs"),

    legacy("experimental-compact-hash-check-enabled", Gate("CompactHashCheck")),
    legacy("experimental-enable-lease-checkpoint", Gate("LeaseCheckpoint")),
    legacy("experimental-enable-lease-checkpoint-persist", Gate("LeaseCheckpointPersist")),
    legacy("experimental-initial-corrupt-check", Gate("InitialCorruptCheck")),
    legacy("experimental-stop-grpc-service-on-defrag", Gate("StopGRPCServiceOnDefrag")),
    legacy("experimental-txn-mode-write-with-shared-buffer", Gate("TxnModeWriteWithSharedBuffer")),

    legacy("debug", Setting("log-level", "debug")),
    legacy("enable-v2", RemovedBool { enables_feature: true }),
    legacy("experimental-enable-v2v3", Removed(&[""])),
    legacy("discovery", Removed(&[""])),
    legacy("discovery-proxy", Removed(&[""])),
    legacy("log-package-levels", Removed(&[])),
    legacy("next-cluster-version-compatible", RemovedBool { enables_feature: false }),
    legacy("proxy", Removed(&["", "off"])),
];

/// Looks up a legacy flag by name.
pub(super) fn find_legacy(name: &str) -> Option<&'static LegacyFlag> {
    LEGACY_FLAGS.iter().find(|entry| entry.name == name)
}

/// Looks up a legacy flag by the name of its environment variable. `suffix` is that name without
/// the `ETCD_` or `QUORATE_` prefix.
///
/// Only flags that start with `experimental-` are found. The other legacy flags can have generic
/// variable names, such as `ETCD_DEBUG`. A deployment might use such a variable for its own
/// purposes, because etcd ignores unknown variables.
pub(super) fn find_variable(suffix: &str) -> Option<&'static LegacyFlag> {
    let mut experimental = LEGACY_FLAGS
        .iter()
        .filter(|entry| entry.name.starts_with("experimental-"));
    experimental.find(|entry| super::environment::variable_name(entry.name) == suffix)
}

impl LegacyFlag {
    /// Whether this is a boolean flag, which takes a value only after `=`.
    pub(super) fn is_bool(&self) -> bool {
        match self.successor {
            Successor::Flag(name) => successor(name).kind == Kind::Bool,
            Gate(_) | Setting(..) | RemovedBool { .. } => true,
            Removed(_) => false,
        }
    }

    /// Returns the flag's replacement in etcd 3.7 if only the name changed, otherwise `None`.
    pub(super) fn renamed_flag(&self) -> Option<&'static Flag> {
        match self.successor {
            Successor::Flag(name) => Some(successor(name)),
            Gate(_) | Setting(..) | RemovedBool { .. } | Removed(_) => None,
        }
    }

    /// Parses `text` as this flag's value. Returns `None` if the value requests a removed feature.
    pub(super) fn parse(&self, text: &str) -> Option<Result<Value, String>> {
        let as_bool = parse_bool(text);
        match self.successor {
            Successor::Flag(name) => Some(Value::parse(successor(name), text)),
            Gate(_) | Setting(..) => Some(
                as_bool
                    .map(Value::Bool)
                    .map_err(|error| error.short_reason().to_owned()),
            ),
            RemovedBool { enables_feature } => {
                let is_harmless = as_bool == Ok(false) || !enables_feature;
                is_harmless.then_some(Ok(Value::Nothing))
            }
            Removed(harmless) => {
                let is_harmless = harmless.is_empty() || harmless.contains(&text);
                is_harmless.then_some(Ok(Value::Nothing))
            }
        }
    }

    /// Applies this legacy flag's `value` to its replacement, which is a flag or a feature gate. If
    /// the user set the replacement explicitly, that setting takes precedence. Always adds a
    /// warning to `notices`.
    pub(super) fn apply(&self, value: Value, settings: &mut Settings, notices: &mut Vec<Notice>) {
        let (replacement, was_applied) = match (&self.successor, value) {
            (Successor::Flag(name), value) => (
                format!("--{name}"),
                settings.set_if_unset(successor(name), value),
            ),
            (Gate(name), Value::Bool(on)) => {
                let gate_setting = format!("{name}={on}");
                settings.prepend_gates(&gate_setting);
                (format!("--feature-gates={gate_setting}"), true)
            }
            (Setting(name, text), Value::Bool(true)) => (
                format!("--{name}={text}"),
                settings.set_if_unset(successor(name), Value::Text((*text).to_owned())),
            ),
            _ => (String::new(), false),
        };
        let warn = |effect: &str| {
            let message = format!("flag from an older etcd version {effect}");
            Notice::warn(&message).with("flag", format!("--{}", self.name))
        };
        let notice = match (replacement.is_empty(), was_applied) {
            (true, _) => warn("has no effect"),
            (false, true) => warn("has been renamed").with("use", replacement),
            (false, false) => {
                warn("is ignored because its replacement is set").with("successor", replacement)
            }
        };
        notices.push(notice);
    }
}

fn successor(name: &str) -> &'static Flag {
    find(name).expect("every replacement is in the flag table")
}

#[cfg(test)]
mod tests {
    use super::super::command_line::{self, CommandLine};
    use super::*;
    use crate::config::testing::arguments;

    fn flags(line: &str) -> Result<(Settings, Vec<Notice>), String> {
        let CommandLine::Flags(mut settings) = command_line::parse(&arguments(line))? else {
            panic!("{line}");
        };
        let mut notices = Vec::new();
        settings.apply_legacy(&mut notices);
        Ok((settings, notices))
    }

    #[test]
    fn legacy_flag_maps_to_its_replacement_with_a_warning() {
        // OpenShift and deployment templates for etcd 3.5 use these flags.
        let (settings, notices) = flags(
            "--experimental-initial-corrupt-check=true --experimental-watch-progress-notify-interval 5s \
             --experimental-compact-hash-check-enabled --experimental-max-learners=3 --debug",
        )
        .unwrap();
        assert!(settings.gates().enabled("InitialCorruptCheck"));
        assert!(settings.gates().enabled("CompactHashCheck"));
        assert_eq!(
            settings.duration("watch-progress-notify-interval"),
            5_000_000_000
        );
        assert_eq!(settings.signed("max-learners"), 3);
        assert_eq!(settings.text("log-level"), "debug");
        assert_eq!(notices.len(), 5);
        assert_eq!(
            notices[1],
            Notice::warn("flag from an older etcd version has been renamed")
                .with("flag", "--experimental-watch-progress-notify-interval")
                .with("use", "--watch-progress-notify-interval")
        );
    }

    #[test]
    fn current_flag_overrides_legacy_flag_in_any_order() {
        for line in [
            "--corrupt-check-time=2h --experimental-corrupt-check-time=1h --feature-gates=InitialCorruptCheck=false \
             --experimental-initial-corrupt-check",
            "--experimental-corrupt-check-time=1h --corrupt-check-time=2h --experimental-initial-corrupt-check \
             --feature-gates=InitialCorruptCheck=false",
        ] {
            let (settings, _) = flags(line).unwrap();
            assert_eq!(settings.duration("corrupt-check-time"), 7_200_000_000_000);
            assert!(!settings.gates().enabled("InitialCorruptCheck"));
        }
    }

    #[test]
    fn removed_flag_is_accepted_only_with_a_harmless_value() {
        for line in [
            "--enable-v2=false",
            "--proxy off",
            "--discovery=",
            "--log-package-levels=a=b",
        ] {
            let (_, notices) = flags(line).unwrap();
            assert_eq!(
                notices[0].message, "flag from an older etcd version has no effect",
                "{line}"
            );
        }
        for (line, want) in [
            ("--enable-v2", "flag provided but not defined: -enable-v2"),
            ("--proxy=on", "flag provided but not defined: -proxy"),
            (
                "--experimental-corrupt-check-time=5",
                "invalid value \"5\" for flag -experimental-corrupt-check-time: parse error",
            ),
        ] {
            assert_eq!(flags(line).unwrap_err(), want);
        }
    }

    #[test]
    fn every_replacement_exists_and_no_legacy_flag_is_current() {
        for entry in LEGACY_FLAGS {
            assert_eq!(find(entry.name).map(|flag| flag.name), None);
            if let Gate(name) = entry.successor {
                assert!(super::super::GATES.iter().any(|gate| gate.name == name));
            }
            entry.is_bool();
        }
    }
}
