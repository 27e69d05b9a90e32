//! Runs one size on a fresh cluster: schedules the phases, and samples while they run.

use std::pin::pin;
use std::time::{Duration, Instant};

use quorate_sim_real::cluster::Cluster;
use quorate_sim_real::operator::transfer_leadership;
use quorate_sim_real::server::Server;
use quorate_testkit::free_address;
use tempfile::TempDir;
use tokio::time::{Interval, MissedTickBehavior};

use super::client::Client;
use super::figures::{Outcome, Phase, Traffic};
use super::meter::Meter;
use super::options::{Chore, Options};
use super::workload::Load;
use super::{interruption, report, verdict};
use crate::error::Context as _;
use crate::mutual_tls::MutualTls;

/// The interval between samples, and the precision of a chore's duration.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
/// The timeout of a chore is this long, plus as much again for each gigabyte that is stored.
const CHORE_TIMEOUT: Duration = Duration::from_secs(120);
/// A trial with a fixed size ends once the writes of this many seconds have failed.
const MAX_FAILED_SECONDS: f64 = 10.0;

pub(super) struct Trial<'a> {
    pub(super) options: &'a Options,
    // Declared before `cluster`, so that the load ends first.
    client: Client,
    pub(super) cluster: Cluster,
    /// The member that a chore is stopping or starting, and whose exit is therefore expected.
    pub(super) member_in_maintenance: Option<usize>,
    pub(super) meter: Meter,
    pub(super) outcome: Outcome,
    load: Load,
    samples: Interval,
    /// The time by which the current phase must end.
    deadline: Instant,
    is_task_running: bool,
    /// The failed writes of the phases in which none may fail.
    failed_writes: u64,
}

/// The reason why a trial ends early.
pub(super) enum Stop {
    /// The server does not hold this size.
    Failed(String),
    /// The benchmark itself cannot continue, so the trial has no verdict.
    Broken(String),
}

/// Runs a trial, and prints each phase as it ends.
pub(super) async fn run(
    options: &Options,
    server: &Server,
    nodes: u64,
    round: u32,
) -> Result<Outcome, String> {
    let parent = options.directory.clone().unwrap_or_else(std::env::temp_dir);
    std::fs::create_dir_all(&parent).context(parent.display())?;
    let directory =
        TempDir::with_prefix_in("bench-kubernetes-", &parent).context(parent.display())?;
    let tls = MutualTls::new();
    let addresses: Vec<_> = (0..options.members).map(|_| free_address()).collect();
    let mut cluster = Cluster::new(server, directory.path(), options.members, &[]);
    cluster.configure(|index, member| tls.secure(member, &addresses[index]));
    tokio::select! {
        result = cluster.bootstrap() => result?,
        result = interruption::wait() => result?,
    }
    // The list then runs on the leader, and the snapshot on a follower, in every trial.
    transfer_leadership(&cluster, &cluster[0].name).await?;

    let load = options
        .workload
        .load(nodes, options.pods, options.pod_bytes);
    let endpoints: Vec<_> = addresses.iter().map(|it| format!("https://{it}")).collect();
    let mut flags = vec![
        format!("-endpoints={}", endpoints.join(",")),
        format!("-compaction={}s", options.compaction_seconds),
        "-prefix=/registry".to_owned(),
    ];
    flags.extend(load.go_client_flags());
    flags.extend(tls.go_client_flags());
    let client = Client::start(&options.go_client, &flags)?;

    let mut samples = tokio::time::interval(SAMPLE_INTERVAL);
    samples.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let trial = Trial {
        options,
        client,
        cluster,
        member_in_maintenance: None,
        meter: Meter::new(options.members),
        outcome: Outcome {
            server: server.name.clone(),
            nodes,
            round,
            omissions: options.omissions(),
            ..Outcome::default()
        },
        load,
        samples,
        deadline: Instant::now(),
        is_task_running: false,
        failed_writes: 0,
    };
    trial.run().await
}

impl Trial<'_> {
    async fn run(mut self) -> Result<Outcome, String> {
        let pids: Vec<_> = self
            .cluster
            .iter()
            .filter_map(|it| it.process_id())
            .collect();
        println!(
            "\n{}; member processes {pids:?}\n",
            report::title(&self.outcome)
        );
        println!("{}", report::phase_header());
        let result = self.run_phases().await;
        self.save_logs()?;
        match result {
            Ok(()) => {}
            Err(Stop::Failed(reason)) => self.outcome.interruption = Some(reason),
            Err(Stop::Broken(error)) => return Err(error),
        }
        let mut outcome = self.outcome;
        outcome.timeline = self.meter.timeline;
        outcome.failure = verdict::failure(&outcome.phases, outcome.interruption.as_deref());
        println!("\n{}", report::conclusion(&outcome));
        Ok(outcome)
    }

    /// Starts the chores at even intervals, with a steady phase before and after each.
    async fn run_phases(&mut self) -> Result<(), Stop> {
        let options = self.options;
        let chores = options.only.iter().filter_map(|chore| match chore {
            Chore::Steady => None,
            Chore::List => Some(Phase::List),
            Chore::Snapshot => Some(Phase::Snapshot),
            Chore::Restart => Some(Phase::Restart),
            Chore::Replace => options.tolerates_a_failure().then_some(Phase::Replace),
            Chore::SlowDisk => Some(Phase::SlowDisk),
        });
        let chores: Vec<_> = chores
            .chain(options.overload.map(|_| Phase::Overload))
            .collect();
        let interval = Duration::from_secs(options.seconds.into()) / (chores.len() as u32 + 1);

        self.phase(Phase::Fill, Duration::ZERO, async |it| it.fill().await)
            .await?;
        self.meter.start_timeline();
        let mut due = interval;
        for chore in chores {
            let rest = self.time_until(due, interval);
            self.phase(Phase::Steady, rest, async |it| it.sleep(rest).await)
                .await?;
            self.chore(chore, interval).await?;
            due += interval;
        }
        let rest = self.time_until(due, interval);
        let finish = async |trial: &mut Self| {
            trial.sleep(rest).await?;
            trial.task("drain").await
        };
        self.phase(Phase::Steady, rest, finish).await
    }

    /// Returns the length of a steady phase. Even after a slow chore, it shows the aftermath.
    fn time_until(&self, due: Duration, interval: Duration) -> Duration {
        due.saturating_sub(self.meter.elapsed()).max(interval / 4)
    }

    /// Runs and records one phase. It times out if it exceeds `planned` by a chore's timeout.
    pub(super) async fn phase(
        &mut self,
        phase: Phase,
        planned: Duration,
        work: impl AsyncFnOnce(&mut Self) -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        let timeout = CHORE_TIMEOUT.mul_f64(1.0 + self.load.stored_gigabytes());
        self.deadline = Instant::now() + planned + timeout;
        self.meter.start_phase(phase);
        let result = work(self).await.and_then(|()| self.sample());
        if let Err(Stop::Broken(_)) = result {
            // Print nothing, because Ctrl-C may have closed the output's pipe.
            return result;
        }
        let figures = self.meter.finish_phase();
        println!("{}", report::phase_line(&figures));
        let violation = verdict::violation(phase, &figures.traffic);
        self.outcome.phases.push(figures);
        match (result, violation) {
            (Err(Stop::Failed(reason)), _) => Err(format!("{}: {reason}", phase.name()).into()),
            (Ok(()), Some(violation)) if self.is_search() => Err(violation.into()),
            (result, _) => result,
        }
    }

    /// Runs a command of the Go client to its end.
    pub(super) async fn task(&mut self, command: &str) -> Result<(), Stop> {
        self.client.send(command).map_err(Stop::Broken)?;
        self.is_task_running = true;
        while self.is_task_running {
            self.tick().await?;
        }
        Ok(())
    }

    pub(super) async fn sleep(&mut self, duration: Duration) -> Result<(), Stop> {
        self.sample_during(tokio::time::sleep(duration)).await
    }

    /// Awaits `work`, unless the trial ends first.
    pub(super) async fn sample_during<T>(
        &mut self,
        work: impl Future<Output = T>,
    ) -> Result<T, Stop> {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                output = &mut work => return Ok(output),
                _ = self.samples.tick() => self.sample()?,
            }
        }
    }

    /// Waits for the next sample, and takes it.
    pub(super) async fn tick(&mut self) -> Result<(), Stop> {
        self.samples.tick().await;
        self.sample()
    }

    /// Records the client's report and all resource use. Fails if the trial must end.
    fn sample(&mut self) -> Result<(), Stop> {
        let report = self.client.report().map_err(Stop::Broken)?;
        self.meter.record_report(&report);
        self.meter.sample_client(self.client.pid());
        for (index, member) in self.cluster.iter_mut().enumerate() {
            if let Some(pid) = member.process_id() {
                self.meter.sample_member(index, pid);
            }
            if self.member_in_maintenance != Some(index)
                && let Some(status) = member.exit_status()
            {
                let reason = member.log().exit_reason();
                return Err(format!("{} exited ({status}): {reason}", member.name).into());
            }
        }
        self.is_task_running &= !report.is_task_done;
        if !report.task_error.is_empty() {
            return Err(report.task_error.into());
        }
        if Instant::now() > self.deadline {
            return Err("timed out".to_owned().into());
        }
        self.check_traffic(&Traffic::from(&report))
    }

    /// A search needs only the verdict. With a fixed size, the later phases are of interest too.
    fn check_traffic(&mut self, traffic: &Traffic) -> Result<(), Stop> {
        let phase = self.meter.phase();
        if self.is_search() {
            return verdict::final_violation(phase, traffic).map_or(Ok(()), |it| Err(it.into()));
        }
        if verdict::is_limited(phase) {
            self.failed_writes += traffic.failed_writes;
        }
        let failed = self.failed_writes;
        let has_collapsed = failed as f64 > self.load.writes_per_second() * MAX_FAILED_SECONDS;
        if has_collapsed && !self.options.keep_going {
            return Err(format!("{failed} writes failed; --keep-going would continue").into());
        }
        Ok(())
    }

    fn is_search(&self) -> bool {
        self.options.nodes.is_none()
    }

    fn save_logs(&self) -> Result<(), String> {
        let directory = self.options.output.join("kubernetes-logs");
        std::fs::create_dir_all(&directory).context(directory.display())?;
        let Outcome {
            server,
            nodes,
            round,
            ..
        } = &self.outcome;
        for member in self.cluster.iter() {
            let file = directory.join(format!("{server}-{nodes}-{round}-{}.log", member.name));
            std::fs::write(&file, member.full_log()).context(file.display())?;
        }
        Ok(())
    }
}

impl From<String> for Stop {
    fn from(reason: String) -> Self {
        Self::Failed(reason)
    }
}
