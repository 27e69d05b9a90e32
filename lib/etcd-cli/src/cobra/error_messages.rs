//! What cobra and pflag say of a command line that is wrong.

use std::fmt::Display;

use crate::go::quote::quote;

/// There is no flag of that name.
pub fn unknown_flag(name: &str) -> String {
    format!("unknown flag: --{name}")
}

/// There is no flag of that letter; `letters` begins with it and has what is behind it in the same word.
pub fn unknown_shorthand(letters: &str) -> String {
    let letter = letters.chars().next().unwrap_or_default();
    format!("unknown shorthand flag: {letter:?} in -{letters}")
}

/// Nothing follows a flag that takes a value.
pub fn missing_value(name: &str) -> String {
    format!("flag needs an argument: --{name}")
}

/// Nothing follows the letter of a flag that takes a value.
pub fn missing_value_of_shorthand(letter: char) -> String {
    format!("flag needs an argument: {letter:?} in -{letter}")
}

/// A value that the flag does not take.
pub fn bad_value(value: &str, name: &str, short: Option<char>, reason: impl Display) -> String {
    let flag = match short {
        Some(short) => format!("-{short}, --{name}"),
        None => format!("--{name}"),
    };
    let value = quote(value.as_bytes());
    format!("invalid argument {value} for \"{flag}\" flag: {reason}")
}

/// Flags that the command cannot do without.
pub fn missing_flags(names: &[&str]) -> String {
    let names: Vec<_> = names.iter().map(|name| format!("\"{name}\"")).collect();
    format!("required flag(s) {} not set", names.join(", "))
}

/// More or fewer arguments than one.
pub fn not_one_argument(given: usize) -> String {
    format!("accepts 1 arg(s), received {given}")
}

/// An argument that is none of those that the command takes; `command` is all of its name.
pub fn bad_argument(argument: &str, command: &str) -> String {
    let argument = quote(argument.as_bytes());
    format!("invalid argument {argument} for \"{command}\"")
}

/// There is no command of that name.
pub fn unknown_command(word: &str, binary: &str) -> String {
    let word = quote(word.as_bytes());
    format!("unknown command {word} for \"{binary}\"")
}

/// What stands behind [`unknown_command`] in place of a usage.
pub fn see_help(binary: &str) -> String {
    format!("Run '{binary} --help' for usage.")
}
