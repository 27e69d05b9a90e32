//! Error messages for invalid command lines, worded exactly as in cobra and pflag.

use std::fmt::Display;

use crate::go::quote::quote;

/// Returns the message for an unknown long flag.
pub fn unknown_flag(name: &str) -> String {
    format!("unknown flag: --{name}")
}

/// Returns the message for an unknown shorthand flag. `letters` is the rest of the argument,
/// starting at the unknown letter.
pub fn unknown_shorthand(letters: &str) -> String {
    let letter = letters.chars().next().unwrap_or_default();
    format!("unknown shorthand flag: {letter:?} in -{letters}")
}

/// Returns the message for a long flag whose value is missing.
pub fn missing_value(name: &str) -> String {
    format!("flag needs an argument: --{name}")
}

/// Returns the message for a shorthand flag whose value is missing.
pub fn missing_value_of_shorthand(letter: char) -> String {
    format!("flag needs an argument: {letter:?} in -{letter}")
}

/// Returns the message for an invalid flag value.
pub fn bad_value(value: &str, name: &str, short: Option<char>, reason: impl Display) -> String {
    let flag = match short {
        Some(short) => format!("-{short}, --{name}"),
        None => format!("--{name}"),
    };
    let value = quote(value.as_bytes());
    format!("invalid argument {value} for \"{flag}\" flag: {reason}")
}

/// Returns the message for required flags that were not set.
pub fn missing_flags(names: &[&str]) -> String {
    let names: Vec<_> = names.iter().map(|name| format!("\"{name}\"")).collect();
    format!("required flag(s) {} not set", names.join(", "))
}

/// Returns the message for a command that takes exactly one argument but received `given`.
pub fn not_one_argument(given: usize) -> String {
    format!("accepts 1 arg(s), received {given}")
}

/// Returns the message for a positional argument that is not an allowed value. `command` is the
/// binary's name followed by the subcommand names, separated by spaces.
pub fn bad_argument(argument: &str, command: &str) -> String {
    let argument = quote(argument.as_bytes());
    format!("invalid argument {argument} for \"{command}\"")
}

/// Returns the message for an unknown command.
pub fn unknown_command(word: &str, binary: &str) -> String {
    let word = quote(word.as_bytes());
    format!("unknown command {word} for \"{binary}\"")
}

/// Returns the hint that is printed after [`unknown_command`] instead of the usage text.
pub fn see_help(binary: &str) -> String {
    format!("Run '{binary} --help' for usage.")
}
