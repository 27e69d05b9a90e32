//! Commands and flags by the rules and in the words of cobra and pflag, which etcd uses: flags anywhere, lists that add
//! up, the usage behind each mistake.
//!
//! ```text
//!   Program ─┬─ parse ─► Help, Misused, or Run with Arguments
//!            ├─ usage       what --help shows
//!            └─ completion  scripts for shells
//! ```
//!
//! What there is stands in a tree of [`Command`]s; nothing here knows what a command does.

pub mod completion;
pub mod error_messages;
mod parse;
mod usage;

use std::collections::BTreeMap;
use std::time::Duration;

pub use crate::compat::cobra::*;
use crate::go::duration;
use crate::go::number::{parse_bool, parse_int, parse_uint};

/// What a flag takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Nothing, or a truth value behind an equals sign.
    Bool,
    /// Anything.
    Text,
    /// Texts between commas.
    List,
    /// A number.
    Int,
    /// A number that is not negative.
    Uint,
    /// The same in 32 bits.
    Uint32,
    /// `1m30s`.
    Duration,
}

/// A flag.
#[derive(Debug)]
pub struct Flag {
    /// Without dashes.
    pub name: &'static str,
    short: Option<char>,
    kind: Kind,
    default: &'static str,
    usage: &'static str,
    is_required: bool,
}

impl Flag {
    /// A flag that may be left out; its default is as on the command line.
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

    /// The same with a letter.
    pub const fn short(mut self, letter: char) -> Self {
        self.short = Some(letter);
        self
    }

    /// The same where the command cannot do without.
    pub const fn required(mut self) -> Self {
        self.is_required = true;
        self
    }
}

/// Which arguments a command takes besides flags, as far as cobra looks at that.
#[derive(Clone, Copy, Debug)]
pub enum PositionalArgs {
    /// Whatever comes.
    Any,
    /// One.
    One,
    /// One of these.
    OneOf(&'static [&'static str]),
}

/// A command, or a group of commands.
#[derive(Debug)]
pub struct Command<R: 'static> {
    /// What calls it.
    name: &'static str,
    /// What its usage line says behind its name.
    usage_suffix: &'static str,
    /// A line about it.
    about: &'static str,
    /// Its arguments.
    positional: PositionalArgs,
    /// Its own flags.
    flags: &'static [Flag],
    /// What is in the group.
    subcommands: &'static [Command<R>],
    /// What carries it out; none for a group.
    run: Option<R>,
}

impl<R: Copy> Command<R> {
    /// A command without flags of its own that takes any arguments.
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

    /// The same with these flags.
    pub const fn with_flags(mut self, flags: &'static [Flag]) -> Self {
        self.flags = flags;
        self
    }

    /// The same for these arguments alone.
    pub const fn with_positional(mut self, positional: PositionalArgs) -> Self {
        self.positional = positional;
        self
    }

    /// Whether a group has a command of that name.
    pub fn has_subcommand(&self, name: &str) -> bool {
        self.subcommands
            .iter()
            .any(|subcommand| subcommand.name == name)
    }

    /// A group of commands.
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

/// All that a command line can say.
#[derive(Debug)]
pub struct CliSpec<R: 'static> {
    /// The program itself.
    pub root: Command<R>,
    /// Flags of every command.
    pub global: &'static [Flag],
    /// Whether a command is called by any beginning of its name that no other has.
    pub takes_beginnings: bool,
}

/// What a command line comes to.
#[derive(Debug)]
pub enum Parsed<R> {
    /// The usage is to be shown, and all is well.
    Help {
        /// The line about the command.
        about: &'static str,
        /// How it is used.
        usage: String,
    },
    /// It is wrong.
    Misused {
        /// Why.
        message: String,
        /// What stands behind the reason.
        usage: String,
    },
    /// This is to be done.
    Run(R, Arguments),
}

/// What was said on the command line, defaults included.
#[derive(Debug, Default)]
pub struct Arguments {
    values: BTreeMap<&'static str, String>,
    given: Vec<&'static str>,
    /// What is no flag.
    pub positional: Vec<String>,
}

const VALIDATED: &str = "the text was checked";

impl Arguments {
    /// The value as it was written.
    pub fn text(&self, flag: &str) -> &str {
        &self.values[flag]
    }

    /// A flag of [`Kind::Bool`].
    pub fn is_set(&self, flag: &str) -> bool {
        parse_bool(self.text(flag)).expect(VALIDATED)
    }

    /// A flag of [`Kind::List`], without what is empty.
    pub fn list(&self, flag: &str) -> Vec<String> {
        let items = self.text(flag).split(',').filter(|item| !item.is_empty());
        items.map(str::to_owned).collect()
    }

    /// A flag of [`Kind::Int`].
    pub fn int(&self, flag: &str) -> i64 {
        parse_int(self.text(flag), 0).expect(VALIDATED)
    }

    /// A flag of [`Kind::Uint`] or [`Kind::Uint32`].
    pub fn uint(&self, flag: &str) -> u64 {
        parse_uint(self.text(flag), 0).expect(VALIDATED)
    }

    /// A flag of [`Kind::Duration`]; no time at all if it was negative.
    pub fn duration(&self, flag: &str) -> Duration {
        duration::parse_saturating(self.text(flag)).expect(VALIDATED)
    }
}

#[cfg(test)]
mod tests;
