//! How a command ends when it does not end well: etcdctl's exit codes, and its words on stderr.

use std::fmt::Display;
use std::io::{Write as _, stderr};
use std::process::ExitCode;

use quorate_net::client::ClientError;
use tonic::Code;

use crate::json::Json;

/// etcdctl's exit codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    /// The server refused, or something that has no code of its own.
    General = 1,
    /// No connection; some lease commands use it for all errors.
    Connection = 2,
    /// What was read from stdin is not a request.
    Input = 3,
    /// A flag has a value that is not supported.
    Feature = 4,
    /// The server ended a watch.
    Interrupted = 5,
    /// The arguments are wrong.
    Arguments = 128,
}

/// How shells show the end of etcdctl when its output is closed.
const SIGPIPE_EXIT_CODE: u8 = 128 + 13;

/// The end of a command.
#[derive(Debug)]
pub(crate) struct Failure {
    /// Of this command, or of a program that it has run.
    code: u8,
    /// Complete lines for stderr; empty when all has been said.
    stderr: String,
}

impl Failure {
    /// A failure that is reported as `Error: ` and the message.
    pub(crate) fn new(exit: Exit, message: impl Display) -> Self {
        Self {
            code: exit as u8,
            stderr: format!("Error: {message}\n"),
        }
    }

    /// A failure whose words, possibly none, are complete.
    pub(crate) fn raw(exit: Exit, stderr: String) -> Self {
        Self {
            code: exit as u8,
            stderr,
        }
    }

    /// The end of a program that was run, which is this command's, too.
    pub(crate) fn from_child_exit(code: i32, message: &str) -> Self {
        Self {
            code: u8::try_from(code).unwrap_or(u8::MAX),
            stderr: format!("Error: {message}\n"),
        }
    }

    /// Wrong arguments.
    pub(crate) fn arguments(message: impl Display) -> Self {
        Self::new(Exit::Arguments, message)
    }

    /// A call that failed.
    pub(crate) fn rpc(error: &ClientError) -> Self {
        Self::new(Exit::General, describe_error(error))
    }

    /// Writes the words and gives the exit code.
    pub(crate) fn report(self) -> ExitCode {
        // As in `complain`, but these are whole lines.
        let _ = write!(stderr(), "{}", self.stderr);
        ExitCode::from(self.code)
    }
}

impl From<std::io::Error> for Failure {
    /// Output that cannot be written. A reader that stops early, as `head` does, is no failure worth a message.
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

/// An error in Go's words: what etcd's client knows by name is its message alone; anything else shows its code. That
/// no member could be reached is only a matter of time to etcdctl; the reason goes to stderr as a log line.
pub(crate) fn describe_error(error: &ClientError) -> String {
    match error {
        ClientError::Connect(reason) => {
            log_line(
                "warn",
                "no endpoint could be reached",
                "error",
                &reason.to_string(),
            );
            "context deadline exceeded".to_string()
        }
        ClientError::Status(status) if status.code() == Code::DeadlineExceeded => {
            "context deadline exceeded".to_string()
        }
        ClientError::Status(status) if status.message().starts_with("etcdserver: ") => {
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

/// A line on stderr. Where it is closed, the command goes on and its exit code tells; `eprintln` would panic.
pub(crate) fn print_stderr(line: impl Display) {
    let _ = writeln!(stderr(), "{line}");
}

/// A line of JSON on stderr, shaped as etcdctl's log lines.
pub(crate) fn log_line(level: &str, message: &str, name: &str, value: &str) {
    log_fields(level, message, &[(name, value.to_owned())]);
}

/// The same with any number of fields.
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
