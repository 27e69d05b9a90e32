//! Runs a sequence of steps, such as adding or restarting a member, on a cluster under load. After
//! each step, it checks that the members have the same data, and reports the step's duration and
//! the longest time without a successful write.

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use clap::Args;
use quorate_sim_clients::history::Outcome;
use quorate_sim_real::cluster::Cluster;
use quorate_sim_real::network::{Host, Network};
use quorate_sim_real::operator as api;
use quorate_sim_real::server::Server;
use quorate_testkit::Member;
use quorate_testkit::retry::until;

use super::check::{Agreed, check, check_hashes_agree};
use super::client_pool::{ClientPool, count_failures, write_downtime};
use super::write_log::WriteLog;
use crate::error::Context as _;

/// The message that etcd and Quorate log when a snapshot has arrived.
pub(super) const SNAPSHOT_RECEIVED: &str = "received and saved database snapshot";

/// Options for the members, the client workload and the output files.
#[derive(Args, Clone)]
pub(super) struct LoadOptions {
    /// Directory for the members' data. It must not exist yet. Defaults to a temporary directory.
    #[arg(long)]
    directory: Option<PathBuf>,
    /// Number of clients per member.
    #[arg(long, default_value_t = 2)]
    clients: usize,
    /// Average time that a client waits between operations, in milliseconds.
    #[arg(long, default_value_t = 10)]
    rest: u64,
    /// Seed for the workload.
    #[arg(long, default_value_t = 1)]
    pub(super) seed: u64,
    /// Write the client history to this file, one operation per line, for `quorate-sim judge`. The
    /// server's name is added to the file name.
    #[arg(long)]
    history: Option<PathBuf>,
    /// Extra arguments for every member.
    #[arg(last = true)]
    pub(super) extra: Vec<String>,
}

/// The result of one test step, such as adding or restarting a member.
#[derive(Clone, Debug)]
pub(super) struct StepResult {
    pub(super) step: String,
    /// The longest interval in which no client's put succeeded.
    pub(super) write_downtime: Duration,
}

impl StepResult {
    fn downtime_ms(&self) -> f64 {
        self.write_downtime.as_secs_f64() * 1000.0
    }
}

/// A cluster under load, and the results of the steps that it has run.
///
/// Each member has its own clients, which connect only to that member. A client that is stuck on an
/// unreachable member therefore does not stop the writes to the other members, and the measured
/// downtime covers only periods in which no member could commit a write.
pub(super) struct StepRunner {
    pub(super) cluster: Cluster,
    placement: Placement,
    /// When a member last received a snapshot. Adding a member is assumed to send one.
    pub(super) snapshot_at: Instant,
    pub(super) write_log: WriteLog,
    pub(super) rows: Vec<StepResult>,
    clients: ClientPool,
    /// The time at which the last measurement of write downtime ended. Any later downtime counts
    /// toward the next step of the test.
    measured_since_ns: u64,
    pub(super) directory: PathBuf,
    is_temporary: bool,
    history: Option<PathBuf>,
}

/// Where the members run.
pub(super) enum Placement {
    Loopback,
    /// Each member gets its own namespace on this network.
    Namespaces(Rc<Network>),
    /// The members run on loopback, and each gets its own resizable volume in this directory.
    Volumes(PathBuf),
}

impl Placement {
    fn add_hosts(&self, count: usize) -> Result<Vec<Host>, String> {
        match self {
            Self::Namespaces(network) => network.add_hosts(count),
            Self::Loopback | Self::Volumes(_) => Ok(Vec::new()),
        }
    }
}

impl StepRunner {
    /// Bootstraps a cluster of `size` members and starts the client workload.
    pub(super) async fn start(
        load: &LoadOptions,
        server: &Server,
        size: usize,
        placement: Placement,
    ) -> Result<Self, String> {
        let name = format!("quorate-trial-{}", std::process::id());
        let temporary = std::env::temp_dir().join(name);
        let directory = load.directory.clone().unwrap_or(temporary);
        let directory = directory.with_added_extension(&server.name);
        std::fs::create_dir(&directory).context(directory.display())?;
        let mut cluster = Cluster::new(server, &directory, size, &placement.add_hosts(size)?);
        if let Placement::Volumes(parent) = &placement {
            cluster.use_volumes(parent)?;
        }
        let started = cluster.bootstrap().await;
        started.map_err(|error| with_log_location(&error, &directory))?;
        let mut clients =
            ClientPool::new(load.clients, Duration::from_millis(load.rest), load.seed);
        for url in cluster.client_urls() {
            clients.attach(vec![url]);
        }
        let mut runner = Self {
            write_log: WriteLog::start(cluster.online_urls()),
            cluster,
            placement,
            snapshot_at: Instant::now(),
            clients,
            measured_since_ns: 0,
            rows: Vec::new(),
            directory,
            is_temporary: load.directory.is_none(),
            history: load
                .history
                .as_ref()
                .map(|file| file.with_added_extension(&server.name)),
        };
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

    /// Adds a learner that runs `server`, promotes it, and starts its workload clients.
    pub(super) async fn join(&mut self, server: &Server) -> Result<(), String> {
        let urls = self.cluster.client_urls();
        let host = self.placement.add_hosts(1)?.pop();
        let index = self.cluster.add(server, host)?;
        let member = &self.cluster[index];
        let (name, url) = (member.name.clone(), member.client_url.clone());
        let (id, listed) = api::add_learner(&urls, &member.peer_url).await?;
        let initial_cluster = api::initial_cluster(&listed, id, &name);
        self.cluster.join(index, initial_cluster)?;
        let member = &mut self.cluster[index];
        tokio::select! {
            promoted = api::promote(&urls, id) => promoted?,
            Ok(status) = until("an exit", async || member.exit_status().ok_or(String::new())) => {
                return Err(format!("{name} exited ({status}): {}", member.log().exit_reason()));
            }
        }
        self.cluster.start_member(&name).await?;
        self.snapshot_at = Instant::now();
        self.clients.attach(vec![url]);
        Ok(())
    }

    /// Stops the workload clients that connect to the named member, and removes that member from
    /// the cluster. Its process must then exit on its own.
    pub(super) async fn remove(&mut self, name: &str) -> Result<(), String> {
        let url = &self.cluster.member(name).client_url;
        let _ = self.clients.detach(std::slice::from_ref(url));
        self.cluster.set_offline(name, true);
        let urls = self.cluster.client_urls();
        api::remove(&urls, api::member_id(&urls, name).await?).await?;
        self.cluster.member_mut(name).wait_until_exited().await?;
        self.cluster.remove(self.cluster.index_of(name))
    }

    /// Stops the workload clients that connect to the named member.
    pub(super) async fn detach_clients(&mut self, name: &str) -> Result<(), String> {
        self.stop_clients(name).await?;
        self.reset_downtime().await
    }

    /// Runs `work` on an idle cluster, and then resumes the workload.
    pub(super) async fn while_idle(
        &mut self,
        work: impl AsyncFnOnce(&Cluster) -> Result<(), String>,
    ) -> Result<(), String> {
        for name in self.cluster.names() {
            self.stop_clients(&name).await?;
        }
        work(&self.cluster).await?;
        for url in self.cluster.client_urls() {
            self.clients.attach(vec![url]);
        }
        Ok(())
    }

    async fn stop_clients(&mut self, name: &str) -> Result<(), String> {
        let url = &self.cluster.member(name).client_url;
        let have_stopped = self.clients.detach(std::slice::from_ref(url));
        until("stopping the member's clients", async || {
            have_stopped()
                .then_some(())
                .ok_or_else(|| "a request is in flight".to_owned())
        })
        .await
    }

    /// Returns the outcomes of the client requests that have failed so far, oldest first.
    pub(super) fn failed_requests(&self) -> Vec<Outcome> {
        let history = self.clients.recorder.history();
        let outcomes = history.calls.iter().map(|call| &call.outcome);
        let failed = outcomes.filter(|it| !matches!(it, Outcome::Answered(_)));
        failed.cloned().collect()
    }

    /// Runs `work` as the test step called `name`. Then waits until all members serve reads, all
    /// members report the same KV hash, and client writes succeed.
    pub(super) async fn step(
        &mut self,
        name: &str,
        work: impl AsyncFnOnce(&mut Self) -> Result<(), String>,
    ) -> Result<(), String> {
        let started = Instant::now();
        let outcome = match work(self).await {
            Ok(()) => self.settle().await,
            Err(error) => Err(error),
        };
        let agreed = outcome.context(name);
        let agreed = agreed.map_err(|error| with_log_location(&error, &self.directory))?;
        let row = StepResult {
            step: name.to_string(),
            write_downtime: self.take_downtime(),
        };
        let (seconds, downtime_ms) = (started.elapsed().as_secs_f64(), row.downtime_ms());
        println!(
            "  {name:<44} {seconds:>7.1} s {downtime_ms:>12.0} ms   {:08x}",
            agreed.hash
        );
        self.rows.push(row);
        Ok(())
    }

    /// Waits for a client write to succeed, then discards the downtime measured so far, so that no
    /// step of the test is charged with that downtime.
    pub(super) async fn reset_downtime(&mut self) -> Result<(), String> {
        self.wait_for_client_write().await?;
        self.take_downtime();
        Ok(())
    }

    /// Returns the longest interval without a successful write since this method was last called.
    fn take_downtime(&mut self) -> Duration {
        let now_ns = self.clients.recorder.now_ns();
        let since_ns = std::mem::replace(&mut self.measured_since_ns, now_ns);
        write_downtime(&self.clients.put_times(), since_ns, now_ns)
    }

    /// Waits for the next successful client write, which ends any ongoing downtime.
    async fn wait_for_client_write(&self) -> Result<(), String> {
        let write_count = || self.clients.put_times().len();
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
        self.cluster.wait_until_serving().await?;
        self.cluster.check_alive()?;
        self.wait_for_client_write().await?;
        let urls = self.cluster.client_urls();
        let listed = until("listing members", async || api::list(&urls[0]).await).await?;
        let is_listed = |it: &Member| listed.iter().any(|l| l.peer_urls.contains(&it.peer_url));
        if listed.len() != self.cluster.len() || !self.cluster.iter().all(is_listed) {
            return Err(format!("unexpected member list: {listed:?}"));
        }
        let revision = api::revision(&urls).await?;
        check_hashes_agree(&urls, revision).await
    }

    /// Stops the workload and checks the recorded history. Returns `true` if there was no
    /// violation.
    pub(super) async fn finish(mut self) -> Result<bool, String> {
        self.clients.stop().await;
        let urls = self.cluster.client_urls();
        let recorder = &self.clients.recorder;
        let file = self.history.as_deref();
        let verdict = check(&urls, recorder, Some(&mut self.write_log), file).await;
        let longest = self.rows.iter().max_by_key(|row| row.write_downtime);
        if let Some(row) = longest {
            let ms = row.downtime_ms();
            println!("  longest write downtime: {ms:.0} ms ({})", row.step);
        }
        let (rejected, unknown) = count_failures(&recorder.history().calls);
        println!("  failed requests: {rejected} rejected, {unknown} with an unknown outcome");
        match verdict {
            Ok(report) => {
                println!("  {report}");
                drop(self.cluster);
                if self.is_temporary {
                    let _ = std::fs::remove_dir_all(&self.directory);
                }
                Ok(true)
            }
            Err(violation) => {
                let text = with_log_location(&violation, &self.directory);
                println!("VIOLATION {text}");
                Ok(false)
            }
        }
    }
}

pub(super) fn with_log_location(error: &str, directory: &Path) -> String {
    format!("{error}\ndata and logs are in {}", directory.display())
}

/// Formats a table that compares the write downtime of each step between two servers. `theirs`
/// holds the results of the baseline server.
pub(super) fn table(ours: &[StepResult], theirs: &[StepResult], names: [&str; 2]) -> String {
    let mut text = format!(
        "  {:<44} {:>14} {:>14} {:>7}\n",
        "longest write downtime", names[0], names[1], "ratio"
    );
    for row in ours {
        let Some(other) = theirs.iter().find(|other| other.step == row.step) else {
            continue;
        };
        let (step, ours, theirs) = (&row.step, row.downtime_ms(), other.downtime_ms());
        let ratio = ours / theirs.max(0.001);
        text += &format!("  {step:<44} {ours:>11.0} ms {theirs:>11.0} ms {ratio:>7.2}\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(step: &str, ms: u64) -> StepResult {
        StepResult {
            step: step.to_string(),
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
        let columns: Vec<_> = lines[1].split_whitespace().collect();
        assert_eq!(columns, ["grow", "30", "ms", "60", "ms", "0.50"]);
    }
}
