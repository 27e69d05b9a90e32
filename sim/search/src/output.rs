//! Helpers for formatting and printing text output.

use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

/// The time between progress lines.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Limits the rate of progress lines. Holds the time of the last line.
pub struct ProgressTimer(Instant);

impl ProgressTimer {
    /// Starts the timer.
    pub fn start() -> Self {
        Self(Instant::now())
    }

    /// Returns whether the next line is due. If it is, restarts the timer.
    pub fn is_due(&mut self) -> bool {
        let is_due = self.0.elapsed() >= PROGRESS_INTERVAL;
        if is_due {
            *self = Self::start();
        }
        is_due
    }
}

/// Prints a line to stdout and ignores write errors, such as a closed pipe.
pub fn emit(line: impl std::fmt::Display) {
    let _ = writeln!(std::io::stdout(), "{line}");
}

/// Prints a `label` and its `text` in a failure report. The label is padded so that the text lines
/// up with the summary at the top of the report.
pub fn emit_field(label: &str, text: impl std::fmt::Display) {
    emit(format_args!("{label:<14} {text}"));
}

/// Returns the word that starts the last line of a report.
pub fn verdict(passed: bool) -> &'static str {
    if passed { "PASSED" } else { "FAILED" }
}

/// Formats a number with thousands separators.
pub fn number(number: u64) -> String {
    match number {
        ..1000 => number.to_string(),
        _ => format!("{},{:03}", self::number(number / 1000), number % 1000),
    }
}

/// Formats a number and a noun with a regular plural, such as "1 seed" or "2,000 seeds".
pub fn count(count: u64, noun: &str) -> String {
    let plural = if count == 1 { "" } else { "s" };
    format!("{} {noun}{plural}", number(count))
}

/// Lists the first `max` items and counts the rest.
pub fn list(items: &[String], max: usize) -> String {
    let (shown, rest) = items.split_at(items.len().min(max));
    match rest.len() {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

/// Escapes control characters, so that text cannot change the terminal, break XML or stop `grep`.
pub fn printable(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '\t' => escaped.push(' '),
            '\u{fffe}' | '\u{ffff}' => escaped.extend(character.escape_default()),
            _ if character.is_control() => escaped.extend(character.escape_default()),
            _ => escaped.push(character),
        }
    }
    escaped
}

/// Writes a file, and creates its directory if necessary.
pub fn write_file(path: &Path, content: &str) -> Result<(), String> {
    let directory = path.parent().unwrap_or(Path::new(""));
    let written = std::fs::create_dir_all(directory).and_then(|()| std::fs::write(path, content));
    written.map_err(|error| format!("cannot write {}: {error}", path.display()))
}

/// Quotes a word for a POSIX shell, if necessary.
pub fn shell_quote(word: &str) -> String {
    let is_plain =
        |character: char| character.is_alphanumeric() || "_-.,:=+/@%".contains(character);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_have_separators_and_plurals() {
        assert_eq!(count(1, "seed"), "1 seed");
        assert_eq!(count(999, "seed"), "999 seeds");
        assert_eq!(count(12_003_040, "event"), "12,003,040 events");
    }
}
