//! Cobra's rules for finding the command in a command line.

use std::ffi::OsString;

use clap::Command;

use super::error_messages;

/// The largest edit distance at which cobra suggests a command.
const SUGGESTION_DISTANCE_MAX: usize = 2;

/// Removes the words that select a command from `words`, and returns the full names of the commands
/// that they select. Cobra accepts a command's flags on either side of these words, but clap only
/// after them. A leading `help` command becomes the `--help` flag.
///
/// The flags of `root` must be adapted. The error is the message for an unknown top-level command.
pub(super) fn take_command_path(
    root: &Command,
    words: &mut Vec<OsString>,
) -> Result<Vec<String>, String> {
    let (mut path, mut switches, mut command) = (Vec::new(), Vec::new(), root);
    let mut wants_help = false;
    while command.has_subcommands() {
        let flags = command.get_arguments();
        let flags = flags.filter(|flag| flag.is_require_equals_set());
        switches.extend(flags.filter_map(|flag| Some((flag.get_long()?, flag.get_short()))));
        let texts: Vec<_> = words.iter().map(|word| word.to_string_lossy()).collect();
        let Some(index) = find_command_word(&texts, &switches) else {
            break;
        };
        let word = &*texts[index];
        match matching_subcommands(command, word)[..] {
            // In etcdctl, which has no `history`, `h` abbreviates `help`.
            [only] if word == "h" && only.get_name() == "history" => wants_help = true,
            [subcommand] => {
                path.push(subcommand.get_name().to_owned());
                command = subcommand;
            }
            _ if wants_help || !path.is_empty() => break,
            [] if "help".starts_with(word) => wants_help = true,
            _ => return Err(unknown_command(word, root)),
        }
        words.remove(index);
    }
    if wants_help {
        words.insert(0, "--help".into());
    }
    Ok(path)
}

/// Returns the subcommand called `word`, or else all that start with `word`.
fn matching_subcommands<'a>(group: &'a Command, word: &str) -> Vec<&'a Command> {
    if let Some(exact) = group.find_subcommand(word) {
        return vec![exact];
    }
    let has_prefix = |subcommand: &&Command| subcommand.get_name().starts_with(word);
    group.get_subcommands().filter(has_prefix).collect()
}

/// Returns the index of the first word that could name a subcommand.
///
/// `switches` holds the name and shorthand of each boolean flag that the parent command accepts,
/// except `--help`. The subcommand's flags are not known yet, so any other flag is assumed to
/// consume the next word.
fn find_command_word(
    words: &[impl AsRef<str>],
    switches: &[(&str, Option<char>)],
) -> Option<usize> {
    let switches = || switches.iter().chain(&[("help", Some('h'))]);
    let mut index = 0;
    loop {
        let word = words.get(index)?.as_ref();
        let takes_next = match word.strip_prefix('-') {
            None if word.is_empty() => false,
            None => return Some(index),
            Some("-") => return None,
            Some(flag) if flag.contains('=') => false,
            Some(flag) => match flag.strip_prefix('-') {
                Some(name) => !switches().any(|(long, _)| *long == name),
                // Only a single-letter flag can consume the next word. Several letters after one
                // dash are either boolean flags or a flag with its value attached, as in `-wjson`.
                None => {
                    let mut letters = flag.chars();
                    let letter = letters.next();
                    letter.is_some()
                        && letters.next().is_none()
                        && !switches().any(|(_, short)| *short == letter)
                }
            },
        };
        index += if takes_next { 2 } else { 1 };
    }
}

/// Returns the message for an unknown command. It suggests the commands that resemble `word` or
/// start with it, ignoring case.
fn unknown_command(word: &str, root: &Command) -> String {
    let mut message = error_messages::unknown_command(word, root.get_name());
    let word = word.to_lowercase();
    let is_similar = |name: &&str| {
        name.starts_with(&word) || edit_distance(&word, name) <= SUGGESTION_DISTANCE_MAX
    };
    let commands = root.get_subcommands().map(Command::get_name);
    let similar: Vec<_> = commands.filter(is_similar).collect();
    if !similar.is_empty() {
        message += &format!("\n\nDid you mean this?\n\t{}\n", similar.join("\n\t"));
    }
    message
}

/// Returns the Levenshtein distance in bytes.
pub fn edit_distance(from: &str, to: &str) -> usize {
    // The distance from the bytes of `from` seen so far to each prefix of `to`.
    let mut distances: Vec<usize> = (0..=to.len()).collect();
    for byte in from.bytes() {
        let mut diagonal = distances[0];
        distances[0] += 1;
        for (index, other) in to.bytes().enumerate() {
            let replaced = diagonal + usize::from(byte != other);
            diagonal = distances[index + 1];
            distances[index + 1] = replaced.min(diagonal + 1).min(distances[index] + 1);
        }
    }
    distances[to.len()]
}
