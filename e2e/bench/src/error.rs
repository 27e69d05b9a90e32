//! Error handling. Errors are plain strings, because they are only ever printed.

use std::fmt::Display;

/// Converts the error of a `Result` to a message that names what failed, such as a file or a
/// server.
pub(crate) trait Context<T> {
    /// Formats the error as `subject: error`.
    fn context(self, subject: impl Display) -> Result<T, String>;
}

impl<T, E: Display> Context<T> for Result<T, E> {
    fn context(self, subject: impl Display) -> Result<T, String> {
        self.map_err(|error| format!("{subject}: {error}"))
    }
}
