//! Parses the command line with the syntax of Go's `flag` package.
//!
//! A flag starts with one or two dashes. A boolean flag takes a value only after `=`. Any other
//! flag consumes the next argument, even if that starts with a dash. Parsing stops at the first
//! positional argument.

use super::flags::{Kind, find};
use super::legacy::find_legacy;
use super::settings::Settings;

/// The result of parsing the command line.
#[derive(Debug)]
pub(super) enum CommandLine {
    /// The command line contained only flags.
    Flags(Settings),
    /// `-h` or `--help` was given.
    Help,
    /// The command line contained an argument that is not a flag. Holds the first such argument.
    Positional(String),
}

/// Parses the arguments that follow the binary's name. On failure, returns a message that the
/// caller prints together with the usage text.
pub(super) fn parse(arguments: &[String]) -> Result<CommandLine, String> {
    let mut settings = Settings::default();
    let mut rest = arguments.iter();
    while let Some(argument) = rest.next() {
        if argument == "--" {
            return Ok(match rest.next() {
                Some(positional) => CommandLine::Positional(positional.clone()),
                None => CommandLine::Flags(settings),
            });
        }
        let Some(body) = argument.strip_prefix('-').filter(|body| !body.is_empty()) else {
            return Ok(CommandLine::Positional(argument.clone()));
        };
        let body = body.strip_prefix('-').unwrap_or(body);
        if body.starts_with(['-', '=']) {
            return Err(format!("bad flag syntax: {argument}"));
        }
        let (name, given) = body
            .split_once('=')
            .map_or((body, None), |(name, value)| (name, Some(value)));
        let Some(flag) = find(name) else {
            if matches!(name, "h" | "help") {
                return Ok(CommandLine::Help);
            }
            let unknown = || format!("flag provided but not defined: -{name}");
            let legacy = find_legacy(name).ok_or_else(unknown)?;
            let text = take_value(name, legacy.is_bool(), given, &mut rest)?;
            // If a flag from an older etcd version asks for a removed feature (such as
            // `--enable-v2=true`), report it as an unknown flag.
            let value = legacy.parse(text).ok_or_else(unknown)?;
            let value = value.map_err(|reason| invalid_value_message(name, text, &reason))?;
            settings.set_legacy(legacy, value);
            continue;
        };
        let is_bool = matches!(flag.kind, Kind::Bool | Kind::Obsolete);
        let value = take_value(name, is_bool, given, &mut rest)?;
        settings.set(flag, value).map_err(|reason| match is_bool {
            true => format!("invalid boolean value {value:?} for -{name}: {reason}"),
            false => invalid_value_message(name, value, &reason),
        })?;
    }
    Ok(CommandLine::Flags(settings))
}

/// Returns the value of a flag. `given` is the text after `=`, if there was one. Without it, a
/// boolean flag is `true`, and any other flag consumes the next argument from `rest`.
fn take_value<'a>(
    name: &str,
    is_bool: bool,
    given: Option<&'a str>,
    rest: &mut std::slice::Iter<'a, String>,
) -> Result<&'a str, String> {
    let value = given.or(is_bool.then_some("true"));
    let value = value.or_else(|| rest.next().map(String::as_str));
    value.ok_or_else(|| format!("flag needs an argument: -{name}"))
}

/// Formats the error for an invalid flag value, in the wording of Go's `flag` package. For
/// `--v2-deprecation`, the message repeats the rejected value at the end, as etcd's message does.
fn invalid_value_message(name: &str, value: &str, reason: &str) -> String {
    let value = super::secrets::redact(name, value);
    let text = format!("invalid value {value:?} for flag -{name}: {reason}");
    if name == "v2-deprecation" {
        format!("{text} {value:?}")
    } else {
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::testing::{arguments, flags};

    #[test]
    fn flags_take_one_dash_or_two_and_the_last_one_wins() {
        for line in [
            "--name=a",
            "-name=a",
            "--name a",
            "-name a",
            "--name b --name=a",
        ] {
            assert_eq!(flags(line).text("name"), "a", "{line}");
        }
        assert_eq!(
            flags("--name -x").text("name"),
            "-x",
            "a value may look like a flag"
        );
        assert_eq!(flags("--name a=b").text("name"), "a=b");
        assert_eq!(flags("--name=").text("name"), "");
    }

    #[test]
    fn boolean_flags_take_a_value_only_with_an_equals_sign() {
        assert!(!flags("--pre-vote=false").bool("pre-vote"));
        assert!(flags("--unsafe-no-fsync").bool("unsafe-no-fsync"));
        assert!(matches!(
            parse(&arguments("--pre-vote false")).unwrap(),
            CommandLine::Positional(positional) if positional == "false"
        ));
    }

    #[test]
    fn invalid_command_lines_produce_gos_error_messages() {
        for (line, want) in [
            ("--nosuch", "flag provided but not defined: -nosuch"),
            (
                "--discovery=http://a",
                "flag provided but not defined: -discovery",
            ),
            (
                "--experimental-nosuch=1",
                "flag provided but not defined: -experimental-nosuch",
            ),
            ("--name", "flag needs an argument: -name"),
            (
                "--pre-vote=x",
                "invalid boolean value \"x\" for -pre-vote: parse error",
            ),
            (
                "--heartbeat-interval abc",
                "invalid value \"abc\" for flag -heartbeat-interval: parse error",
            ),
            (
                "--heartbeat-interval=-1",
                "invalid value \"-1\" for flag -heartbeat-interval: parse error",
            ),
            (
                "--max-concurrent-streams=4294967296",
                "invalid value \"4294967296\" for flag -max-concurrent-streams: value out of range",
            ),
            (
                "--max-learners=99999999999999999999",
                "invalid value \"99999999999999999999\" for flag -max-learners: value out of range",
            ),
            (
                "--grpc-keepalive-timeout=5",
                "invalid value \"5\" for flag -grpc-keepalive-timeout: parse error",
            ),
            (
                "--listen-peer-urls=foo",
                "invalid value \"foo\" for flag -listen-peer-urls: URL scheme must be http, https, unix, or unixs: foo",
            ),
            (
                "--cors=foo",
                "invalid value \"foo\" for flag -cors: URL scheme must be http, https, unix, or unixs: foo",
            ),
            (
                "--initial-cluster-state=s",
                "invalid value \"s\" for flag -initial-cluster-state: invalid value",
            ),
            (
                "--v2-deprecation=not-yet",
                "invalid value \"not-yet\" for flag -v2-deprecation: invalid value \"not-yet\"",
            ),
            (
                "--feature-gates=x=true",
                "invalid value \"x=true\" for flag -feature-gates: unrecognized feature gate: x",
            ),
            ("--=foo", "bad flag syntax: --=foo"),
            ("---x=foo", "bad flag syntax: ---x=foo"),
        ] {
            assert_eq!(parse(&arguments(line)).unwrap_err(), want, "{line}");
        }
    }

    #[test]
    fn first_positional_argument_ends_flag_parsing() {
        let parse = |line| parse(&arguments(line)).unwrap();
        for line in ["foo --nosuch", "--name=a foo", "- --nosuch", "-- foo"] {
            assert!(matches!(parse(line), CommandLine::Positional(_)), "{line}");
        }
        assert!(matches!(parse("--name=a --"), CommandLine::Flags(_)));
        assert!(matches!(parse("-h --nosuch"), CommandLine::Help));
    }
}
