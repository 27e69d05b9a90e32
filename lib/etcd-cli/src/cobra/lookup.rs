//! Cobra's rules for finding the command in a command line. `quoratectl` parses its flags with
//! clap, and shares only these rules.

use super::error_messages;

/// The largest edit distance at which cobra suggests a command.
const SUGGESTION_DISTANCE_MAX: usize = 2;

/// Returns the index of the first word that could name a subcommand.
///
/// `switches` holds the name and shorthand of each boolean flag that the parent command accepts,
/// except `--help`. The subcommand's flags are not known yet, so any other flag is assumed to
/// consume the next word.
pub fn find_command_word(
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

/// Returns the message for an unknown command. It suggests those of `commands` that resemble `word`
/// or start with it, ignoring case.
pub fn unknown_command<'a>(
    word: &str,
    binary: &str,
    commands: impl Iterator<Item = &'a str>,
) -> String {
    let mut message = error_messages::unknown_command(word, binary);
    let word = word.to_lowercase();
    let is_similar = |name: &&str| {
        name.starts_with(&word) || edit_distance(&word, name) <= SUGGESTION_DISTANCE_MAX
    };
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
