//! Test helpers that spawn a `quorate` process and capture its log.
//!
//! Tests wait for events, such as a log line or the process's exit. The timeout only ends a test
//! that would otherwise hang.

use std::io::BufReader;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

/// Generous timeout that no operation should reach, even on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Process {
    pub(crate) child: Child,
    pub(crate) log: Arc<Log>,
}

#[derive(Default)]
pub(crate) struct Log {
    lines: Mutex<(Vec<String>, bool)>,
    changed: Condvar,
}

/// Returns a command for the `quorate` binary. Tests of other packages find the binary in the
/// target directory of their own executable.
pub(crate) fn quorate() -> Command {
    let binary = option_env!("CARGO_BIN_EXE_quorate").map_or_else(
        || {
            let test = std::env::current_exe().unwrap();
            let directory = test.ancestors().nth(2).unwrap();
            directory.join("quorate")
        },
        PathBuf::from,
    );
    Command::new(binary)
}

impl Process {
    /// Spawns `command` and collects its stderr in a background thread.
    pub(crate) fn spawn(command: &mut Command) -> Self {
        let mut child = command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let stderr = child.stderr.take().unwrap();
        let log = Arc::new(Log::default());
        std::thread::spawn({
            let log = Arc::clone(&log);
            move || log.read(BufReader::new(stderr))
        });
        Self { child, log }
    }
}

impl Log {
    fn read(&self, stderr: impl std::io::BufRead) {
        for line in stderr.lines().map_while(Result::ok) {
            self.lines.lock().unwrap().0.push(line);
            self.changed.notify_all();
        }
        self.lines.lock().unwrap().1 = true;
        self.changed.notify_all();
    }

    /// Waits for a log line that contains `text`. Returns `false` if the process exits or the wait
    /// times out first.
    pub(crate) fn wait_for(&self, text: &str) -> bool {
        self.wait_until(|lines, closed| {
            if lines.iter().any(|line| line.contains(text)) {
                Some(true)
            } else {
                closed.then_some(false)
            }
        })
    }

    pub(crate) fn wait_for_end(&self) -> bool {
        self.wait_until(|_, closed| closed.then_some(true))
    }

    fn wait_until(&self, outcome: impl Fn(&[String], bool) -> Option<bool>) -> bool {
        let deadline = Instant::now() + TIMEOUT;
        let mut lines = self.lines.lock().unwrap();
        loop {
            if let Some(outcome) = outcome(&lines.0, lines.1) {
                return outcome;
            }
            let remaining = deadline.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                return false;
            }
            lines = self.changed.wait_timeout(lines, remaining).unwrap().0;
        }
    }

    pub(crate) fn text(&self) -> String {
        self.lines.lock().unwrap().0.join("\n")
    }
}
