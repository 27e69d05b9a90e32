//! Makes clap behave like cobra and pflag, the Go libraries of etcd's command-line tools.
//!
//! Flags may appear on either side of the command, a command may be abbreviated, a boolean accepts
//! `--flag=false`, and errors have cobra's wording. A binary passes its clap definition to
//! [`parse`], and then runs the selected command or prints the text that it receives.

pub mod completion;
pub mod error_messages;
mod flags;
pub mod lookup;

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ArgMatches, Command};

pub use self::flags::{Arguments, Flag, Kind, command_with_flags};
use crate::go::number::parse_bool;

/// The result of parsing a command line.
#[derive(Debug)]
pub enum Parsed {
    /// The caller should run the selected command.
    Run {
        /// The full names of the selected command and its parents, such as `snapshot status`.
        path: String,
        /// The values of the root command, which contain those of the selected command.
        matches: ArgMatches,
    },
    /// The caller should print this help text and exit successfully.
    Help(String),
    /// The top-level command does not exist. The message includes suggestions.
    UnknownCommand(String),
    /// A flag or an argument is invalid.
    Misused {
        /// The error message.
        message: String,
        /// The help text of the selected command.
        usage: String,
    },
}

/// Parses a command line. `words` must not include the binary's name.
pub fn parse(definition: Command, words: Vec<OsString>) -> Parsed {
    let mut words = without_help_values(words);
    let binary = definition.get_name().to_owned();
    let mut root = allow_stray_words(adapt_flags(definition));
    let path = match lookup::take_command_path(&root, &mut words) {
        Ok(path) => path,
        Err(message) => {
            return Parsed::UnknownCommand(format!("{message}\nRun '{binary} --help' for usage."));
        }
    };
    let names = [&binary].into_iter().chain(&path).map(OsString::from);
    let result = root.try_get_matches_from_mut(names.chain(words));
    let selected = path.iter().fold(&mut root, |group, name| {
        let subcommand = group.find_subcommand_mut(name);
        subcommand.expect("the path consists of known commands")
    });
    match result {
        // Cobra prints the help of a group that is not followed by one of its commands.
        Ok(_) if selected.has_subcommands() => Parsed::Help(selected.render_help().to_string()),
        Ok(matches) => Parsed::Run {
            path: path.join(" "),
            matches,
        },
        Err(error) => match error.kind() {
            ErrorKind::DisplayHelp => Parsed::Help(error.render().to_string()),
            ErrorKind::InvalidSubcommand
            | ErrorKind::MissingSubcommand
            | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
                Parsed::Help(selected.render_help().to_string())
            }
            _ => Parsed::Misused {
                message: error_messages::translate(&error, &binary),
                usage: selected.render_help().to_string(),
            },
        },
    }
}

/// In cobra, `--help` is a boolean like any other, but clap's takes no value.
fn without_help_values(words: Vec<OsString>) -> Vec<OsString> {
    let flags_end = words.iter().position(|it| it == "--");
    let rewrite = |(index, word): (usize, OsString)| {
        let is_flag = flags_end.is_none_or(|end| index < end);
        match word.to_str().and_then(|it| it.split_once('=')) {
            Some(("--help" | "-h", value)) if is_flag => match parse_bool(value) {
                Ok(wants_help) => wants_help.then(|| "--help".into()),
                Err(_) => Some(word),
            },
            _ => Some(word),
        }
    };
    words.into_iter().enumerate().filter_map(rewrite).collect()
}

/// Makes a command and its subcommands parse flags as pflag does: a boolean accepts `--flag=false`,
/// and a value may start with a hyphen.
pub fn adapt_flags(command: Command) -> Command {
    let command = command.mut_args(|argument| match argument.get_action() {
        ArgAction::SetTrue => boolean(argument)
            .default_value("false")
            .hide_default_value(true),
        ArgAction::Set | ArgAction::Append if !argument.is_positional() => {
            argument.allow_hyphen_values(true)
        }
        _ => argument,
    });
    command.mut_subcommands(adapt_flags)
}

/// Makes `flag` a boolean that is written as `--flag` or `--flag=false`.
fn boolean(flag: Arg) -> Arg {
    flag.action(ArgAction::Set)
        .num_args(0..=1)
        .require_equals(true)
        .default_missing_value("true")
        .value_parser(parse_bool)
}

/// Lets every group accept words that name none of its commands. Otherwise clap would stop at the
/// first such word, and `quorateutl snapshot save --endpoints=…` would print help and succeed.
fn allow_stray_words(command: Command) -> Command {
    if !command.has_subcommands() {
        return command;
    }
    let stray = Arg::new("stray").action(ArgAction::Append).hide(true);
    command.arg(stray).mut_subcommands(allow_stray_words)
}

#[cfg(test)]
mod tests;
