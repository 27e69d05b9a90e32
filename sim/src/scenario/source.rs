//! Scenario errors with source locations, displayed with an underlined excerpt.

use std::fmt;
use std::ops::Range;

/// The text of a scenario file, and the file name to show in errors.
#[derive(Debug)]
pub(super) struct Source<'s> {
    pub(super) file: &'s str,
    pub(super) text: &'s str,
}

/// An error in a scenario file, with its location.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScenarioError {
    /// The name of the scenario file.
    pub file: String,
    /// One-based line number.
    pub line: usize,
    /// One-based column number, in characters.
    pub column: usize,
    /// A description of the error, usually stating the value found and the value expected.
    pub message: String,
    /// The text of the offending line, and the number of characters to underline.
    excerpt: Option<(String, usize)>,
}

impl std::error::Error for ScenarioError {}

impl ScenarioError {
    /// Creates an error that concerns a whole file rather than a position in it.
    pub fn for_file(file: &str, message: impl Into<String>) -> Self {
        Self {
            file: file.to_owned(),
            line: 1,
            column: 1,
            message: message.into(),
            excerpt: None,
        }
    }
}

impl Source<'_> {
    /// Creates an error for text that is not valid TOML.
    pub(super) fn syntax_error(&self, error: &toml::de::Error) -> ScenarioError {
        let message = error.message().replace('\n', ", ");
        self.error(error.span().unwrap_or(0..0), message)
    }

    /// Creates an error for the byte range `span` of the text.
    pub(super) fn error(&self, span: Range<usize>, message: impl Into<String>) -> ScenarioError {
        let start = span.start.min(self.text.len());
        let line_start = self.text[..start].rfind('\n').map_or(0, |end| end + 1);
        let rest = &self.text[line_start..];
        let line_text = rest.lines().next().unwrap_or_default();
        let end = span
            .end
            .clamp(start, line_start + line_text.len().max(start - line_start));
        ScenarioError {
            file: self.file.to_owned(),
            line: self.text[..start].matches('\n').count() + 1,
            column: self.text[line_start..start].chars().count() + 1,
            message: message.into(),
            excerpt: Some((
                line_text.to_owned(),
                self.text[start..end].chars().count().max(1),
            )),
        }
    }
}

impl fmt::Display for ScenarioError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            file,
            line,
            column,
            message,
            excerpt,
        } = self;
        let Some((text, width)) = excerpt else {
            return write!(f, "{file}: {message}");
        };
        write!(f, "{file}:{line}:{column}: {message}")?;
        let number = line.to_string();
        let gutter = " ".repeat(number.len());
        let before = " ".repeat(column - 1);
        write!(
            f,
            "\n {number} | {text}\n {gutter} | {before}{}",
            "^".repeat(*width)
        )
    }
}

/// The result of parsing a part of a scenario.
pub(super) type Parsed<T> = Result<T, ScenarioError>;
