//! A `quorate` process, and the log that it writes.
//!
//! Everything waits on a condition that the process itself brings about (a log line, its exit); the time bounds only
//! end a test that would otherwise hang.

use std::io::BufReader;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

/// Longer than anything takes on a busy machine.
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

/// The binary: this package's, or for tests of another one that which lies beside theirs.
pub(crate) fn quorate() -> Command {
    let binary = option_env!("CARGO_BIN_EXE_quorate").map_or_else(
        || {
            let test = std::env::current_exe().expect("this one runs");
            let directory = test.ancestors().nth(2).expect("it lies in `deps`");
            directory.join("quorate")
        },
        PathBuf::from,
    );
    Command::new(binary)
}

impl Process {
    /// Starts this command, with its log for the test.
    pub(crate) fn spawn(command: &mut Command) -> Self {
        let mut child = command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .expect("`cargo build --bin quorate` makes the binary");
        let stderr = child.stderr.take().expect("it is piped");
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
            self.lines.lock().expect("no holder panics").0.push(line);
            self.changed.notify_all();
        }
        self.lines.lock().expect("no holder panics").1 = true;
        self.changed.notify_all();
    }

    /// Whether a line with `text` came before the process ended.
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
        let mut lines = self.lines.lock().expect("no holder panics");
        loop {
            if let Some(outcome) = outcome(&lines.0, lines.1) {
                return outcome;
            }
            let remaining = deadline.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                return false;
            }
            lines = self
                .changed
                .wait_timeout(lines, remaining)
                .expect("no holder panics")
                .0;
        }
    }

    pub(crate) fn text(&self) -> String {
        self.lines.lock().expect("no holder panics").0.join("\n")
    }
}
