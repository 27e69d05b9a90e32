//! Controls the Go client, which emulates the API servers. `go-client/kube.go` lists its commands.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use serde::Deserialize;

use super::interruption;
use crate::error::Context as _;

/// A report needs no server, so only a starved or broken client takes this long.
const REPORT_TIMEOUT: Duration = Duration::from_secs(60);
const BUILD_COMMAND: &str = "go build -C e2e/bench/go-client -o \"$PWD/target/go-client/3.7\" .";

/// The client's process. Dropping it kills the process.
pub(super) struct Client {
    child: Child,
    commands: ChildStdin,
    reports: Receiver<String>,
}

/// The events since the previous report.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Report {
    /// The latencies of acknowledged writes, from their due time.
    pub(super) latencies: Histogram,
    /// The delays of watch events, from the due time of their writes.
    pub(super) lags: Histogram,
    pub(super) failed: u64,
    pub(super) lost_watches: u64,
    pub(super) payload_bytes: u64,
    /// The cause of the first failed write, or empty.
    pub(super) write_error: String,
    /// The cause of the first lost watch, or empty.
    pub(super) watch_error: String,
    pub(super) is_task_done: bool,
    pub(super) task_error: String,
}

/// Counts of durations, by the lower bound of their bucket in microseconds.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Histogram(BTreeMap<u64, u64>);

impl Client {
    pub(super) fn start(binary: &Path, flags: &[String]) -> Result<Self, String> {
        let mut command = Command::new(binary);
        command.args(flags);
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = child.map_err(|error| {
            let binary = binary.display();
            format!("cannot run {binary}: {error}; set --go-client, or run `{BUILD_COMMAND}`")
        })?;
        let commands = child.stdin.take().expect("stdin is piped");
        let stdout = BufReader::new(child.stdout.take().expect("stdout is piped"));
        let (sender, reports) = mpsc::sync_channel(1);
        std::thread::spawn(move || {
            let mut lines = stdout.lines().map_while(Result::ok);
            lines.try_for_each(|line| sender.send(line))
        });
        Ok(Self {
            child,
            commands,
            reports,
        })
    }

    pub(super) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Starts a task. A later report shows its end.
    pub(super) fn send(&mut self, command: &str) -> Result<(), String> {
        let line = format!("{command}\n");
        let written = self.commands.write_all(line.as_bytes());
        written.context("cannot send a command to the Go client")
    }

    /// Fails if the benchmark is interrupted. A trial calls this throughout, so it then ends.
    pub(super) fn report(&mut self) -> Result<Report, String> {
        self.send("report")?;
        let deadline = Instant::now() + REPORT_TIMEOUT;
        let line = loop {
            interruption::check()?;
            match self.reports.recv_timeout(interruption::CHECK_INTERVAL) {
                Err(RecvTimeoutError::Timeout) if Instant::now() < deadline => {}
                line => break line.context("the Go client sent no report")?,
            }
        };
        serde_json::from_str(&line).context("the Go client sent an invalid report")
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Report {
    /// Adds the measurements of a later report.
    pub(super) fn add(&mut self, later: &Self) {
        self.latencies.add(&later.latencies);
        self.lags.add(&later.lags);
        self.failed += later.failed;
        self.lost_watches += later.lost_watches;
        self.payload_bytes += later.payload_bytes;
        if self.write_error.is_empty() {
            self.write_error.clone_from(&later.write_error);
        }
        if self.watch_error.is_empty() {
            self.watch_error.clone_from(&later.watch_error);
        }
    }
}

impl Histogram {
    fn add(&mut self, other: &Self) {
        for (micros, count) in &other.0 {
            *self.0.entry(*micros).or_default() += count;
        }
    }

    pub(super) fn count(&self) -> u64 {
        self.0.values().sum()
    }

    /// Returns the nearest-rank percentile in milliseconds, or 0 if the histogram is empty.
    pub(super) fn percentile_ms(&self, percent: u64) -> f64 {
        let (rank, mut seen) = ((self.count() * percent).div_ceil(100), 0);
        let bucket = self.0.iter().find(|(_, count)| {
            seen += **count;
            seen >= rank
        });
        bucket.map_or(0.0, |(micros, _)| *micros as f64 / 1000.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_cover_all_added_histograms() {
        let parse = |json| serde_json::from_str::<Histogram>(json).unwrap();
        let mut sum = parse(r#"{"10000": 48, "2000": 50}"#);
        sum.add(&parse(r#"{"10000": 1, "100000": 1}"#));
        let percentiles = [50, 51, 99, 100].map(|it| sum.percentile_ms(it));
        assert_eq!(percentiles, [2.0, 10.0, 10.0, 100.0]);
    }
}
