//! Cobra's rules for finding the command in a command line. `quoratectl` parses its flags with
//! clap, and shares only these rules.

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
