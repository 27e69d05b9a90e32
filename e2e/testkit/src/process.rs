//! Child processes whose output is captured in a log file.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::{NamedTempFile, TempPath};

use crate::retry::TIMEOUT;

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A child process. Dropping it kills the process, and prints its log if the thread is panicking.
#[derive(Debug)]
pub struct Process {
    child: Child,
    log: Log,
    temporary_log: Option<TempPath>,
}

impl Process {
    /// Spawns `command` with a temporary log file.
    pub fn spawn(command: &mut Command) -> Self {
        let path = NamedTempFile::new().unwrap().into_temp_path();
        let mut process = Self::try_spawn(command, &path).unwrap();
        process.temporary_log = Some(path);
        process
    }

    /// Spawns `command`, and appends its stdout and stderr to the file `log_path`.
    pub fn try_spawn(command: &mut Command, log_path: &Path) -> Result<Self, String> {
        let mut spawn = || -> std::io::Result<Self> {
            let file = File::options().create(true).append(true).open(log_path)?;
            let log = Log {
                start: file.metadata()?.len() as usize,
                ..Log::new(log_path)
            };
            command.stdin(Stdio::null());
            Ok(Self {
                child: command.stdout(file.try_clone()?).stderr(file).spawn()?,
                log,
                temporary_log: None,
            })
        };
        spawn().map_err(|error| format!("{}: {error}", command.get_program().display()))
    }

    /// Returns the process ID.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns the output of this process. It excludes anything that earlier processes wrote to the
    /// same log file.
    pub fn log(&self) -> &Log {
        &self.log
    }

    /// Sends `signal`, unless the process has exited.
    pub fn signal(&mut self, signal: Signal) {
        if self.exit_status().is_none() {
            let _ = kill_process(Pid::from_child(&self.child), signal);
        }
    }

    /// Returns the exit status if the process has exited. Does not block.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// Waits for the process to exit, and returns its exit status and complete log.
    pub fn wait_exit(mut self) -> (ExitStatus, String) {
        let status = poll(|| self.exit_status()).expect("the process did not exit");
        (status, self.log.text())
    }

    /// Sends SIGTERM, and asserts that the process exits successfully.
    pub fn terminate(mut self) {
        self.signal(Signal::TERM);
        let (status, log) = self.wait_exit();
        assert!(status.success(), "{status}:\n{log}");
    }

    /// Waits until the log contains `text`. Panics if the process exits without logging it.
    #[track_caller]
    pub fn wait_for_log(&self, text: &str) {
        let found = poll(|| {
            // Check for an exit before reading the log. In the opposite order, the process could
            // log `text` and exit between the two checks, and the wait would fail.
            let has_exited = self.has_exited();
            let is_logged = self.log.contains(text);
            (is_logged || has_exited).then_some(is_logged)
        });
        assert!(found == Some(true), "{text:?} was not logged");
    }

    /// Returns whether the process has exited. Does not reap the process, because reaping needs
    /// `&mut self`.
    fn has_exited(&self) -> bool {
        use rustix::process::{WaitId, WaitIdOptions as Options, waitid};
        let options = Options::EXITED | Options::NOHANG | Options::NOWAIT;
        let status = waitid(WaitId::Pid(Pid::from_child(&self.child)), options);
        !matches!(status, Ok(None))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            let (path, text) = (self.log.path.display(), self.log.text());
            eprintln!("---- {path} ----\n{text}");
        }
    }
}

/// Blocks until `attempt` returns a value. Returns `None` after [`TIMEOUT`].
fn poll<T>(mut attempt: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let result = attempt();
        if result.is_some() || Instant::now() > deadline {
            return result;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// The stdout and stderr of a process, stored in a file. Methods read the file again on every call.
#[derive(Clone, Debug)]
pub struct Log {
    path: PathBuf,
    /// The file offset at which this process's output starts. Earlier bytes are from previous
    /// processes.
    start: usize,
}

impl Log {
    /// Refers to the whole file at `path`. A missing file is an empty log.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        let path = path.into();
        Self { path, start: 0 }
    }

    /// Returns the path of the file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the output so far.
    pub fn text(&self) -> String {
        let bytes = std::fs::read(&self.path).unwrap_or_default();
        String::from_utf8_lossy(bytes.get(self.start..).unwrap_or_default()).into_owned()
    }

    /// Returns whether the output so far contains `text`.
    pub fn contains(&self, text: &str) -> bool {
        self.text().contains(text)
    }

    /// Returns the last 12 lines.
    pub fn last_lines(&self) -> String {
        let text = self.text();
        let lines: Vec<_> = text.lines().collect();
        lines[lines.len().saturating_sub(12)..].join("\n")
    }

    /// Returns the line that best explains an exit: the last panic or fatal message, otherwise the
    /// last error, otherwise the last line.
    pub fn exit_reason(&self) -> String {
        let text = self.text();
        let severity = |line: &&str| {
            let is_panic = line.starts_with("panic: ") || line.contains("panicked at");
            let is_fatal = is_panic || line.contains("\"fatal\"");
            (is_fatal, !is_fatal && line.contains("\"level\":\"error\""))
        };
        // Of several equally severe lines, `max_by_key` returns the last.
        let line = text.lines().max_by_key(severity);
        line.unwrap_or_default().to_owned()
    }
}

/// Asserts that `text`, such as a log or a command's output, contains `expected`.
#[track_caller]
pub fn assert_contains(text: &str, expected: &str) {
    assert!(text.contains(expected), "no {expected:?} in:\n{text}");
}

/// Returns the path of the `quorate` binary in the target directory of the running test. Cargo
/// builds that binary for the server's integration tests, but not for those of other crates.
pub fn quorate() -> PathBuf {
    let test = std::env::current_exe().unwrap();
    test.ancestors().nth(2).unwrap().join("quorate")
}

/// Returns a command that runs the shell commands in `setup` and then execs [`quorate`].
pub fn quorate_with_shell_setup(setup: &str) -> Command {
    let [shell, arguments @ ..] = shell_wrapper(setup);
    let mut command = Command::new(shell);
    command.args(arguments).arg(quorate());
    command
}

/// Returns the first arguments of a command line that runs the shell commands in `setup`. The shell
/// then replaces itself (`exec`) with the program and arguments that the caller appends.
pub(crate) fn shell_wrapper(setup: &str) -> [String; 3] {
    ["sh", "-ec", &format!("{setup}; exec \"$0\" \"$@\"")].map(String::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        command
    }

    #[test]
    #[should_panic(expected = "\"first\" was not logged")]
    fn wait_for_log_ignores_earlier_processes_and_fails_on_exit() {
        let file = NamedTempFile::new().unwrap();
        let spawn = |script| Process::try_spawn(&mut shell(script), file.path()).unwrap();
        assert_eq!(spawn("echo first").wait_exit().1, "first\n");
        spawn("echo second").wait_for_log("first");
    }

    #[test]
    fn exit_reason_is_the_last_of_the_most_severe_lines() {
        let file = NamedTempFile::new().unwrap();
        let error = r#"{"level":"error"}"#;
        for (lines, reason) in [
            (["a", "b", "c"], "c"),
            (["a", error, "c"], error),
            (["panic: a", "panic: b", error], "panic: b"),
        ] {
            std::fs::write(&file, lines.join("\n")).unwrap();
            assert_eq!(Log::new(file.path()).exit_reason(), reason);
        }
    }
}
