//! How a command ends when it does not end well.

/// etcdutl's exit codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    /// Something was wrong with the files.
    General = 1,
    /// There is no such form of output.
    BadFeature = 4,
    /// The arguments are wrong.
    BadArguments = 128,
}

/// The end of a command that did not end well.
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
}
