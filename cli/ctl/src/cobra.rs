//! Makes clap behave like cobra, the Go library that etcdctl uses: [`as_cobra`] adapts flag
//! parsing, [`take_command_path`] finds the command, and [`format_usage_error`] adapts error
//! messages.

use std::ffi::OsString;

use clap::ArgAction;
use clap::error::{ContextKind, ErrorKind};
use quorate_etcd_cli::cobra::{error_messages, lookup};
use quorate_etcd_cli::go::number::parse_bool;

/// The binary name shown in usage text and error messages.
pub(crate) const NAME: &str = "quoratectl";

/// Makes a command parse flags as cobra does: booleans accept `--flag=false`, and a flag's value
/// may start with a hyphen.
pub(crate) fn as_cobra(command: clap::Command) -> clap::Command {
    let command = command.mut_args(|argument| match argument.get_action() {
        ArgAction::SetTrue => argument
            .action(ArgAction::Set)
            .num_args(0..=1)
            .require_equals(true)
            .default_value("false")
            .default_missing_value("true")
            .hide_default_value(true)
            .value_parser(parse_bool),
        ArgAction::Set | ArgAction::Append if !argument.is_positional() => {
            argument.allow_hyphen_values(true)
        }
        _ => argument,
    });
    command.mut_subcommands(as_cobra)
}

/// Removes the words that select a command from `words`, and returns the full names of the commands
/// that they select. Cobra accepts a command's flags on either side of these words, but clap only
/// after them.
///
/// `root` must come from [`as_cobra`]. The error is the message for an unknown top-level command.
pub(crate) fn take_command_path(
    root: &clap::Command,
    words: &mut Vec<OsString>,
) -> Result<Vec<String>, String> {
    let (mut path, mut switches, mut command) = (Vec::new(), Vec::new(), root);
    while command.has_subcommands() {
        let flags = command.get_arguments();
        let flags = flags.filter(|flag| flag.is_require_equals_set());
        switches.extend(flags.filter_map(|flag| Some((flag.get_long()?, flag.get_short()))));
        let texts: Vec<_> = words.iter().map(|word| word.to_string_lossy()).collect();
        let Some(index) = lookup::find_command_word(&texts, &switches) else {
            break;
        };
        let word = &*texts[index];
        // etcdctl accepts `h` for `help`, although `history` starts with it too.
        if word == "h" && path.is_empty() {
            words[index] = "help".into();
            break;
        }
        match find_subcommand(command, word) {
            Some(subcommand) => command = subcommand,
            // clap adds the `help` command later.
            None if !path.is_empty() || "help".starts_with(word) => break,
            None => {
                let commands = root.get_subcommands().map(clap::Command::get_name);
                return Err(lookup::unknown_command(word, NAME, commands));
            }
        }
        path.push(command.get_name().to_owned());
        words.remove(index);
    }
    Ok(path)
}

/// Returns the subcommand called `word`, or else the only one that starts with `word`.
fn find_subcommand<'a>(group: &'a clap::Command, word: &str) -> Option<&'a clap::Command> {
    group.find_subcommand(word).or_else(|| {
        let subcommands = group.get_subcommands();
        let mut matching = subcommands.filter(|it| it.get_name().starts_with(word));
        matching.next().filter(|_| matching.next().is_none())
    })
}

/// Returns one detail of a clap error, such as the offending argument, as text.
fn error_context(error: &clap::Error, kind: ContextKind) -> Option<String> {
    error.get(kind).map(ToString::to_string)
}

/// Returns the message that cobra would print for this parse error.
pub(crate) fn format_usage_error(error: &clap::Error) -> String {
    let argument = error_context(error, ContextKind::InvalidArg).unwrap_or_default();
    let flag = argument.split([' ', '=', '[']).next().unwrap_or_default();
    let value = error_context(error, ContextKind::InvalidValue).unwrap_or_default();
    let name = flag.strip_prefix("--").unwrap_or(flag);
    let short = (name == "write-out").then_some('w');
    match error.kind() {
        ErrorKind::UnknownArgument => {
            if let Some(name) = flag.strip_prefix("--") {
                error_messages::unknown_flag(name)
            } else if let Some(letters) = flag.strip_prefix('-') {
                error_messages::unknown_shorthand(letters)
            } else {
                error_messages::unknown_command(flag, NAME)
            }
        }
        ErrorKind::InvalidValue if value.is_empty() => match short {
            Some(character) => error_messages::missing_value_of_shorthand(character),
            None => error_messages::missing_value(name),
        },
        ErrorKind::ValueValidation | ErrorKind::InvalidValue => {
            let reason = std::error::Error::source(error).map(ToString::to_string);
            let reason = reason.unwrap_or_else(|| "invalid syntax".to_string());
            error_messages::bad_value(&value, name, short, reason)
        }
        _ => {
            let text = error.to_string();
            let text = text.strip_prefix("error: ").unwrap_or(&text);
            text.lines().next().unwrap_or_default().to_string()
        }
    }
}
