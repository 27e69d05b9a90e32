//! The flags that keep a member from serving clients without authentication.

use std::fmt;

use super::settings::Settings;

/// The settings of `--require-auth`.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct RequiredAuth {
    /// `--initial-root-password`, or `None` if an operator enables authentication.
    pub(crate) root_password: Option<String>,
}

impl RequiredAuth {
    pub(super) fn new(settings: &Settings) -> Option<Self> {
        let root_password =
            Some(settings.text("initial-root-password")).filter(|it| !it.is_empty());
        (settings.bool("require-auth") || root_password.is_some()).then_some(Self { root_password })
    }
}

/// Omits the password.
impl fmt::Debug for RequiredAuth {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("RequiredAuth")
            .finish_non_exhaustive()
    }
}
