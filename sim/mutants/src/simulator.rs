//! The simulator that holds the mutants, in processes of its own: with some mutants it never ends, or takes all memory.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use serde_json::Value;

/// Memory that no sound run needs.
const MEMORY_PAGES_MAX: u64 = (2 << 30) / 4096;
/// How long a process may compute without a word, in the kernel's hundredths of a second. The longest sound run takes a
/// twentieth of that.
const SILENT_TICKS_MAX: u64 = 8 * 100;
/// How often that is looked at.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Where it is, and where the scenarios are.
#[derive(Debug)]
pub(crate) struct Simulator {
    pub(crate) binary: PathBuf,
    pub(crate) root: PathBuf,
}

/// How a process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProcessExit {
    /// It has said everything.
    Done,
    /// It broke off.
    Aborted,
    /// It was ended since it went on and on.
    Endless,
    /// It was ended since it took more and more memory.
    Insatiable,
}

impl Simulator {
    /// Carries these runs out, with a mutant or without; `take` hears what is said of each.
    pub(crate) fn run(
        &self,
        mutant: Option<u32>,
        runs: &[&str],
        mut on_line: impl FnMut(Value),
    ) -> Result<ProcessExit, String> {
        let failed = |error: std::io::Error| format!("{}: {error}", self.binary.display());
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
        let mut stdin = child.stdin.take().expect("it is piped");
        let stdout = BufReader::new(child.stdout.take().expect("it is piped"));
        let (sender, receiver) = channel();
        std::thread::scope(|scope| {
            // A process that has seen enough reads no further.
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
                                true => ProcessExit::Endless,
                                false => ProcessExit::Insatiable,
                            });
                        }
                    }
                }
            }
        })
    }
}

/// The memory that a process has, where the system tells.
fn resident_pages(child: &Child) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{}/statm", child.id())).unwrap_or_default();
    let resident = text.split_whitespace().nth(1);
    resident.and_then(|it| it.parse().ok()).unwrap_or(0)
}

/// For how long it has computed, where the system tells.
fn cpu_ticks(child: &Child) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{}/stat", child.id())).unwrap_or_default();
    // The name in brackets may have blanks. Behind it come the state, ten fields, user's and system's time.
    let fields = text.rsplit(')').next().unwrap_or_default();
    let times = fields.split_whitespace().skip(11).take(2);
    times.filter_map(|it| it.parse::<u64>().ok()).sum()
}
