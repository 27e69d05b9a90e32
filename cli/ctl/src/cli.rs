//! Parses the command line with clap, following the rules and error messages of cobra, the Go
//! library that etcdctl uses.
//!
//! The `cobra` module adapts clap's behavior. Each command declares its own flags in its own
//! module.

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{CommandFactory, FromArgMatches, Parser};
use quorate_etcd_cli::cobra::error_messages;

use crate::cobra::{NAME, as_cobra, format_usage_error, take_command_path};
use crate::commands::Command;
use crate::failure::{Exit, Failure};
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

/// Returns clap's definition of all commands and flags, before [`as_cobra`] adapts it to etcdctl's
/// parsing rules.
fn command_definition() -> clap::Command {
    Arguments::command()
}

/// Parses the arguments and runs the command.
pub(crate) fn run(mut arguments: Vec<OsString>) -> Result<(), Failure> {
    quorate_daemon::internal::install_signal_handlers()?;
    let mut root = as_cobra(command_definition());
    let mut words = arguments.split_off(arguments.len().min(1));
    let path = take_command_path(&root, &mut words).map_err(|unknown| {
        let message = format!("Error: {unknown}\n{}\n", error_messages::see_help(NAME));
        Failure::raw(Exit::General, message)
    })?;
    arguments.extend(path.iter().map(OsString::from).chain(words));
    let parsed = root.try_get_matches_from_mut(arguments);
    let matches = match parsed {
        Ok(matches) => matches,
        Err(error) => return handle_parse_error(&mut root, &path, &error),
    };
    let parsed = Arguments::from_arg_matches(&matches);
    let Arguments { globals, command } = match parsed {
        Ok(parsed) => parsed,
        Err(error) => return handle_parse_error(&mut root, &path, &error),
    };
    let context = Context::new(globals, &matches);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let result = runtime.block_on(command.run(&context, command_definition));
    // The command has finished. Exit without waiting for background threads, because one may still
    // be blocked reading stdin.
    runtime.shutdown_background();
    result
}

/// Prints help if it was requested or the subcommand is missing. Otherwise returns a usage error
/// with the wording of cobra, etcdctl's argument parser.
fn handle_parse_error(
    root: &mut clap::Command,
    path: &[String],
    error: &clap::Error,
) -> Result<(), Failure> {
    match error.kind() {
        ErrorKind::DisplayHelp => crate::output::write(error.render().to_string()),
        ErrorKind::InvalidSubcommand
        | ErrorKind::MissingSubcommand
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            let group = path.iter().fold(root, |group, name| {
                let subcommand = group.find_subcommand_mut(name);
                subcommand.expect("the path consists of known commands")
            });
            crate::output::write(group.render_help().to_string())
        }
        _ => {
            let message = format!("Error: {}\n", format_usage_error(error));
            Err(Failure::raw(Exit::General, message))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(arguments: &[&str]) -> String {
        let arguments = [NAME].into_iter().chain(arguments.iter().copied());
        let error = as_cobra(command_definition()).try_get_matches_from(arguments);
        format_usage_error(&error.unwrap_err())
    }

    #[test]
    fn clap_definition_is_valid() {
        as_cobra(command_definition()).debug_assert();
    }

    #[test]
    fn command_is_found_among_flags_as_in_cobra() {
        let root = as_cobra(command_definition());
        let split = |line: &str| {
            let mut words = line.split(' ').map(OsString::from).collect();
            let path = take_command_path(&root, &mut words)?.join(" ");
            let rest = words.join(" ".as_ref());
            Ok::<_, String>(format!("{path} | {}", rest.display()))
        };
        for (line, expected) in [
            ("--consistency s get a", "get | --consistency s a"),
            ("--prefix=true --hex get a", "get | --prefix=true --hex a"),
            ("-w json -h put get", "put | -w json -h get"),
            ("--user get -wjson del a", "del | --user get -wjson a"),
            ("--keys=true lea time 1", "lease timetolive | --keys=true 1"),
            ("endpoint --cluster health", "endpoint health | --cluster"),
            ("user --password add list", "user list | --password add"),
            ("lease nosuch grant", "lease | nosuch grant"),
            ("--hex help get", " | --hex help get"),
            ("h get", " | help get"),
            ("-- get", " | -- get"),
        ] {
            assert_eq!(split(line).unwrap(), expected);
        }
        // An unknown flag consumes the next word, and a later group name selects nothing.
        for line in ["--prefix get nosuch", "nosuch user"] {
            let error = split(line).unwrap_err();
            assert_eq!(error, r#"unknown command "nosuch" for "quoratectl""#);
        }
    }

    #[test]
    fn misspelled_command_gets_a_suggestion() {
        let error = take_command_path(&as_cobra(command_definition()), &mut vec!["wacth".into()]);
        let expected =
            "unknown command \"wacth\" for \"quoratectl\"\n\nDid you mean this?\n\twatch\n";
        assert!(error.unwrap_err().starts_with(expected));
    }

    #[test]
    fn usage_errors_match_cobra() {
        assert_eq!(error(&["get", "a", "--foo"]), "unknown flag: --foo");
        assert_eq!(error(&["get", "-x"]), "unknown shorthand flag: 'x' in -x");
        assert_eq!(error(&["get", "--rev"]), "flag needs an argument: --rev");
        assert_eq!(error(&["get", "-w"]), "flag needs an argument: 'w' in -w");
        assert_eq!(
            error(&["get", "a", "--limit", "x"]),
            r#"invalid argument "x" for "--limit" flag: strconv.ParseInt: parsing "x": invalid syntax"#
        );
        assert_eq!(
            error(&["get", "a", "--keys-only=foo"]),
            r#"invalid argument "foo" for "--keys-only" flag: strconv.ParseBool: parsing "foo": invalid syntax"#
        );
        assert_eq!(
            error(&["--command-timeout", "5", "get", "a"]),
            r#"invalid argument "5" for "--command-timeout" flag: time: missing unit in duration "5""#
        );
    }
}
