//! Runs a server process. This module exists only to keep a published API working. New code uses
//! [`quorate_testkit::Member`].

use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

use quorate_testkit::Log;

/// A server process that can be restarted with the same arguments. Dropping it kills the process.
pub struct Process {
    /// An optional wrapper command, followed by the server binary.
    command: Vec<String>,
    arguments: Vec<String>,
    log: Log,
    child: Option<quorate_testkit::Process>,
}

impl Process {
    /// Creates the process without starting it. `command` is the server binary, optionally preceded
    /// by a wrapper such as `ip netns exec`.
    pub fn new(command: Vec<String>, arguments: Vec<String>, log: PathBuf) -> Self {
        assert!(!command.is_empty(), "the command is not empty");
        Self {
            command,
            arguments,
            log: Log::new(log),
            child: None,
        }
    }

    /// Replaces the server binary for future starts, and keeps the wrapper command.
    pub fn set_binary(&mut self, binary: &Path) {
        let last = self.command.last_mut().expect("the command is not empty");
        *last = binary.to_string_lossy().into_owned();
    }

    /// Replaces the server's arguments for future starts.
    pub fn set_arguments(&mut self, arguments: Vec<String>) {
        self.arguments = arguments;
    }

    /// Makes all future starts run the server through the wrapper `command`, by prepending
    /// `command` to the command line.
    pub fn wrap_with(&mut self, command: &[String]) {
        self.command.splice(0..0, command.iter().cloned());
    }

    /// Appends to the server's arguments for future starts.
    pub fn add_arguments(&mut self, more: impl IntoIterator<Item = String>) {
        self.arguments.extend(more);
    }

    /// Starts the process. Panics if it was already started and has not been killed since.
    pub fn start(&mut self) -> Result<(), String> {
        assert!(self.child.is_none(), "the process is already running");
        let mut command = Command::new(&self.command[0]);
        command.args(&self.command[1..]).args(&self.arguments);
        let child = quorate_testkit::Process::try_spawn(&mut command, self.log.path())?;
        self.child = Some(child);
        Ok(())
    }

    /// Returns the process ID, or `None` before a start and after a kill.
    pub fn id(&self) -> Option<u32> {
        self.child.as_ref().map(quorate_testkit::Process::id)
    }

    /// Returns the path of the file that captures the process's stdout and stderr.
    pub fn log(&self) -> &Path {
        self.log.path()
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(&mut self) {
        self.child = None;
    }

    /// Sends a signal, such as `-TERM`, `-STOP` or `-CONT`.
    pub fn signal(&self, signal: &str) {
        if let Some(id) = self.id() {
            let id = id.to_string();
            let _ = Command::new("kill").args([signal, &id]).status();
        }
    }

    /// Returns the exit status if the process has exited since it was started. Does not block.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.as_mut()?.exit_status()
    }

    /// Returns the log line that best explains an exit: the last panic or fatal message, otherwise
    /// the last error, otherwise the last line.
    pub fn exit_reason(&self) -> String {
        self.log.exit_reason()
    }

    /// Returns the last 12 lines of the process's log.
    pub fn last_lines(&self) -> String {
        self.log.last_lines()
    }
}
