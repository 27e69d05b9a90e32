//! Parses the command line with clap, following the rules and error messages of cobra, the Go
//! library that etcdctl uses.
//!
//! Each command declares its own flags in its own module.

use std::ffi::OsString;

use clap::{CommandFactory, FromArgMatches, Parser};
use quorate_etcd_cli::cobra::{self, Parsed, error_messages};

use crate::commands::Command;
use crate::failure::{Exit, Failure, NAME};
use crate::globals::{Context, GlobalFlags};

/// A simple command line client for Quorate and etcd.
#[derive(Debug, Parser)]
#[command(name = NAME, infer_subcommands = true, args_override_self = true)]
struct Arguments {
    #[command(flatten)]
    globals: GlobalFlags,
    #[command(subcommand)]
    command: Command,
}

/// Parses the arguments, which exclude the binary's name, and runs the command.
pub(crate) fn run(words: Vec<OsString>) -> Result<(), Failure> {
    quorate_daemon::signals::install()?;
    let usage_error = |message| Failure::raw(Exit::General, format!("Error: {message}\n"));
    let matches = match parse(words) {
        Parsed::Run { matches, .. } => matches,
        Parsed::Help(text) => return crate::output::write(text),
        Parsed::UnknownCommand(message) | Parsed::Misused { message, .. } => {
            return Err(usage_error(message));
        }
    };
    let Arguments { globals, command } = Arguments::from_arg_matches(&matches)
        .map_err(|error| usage_error(error_messages::translate(&error, NAME)))?;
    let context = Context::new(globals, &matches);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let result = runtime.block_on(command.run(&context, Arguments::command));
    // The command has finished. Exit without waiting for background threads, because one may still
    // be blocked reading stdin.
    runtime.shutdown_background();
    result
}

fn parse(words: Vec<OsString>) -> Parsed {
    cobra::parse(Arguments::command(), words)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_line(line: &str) -> Parsed {
        parse(line.split(' ').map(OsString::from).collect())
    }

    fn error(line: &str) -> String {
        match parse_line(line) {
            Parsed::UnknownCommand(message) | Parsed::Misused { message, .. } => message,
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn h_abbreviates_help_after_a_flag_too() {
        for line in ["h", "--endpoints=a:1 h", "--endpoints a:1 h"] {
            assert!(matches!(parse_line(line), Parsed::Help(_)), "{line}");
        }
    }

    #[test]
    fn clap_definition_is_valid() {
        cobra::adapt_flags(Arguments::command()).debug_assert();
    }

    #[test]
    fn command_is_found_among_flags_as_in_cobra() {
        for (line, expected) in [
            ("--consistency s get a", "get"),
            ("--prefix=true --hex get a", "get"),
            ("--user get -wjson del a", "del"),
            ("--keys=true lea time 1", "lease timetolive"),
            ("endpoint --cluster health", "endpoint health"),
            ("user --password add list", "user list"),
        ] {
            let Parsed::Run { path, .. } = parse_line(line) else {
                panic!("{line} selects no command");
            };
            assert_eq!(path, expected);
        }
        // An unknown flag consumes the next word, and a later group name selects nothing.
        for line in ["--prefix get nosuch", "nosuch user"] {
            assert!(error(line).starts_with("unknown command \"nosuch\" for \"quoratectl\"\n"));
        }
    }

    #[test]
    fn help_describes_the_selected_command() {
        for (line, usage) in [
            ("-w json -h put get", "Usage: quoratectl put "),
            ("lease nosuch grant", "Usage: quoratectl lease [OPTIONS]"),
            ("--hex help get", "Usage: quoratectl get "),
            ("h get", "Usage: quoratectl get "),
            ("-- get", "Usage: quoratectl [OPTIONS]"),
        ] {
            let Parsed::Help(text) = parse_line(line) else {
                panic!("{line} prints no help");
            };
            assert!(text.contains(usage), "{line}: {text}");
        }
    }

    #[test]
    fn usage_errors_match_cobra() {
        assert_eq!(error("get a --foo"), "unknown flag: --foo");
        assert_eq!(error("get -x"), "unknown shorthand flag: 'x' in -x");
        assert_eq!(error("get --rev"), "flag needs an argument: --rev");
        assert_eq!(error("get -w"), "flag needs an argument: 'w' in -w");
        assert_eq!(
            error("get a --limit x"),
            r#"invalid argument "x" for "--limit" flag: strconv.ParseInt: parsing "x": invalid syntax"#
        );
        assert_eq!(
            error("get a --keys-only=foo"),
            r#"invalid argument "foo" for "--keys-only" flag: strconv.ParseBool: parsing "foo": invalid syntax"#
        );
        assert_eq!(
            error("--command-timeout 5 get a"),
            r#"invalid argument "5" for "--command-timeout" flag: time: missing unit in duration "5""#
        );
    }
}
