//! Runs a sequence of operator steps on a cluster under load. After each step, it checks that the
//! members agree, and reports the step's duration and write downtime.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use clap::Args;

use super::client_pool::ClientPool;
use crate::faults::recorded::check::{Agreed, check_hashes_agree};
use crate::faults::recorded::{WriteLog, check};
use crate::fleet::Fleet;
use quorate_sim_real::network::Network;
use quorate_sim_real::operator as api;
use quorate_sim_real::retry::until;
use quorate_sim_real::server::Server;

/// Options for the client workload and the output files.
#[derive(Args, Clone)]
pub(crate) struct LoadOptions {
    /// Directory for the members' data. It must not exist yet. Defaults to a temporary directory.
    #[arg(long)]
    directory: Option<PathBuf>,
    /// Number of clients per member.
    #[arg(long, default_value_t = 2)]
    clients: usize,
    /// Time that a client waits after each operation, in milliseconds.
    #[arg(long, default_value_t = 10)]
    rest: u64,
    /// Seed for the workload.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Write the client history to this file, one operation per line, for `quorate-sim judge`. The
    /// server's name is added to the file name.
    #[arg(long)]
    history: Option<PathBuf>,
}

/// The measurements of one step.
#[derive(Clone, Debug)]
pub(crate) struct StepResult {
    pub(crate) step: String,
    pub(crate) duration: Duration,
    /// The longest interval in which no client's put succeeded.
    pub(crate) write_downtime: Duration,
}

/// A cluster under load, and the results of the steps that it has run.
pub(crate) struct StepRunner {
    pub(crate) fleet: Fleet,
    pub(crate) write_log: WriteLog,
    pub(crate) rows: Vec<StepResult>,
    directory: PathBuf,
    is_temporary: bool,
    history: Option<PathBuf>,
}

impl StepRunner {
    /// Bootstraps a cluster of `size` members and starts the client workload.
    pub(crate) async fn start(
        load: &LoadOptions,
        server: &Server,
        size: usize,
        network: Option<std::rc::Rc<Network>>,
    ) -> Result<Self, String> {
        let name = format!("quorate-trial-{}", std::process::id());
        let temporary = std::env::temp_dir().join(name);
        let directory = load.directory.clone().unwrap_or(temporary);
        let directory = directory.with_added_extension(&server.name);
        std::fs::create_dir(&directory)
            .map_err(|error| format!("{}: {error}", directory.display()))?;
        let clients = ClientPool::new(load.clients, Duration::from_millis(load.rest), load.seed);
        let write_log = WriteLog::start(Arc::clone(&clients.online_urls));
        let mut runner = Self {
            fleet: Fleet::new(&directory, network, clients),
            write_log,
            rows: Vec::new(),
            directory,
            is_temporary: load.directory.is_none(),
            history: load
                .history
                .as_ref()
                .map(|file| file.with_added_extension(&server.name)),
        };
        let bootstrapped = runner.fleet.bootstrap(&vec![server.clone(); size]).await;
        bootstrapped.map_err(|error| runner.with_log_location(&error))?;
        runner.reset_downtime().await?;
        println!(
            "{}: {size} member(s), {} clients each",
            server.name, load.clients
        );
        println!(
            "  {:<44} {:>9} {:>15}   HashKV",
            "step", "time", "write downtime"
        );
        Ok(runner)
    }

    /// Runs `work` as one step, then waits until all members serve reads, their hashes agree, and
    /// client writes succeed.
    pub(crate) async fn step(
        &mut self,
        name: &str,
        work: impl AsyncFnOnce(&mut Self) -> Result<(), String>,
    ) -> Result<(), String> {
        let started = Instant::now();
        let outcome = match work(self).await {
            Ok(()) => self.settle().await,
            Err(error) => Err(error),
        };
        let agreed =
            outcome.map_err(|error| self.with_log_location(&format!("{name}: {error}")))?;
        let now = Instant::now();
        let downtime = &self.fleet.clients.recorder.downtime;
        let row = StepResult {
            step: name.to_string(),
            duration: started.elapsed(),
            write_downtime: downtime
                .lock()
                .expect("the lock is not poisoned")
                .take_longest(now),
        };
        println!(
            "  {:<44} {:>7.1} s {:>12.0} ms   {:08x}",
            row.step,
            row.duration.as_secs_f64(),
            row.write_downtime.as_secs_f64() * 1000.0,
            agreed.hash
        );
        self.rows.push(row);
        Ok(())
    }

    /// Waits for a client write to succeed, then discards the downtime measured so far, so that no
    /// step is charged for it.
    pub(crate) async fn reset_downtime(&mut self) -> Result<(), String> {
        self.wait_for_client_write().await?;
        let downtime = &self.fleet.clients.recorder.downtime;
        downtime
            .lock()
            .expect("the lock is not poisoned")
            .take_longest(Instant::now());
        Ok(())
    }

    /// Waits for the next successful client write, which ends any ongoing downtime.
    async fn wait_for_client_write(&self) -> Result<(), String> {
        let downtime = &self.fleet.clients.recorder.downtime;
        let write_count = || {
            downtime
                .lock()
                .expect("the lock is not poisoned")
                .write_count()
        };
        let before = write_count();
        until("waiting for a client write to succeed", async || {
            if write_count() == before {
                return Err("no write has succeeded".to_string());
            }
            Ok(())
        })
        .await
    }

    async fn settle(&mut self) -> Result<Agreed, String> {
        self.fleet.wait_until_all_ready().await?;
        self.fleet.check_alive()?;
        self.wait_for_client_write().await?;
        let urls = self.fleet.urls();
        let revision = api::revision(&urls).await?;
        check_hashes_agree(&urls, revision).await
    }

    /// Stops the workload and checks the recorded history. Returns `true` if there was no
    /// violation.
    pub(crate) async fn finish(mut self) -> Result<bool, String> {
        self.fleet.clients.stop().await?;
        let urls = self.fleet.urls();
        let recorder = Arc::clone(&self.fleet.clients.recorder);
        let file = self.history.as_deref();
        let verdict = check(&urls, &recorder, Some(&mut self.write_log), file).await;
        let longest = self.rows.iter().max_by_key(|row| row.write_downtime);
        if let Some(row) = longest {
            let ms = row.write_downtime.as_secs_f64() * 1000.0;
            println!("  longest write downtime: {ms:.0} ms ({})", row.step);
        }
        println!(
            "  failed requests: {} rejected, {} with an unknown outcome",
            recorder.rejected.load(Ordering::Relaxed),
            recorder.unknown.load(Ordering::Relaxed)
        );
        match verdict {
            Ok(report) => {
                println!("  {report}");
                drop(self.fleet);
                if self.is_temporary {
                    let _ = std::fs::remove_dir_all(&self.directory);
                }
                Ok(true)
            }
            Err(violation) => {
                let text = self.with_log_location(&violation);
                println!("VIOLATION {text}");
                Ok(false)
            }
        }
    }

    fn with_log_location(&self, error: &str) -> String {
        format!("{error}\ndata and logs are in {}", self.directory.display())
    }
}

/// Formats a table that compares the write downtime of two runs, with `theirs` as the baseline.
pub(crate) fn table(ours: &[StepResult], theirs: &[StepResult], names: [&str; 2]) -> String {
    let mut text = format!(
        "  {:<44} {:>14} {:>14} {:>7}\n",
        "longest write downtime", names[0], names[1], "ratio"
    );
    for row in ours {
        let Some(other) = theirs.iter().find(|other| other.step == row.step) else {
            continue;
        };
        let ms = |row: &StepResult| row.write_downtime.as_secs_f64() * 1000.0;
        text += &format!(
            "  {:<44} {:>11.0} ms {:>11.0} ms {:>7.2}\n",
            row.step,
            ms(row),
            ms(other),
            ms(row) / ms(other).max(0.001)
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(step: &str, ms: u64) -> StepResult {
        StepResult {
            step: step.to_string(),
            duration: Duration::ZERO,
            write_downtime: Duration::from_millis(ms),
        }
    }

    #[test]
    fn table_lists_only_steps_common_to_both_runs() {
        let ours = [row("grow", 30), row("cut", 1)];
        let theirs = [row("lose", 5), row("grow", 60)];
        let table = table(&ours, &theirs, ["quorate", "etcd"]);
        let lines: Vec<_> = table.lines().collect();
        assert_eq!(lines.len(), 2);
        let words: Vec<_> = lines[1].split_whitespace().collect();
        assert_eq!(words, ["grow", "30", "ms", "60", "ms", "0.50"]);
    }
}
