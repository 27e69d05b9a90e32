//! Error reporting that matches etcdctl's exit codes and stderr messages.

use std::fmt::Display;
use std::io::{Write as _, stderr};
use std::process::ExitCode;

use quorate_client::Error;
use quorate_net::client::ClientError;
use quorate_proto::errors;
use tonic::Code;

use crate::json::Json;

/// The binary's name in usage texts and error messages.
pub(crate) const NAME: &str = "quoratectl";

/// etcdctl's exit codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    /// The server rejected the request, or the error has no more specific code.
    General = 1,
    /// The connection failed. Some lease commands use this code for every error.
    Connection = 2,
    /// The input on stdin is not a valid request.
    Input = 3,
    /// A flag has an unsupported value.
    Feature = 4,
    /// The server canceled a watch, or a snapshot download failed.
    Interrupted = 5,
    /// The command-line arguments are invalid.
    Arguments = 128,
}

/// The exit code that shells report for a process killed by SIGPIPE. etcdctl is killed by that
/// signal when its stdout is closed.
const SIGPIPE_EXIT_CODE: u8 = 128 + 13;

/// The exit code and error output of a failed command.
#[derive(Debug)]
pub(crate) struct Failure {
    /// The process exit code: an [`Exit`] value, or the exit code of a child process.
    code: u8,
    /// Newline-terminated text for stderr. Empty if the command exits without printing an error.
    stderr: String,
}

impl Failure {
    /// Creates a failure that prints `Error: ` followed by the message.
    pub(crate) fn new(exit: Exit, message: impl Display) -> Self {
        Self {
            code: exit as u8,
            stderr: format!("Error: {message}\n"),
        }
    }

    /// Creates a failure that prints the given text verbatim. The text may be empty.
    pub(crate) fn raw(exit: Exit, stderr: String) -> Self {
        Self {
            code: exit as u8,
            stderr,
        }
    }

    /// Creates a failure that propagates the exit code of a child process.
    pub(crate) fn from_child_exit(code: i32, message: &str) -> Self {
        Self {
            code: u8::try_from(code).unwrap_or(u8::MAX),
            stderr: format!("Error: {message}\n"),
        }
    }

    /// Creates a failure for invalid command-line arguments.
    pub(crate) fn arguments(message: impl Display) -> Self {
        Self::new(Exit::Arguments, message)
    }

    /// Creates a failure with the general exit code.
    pub(crate) fn general(message: impl Display) -> Self {
        Self::new(Exit::General, message)
    }

    /// Creates a failure for a flag value that is not supported.
    pub(crate) fn feature(message: impl Display) -> Self {
        Self::new(Exit::Feature, message)
    }

    /// Creates a failure without a message, for a command that has already printed the reason.
    pub(crate) fn silent() -> Self {
        Self::raw(Exit::General, String::new())
    }

    /// If `has_failed` is true, returns a failure without an error message. Otherwise, returns
    /// `Ok`.
    pub(crate) fn silent_if(has_failed: bool) -> Result<(), Self> {
        if has_failed {
            Err(Self::silent())
        } else {
            Ok(())
        }
    }

    /// Writes the error to stderr and returns the exit code.
    pub(crate) fn report(self) -> ExitCode {
        // Ignore write errors: if stderr is closed, the exit code still reports the failure.
        let _ = write!(stderr(), "{}", self.stderr);
        ExitCode::from(self.code)
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        Self::general(describe_error(&error))
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            Error::SessionLost(_) | Error::WatchError(_) => Self::general(error),
            _ => ClientError::from(error).into(),
        }
    }
}

impl From<std::io::Error> for Failure {
    /// Converts an I/O error. After a broken pipe, as in `quoratectl ... | head`, the process exits
    /// without an error message.
    fn from(error: std::io::Error) -> Self {
        if error.kind() == std::io::ErrorKind::BrokenPipe {
            return Self {
                code: SIGPIPE_EXIT_CODE,
                stderr: String::new(),
            };
        }
        Self::new(Exit::General, error)
    }
}

/// Formats a client error as etcd's Go client and etcdctl do:
///
/// - A connection failure or a `DeadlineExceeded` status is shown as "context deadline exceeded".
///   For a connection failure, the real cause is also logged to stderr.
/// - A gRPC status whose message starts with `etcdserver:` is shown as that message alone.
/// - Any other status is shown with both its code and its message.
pub(crate) fn describe_error(error: &ClientError) -> String {
    match error {
        ClientError::Connect(reason) => {
            let reason = reason.to_string();
            log_line("warn", "no endpoint could be reached", "error", &reason);
            "context deadline exceeded".to_string()
        }
        ClientError::Status(status) if status.code() == Code::DeadlineExceeded => {
            "context deadline exceeded".to_string()
        }
        ClientError::Status(status) if status.message().starts_with(errors::PREFIX) => {
            status.message().to_string()
        }
        ClientError::Status(status) => format!(
            "rpc error: code = {:?} desc = {}",
            status.code(),
            status.message()
        ),
        other => other.to_string(),
    }
}

/// Like [`describe_error`], but returns the real cause of a connection failure and logs nothing. It
/// is for the commands that etcdctl does not have.
pub(crate) fn describe_cause(error: &ClientError) -> String {
    match error {
        ClientError::Connect(reason) => reason.to_string(),
        _ if error.code() == Code::DeadlineExceeded => "the request timed out".to_owned(),
        _ => describe_error(error),
    }
}

/// Writes a line to stderr. Unlike `eprintln!`, it does not panic if stderr is closed, so the
/// command can still finish and return its exit code.
pub(crate) fn print_stderr(line: impl Display) {
    let _ = writeln!(stderr(), "{line}");
}

/// Writes a JSON log line with one extra field to stderr, in etcdctl's log format.
pub(crate) fn log_line(level: &str, message: &str, name: &str, value: &str) {
    log_fields(level, message, &[(name, value.to_owned())]);
}

/// Writes a JSON log line with any number of extra fields to stderr, in etcdctl's log format.
pub(crate) fn log_fields(level: &str, message: &str, fields: &[(&str, String)]) {
    let mut line = Json::object()
        .field("level", Json::text(level))
        .field("ts", Json::text(format!("{:.6}", jiff::Timestamp::now())))
        .field("msg", Json::text(message));
    for (name, value) in fields {
        line = line.field(name, Json::text(value));
    }
    print_stderr(line.finish());
}
