//! The error type of all commands, and its exit codes.

use quorate_etcd_cli::cobra::Arguments;

/// etcdutl's exit codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    /// A general error, such as a missing or corrupt file.
    General = 1,
    /// The requested output format is not supported.
    BadFeature = 4,
    /// The command-line arguments are invalid.
    BadArguments = 128,
}

/// A command's error message and exit code.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) exit: Exit,
    pub(crate) message: String,
}

impl Failure {
    pub(crate) fn new(exit: Exit, message: impl std::fmt::Display) -> Self {
        Self {
            exit,
            message: message.to_string(),
        }
    }

    pub(crate) fn general(message: impl std::fmt::Display) -> Self {
        Self::new(Exit::General, message)
    }

    pub(crate) fn arguments(message: impl std::fmt::Display) -> Self {
        Self::new(Exit::BadArguments, message)
    }

    pub(crate) fn unsupported_format(name: &str) -> Self {
        let message = format!("{name} not supported as output format");
        Self::new(Exit::BadFeature, message)
    }
}

/// Fails if one of the text `flags` is set, because they apply only to another kind of `source`.
pub(crate) fn reject_flags(
    arguments: &Arguments,
    flags: &[&str],
    source: &str,
) -> Result<(), Failure> {
    match flags.iter().find(|flag| !arguments.text(flag).is_empty()) {
        Some(flag) => Err(Failure::arguments(format!(
            "--{flag} applies only to {source}"
        ))),
        None => Ok(()),
    }
}

/// Returns the error for a corrupt snapshot, in etcdutl's wording. The message always says "1
/// errors", because verification stops at the first error.
pub(crate) fn integrity_error(error: impl std::fmt::Display) -> Failure {
    Failure::general(format!(
        "snapshot file integrity check failed. 1 errors found.\n{error}"
    ))
}
