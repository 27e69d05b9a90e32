//! Parses the command line with clap, following the rules and error messages of cobra, the Go
//! library that etcdctl uses.
//!
//! The `cobra` module adapts clap's behavior. Each command declares its own flags in its own
//! module.

use std::ffi::OsString;

use clap::error::{ContextKind, ErrorKind};
use clap::{CommandFactory, FromArgMatches, Parser};
use quorate_etcd_cli::cobra::error_messages;

use crate::cobra::{NAME, as_cobra, error_context, format_usage_error};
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
pub(crate) fn run(arguments: Vec<OsString>) -> Result<(), Failure> {
    let mut root = as_cobra(command_definition());
    let parsed = root.try_get_matches_from_mut(&arguments);
    let matches = match parsed {
        Ok(matches) => matches,
        Err(error) => return handle_parse_error(&mut root, &arguments, &error),
    };
    let parsed = Arguments::from_arg_matches(&matches);
    let Arguments { globals, command } = match parsed {
        Ok(parsed) => parsed,
        Err(error) => return handle_parse_error(&mut root, &arguments, &error),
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
    arguments: &[OsString],
    error: &clap::Error,
) -> Result<(), Failure> {
    match error.kind() {
        ErrorKind::DisplayHelp => crate::output::write(error.render().to_string()),
        ErrorKind::InvalidSubcommand
        | ErrorKind::MissingSubcommand
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            if let Some(group) = find_command_group(root, arguments) {
                return crate::output::write(group.render_help().to_string());
            }
            let name = error_context(error, ContextKind::InvalidSubcommand);
            let Some(name) = name.filter(|_| error.kind() == ErrorKind::InvalidSubcommand) else {
                return crate::output::write(root.render_help().to_string());
            };
            let unknown = error_messages::unknown_command(&name, NAME);
            let message = format!("Error: {unknown}\n{}\n", error_messages::see_help(NAME));
            Err(Failure::raw(Exit::General, message))
        }
        _ => {
            let message = format!("Error: {}\n", format_usage_error(error));
            Err(Failure::raw(Exit::General, message))
        }
    }
}

/// Returns the command group (a command with subcommands, such as `lease`) that the arguments name.
fn find_command_group<'a>(
    root: &'a mut clap::Command,
    arguments: &[OsString],
) -> Option<&'a mut clap::Command> {
    let words = arguments.iter().skip(1).filter_map(|word| word.to_str());
    let words: Vec<&str> = words.filter(|word| !word.starts_with('-')).collect();
    root.get_subcommands_mut()
        .find(|group| group.has_subcommands() && words.contains(&group.get_name()))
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
