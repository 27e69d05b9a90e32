//! Tests that parsing, error messages, usage texts and completion match cobra's behavior.

use std::time::Duration;

use super::{Arguments, CliSpec, Command, Flag, Kind, Parsed, PositionalArgs};

const fn command(
    name: &'static str,
    positional: PositionalArgs,
    flags: &'static [Flag],
) -> Command<&'static str> {
    Command::new(name, " [flags]", "does things", name)
        .with_positional(positional)
        .with_flags(flags)
}

static CLI: CliSpec<&str> = CliSpec {
    root: Command::group(
        "tool",
        "",
        &[
            Command::group(
                "thing",
                "Manages things",
                &[command(
                    "start",
                    PositionalArgs::Any,
                    &[
                        Flag::new("endpoints", Kind::List, "a:1", "where"),
                        Flag::new("retry-delay", Kind::Duration, "1m0s", "how long"),
                        Flag::new("insecure", Kind::Bool, "false", "whether"),
                        Flag::new("count", Kind::Uint32, "4294967295", "how many"),
                    ],
                )],
            ),
            command("hash", PositionalArgs::One, &[]),
            command("script", PositionalArgs::OneOf(&["bash"]), &[]),
            command(
                "defrag",
                PositionalArgs::Any,
                &[
                    Flag::new("data-dir", Kind::Text, "", "which").required(),
                    Flag::new("rev", Kind::Int, "0", "up to"),
                ],
            ),
        ],
    ),
    global: &[
        Flag::new("timeout", Kind::Duration, "10s", "time to wait"),
        Flag::new("write-out", Kind::Text, "simple", "the format").short('w'),
    ],
    takes_beginnings: true,
};

fn parse(line: &str) -> Parsed<&'static str> {
    let words: Vec<_> = line.split_whitespace().map(str::to_owned).collect();
    CLI.parse(&words)
}

fn arguments(line: &str) -> (&'static str, Arguments) {
    match parse(line) {
        Parsed::Run(run, arguments) => (run, arguments),
        other => panic!("{line}: {other:?}"),
    }
}

fn usage(line: &str) -> String {
    match parse(line) {
        Parsed::Help { usage, .. } => usage,
        other => panic!("{line}: {other:?}"),
    }
}

#[test]
fn flags_parse_in_any_position_and_list_flags_accumulate() {
    let (_, default) = arguments("thing start");
    assert_eq!(default.list("endpoints"), ["a:1"]);
    let line =
        "thing start --endpoints b:2,c:3 free --endpoints=d:4 --insecure --retry-delay 1m30s";
    let (run, given) = arguments(line);
    assert_eq!(run, "start");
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
        ("thing --count 1 start", "start"),
        ("thing --count=1 sta", "start"),
    ] {
        assert_eq!(arguments(line).0, run, "{line}");
    }
    // None of these lines selects a subcommand of the group `thing`, so each yields the group's
    // usage text.
    for line in ["thing stop start", "thing -- start", "thing"] {
        assert!(
            usage(line).starts_with("Usage:\n  tool thing [command]\n"),
            "{line}"
        );
    }
    assert!(usage("help hash").starts_with("Usage:\n  tool hash [flags]\n"));
    assert!(usage("hash -h --nosuch").starts_with("Usage:\n  tool hash [flags]\n"));
}

#[test]
fn error_messages_match_cobra() {
    for (line, expected) in [
        ("nosuch", r#"unknown command "nosuch" for "tool""#),
        ("hash --nosuch=1", "unknown flag: --nosuch"),
        ("hash --=1", "bad flag syntax: --=1"),
        ("hash -xy", "unknown shorthand flag: 'x' in -xy"),
        ("hash --write-out", "flag needs an argument: --write-out"),
        ("hash -w", "flag needs an argument: 'w' in -w"),
        ("hash", "accepts 1 arg(s), received 0"),
        (
            "script tcsh",
            r#"invalid argument "tcsh" for "tool script""#,
        ),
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
        ("SC", Some("script")),
        ("thish", Some("thing\n\thash")),
    ] {
        let Parsed::Misused { message, .. } = parse(word) else {
            panic!("{word} is accepted");
        };
        let found = message.split_once("\n\nDid you mean this?\n\t");
        assert_eq!(found.map(|(_, names)| names.trim_end()), suggested);
    }
}

#[test]
fn the_usage_is_laid_out_like_cobras() {
    assert_eq!(
        usage("thing start --help"),
        "Usage:
  tool thing start [flags]

Flags:
      --count uint32           how many (default 4294967295)
      --endpoints strings      where (default [a:1])
  -h, --help                   help for start
      --insecure               whether
      --retry-delay duration   how long (default 1m0s)

Global Flags:
      --timeout duration   time to wait (default 10s)
  -w, --write-out string   the format (default \"simple\")
"
    );
    assert_eq!(
        usage(""),
        "Usage:
  tool [command]

Available Commands:
  defrag      does things
  hash        does things
  help        Help about any command
  script      does things
  thing       Manages things

Flags:
  -h, --help               help for tool
      --timeout duration   time to wait (default 10s)
  -w, --write-out string   the format (default \"simple\")

Use \"tool [command] --help\" for more information about a command.
"
    );
}

#[test]
fn completion_scripts_list_the_flags_of_each_command() {
    for (shell, line) in [
        (
            "bash",
            "        \"thing start\") words=\"--endpoints --retry-delay --insecure --count --timeout --write-out --help\" ;;\n",
        ),
        ("zsh", "#compdef tool\n"),
        (
            "fish",
            "complete -c tool -f -n '__fish_use_subcommand' -a hash -d 'does things'\n",
        ),
        (
            "powershell",
            "        'hash' { '--timeout --write-out --help' }\n",
        ),
    ] {
        let script = CLI.completion(shell);
        assert!(script.contains(line), "{shell}: {script}");
    }
}
