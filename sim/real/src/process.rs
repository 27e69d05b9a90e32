//! Starts, signals and kills one server process, and captures its output in a log file.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

/// A server process that can be restarted with the same arguments. Dropping it kills the process.
pub struct Process {
    /// An optional wrapper command, followed by the server binary.
    command: Vec<String>,
    arguments: Vec<String>,
    log: PathBuf,
    child: Option<Child>,
}

impl Process {
    /// Creates the process without starting it. `command` is the server binary, optionally preceded
    /// by a wrapper such as `ip netns exec`.
    pub fn new(command: Vec<String>, arguments: Vec<String>, log: PathBuf) -> Self {
        assert!(!command.is_empty(), "the command is not empty");
        Self {
            command,
            arguments,
            log,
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

    /// Prepends `command` as a wrapper for future starts.
    pub fn wrap_with(&mut self, command: &[String]) {
        self.command.splice(0..0, command.iter().cloned());
    }

    /// Appends to the server's arguments for future starts.
    pub fn add_arguments(&mut self, more: impl IntoIterator<Item = String>) {
        self.arguments.extend(more);
    }

    /// Starts the process. Panics if it was already started and has not been killed since.
    pub fn start(&mut self) -> Result<(), String> {
        assert!(
            self.child.is_none(),
            "the previous process must be killed before a restart"
        );
        let fail = |error: std::io::Error| format!("{}: {error}", self.command.join(" "));
        let log = File::options()
            .create(true)
            .append(true)
            .open(&self.log)
            .map_err(fail)?;
        let stderr = log.try_clone().map_err(fail)?;
        let mut command = Command::new(&self.command[0]);
        command
            .args(&self.command[1..])
            .args(&self.arguments)
            .stdin(Stdio::null())
            .stdout(log)
            .stderr(stderr);
        self.child = Some(command.spawn().map_err(fail)?);
        Ok(())
    }

    /// Returns the process ID, or `None` before a start and after a kill.
    pub fn id(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Returns the path of the file that captures the process's stdout and stderr.
    pub fn log(&self) -> &Path {
        &self.log
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Sends a signal, such as `-TERM`, `-STOP` or `-CONT`.
    pub fn signal(&self, signal: &str) {
        if let Some(child) = &self.child {
            let _ = Command::new("kill")
                .args([signal, &child.id().to_string()])
                .status();
        }
    }

    /// Returns the exit status if the process has exited since it was started. Does not block.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child
            .as_mut()
            .and_then(|child| child.try_wait().ok().flatten())
    }

    /// Returns the log line that best explains an exit: the last panic or fatal message, otherwise
    /// the last error, otherwise the last line.
    pub fn exit_reason(&self) -> String {
        let text = std::fs::read(&self.log).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let last = |matches: &dyn Fn(&str) -> bool| text.lines().rev().find(|line| matches(line));
        let found = last(&|line| {
            line.starts_with("panic: ")
                || line.contains("panicked at")
                || line.contains("\"fatal\"")
        });
        let found = found.or_else(|| last(&|line| line.contains("\"level\":\"error\"")));
        found
            .or_else(|| last(&|_| true))
            .unwrap_or_default()
            .to_owned()
    }

    /// Returns the last 12 lines of the process's log.
    pub fn last_lines(&self) -> String {
        let text = std::fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<_> = text.lines().rev().take(12).collect();
        lines.into_iter().rev().collect::<Vec<_>>().join("\n")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}
