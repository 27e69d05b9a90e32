//! One server as a process of this machine, with a file for what it prints, and everything that may happen to it.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

/// A server that can be started again and again with the same arguments.
pub struct Process {
    /// The program and what comes before the server's own arguments.
    command: Vec<String>,
    arguments: Vec<String>,
    log: PathBuf,
    child: Option<Child>,
}

impl Process {
    /// Not yet started. `command` is the server's binary, perhaps after a command that runs it elsewhere.
    pub fn new(command: Vec<String>, arguments: Vec<String>, log: PathBuf) -> Self {
        assert!(!command.is_empty(), "a process has a program");
        Self {
            command,
            arguments,
            log,
            child: None,
        }
    }

    /// Which program it is from its next start on, run where the one before was.
    pub fn set_binary(&mut self, binary: &Path) {
        let last = self.command.last_mut().expect("a process has a program");
        *last = binary.to_string_lossy().into_owned();
    }

    /// What it is started with from now on.
    pub fn set_arguments(&mut self, arguments: Vec<String>) {
        self.arguments = arguments;
    }

    /// It is run by this command from now on.
    pub fn wrap_with(&mut self, command: &[String]) {
        self.command.splice(0..0, command.iter().cloned());
    }

    /// What it is also started with from now on.
    pub fn add_arguments(&mut self, more: impl IntoIterator<Item = String>) {
        self.arguments.extend(more);
    }

    /// Starts it; it does not run.
    pub fn start(&mut self) -> Result<(), String> {
        assert!(self.child.is_none(), "it is started once at a time");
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

    /// The process's number, if it runs.
    pub fn id(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// The file with all that it prints.
    pub fn log(&self) -> &Path {
        &self.log
    }

    /// `kill -9`, and waits until the process is gone.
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

    /// How it ended, if it was started and has ended by itself or by a signal.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child
            .as_mut()
            .and_then(|child| child.try_wait().ok().flatten())
    }

    /// Why it has ended, by its own log: the last line about a panic or what is fatal, or else about an error.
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

    /// The last lines that it has printed.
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
