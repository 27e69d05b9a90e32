//! Tests that each of Quorate's own settings applies as written, or is reported.

use quorate_daemon::log::captured::logged;
use serde_json::{Value as Json, json};

use super::*;
use crate::config::environment::variable_name;
use crate::config::flags::Kind;
use crate::config::testing::{arguments, outcome};
use crate::config::{LogConfig, NotRunnable, NoticeLevel};

type Outcome = Result<Config, NotRunnable>;

/// Relative to the crate's directory, in which tests run.
const SAMPLE_KEY_FILE: &str = "tests/data/backup-key.txt";

fn with_file(text: &str, line: &str, variables: &[(&str, &str)]) -> Outcome {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    outcome(
        &format!("--config-file={} {line}", file.path().display()),
        variables,
    )
}

fn file(text: &str) -> Outcome {
    with_file(text, "", &[])
}

/// Returns the log line of effective settings.
fn effective(outcome: Outcome) -> Json {
    let config = outcome.unwrap();
    let start = || crate::telemetry::log::lines::starting_server(&config, false);
    serde_json::from_str(&logged(&LogConfig::default(), start)[1]).unwrap()
}

fn warns(outcome: &Outcome, key: &str) -> bool {
    let mut notices = outcome.as_ref().unwrap().notices.iter();
    notices.any(|it| it.level != NoticeLevel::Info && it.fields.contains(&("key", key.to_owned())))
}

#[track_caller]
fn assert_rejected(outcome: Outcome, reason: &str) {
    let error = match outcome {
        Err(NotRunnable::Refused(rejection)) => rejection.error.0,
        Err(NotRunnable::Misused(message)) => message,
        _ => panic!("not rejected: {reason}"),
    };
    assert!(error.contains(reason), "{error}");
}

fn variable(flag: &Flag) -> String {
    format!("QUORATE_{}", variable_name(flag.name))
}

/// Returns a value that is not the default, its logged form, and another value.
fn samples(flag: &Flag) -> (&'static str, Json, &'static str) {
    match flag.kind {
        Kind::Bool if flag.default == "true" => ("false", json!(false), "true"),
        Kind::Bool => ("true", json!(true), "false"),
        Kind::ExtendedDuration => ("2w", json!("336h0m0s"), "1d"),
        Kind::Size => ("512M", json!(512_000_000), "1G"),
        Kind::Quotas => ("/a/=1k", json!({"/a/": 1000}), "/b/=1k"),
        _ if flag.name == PASSWORD => ("one", json!("***"), "two"),
        _ if flag.name == KEY_FILE => (SAMPLE_KEY_FILE, json!(SAMPLE_KEY_FILE), "/two"),
        _ => ("/one", json!("/one"), "/two"),
    }
}

#[test]
fn every_setting_applies_from_every_source_and_is_logged() {
    for flag in flags() {
        let (name, variable, (value, expected, _)) = (flag.name, variable(flag), samples(flag));
        let (line, variables) = (format!("--{name}={value}"), [(&*variable, value)]);
        let mut outcomes = vec![
            outcome("", &variables),
            with_file("name: a", "", &variables),
            with_file(&format!("{name}:"), "", &variables),
            file(&format!("{name}: {value}")),
            file(&format!("{name}: |\n  {value}\n")),
            file(&json!({name: value}).to_string()),
        ];
        if name != PASSWORD {
            outcomes.extend([outcome(&line, &[]), with_file("", &line, &[])]);
        }
        for (index, outcome) in outcomes.into_iter().enumerate() {
            assert_eq!(effective(outcome)[name], expected, "{name}, source {index}");
        }
    }
}

#[test]
fn every_ignored_value_is_reported() {
    for flag in flags() {
        let (name, variable, (value, expected, other)) = (flag.name, variable(flag), samples(flag));
        // Without a target, the other backup settings would always be reported.
        let target = if name == "backup-dir" {
            ""
        } else {
            "--backup-dir=/b"
        };
        let key = format!("{name}: {value}\n");
        assert!(!warns(
            &with_file(&key, target, &[(&variable, value)]),
            name
        ));
        let mut outcomes = vec![
            with_file(&key, target, &[(&variable, other)]),
            with_file(&key, target, &[(&format!("{variable}S"), other)]),
            with_file(&format!("{key}{name}s: {other}"), target, &[]),
            with_file(&format!("{name}: {other}\n{key}"), target, &[]),
            with_file(&format!("{key}---\n{name}: {other}"), target, &[]),
        ];
        if name != PASSWORD {
            let line = format!("{target} --{name}={other}");
            outcomes.push(with_file(&key, &line, &[]));
            outcomes.push(outcome(&format!("{line} --{name}={value}"), &[]));
        }
        for (index, outcome) in outcomes.into_iter().enumerate() {
            assert!(warns(&outcome, name), "{name}, case {index}");
            assert_eq!(effective(outcome)[name], expected, "{name}, case {index}");
        }
        assert!(warns(&file(&format!("{name}:")), name), "{name}");
        for variable in [
            (&*variable, ""),
            (&variable.replace("QUORATE", "ETCD"), value),
        ] {
            assert!(warns(&outcome("", &[variable]), name), "{variable:?}");
            assert!(warns(&with_file("", "", &[variable]), name), "{variable:?}");
        }
    }
}

#[test]
fn a_file_leaves_only_quorate_settings_to_variables() {
    let outcome = with_file("", "", &[("QUORATE_NAME", "a"), ("ETCD_PRE_VOTE", "x")]);
    assert!(warns(&outcome, "name"));
    assert_eq!(outcome.unwrap().name, "default");

    let invalid = [("QUORATE_SCRUB_INTERVAL", "30")];
    assert_rejected(with_file("", "", &invalid), invalid[0].0);
    assert!(warns(
        &with_file("scrub-interval: 1h", "", &invalid),
        "scrub-interval"
    ));

    let password = [("QUORATE_INITIAL_ROOT_PASSWORD", "a")];
    let config = with_file("initial-root-password: ''", "", &password).unwrap();
    assert_eq!(config.root_password(), Some("a"));
}

#[test]
fn durations_need_a_unit_unless_zero_or_plausible_as_nanoseconds() {
    for Flag { name, .. } in flags().filter(|it| it.kind == Kind::ExtendedDuration) {
        for number in [
            "30", "'30'", "30.0", "1.5", "3e1", "0x1e", "604_800", "-1", "1M", "1mo",
        ] {
            assert_rejected(file(&format!("{name}: {number}")), name);
        }
        for (number, expected) in [("0", "0s"), ("0.0", "0s"), ("3.6e+12", "1h0m0s")] {
            assert_eq!(
                effective(file(&format!("{name}: {number}")))[name],
                expected
            );
        }
    }
    // Thirty days in milliseconds.
    assert_rejected(file("backup-retention: 2592000000"), "with a unit");
    let config = file("leave-slow-disk-after: 50000000\ncorrupt-check-time: 30").unwrap();
    assert_eq!(config.policies.leave_slow_disk_after.as_millis(), 50);
    assert_eq!(config.corrupt_check_interval.as_nanos(), 30, "as in etcd");
}

#[test]
fn prefix_quotas_take_any_list_syntax() {
    let quotas = |text: &str| file(&format!("prefix-quota-bytes: {text}"));
    for text in [
        "\n  /a/=1kB\n  /A/=2M",
        "\n  /a/=1 kB\n  /A/= 2 MB",
        "|\r\n  /a/=1000,\r\n  /A/=2M,\r\n",
        ">\n  /a/=1kB\n  /A/=2M\n",
        "/a/=1kB, /A/=2M",
        "/a/=1kB;/A/=2M",
        "[/a/=1kB, /A/=2M]",
        "\n- /a/=1kB,/A/=2M",
        "\n- /a/: 1kB\n- /A/: 2M",
        "{/a/: 01000, /A/: 2e+06}",
    ] {
        assert!(!warns(&quotas(text), "prefix-quota-bytes"), "{text}");
        let expected = json!({"/a/": 1000, "/A/": 2_000_000});
        assert_eq!(
            effective(quotas(text))["prefix-quota-bytes"],
            expected,
            "{text}"
        );
    }
    for (text, prefix) in [
        ("/id=1/=5", "/id=1/"),
        ("/a b/=5", "/a b/"),
        ("['/a,b/=5']", "/a,b/"),
        ("{/id=1 b/: 5}", "/id=1 b/"),
    ] {
        assert_eq!(
            quotas(text).unwrap().prefix_quotas,
            [(prefix.to_owned(), 5)]
        );
    }
    for text in [
        "{/a/: 1, /a/: 2}",
        "{/a/: }",
        "[[/a/=1]]",
        "/a/=1,000",
        "/a/=1 000",
        "/a/=1 /b/",
    ] {
        assert_rejected(quotas(text), "prefix-quota-bytes");
    }
}

#[test]
fn harmful_mistakes_prevent_startup() {
    for (text, reason) in [
        ("backup_retention: 90d", "backup-retention"),
        ("requireAuth: true", "require-auth"),
        ("backup-keyfile: /a", KEY_FILE),
        ("backup-dir: /a\nbackup-key-file: /missing", "No such file"),
        ("QUORATE_INITIAL_ROOT_PASSWORD: a", PASSWORD),
        (
            "peer-transport-security:\n  require-auth: true",
            "top-level",
        ),
        ("backup-retention-days: 90", "top-level"),
        ("backup: {retention: 90d}", "top-level"),
        ("quorate: {initial-root-password: a}", PASSWORD),
        ("backup-dir: s3:/bucket", "s3://BUCKET"),
        ("backup-dir: |\n  /a\n  /b", "one line"),
        ("```yaml\nname: a\n```", "line 1 is neither YAML nor JSON"),
        ("// a\n{}", "line 1 is neither YAML nor JSON"),
    ] {
        assert_rejected(file(text), reason);
    }
    let misspelled = [("QUORATE_BACKUP_RETENSION", "90d")];
    assert_rejected(outcome("", &misspelled), "QUORATE_BACKUP_RETENTION");
    assert_rejected(outcome("--backup-dir --require-auth", &[]), "is a flag");
    // Kubernetes sets this variable if a Service is named `quorate-backup`.
    assert!(!warns(
        &outcome("", &[("QUORATE_BACKUP_PORT", "1")]),
        "backup-dir"
    ));
}

#[test]
fn adjusted_and_suspicious_values_are_reported() {
    for text in [
        "backup-retention: 1m\nbackup-dir: /a",
        "backup-retention: 30d",
        "backup-dir: ~/backups",
        "value-cache-bytes: 512",
        "prefix-quota-bytes: /a/*=1MB",
        "prefix-quota-bytes: /a/=1MB|/b/=1MB",
        "prefix-quota-bytes:\n  /a/\n  /b/=1MB",
        "initial-root-password: |\n  a\n",
        "initial-root-password: ''",
    ] {
        assert!(
            warns(&file(text), text.split(':').next().unwrap()),
            "{text}"
        );
    }
    for (name, rest, expected) in [
        ("replace-members-after", "1s", json!("3s")),
        ("auto-rejoin", "true\nforce-new-cluster: true", json!(false)),
        (
            "require-auth",
            "false\ninitial-root-password: a",
            json!(true),
        ),
    ] {
        let outcome = file(&format!("{name}: {rest}"));
        assert!(warns(&outcome, name), "{name}");
        assert_eq!(effective(outcome)[name], expected);
    }
}

#[test]
fn secrets_are_never_shown() {
    for variable in [
        ("QUORATE_INITIAL_ROOT_PASSWORD", "hunter2"),
        ("QUORATE_INITIAL_ROOT_PASSWORD", "hunter2\u{fffd}"),
        ("QUORATE_INITIAL_ROOT_PASWORD", "hunter2"),
        ("QUORATE_ROOT_PW", "hunter2"),
        ("QUORATE_BACKUP_DIR", "s3://key:a/hunter2@bucket"),
        ("QUORATE_BACKUP_DIR", "s3:/key:hunter2@bucket"),
        ("QUORATE_BACKUP_DIR", "s3://bucket/a?key=hunter2"),
        ("ETCD_BACKUP_DIR", "https://user:hunter2@host"),
        ("QUORATE_BACKUP_KEY_FILE", "AGE-SECRET-KEY-1hunter2"),
        ("ETCD_BACKUP_KEY", "# created\nAGE-SECRET-KEY-1hunter2"),
    ] {
        let outcomes = [outcome("", &[variable]), with_file("", "", &[variable])];
        assert!(!format!("{outcomes:?}").contains("hunter2"), "{variable:?}");
    }
    let line = "q --initial-root-password -a=b --backup-dir=s3://a:b@c -backup-dir s3://c/a@b";
    assert_eq!(
        secrets::redact_arguments(&arguments(line)).join(" "),
        "q --initial-root-password *** --backup-dir=s3://*** -backup-dir s3://c/a@b"
    );
}
