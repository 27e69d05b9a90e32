//! Error messages for invalid command lines, worded as in cobra and pflag.

use clap::error::{ContextKind, ErrorKind};

use crate::go::quote::quote;

/// Returns the message that cobra would print for one of clap's errors.
pub fn translate(error: &clap::Error, binary: &str) -> String {
    let context = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let argument = context(ContextKind::InvalidArg);
    let value = context(ContextKind::InvalidValue);
    let flag = without_value(&argument);
    // Clap reports only the long name, but this flag is usually written as `-w`.
    let has_shorthand = flag == "--write-out";
    match error.kind() {
        ErrorKind::UnknownArgument => unknown_argument(flag, binary),
        ErrorKind::InvalidValue if value.is_empty() => match has_shorthand {
            true => "flag needs an argument: 'w' in -w".to_owned(),
            false => format!("flag needs an argument: {flag}"),
        },
        ErrorKind::ValueValidation | ErrorKind::InvalidValue => {
            let reason = std::error::Error::source(error).map(ToString::to_string);
            let reason = reason.unwrap_or_else(|| "invalid syntax".to_owned());
            let shorthand = if has_shorthand { "-w, " } else { "" };
            let value = quote(value.as_bytes());
            format!("invalid argument {value} for \"{shorthand}{flag}\" flag: {reason}")
        }
        ErrorKind::MissingRequiredArgument => {
            let flags = argument.split(", ").map(without_value);
            let names = flags.map(|flag| format!("\"{}\"", flag.trim_start_matches('-')));
            let names: Vec<_> = names.collect();
            format!("required flag(s) {} not set", names.join(", "))
        }
        _ => {
            let text = error.to_string();
            let text = text.strip_prefix("error: ").unwrap_or(&text);
            text.lines().next().unwrap_or_default().to_owned()
        }
    }
}

/// Returns the message for a command that takes exactly one argument but received `given`.
pub fn not_one_argument(given: usize) -> String {
    format!("accepts 1 arg(s), received {given}")
}

pub(super) fn unknown_command(word: &str, binary: &str) -> String {
    let word = quote(word.as_bytes());
    format!("unknown command {word} for \"{binary}\"")
}

fn unknown_argument(word: &str, binary: &str) -> String {
    if word.starts_with("--") {
        format!("unknown flag: {word}")
    } else if let Some(letters) = word.strip_prefix('-') {
        let letter = letters.chars().next().unwrap_or_default();
        format!("unknown shorthand flag: {letter:?} in {word}")
    } else {
        unknown_command(word, binary)
    }
}

/// Removes the placeholder from clap's description of a flag, such as `--rev <INT>`.
fn without_value(argument: &str) -> &str {
    argument.split([' ', '=', '[']).next().unwrap_or_default()
}
