//! Parses command-line arguments into a command, its flags and its positional arguments.

use super::{
    Arguments, CliSpec, Command, Flag, Kind, Parsed, PositionalArgs, error_messages, lookup,
};
use crate::go::number::{parse_bool, parse_int, parse_uint, parse_uint32};
use crate::go::{GoParseError, duration};

/// The `--help` flag, which every command accepts.
static HELP: Flag = Flag::new("help", Kind::Bool, "false", "").short('h');

impl<R: Copy> CliSpec<R> {
    /// Selects the command and parses its flags and arguments. `words` must not include the
    /// binary's name.
    pub fn parse(&'static self, words: &[String]) -> Parsed<R> {
        let mut path = vec![&self.root];
        let mut words = words.to_vec();
        let mut wants_help = false;
        while let Some(index) = self.find_command_word(path[path.len() - 1], &words) {
            if path.len() == 1 && words[index] == HELP.name {
                wants_help = true;
            } else if let Some(found) = self.find_subcommand(path[path.len() - 1], &words[index]) {
                path.push(found);
            } else if path.len() == 1 && !wants_help {
                let commands = self.root.subcommands.iter().map(|command| command.name);
                return Parsed::Misused {
                    message: lookup::unknown_command(&words[index], self.root.name, commands),
                    usage: error_messages::see_help(self.root.name),
                };
            } else {
                break;
            }
            words.remove(index);
        }
        let command = path[path.len() - 1];
        let usage = self.usage(&path);
        let (arguments, has_help_flag) = match self.parse_flags(command, &words) {
            Ok(read) => read,
            Err(message) => return Parsed::Misused { message, usage },
        };
        let about = command.about;
        match command.run {
            Some(run) if !wants_help && !has_help_flag => match validate(&path, &arguments) {
                Ok(()) => Parsed::Run(run, arguments),
                Err(message) => Parsed::Misused { message, usage },
            },
            _ => Parsed::Help { about, usage },
        }
    }

    fn flags(&self, command: &Command<R>) -> impl Iterator<Item = &'static Flag> {
        command.flags.iter().chain(self.global)
    }

    fn find_command_word(&self, command: &Command<R>, words: &[String]) -> Option<usize> {
        let switches = self.flags(command).filter(|flag| flag.kind == Kind::Bool);
        let switches: Vec<_> = switches.map(|flag| (flag.name, flag.short)).collect();
        lookup::find_command_word(words, &switches)
    }

    /// Returns the subcommand called `word` or, if prefix matching is enabled, the only subcommand
    /// that starts with `word`.
    fn find_subcommand(&self, group: &Command<R>, word: &str) -> Option<&'static Command<R>> {
        let exact = group
            .subcommands
            .iter()
            .find(|subcommand| subcommand.name == word);
        exact.or_else(|| {
            let has_prefix = |subcommand: &&Command<R>| {
                self.takes_beginnings && subcommand.name.starts_with(word)
            };
            let mut matching = group.subcommands.iter().filter(has_prefix);
            matching.next().filter(|_| matching.next().is_none())
        })
    }

    /// Parses the flags and positional arguments of `command`. Also returns whether help was
    /// requested.
    fn parse_flags(
        &self,
        command: &Command<R>,
        words: &[String],
    ) -> Result<(Arguments, bool), String> {
        let mut arguments = Arguments::default();
        let defaults = self.flags(command);
        let defaults = defaults.map(|flag| (flag.name, flag.default.to_owned()));
        arguments.values.extend(defaults);
        let mut words = words.iter();
        while let Some(word) = words.next() {
            if word == "--" {
                arguments.positional.extend(words.by_ref().cloned());
            } else if let Some(long) = word.strip_prefix("--") {
                if long.starts_with(['-', '=']) {
                    return Err(format!("bad flag syntax: {word}"));
                }
                let (name, value) = match long.split_once('=') {
                    Some((name, value)) => (name, Some(value)),
                    None => (long, None),
                };
                let mut flags = self.flags(command).chain([&HELP]);
                let flag = flags.find(|flag| flag.name == name);
                let flag = flag.ok_or_else(|| error_messages::unknown_flag(name))?;
                let value = match (value, flag.kind) {
                    (Some(value), _) => value,
                    (None, Kind::Bool) => "true",
                    (None, _) => words
                        .next()
                        .ok_or_else(|| error_messages::missing_value(name))?,
                };
                if arguments.set(flag, value)? {
                    return Ok((arguments, true));
                }
            } else if let Some(letters) = word.strip_prefix('-').filter(|rest| !rest.is_empty()) {
                if self.parse_shorthands(command, letters, &mut words, &mut arguments)? {
                    return Ok((arguments, true));
                }
            } else {
                arguments.positional.push(word.clone());
            }
        }
        Ok((arguments, false))
    }

    /// Parses one command-line word of single-letter flags, such as `-w json`, `-wjson` or
    /// `-w=json`. The word can combine several flags if all but the last are boolean. Returns
    /// whether help was requested.
    fn parse_shorthands<'a>(
        &self,
        command: &Command<R>,
        mut letters: &'a str,
        words: &mut impl Iterator<Item = &'a String>,
        arguments: &mut Arguments,
    ) -> Result<bool, String> {
        while let Some(letter) = letters.chars().next() {
            let mut flags = self.flags(command).chain([&HELP]);
            let flag = flags.find(|flag| flag.short == Some(letter));
            let flag = flag.ok_or_else(|| error_messages::unknown_shorthand(letters))?;
            let remainder = &letters[letter.len_utf8()..];
            let given = remainder
                .strip_prefix('=')
                .filter(|value| !value.is_empty());
            let (value, rest) = match (given, flag.kind, remainder) {
                (Some(value), _, _) => (value, ""),
                (None, Kind::Bool, _) => ("true", remainder),
                (None, _, "") => {
                    let next = words.next();
                    let next =
                        next.ok_or_else(|| error_messages::missing_value_of_shorthand(letter))?;
                    (next.as_str(), "")
                }
                (None, _, value) => (value, ""),
            };
            if arguments.set(flag, value)? {
                return Ok(true);
            }
            letters = rest;
        }
        Ok(false)
    }
}

impl Arguments {
    /// Validates and stores a flag's value. Returns whether the flag is a request for help.
    fn set(&mut self, flag: &'static Flag, value: &str) -> Result<bool, String> {
        check_value(flag.kind, value)
            .map_err(|reason| error_messages::bad_value(value, flag.name, flag.short, reason))?;
        if flag.name == HELP.name {
            return Ok(parse_bool(value) == Ok(true));
        }
        let known = self.values.entry(flag.name).or_default();
        if flag.kind == Kind::List && self.given.contains(&flag.name) {
            known.push(',');
            known.push_str(value);
        } else {
            value.clone_into(known);
        }
        self.given.push(flag.name);
        Ok(false)
    }
}

fn check_value(kind: Kind, value: &str) -> Result<(), GoParseError> {
    match kind {
        Kind::Text | Kind::List => Ok(()),
        Kind::Bool => parse_bool(value).map(drop),
        Kind::Int => parse_int(value, 0).map(drop),
        Kind::Uint => parse_uint(value, 0).map(drop),
        Kind::Uint32 => parse_uint32(value).map(drop),
        Kind::Duration => duration::parse_saturating(value).map(drop),
    }
}

/// Validates the positional arguments and then the required flags, in the same order as cobra.
fn validate<R>(path: &[&Command<R>], arguments: &Arguments) -> Result<(), String> {
    let command = path[path.len() - 1];
    let given = &arguments.positional;
    match &command.positional {
        PositionalArgs::Any => {}
        PositionalArgs::One | PositionalArgs::OneOf(_) if given.len() != 1 => {
            return Err(error_messages::not_one_argument(given.len()));
        }
        PositionalArgs::OneOf(allowed) if !allowed.contains(&given[0].as_str()) => {
            return Err(error_messages::bad_argument(
                &given[0],
                &super::usage::command_path(path),
            ));
        }
        PositionalArgs::One | PositionalArgs::OneOf(_) => {}
    }
    let required = command.flags.iter().filter(|flag| flag.is_required);
    let missing: Vec<&str> = required
        .map(|flag| flag.name)
        .filter(|name| !arguments.given.contains(name))
        .collect();
    if missing.is_empty() {
        return Ok(());
    }
    Err(error_messages::missing_flags(&missing))
}
