//! Tests that parsing and error messages match cobra's behavior.

use std::time::Duration;

use clap::Command;

use super::{Arguments, Flag, Kind, Parsed, command_with_flags, completion};

fn definition() -> Command {
    let command = |name, flags| command_with_flags(name, "does things", flags);
    let start = [
        Flag::new("endpoints", Kind::List, "a:1", "where"),
        Flag::new("retry-delay", Kind::Duration, "1m0s", "how long"),
        Flag::switch("insecure", "whether"),
        Flag::new("count", Kind::Uint32, "4294967295", "how many"),
    ];
    let defrag = [
        Flag::text("data-dir", "which").required(),
        Flag::new("rev", Kind::Int, "0", "up to"),
    ];
    let timeout = Flag::new("timeout", Kind::Duration, "10s", "time to wait");
    let write_out = Flag::new("write-out", Kind::Text, "simple", "the format");
    Command::new("tool")
        .arg(timeout.definition().global(true))
        .arg(write_out.definition().short('w').global(true))
        .subcommand(Command::new("thing").subcommand(command("start", &start)))
        .subcommand(command("hash", &[]))
        .subcommand(command("defrag", &defrag))
}

fn parse(line: &str) -> Parsed {
    let words = line.split_whitespace().map(Into::into).collect();
    super::parse(definition(), words)
}

fn arguments(line: &str) -> (String, Arguments) {
    match parse(line) {
        Parsed::Run { path, matches } => (path, Arguments::new(matches)),
        other => panic!("{line}: {other:?}"),
    }
}

fn help(line: &str) -> String {
    match parse(line) {
        Parsed::Help(text) => text,
        other => panic!("{line}: {other:?}"),
    }
}

#[test]
fn help_is_a_boolean_flag() {
    assert_eq!(help("hash --help=true"), help("hash --help"));
    assert_eq!(arguments("hash --help=false").0, "hash");
    assert_eq!(arguments("-h=false hash").0, "hash");
}

#[test]
fn flags_parse_in_any_position_and_list_flags_accumulate() {
    let (_, default) = arguments("thing start");
    assert_eq!(default.list("endpoints"), ["a:1"]);
    let line =
        "thing start --endpoints b:2,c:3 free --endpoints=d:4 --insecure --retry-delay 1m30s";
    let (run, given) = arguments(line);
    assert_eq!(run, "thing start");
    assert_eq!(given.list("endpoints"), ["b:2", "c:3", "d:4"]);
    assert!(given.is_set("insecure") && !default.is_set("insecure"));
    assert_eq!(given.duration("retry-delay"), Duration::from_secs(90));
    assert_eq!(
        (given.uint("count"), given.positional),
        (u64::from(u32::MAX), vec!["free".to_owned()])
    );
    for line in [
        "-w json",
        "-wjson",
        "-w=json",
        "--write-out json",
        "--write-out=json",
    ] {
        let (_, given) = arguments(&format!("hash f {line}"));
        assert_eq!(given.text("write-out"), "json", "{line}");
    }
    let (_, given) = arguments("hash --timeout=5s -- -f");
    assert_eq!(given.positional, ["-f"]);
    assert_eq!(arguments("defrag --data-dir=d --rev 0x10").1.int("rev"), 16);
}

#[test]
fn commands_are_found_after_flags_and_by_prefix() {
    for (line, run) in [
        ("--timeout 5s hash f", "hash"),
        ("-w json hash f", "hash"),
        ("ha f", "hash"),
        ("--data-dir d defrag", "defrag"),
        ("thing --count 1 start", "thing start"),
        ("thing --count=1 sta", "thing start"),
    ] {
        assert_eq!(arguments(line).0, run, "{line}");
    }
}

#[test]
fn the_last_value_wins_and_may_start_with_a_hyphen() {
    let (_, given) = arguments("--rev 1 defrag --data-dir --rev --rev -5");
    assert_eq!((given.text("data-dir"), given.int("rev")), ("--rev", -5));
    assert!(given.is_given("rev") && !given.is_given("timeout"));
    let (_, given) = arguments("thing start --insecure --insecure=false");
    assert!(!given.is_set("insecure"));
}

#[test]
fn help_describes_the_selected_command() {
    for line in ["thing stop start", "thing -- start", "thing", "he thing"] {
        assert!(help(line).contains("Usage: tool thing [OPTIONS]"), "{line}");
    }
    for line in ["help hash", "hash -h --nosuch"] {
        assert!(help(line).contains("Usage: tool hash [OPTIONS]"), "{line}");
    }
}

#[test]
fn error_messages_match_cobra() {
    for (line, expected) in [
        ("hash --nosuch=1", "unknown flag: --nosuch"),
        ("thing stop --nosuch", "unknown flag: --nosuch"),
        ("hash -x", "unknown shorthand flag: 'x' in -x"),
        ("hash --timeout", "flag needs an argument: --timeout"),
        ("hash -w", "flag needs an argument: 'w' in -w"),
        ("defrag", r#"required flag(s) "data-dir" not set"#),
        (
            "hash --timeout abc",
            r#"invalid argument "abc" for "--timeout" flag: time: invalid duration "abc""#,
        ),
        (
            "thing start --count=4294967296",
            r#"invalid argument "4294967296" for "--count" flag: strconv.ParseUint: parsing "4294967296": value out of range"#,
        ),
    ] {
        match parse(line) {
            Parsed::Misused { message, .. } => assert_eq!(message, expected),
            other => panic!("{line}: {other:?}"),
        }
    }
}

#[test]
fn unknown_command_gets_suggestions() {
    for (word, suggested) in [
        ("hsah", Some("hash")),
        ("defragxx", Some("defrag")),
        ("defragxxx", None),
        ("DE", Some("defrag")),
        ("thish", Some("thing\n\thash")),
    ] {
        let Parsed::UnknownCommand(message) = parse(word) else {
            panic!("{word} is accepted");
        };
        let message = message
            .strip_suffix("\nRun 'tool --help' for usage.")
            .unwrap();
        let found = message.split_once("\n\nDid you mean this?\n\t");
        assert_eq!(found.map(|(_, names)| names.trim_end()), suggested);
    }
}

#[test]
fn completion_scripts_list_the_flags_of_each_command() {
    for shell in ["bash", "zsh", "fish", "powershell"] {
        let script = completion::script(definition(), &[shell]).unwrap();
        assert!(script.contains("retry-delay"), "{shell}: {script}");
    }
    let error = completion::script(definition(), &["tcsh"]).unwrap_err();
    assert_eq!(error, r#"invalid argument "tcsh" for "tool completion""#);
}
