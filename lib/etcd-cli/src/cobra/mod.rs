//! A command-line parser compatible with cobra and pflag, the Go libraries that etcd uses. Flags
//! may appear anywhere, repeated list flags accumulate, and errors come with the usage text.
//!
//! A binary declares its interface as a [`CliSpec`], which holds a tree of [`Command`]s.
//! [`CliSpec::parse`] parses a command line, and [`CliSpec::completion`] generates shell completion
//! scripts. This module only parses; the caller runs the selected command.

pub mod completion;
pub mod error_messages;
#[cfg_attr(doc, doc(hidden))]
pub mod lookup;
mod parse;
mod usage;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::go::duration;
use crate::go::number::{parse_bool, parse_int, parse_uint};

/// The type of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A boolean, written as `--flag` or `--flag=false`.
    Bool,
    /// Any string.
    Text,
    /// A comma-separated list of strings. Repeating the flag appends to the list.
    List,
    /// A signed 64-bit integer.
    Int,
    /// An unsigned 64-bit integer.
    Uint,
    /// An unsigned 32-bit integer.
    Uint32,
    /// A duration in Go's syntax, such as `1m30s`.
    Duration,
}

/// The definition of a command-line flag.
#[derive(Debug)]
pub struct Flag {
    /// The long name, without the leading dashes.
    pub name: &'static str,
    short: Option<char>,
    kind: Kind,
    default: &'static str,
    usage: &'static str,
    is_required: bool,
}

impl Flag {
    /// Defines an optional flag. `default` uses the same syntax as a value on the command line.
    pub const fn new(
        name: &'static str,
        kind: Kind,
        default: &'static str,
        usage: &'static str,
    ) -> Self {
        Self {
            name,
            short: None,
            kind,
            default,
            usage,
            is_required: false,
        }
    }

    /// Defines a string flag that is empty by default.
    pub const fn text(name: &'static str, usage: &'static str) -> Self {
        Self::new(name, Kind::Text, "", usage)
    }

    /// Defines a boolean flag that is false by default.
    pub const fn switch(name: &'static str, usage: &'static str) -> Self {
        Self::new(name, Kind::Bool, "false", usage)
    }

    /// Adds a one-letter shorthand, such as `-w`.
    pub const fn short(mut self, letter: char) -> Self {
        self.short = Some(letter);
        self
    }

    /// Marks the flag as required.
    pub const fn required(mut self) -> Self {
        self.is_required = true;
        self
    }
}

/// The positional arguments that a command accepts, like cobra's `Args` validators.
#[derive(Clone, Copy, Debug)]
pub enum PositionalArgs {
    /// Any number of arguments.
    Any,
    /// Exactly one argument.
    One,
    /// Exactly one argument, which must be one of these values.
    OneOf(&'static [&'static str]),
}

/// A runnable command or a group of subcommands. `R` is the type of the command's handler.
#[derive(Debug)]
pub struct Command<R: 'static> {
    /// The word that selects this command on the command line.
    name: &'static str,
    /// The text after the command's name in the usage line, such as ` [flags]`.
    usage_suffix: &'static str,
    /// The one-line description shown in help output.
    about: &'static str,
    /// The positional arguments that the command accepts.
    positional: PositionalArgs,
    /// The command's own flags, excluding global flags.
    flags: &'static [Flag],
    /// The subcommands of a group. Empty for a runnable command.
    subcommands: &'static [Command<R>],
    /// The command's handler, or `None` for a group.
    run: Option<R>,
}

impl<R: Copy> Command<R> {
    /// Defines a runnable command that has no flags of its own and accepts any positional
    /// arguments.
    pub const fn new(
        name: &'static str,
        arguments: &'static str,
        about: &'static str,
        run: R,
    ) -> Self {
        Self {
            name,
            usage_suffix: arguments,
            about,
            positional: PositionalArgs::Any,
            flags: &[],
            subcommands: &[],
            run: Some(run),
        }
    }

    /// Sets the command's own flags.
    pub const fn with_flags(mut self, flags: &'static [Flag]) -> Self {
        self.flags = flags;
        self
    }

    /// Restricts the positional arguments that the command accepts.
    pub const fn with_positional(mut self, positional: PositionalArgs) -> Self {
        self.positional = positional;
        self
    }

    /// Returns whether this group has a direct subcommand called `name`.
    pub fn has_subcommand(&self, name: &str) -> bool {
        self.subcommands
            .iter()
            .any(|subcommand| subcommand.name == name)
    }

    /// Defines a group of subcommands.
    pub const fn group(name: &'static str, about: &'static str, commands: &'static [Self]) -> Self {
        Self {
            name,
            usage_suffix: "",
            about,
            positional: PositionalArgs::Any,
            flags: &[],
            subcommands: commands,
            run: None,
        }
    }
}

/// The complete command-line interface of a binary: its command tree and global flags.
#[derive(Debug)]
pub struct CliSpec<R: 'static> {
    /// The root command, which is named after the binary.
    pub root: Command<R>,
    /// The flags that every command accepts.
    pub global: &'static [Flag],
    /// Whether a command can be abbreviated to any unambiguous prefix of its name.
    pub takes_beginnings: bool,
}

/// The result of parsing a command line.
#[derive(Debug)]
pub enum Parsed<R> {
    /// The caller should print help and exit successfully.
    Help {
        /// The command's one-line description.
        about: &'static str,
        /// The command's usage text.
        usage: String,
    },
    /// The command line is invalid.
    Misused {
        /// The error message.
        message: String,
        /// The text to print after the error message: either the usage text or a hint to run
        /// `--help`.
        usage: String,
    },
    /// The caller should run this handler with these arguments.
    Run(R, Arguments),
}

/// The parsed flag values, including defaults, and the positional arguments.
#[derive(Debug, Default)]
pub struct Arguments {
    values: BTreeMap<&'static str, String>,
    given: Vec<&'static str>,
    /// The positional arguments, in order.
    pub positional: Vec<String>,
}

const VALIDATED: &str = "the parser has validated the flag's value";

impl Arguments {
    /// Returns the unparsed value of `flag`.
    pub fn text(&self, flag: &str) -> &str {
        &self.values[flag]
    }

    /// Returns the value of a [`Kind::Bool`] flag. Despite the name, this does not report whether
    /// the flag was given: it returns `false` for `--flag=false`.
    pub fn is_set(&self, flag: &str) -> bool {
        parse_bool(self.text(flag)).expect(VALIDATED)
    }

    /// Returns whether `flag` is on the command line, even if with its default value.
    pub fn is_given(&self, flag: &str) -> bool {
        self.given.contains(&flag)
    }

    /// Returns the items of a [`Kind::List`] flag, omitting empty items.
    pub fn list(&self, flag: &str) -> Vec<String> {
        let items = self.text(flag).split(',').filter(|item| !item.is_empty());
        items.map(str::to_owned).collect()
    }

    /// Returns the value of a [`Kind::Int`] flag.
    pub fn int(&self, flag: &str) -> i64 {
        parse_int(self.text(flag), 0).expect(VALIDATED)
    }

    /// Returns the value of a [`Kind::Uint`] or [`Kind::Uint32`] flag.
    pub fn uint(&self, flag: &str) -> u64 {
        parse_uint(self.text(flag), 0).expect(VALIDATED)
    }

    /// Returns the value of a [`Kind::Duration`] flag. A negative duration becomes zero.
    pub fn duration(&self, flag: &str) -> Duration {
        duration::parse_saturating(self.text(flag)).expect(VALIDATED)
    }
}

#[cfg(test)]
mod tests;
