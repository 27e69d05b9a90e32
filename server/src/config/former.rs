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
pub(super) struct Former {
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
    NoSwitch { asks_for_something: bool },
    /// Nothing; that is no loss if it has one of these values, or whatever its value if there are none.
    Nothing(&'static [&'static str]),
}

use Successor::{Gate, NoSwitch, Nothing, Setting};

const fn former(name: &'static str, successor: Successor) -> Former {
    Former { name, successor }
}

const fn renamed(name: &'static str, now: &'static str) -> Former {
    former(name, Successor::Flag(now))
}

#[rustfmt::skip]
const FORMER: &[Former] = &[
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

    former("experimental-compact-hash-check-enabled", Gate("CompactHashCheck")),
    former("experimental-enable-lease-checkpoint", Gate("LeaseCheckpoint")),
    former("experimental-enable-lease-checkpoint-persist", Gate("LeaseCheckpointPersist")),
    former("experimental-initial-corrupt-check", Gate("InitialCorruptCheck")),
    former("experimental-stop-grpc-service-on-defrag", Gate("StopGRPCServiceOnDefrag")),
    former("experimental-txn-mode-write-with-shared-buffer", Gate("TxnModeWriteWithSharedBuffer")),

    former("debug", Setting("log-level", "debug")),
    former("enable-v2", NoSwitch { asks_for_something: true }),
    former("experimental-enable-v2v3", Nothing(&[""])),
    former("discovery", Nothing(&[""])),
    former("discovery-proxy", Nothing(&[""])),
    former("log-package-levels", Nothing(&[])),
    former("next-cluster-version-compatible", NoSwitch { asks_for_something: false }),
    former("proxy", Nothing(&["", "off"])),
];

/// The former flag called `name`.
pub(super) fn find_former(name: &str) -> Option<&'static Former> {
    FORMER.iter().find(|former| former.name == name)
}

/// The former flag whose variable is called `suffix`, without its prefix. etcd has always let pass variables that it
/// does not know, so that only names which can mean nothing else are taken up again.
pub(super) fn find_variable(suffix: &str) -> Option<&'static Former> {
    let mut experimental = FORMER
        .iter()
        .filter(|former| former.name.starts_with("experimental-"));
    experimental.find(|former| super::environment::variable(former.name) == suffix)
}

impl Former {
    /// Whether a value follows only behind an equals sign.
    pub(super) fn is_switch(&self) -> bool {
        match self.successor {
            Successor::Flag(name) => successor(name).kind == Kind::Bool,
            Gate(_) | Setting(..) | NoSwitch { .. } => true,
            Nothing(_) => false,
        }
    }

    /// The flag that has the values which this one had, if it is not a switch for something else.
    pub(super) fn flag(&self) -> Option<&'static Flag> {
        match self.successor {
            Successor::Flag(name) => Some(successor(name)),
            Gate(_) | Setting(..) | NoSwitch { .. } | Nothing(_) => None,
        }
    }

    /// Reads `text` as a value of it; none if there is no such value any more.
    pub(super) fn parse(&self, text: &str) -> Option<Result<Value, String>> {
        let switch = parse_bool(text);
        match self.successor {
            Successor::Flag(name) => Some(Value::parse(successor(name), text)),
            Gate(_) | Setting(..) => Some(
                switch
                    .map(Value::Bool)
                    .map_err(|misread| misread.in_brief().to_owned()),
            ),
            NoSwitch { asks_for_something } => {
                let is_harmless = switch == Ok(false) || !asks_for_something;
                is_harmless.then_some(Ok(Value::Nothing))
            }
            Nothing(harmless) => {
                let is_harmless = harmless.is_empty() || harmless.contains(&text);
                is_harmless.then_some(Ok(Value::Nothing))
            }
        }
    }

    /// Gives `value` to what took this flag's place, unless that was set itself.
    pub(super) fn adopt(&self, value: Value, settings: &mut Settings, notices: &mut Vec<Notice>) {
        let (now, is_set) = match (&self.successor, value) {
            (Successor::Flag(name), value) => (
                format!("--{name}"),
                settings.set_unless_set(successor(name), value),
            ),
            (Gate(name), Value::Bool(on)) => {
                let before = format!("{name}={on}");
                settings.set_gates_before(&before);
                (format!("--feature-gates={before}"), true)
            }
            (Setting(name, text), Value::Bool(true)) => (
                format!("--{name}={text}"),
                settings.set_unless_set(successor(name), Value::Text((*text).to_owned())),
            ),
            _ => (String::new(), false),
        };
        let flag = ("flag", format!("--{}", self.name));
        notices.push(match (now.is_empty(), is_set) {
            (true, _) => Notice::warn("flag from an older etcd version has no effect", vec![flag]),
            (false, true) => Notice::warn(
                "flag from an older etcd version has been renamed",
                vec![flag, ("use", now)],
            ),
            (false, false) => Notice::warn(
                "flag from an older etcd version is ignored because its replacement is set",
                vec![flag, ("successor", now)],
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
        settings.adopt_former(&mut notices);
        Ok((settings, notices))
    }

    #[test]
    fn an_old_name_is_taken_for_the_new_one_with_a_warning() {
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
    fn the_new_name_counts_wherever_it_stands() {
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
    fn what_has_no_successor_is_taken_only_where_it_asks_for_nothing() {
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
    fn every_successor_exists_and_no_flag_is_both_there_and_gone() {
        for former in FORMER {
            assert_eq!(find(former.name).map(|flag| flag.name), None);
            if let Gate(name) = former.successor {
                assert!(super::super::GATES.iter().any(|gate| gate.name == name));
            }
            former.is_switch();
        }
    }
}
