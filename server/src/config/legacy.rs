//! Flags of etcd 3.4 to 3.6 that etcd 3.7 does not know any more, and what became of them.
//!
//! Templates outlive the versions that they were written for, so an old name is taken for the new one, with a warning.
//! If both are given, the new one counts. An old flag without a successor is taken only where it asks for nothing.

use quorate_etcd_cli::go::number::parse_bool;

use super::flags::{Flag, Kind, find};
use super::notice::Notice;
use super::settings::{Settings, Value};

/// A flag that is gone.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct LegacyFlag {
    /// Without dashes.
    pub(super) name: &'static str,
    successor: Successor,
}

#[derive(Debug, PartialEq, Eq)]
enum Successor {
    /// It has another name.
    Flag(&'static str),
    /// It is a feature gate.
    Gate(&'static str),
    /// It was a switch for this value of this flag.
    Setting(&'static str, &'static str),
    /// Nothing; of a switch that is off, that is no loss, and of some it never is.
    RemovedBool { enables_feature: bool },
    /// Nothing; that is no loss if it has one of these values, or whatever its value if there are none.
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

/// The former flag called `name`.
pub(super) fn find_legacy(name: &str) -> Option<&'static LegacyFlag> {
    LEGACY_FLAGS.iter().find(|entry| entry.name == name)
}

/// The former flag whose variable is called `suffix`, without its prefix. etcd has always let pass variables that it
/// does not know, so that only names which can mean nothing else are taken up again.
pub(super) fn find_variable(suffix: &str) -> Option<&'static LegacyFlag> {
    let mut experimental = LEGACY_FLAGS
        .iter()
        .filter(|entry| entry.name.starts_with("experimental-"));
    experimental.find(|entry| super::environment::variable_name(entry.name) == suffix)
}

impl LegacyFlag {
    /// Whether a value follows only behind an equals sign.
    pub(super) fn is_bool(&self) -> bool {
        match self.successor {
            Successor::Flag(name) => successor(name).kind == Kind::Bool,
            Gate(_) | Setting(..) | RemovedBool { .. } => true,
            Removed(_) => false,
        }
    }

    /// The flag that has the values which this one had, if it is not a switch for something else.
    pub(super) fn renamed_flag(&self) -> Option<&'static Flag> {
        match self.successor {
            Successor::Flag(name) => Some(successor(name)),
            Gate(_) | Setting(..) | RemovedBool { .. } | Removed(_) => None,
        }
    }

    /// Reads `text` as a value of it; none if there is no such value any more.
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

    /// Gives `value` to what took this flag's place, unless that was set itself.
    pub(super) fn apply(&self, value: Value, settings: &mut Settings, notices: &mut Vec<Notice>) {
        let (replacement, is_set) = match (&self.successor, value) {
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
        let flag = ("flag", format!("--{}", self.name));
        notices.push(match (replacement.is_empty(), is_set) {
            (true, _) => Notice::warn("flag from an older etcd version has no effect", vec![flag]),
            (false, true) => Notice::warn(
                "flag from an older etcd version has been renamed",
                vec![flag, ("use", replacement)],
            ),
            (false, false) => Notice::warn(
                "flag from an older etcd version is ignored because its replacement is set",
                vec![flag, ("successor", replacement)],
            ),
        });
    }
}

fn successor(name: &str) -> &'static Flag {
    find(name).expect("successors are flags of the table")
}

#[cfg(test)]
mod tests {
    use super::super::command_line::{self, CommandLine};
    use super::*;

    fn flags(line: &str) -> Result<(Settings, Vec<Notice>), String> {
        let arguments: Vec<_> = line.split_whitespace().map(str::to_owned).collect();
        let CommandLine::Flags(mut settings) = command_line::parse(&arguments)? else {
            panic!("{line}");
        };
        let mut notices = Vec::new();
        settings.apply_legacy(&mut notices);
        Ok((settings, notices))
    }

    #[test]
    fn legacy_flag_maps_to_its_replacement_with_a_warning() {
        // As OpenShift and templates for etcd 3.5 have them.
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
            Notice::warn(
                "flag from an older etcd version has been renamed",
                vec![
                    (
                        "flag",
                        "--experimental-watch-progress-notify-interval".to_owned()
                    ),
                    ("use", "--watch-progress-notify-interval".to_owned()),
                ],
            )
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
