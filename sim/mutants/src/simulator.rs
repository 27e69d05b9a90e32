//! Runs a build of the simulator that contains mutants (deliberate code changes). Some mutants loop
//! forever or exhaust memory, so the simulator runs in a child process under a watchdog.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use serde_json::Value;

use crate::io::error_on;

/// The resident memory limit of a child process, in 4 KiB pages. No correct run needs this much.
const MEMORY_PAGES_MAX: u64 = (2 << 30) / 4096;
/// The maximum CPU time that a child process may use without printing a line. The unit is the
/// kernel's clock tick, which is 10 ms. The longest correct run needs a twentieth of this limit.
const SILENT_TICKS_MAX: u64 = 8 * 100;
/// How often the watchdog checks the CPU and memory limits.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The simulator binary, and the workspace root that contains the scenarios.
#[derive(Debug)]
pub(crate) struct Simulator {
    pub(crate) binary: PathBuf,
    pub(crate) root: PathBuf,
}

/// How a simulator process exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProcessExit {
    /// The process exited successfully.
    Done,
    /// The process crashed or exited with an error.
    Aborted,
    /// The watchdog killed the process for exceeding the CPU time limit.
    TimedOut,
    /// The watchdog killed the process for exceeding the memory limit.
    OutOfMemory,
}

impl Simulator {
    /// Executes the simulator runs that `runs` names, all in one child process. If `mutant` is set,
    /// the child enables the mutant (deliberate code change) with that number. Calls `on_line` with
    /// each line of JSON output.
    pub(crate) fn run(
        &self,
        mutant: Option<u32>,
        runs: &[&str],
        mut on_line: impl FnMut(Value),
    ) -> Result<ProcessExit, String> {
        let failed = &error_on(&self.binary);
        let number = mutant.map(|number| number.to_string());
        let mut child = Command::new(&self.binary)
            .current_dir(&self.root)
            .arg("mutants")
            .args(number.iter().flat_map(|number| ["--mutant", number]))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .map_err(failed)?;
        let mut stdin = child.stdin.take().expect("stdin is piped");
        let stdout = BufReader::new(child.stdout.take().expect("stdout is piped"));
        let (sender, receiver) = channel();
        std::thread::scope(|scope| {
            // The write may fail, because the child exits without reading further input as soon as
            // one run fails (detects the mutant).
            scope.spawn(move || stdin.write_all((runs.join("\n") + "\n").as_bytes()));
            scope.spawn(move || {
                let lines = stdout.lines().map_while(Result::ok);
                lines.map(|line| sender.send(line)).all(|sent| sent.is_ok())
            });
            let mut last_output_ticks = 0;
            loop {
                match receiver.recv_timeout(POLL_INTERVAL) {
                    Ok(line) => {
                        on_line(serde_json::from_str(&line).map_err(|e| format!("{line}: {e}"))?);
                        last_output_ticks = cpu_ticks(&child);
                    }
                    Err(RecvTimeoutError::Disconnected) => {
                        let status = child.wait().map_err(failed)?;
                        return Ok(match status.success() {
                            true => ProcessExit::Done,
                            false => ProcessExit::Aborted,
                        });
                    }
                    Err(RecvTimeoutError::Timeout) => {
                        let is_hung = cpu_ticks(&child) > last_output_ticks + SILENT_TICKS_MAX;
                        if is_hung || resident_pages(&child) > MEMORY_PAGES_MAX {
                            child.kill().and_then(|()| child.wait()).map_err(failed)?;
                            return Ok(match is_hung {
                                true => ProcessExit::TimedOut,
                                false => ProcessExit::OutOfMemory,
                            });
                        }
                    }
                }
            }
        })
    }
}

/// Returns the resident set size of `child` in pages, or 0 if `/proc` is unavailable.
fn resident_pages(child: &Child) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{}/statm", child.id())).unwrap_or_default();
    let resident = text.split_whitespace().nth(1);
    resident.and_then(|it| it.parse().ok()).unwrap_or(0)
}

/// Returns the CPU time of `child` in clock ticks, or 0 if `/proc` is unavailable.
fn cpu_ticks(child: &Child) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{}/stat", child.id())).unwrap_or_default();
    // The command name in parentheses may contain spaces. It is followed by the state, ten other
    // fields, and then the user and system time.
    let fields = text.rsplit(')').next().unwrap_or_default();
    let times = fields.split_whitespace().skip(11).take(2);
    times.filter_map(|it| it.parse::<u64>().ok()).sum()
}
