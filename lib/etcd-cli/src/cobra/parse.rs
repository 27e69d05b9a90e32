//! From words to a command and its arguments.

use super::{Arguments, Command, Flag, Kind, Parsed, Program, Take, mistakes};
use crate::go::number::{parse_bool, parse_int, parse_uint, parse_uint32};
use crate::go::{Misread, duration};

/// The switch that every command has.
static HELP: Flag = Flag::new("help", Kind::Bool, "false", "").short('h');

impl<R: Copy> Program<R> {
    /// Finds the command, and reads its flags and arguments.
    pub fn parse(&'static self, words: &[String]) -> Parsed<R> {
        let mut path = vec![&self.root];
        let mut words = words.to_vec();
        let mut wants_help = false;
        while let Some(place) = self.first_free(path[path.len() - 1], &words) {
            if path.len() == 1 && words[place] == HELP.name {
                wants_help = true;
            } else if let Some(found) = self.find(path[path.len() - 1], &words[place]) {
                path.push(found);
            } else if path.len() == 1 && !wants_help {
                return Parsed::Misused {
                    message: mistakes::unknown_command(&words[place], self.root.name),
                    usage: mistakes::see_help(self.root.name),
                };
            } else {
                break;
            }
            words.remove(place);
        }
        let command = path[path.len() - 1];
        let usage = self.usage(&path);
        let (arguments, asks_for_help) = match self.read(command, &words) {
            Ok(read) => read,
            Err(message) => return Parsed::Misused { message, usage },
        };
        let about = command.about;
        match command.run {
            Some(run) if !wants_help && !asks_for_help => match check(&path, &arguments) {
                Ok(()) => Parsed::Run(run, arguments),
                Err(message) => Parsed::Misused { message, usage },
            },
            _ => Parsed::Help { about, usage },
        }
    }

    fn flags(&self, command: &Command<R>) -> impl Iterator<Item = &'static Flag> {
        command.flags.iter().chain(self.global)
    }

    /// Where the first word is that may name a command. The flags behind it are not known yet: a word behind a flag
    /// that is no switch so far is taken for that flag's value.
    fn first_free(&self, command: &Command<R>, words: &[String]) -> Option<usize> {
        let is_switch = |wanted: &dyn Fn(&Flag) -> bool| {
            let mut switches = self.flags(command).filter(|flag| flag.kind == Kind::Bool);
            wanted(&HELP) || switches.any(wanted)
        };
        let mut place = 0;
        loop {
            let word = words.get(place)?;
            let takes_next = match word.strip_prefix('-') {
                None if word.is_empty() => false,
                None => return Some(place),
                Some("-") => return None,
                Some(flag) if flag.contains('=') => false,
                Some(flag) => match flag.strip_prefix('-') {
                    Some(name) => !is_switch(&|flag| flag.name == name),
                    // More than one letter behind one dash are switches, or have their value with them.
                    None => {
                        let mut letters = flag.chars();
                        let letter = letters.next();
                        letter.is_some()
                            && letters.next().is_none()
                            && !is_switch(&|flag| flag.short == letter)
                    }
                },
            };
            place += if takes_next { 2 } else { 1 };
        }
    }

    /// The command of that name, or the only one that begins so.
    fn find(&self, group: &Command<R>, word: &str) -> Option<&'static Command<R>> {
        let exact = group.commands.iter().find(|inner| inner.name == word);
        exact.or_else(|| {
            let begins =
                |inner: &&Command<R>| self.takes_beginnings && inner.name.starts_with(word);
            let mut matching = group.commands.iter().filter(begins);
            matching.next().filter(|_| matching.next().is_none())
        })
    }

    /// Reads flags and arguments; whether help was asked for comes with them.
    fn read(&self, command: &Command<R>, words: &[String]) -> Result<(Arguments, bool), String> {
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
                let flag = flag.ok_or_else(|| mistakes::unknown_flag(name))?;
                let value = match (value, flag.kind) {
                    (Some(value), _) => value,
                    (None, Kind::Bool) => "true",
                    (None, _) => words.next().ok_or_else(|| mistakes::missing_value(name))?,
                };
                if arguments.set(flag, value)? {
                    return Ok((arguments, true));
                }
            } else if let Some(letters) = word.strip_prefix('-').filter(|rest| !rest.is_empty()) {
                if self.read_letters(command, letters, &mut words, &mut arguments)? {
                    return Ok((arguments, true));
                }
            } else {
                arguments.positional.push(word.clone());
            }
        }
        Ok((arguments, false))
    }

    /// `-w json`, `-wjson`, `-w=json`, and switches before it; whether help was among them.
    fn read_letters<'a>(
        &self,
        command: &Command<R>,
        mut letters: &'a str,
        words: &mut impl Iterator<Item = &'a String>,
        arguments: &mut Arguments,
    ) -> Result<bool, String> {
        while let Some(letter) = letters.chars().next() {
            let mut flags = self.flags(command).chain([&HELP]);
            let flag = flags.find(|flag| flag.short == Some(letter));
            let flag = flag.ok_or_else(|| mistakes::unknown_shorthand(letters))?;
            let behind = &letters[letter.len_utf8()..];
            let given = behind.strip_prefix('=').filter(|value| !value.is_empty());
            let (value, rest) = match (given, flag.kind, behind) {
                (Some(value), _, _) => (value, ""),
                (None, Kind::Bool, _) => ("true", behind),
                (None, _, "") => {
                    let next = words.next();
                    let next = next.ok_or_else(|| mistakes::missing_value_of_shorthand(letter))?;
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
    /// Takes a value; whether it is help that was asked for by it.
    fn set(&mut self, flag: &'static Flag, value: &str) -> Result<bool, String> {
        check_value(flag.kind, value)
            .map_err(|reason| mistakes::bad_value(value, flag.name, flag.short, reason))?;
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

fn check_value(kind: Kind, value: &str) -> Result<(), Misread> {
    match kind {
        Kind::Text | Kind::List => Ok(()),
        Kind::Bool => parse_bool(value).map(drop),
        Kind::Int => parse_int(value, 0).map(drop),
        Kind::Uint => parse_uint(value, 0).map(drop),
        Kind::Uint32 => parse_uint32(value).map(drop),
        Kind::Duration => duration::parse_wait(value).map(drop),
    }
}

/// What cobra checks before a command runs: the arguments, then the required flags.
fn check<R>(path: &[&Command<R>], arguments: &Arguments) -> Result<(), String> {
    let command = path[path.len() - 1];
    let given = &arguments.positional;
    match &command.take {
        Take::Any => {}
        Take::One | Take::OneOf(_) if given.len() != 1 => {
            return Err(mistakes::not_one_argument(given.len()));
        }
        Take::OneOf(allowed) if !allowed.contains(&given[0].as_str()) => {
            return Err(mistakes::bad_argument(
                &given[0],
                &super::usage::names(path),
            ));
        }
        Take::One | Take::OneOf(_) => {}
    }
    let required = command.flags.iter().filter(|flag| flag.is_required);
    let missing: Vec<&str> = required
        .map(|flag| flag.name)
        .filter(|name| !arguments.given.contains(name))
        .collect();
    if missing.is_empty() {
        return Ok(());
    }
    Err(mistakes::missing_flags(&missing))
}
