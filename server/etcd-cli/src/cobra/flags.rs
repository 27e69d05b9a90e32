//! Flags as constant tables, for commands that share flags and the code that reads them.

use std::time::Duration;

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command};

use crate::go::number::{parse_bool, parse_int, parse_uint, parse_uint32};
use crate::go::{GoParseError, duration};

/// The ID of a command's positional arguments.
const POSITIONAL: &str = "args";

const VALIDATED: &str = "the parser has validated the flag's value";

/// Defines a command that accepts `flags` and any positional arguments. [`Arguments`] reads them.
pub fn command_with_flags(name: &'static str, about: &'static str, flags: &[Flag]) -> Command {
    Command::new(name)
        .about(about)
        .args_override_self(true)
        .args(flags.iter().map(Flag::definition))
        .arg(Arg::new(POSITIONAL).action(ArgAction::Append).hide(true))
}

/// The definition of a command-line flag.
#[derive(Debug)]
pub struct Flag {
    /// The long name, without the leading dashes.
    pub name: &'static str,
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

    /// Marks the flag as required.
    pub const fn required(mut self) -> Self {
        self.is_required = true;
        self
    }

    /// Returns clap's definition of the flag.
    pub fn definition(&self) -> Arg {
        let kind = self.kind;
        let flag = Arg::new(self.name)
            .long(self.name)
            .help(self.usage)
            .value_name(kind.value_name());
        let flag = match kind {
            Kind::Bool => super::boolean(flag),
            Kind::List => flag.action(ArgAction::Append),
            _ => flag.value_parser(move |value: &str| kind.validate(value)),
        };
        if self.is_required {
            return flag.required(true);
        }
        let is_zero = matches!(self.default, "" | "false" | "0" | "0s");
        flag.default_value(self.default).hide_default_value(is_zero)
    }
}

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

impl Kind {
    fn value_name(self) -> &'static str {
        match self {
            Self::Bool => "BOOL",
            Self::Text => "STRING",
            Self::List => "LIST",
            Self::Int => "INT",
            Self::Uint => "UINT",
            Self::Uint32 => "UINT32",
            Self::Duration => "DURATION",
        }
    }

    fn validate(self, value: &str) -> Result<(), GoParseError> {
        match self {
            Self::Text | Self::List => Ok(()),
            Self::Bool => parse_bool(value).map(drop),
            Self::Int => parse_int(value, 0).map(drop),
            Self::Uint => parse_uint(value, 0).map(drop),
            Self::Uint32 => parse_uint32(value).map(drop),
            Self::Duration => duration::parse_saturating(value).map(drop),
        }
    }
}

/// The flag values, including defaults, and the positional arguments of the selected command.
#[derive(Debug)]
pub struct Arguments {
    matches: ArgMatches,
    /// The positional arguments, in order.
    pub positional: Vec<String>,
}

impl Arguments {
    /// Takes the values of the selected command, which must come from [`command_with_flags`].
    pub fn new(mut matches: ArgMatches) -> Self {
        while let Some((_, inner)) = matches.remove_subcommand() {
            matches = inner;
        }
        let positional = matches.remove_many::<String>(POSITIONAL);
        Self {
            positional: positional.into_iter().flatten().collect(),
            matches,
        }
    }

    /// Returns the unparsed value of `flag`.
    pub fn text(&self, flag: &str) -> &str {
        let value = self.values(flag).last();
        value.expect("a flag is required or has a default")
    }

    /// Returns the value of a [`Kind::Bool`] flag. Despite the name, this does not report whether
    /// the flag was given: it returns `false` for `--flag=false`.
    pub fn is_set(&self, flag: &str) -> bool {
        parse_bool(self.text(flag)).expect(VALIDATED)
    }

    /// Returns whether `flag` is on the command line, even if with its default value.
    pub fn is_given(&self, flag: &str) -> bool {
        self.matches.value_source(flag) == Some(ValueSource::CommandLine)
    }

    /// Returns the items of a [`Kind::List`] flag, omitting empty items.
    pub fn list(&self, flag: &str) -> Vec<String> {
        let items = self.values(flag).flat_map(|value| value.split(','));
        let items = items.filter(|item| !item.is_empty());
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

    fn values(&self, flag: &str) -> impl Iterator<Item = &str> {
        let values = self.matches.get_raw(flag).into_iter().flatten();
        values.map(|value| value.to_str().expect(VALIDATED))
    }
}
