//! One run: a cluster of processes lives through a time of load and faults, is healed, and then judged.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::Future;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::lease;
use quorate_core::types::MemberId;
use quorate_sim::check::ledger::Committed;
use quorate_sim::check::{Facts, Violation};
use quorate_sim::history::{CheckStats, History, HistoryError};
use quorate_sim_clients::checker::{CheckCounts, LogChecker};
use quorate_sim_clients::convergence::{self, ConvergenceTimeouts, MemberClient};
use quorate_sim_clients::history::Outcome;
use quorate_sim_clients::member_log::{MemberLog, committed_log};
use quorate_sim_clients::recorder::{HistoryRecorder, member_client};
use quorate_sim_clients::{black_box, kv_clients, lease_clients, watchers};
use tokio::task::{AbortHandle, LocalSet, spawn_local};
use tokio::time::{Instant, sleep};

use super::faults::FaultInjector;
use super::journal::{Journal, JournalEntry};
use super::status_poller::StatusPoller;
use super::supported::SupportedScenario;
use crate::cluster::Cluster;
use crate::logs;
use crate::network::Network;
use crate::operator;
use crate::retry::{WAIT_TIMEOUT, until};
use crate::server::Server;

/// Between two looks at what is due.
const FAULT_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long a client waits for an answer.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// How long members must have been at rest.
const QUIET_PERIOD: Duration = Duration::from_millis(400);
/// The numbers of clients begin here, by what they do; callers have those before.
const FIRST_LEASE_CLIENT: u64 = 200;
const FIRST_LOCK_CLIENT: u64 = 300;
const FIRST_WATCH_CLIENT: u64 = 400;
const OBSERVER_CLIENT: u64 = 500;

/// What is to be run.
#[derive(Clone, Debug)]
pub struct RunConfig {
    /// The seed.
    pub seed: u64,
    /// The scenario, as it is run here.
    pub doable: SupportedScenario,
    /// The server's program.
    pub binary: PathBuf,
    /// Load and faults go on no longer.
    pub safety_max: Option<Duration>,
    /// Where members keep data and logs; it is there, and empty.
    pub directory: PathBuf,
}

/// What a run came to.
pub struct RunResult {
    /// What does not hold.
    pub violation: Option<Violation>,
    /// What clients saw, as it is judged from outside.
    pub history: History,
    /// What was compared there.
    pub compared: Option<CheckStats>,
    /// Calls of clients, and those that were answered.
    pub calls: (usize, usize),
    /// Responses of watches.
    pub watched: usize,
    /// Facts of the checkers of the simulation.
    pub facts: Facts,
    /// Facts of the other checkers.
    pub own: CheckCounts,
    /// Faults that hit a member, by kind.
    pub faults: BTreeMap<&'static str, u64>,
    pub(super) journal: Vec<JournalEntry>,
    pub(super) client_history: quorate_sim_clients::history::History,
    pub(super) checker: Option<LogChecker>,
}

/// Runs a scenario on a network of its own, which this process is in.
pub async fn run(config: &RunConfig) -> Result<RunResult, String> {
    LocalSet::new().run_until(run_phases(config)).await
}

/// Tasks that end with the run.
struct Tasks(Vec<AbortHandle>);

impl Tasks {
    fn start(&mut self, task: impl Future<Output = ()> + 'static) {
        self.0.push(spawn_local(task).abort_handle());
    }
}

impl Drop for Tasks {
    fn drop(&mut self) {
        self.0.iter().for_each(AbortHandle::abort);
    }
}

async fn run_phases(config: &RunConfig) -> Result<RunResult, String> {
    let SupportedScenario {
        options,
        crowd: workload,
        ..
    } = &config.doable;
    let network = Network::new()?;
    network.set_seed(config.seed);
    let server = Server::new(&config.binary, &config.doable.flags())?;
    let members = options.members as usize;
    let quality = config.doable.quality();
    let mut cluster = Cluster::new(&network, server, &config.directory, members, quality)?;
    let fills_disk = |fault: &quorate_sim::plan::Fault| fault.kind.name() == "full-disk";
    if options.plan.iter().any(fills_disk) {
        cluster.limit_disks()?;
    }
    cluster.bootstrap()?;
    let urls: Vec<_> = (0..members)
        .map(|index| cluster.client_url(index))
        .collect();
    for (index, url) in urls.iter().enumerate() {
        let description = format!("waiting for {} to serve requests", cluster.name(index));
        until(&description, async || match cluster.poll_exit(index) {
            Some(reason) => Ok(Err(reason)),
            None => operator::read(url).await.map(Ok),
        })
        .await??;
    }

    let recorder = Arc::new(HistoryRecorder::new(
        config.seed,
        urls.clone(),
        CALL_TIMEOUT,
        |_| {},
    ));
    let journal = Rc::new(Journal::new(Arc::clone(&recorder)));
    let cluster = Rc::new(RefCell::new(cluster));
    let poller = Rc::new(StatusPoller::new(members));
    let mut tasks = Tasks(Vec::new());
    for index in 0..members {
        let (poller, journal) = (Rc::clone(&poller), Rc::clone(&journal));
        tasks.start(poller.poll(Rc::clone(&cluster), journal, index));
    }
    let workload = Arc::new(workload.clone());
    // They end by themselves: an operation that is under way belongs to the history.
    let mut clients = Vec::new();
    for (number, mix) in (1..).zip(workload.callers.iter().copied()) {
        let (recorder, workload) = (Arc::clone(&recorder), Arc::clone(&workload));
        clients.push(spawn_local(kv_clients::run_kv_client(
            recorder, workload, number, mix,
        )));
    }
    for number in 0..workload.tenants {
        let (recorder, workload) = (Arc::clone(&recorder), Arc::clone(&workload));
        clients.push(spawn_local(lease_clients::run_lease_client(
            recorder,
            workload,
            number + FIRST_LEASE_CLIENT,
        )));
    }
    for (number, work) in (FIRST_LOCK_CLIENT..).zip(workload.holders.iter().copied()) {
        let recorder = Arc::clone(&recorder);
        clients.push(spawn_local(lease_clients::run_lock_client(
            recorder, work, number,
        )));
    }
    for (number, start) in (FIRST_WATCH_CLIENT..).zip(workload.watchers.iter().copied()) {
        tasks.start(watchers::watch(Arc::clone(&recorder), start, number));
    }
    // What it hears, and when, tells when something was done at the latest.
    tasks.start(watchers::watch_everything(
        Arc::clone(&recorder),
        OBSERVER_CLIENT,
    ));

    let mut faults = FaultInjector::new(
        config.seed,
        options,
        Rc::clone(&cluster),
        Rc::clone(&journal),
        poller,
    );
    let fault_phase = Duration::from_nanos(options.safety_ns);
    let fault_phase = config
        .safety_max
        .map_or(fault_phase, |limit| fault_phase.min(limit));
    let mut outcome = inject_faults(&mut faults, fault_phase).await;
    if options.final_power_loss && outcome.is_ok() {
        faults.power_off_all(fault_phase);
    }
    if outcome.is_ok() {
        outcome = faults.heal().await;
    }
    recorder.stop();
    for client in clients {
        client.await.map_err(|error| error.to_string())?;
    }
    let mut checker = None;
    if outcome.is_ok() {
        outcome = converge_and_check(config, &recorder, &cluster, &mut faults, &mut checker).await;
    }
    drop(tasks);
    let client_history = recorder.history().clone();
    let history = black_box::history(&client_history.calls);
    let (compared, history_violation) = match history.check() {
        Ok(compared) => (Some(compared), None),
        // Too much is unknown to tell; the log's judge has told.
        Err(HistoryError::GaveUp { .. }) => (None, None),
        Err(fault) => (None, Some(to_violation(&history, &fault))),
    };
    let succeeded =
        (client_history.calls.iter()).filter(|it| matches!(it.outcome, Outcome::Answered(_)));
    Ok(RunResult {
        violation: outcome.err().or(history_violation),
        compared,
        history,
        calls: (client_history.calls.len(), succeeded.count()),
        watched: client_history
            .watches
            .iter()
            .map(|it| it.responses.len())
            .sum(),
        facts: checker
            .as_ref()
            .map_or_else(Facts::new, |checker: &LogChecker| checker.facts.clone()),
        own: checker
            .as_ref()
            .map_or_else(CheckCounts::default, |checker| checker.own.clone()),
        faults: std::mem::take(&mut faults.counts),
        journal: journal.take(),
        client_history,
        checker,
    })
}

/// Lets things go wrong for a time.
async fn inject_faults(faults: &mut FaultInjector, fault_phase: Duration) -> Result<(), Violation> {
    let started = Instant::now();
    while started.elapsed() < fault_phase {
        faults.step(started.elapsed()).await?;
        sleep(FAULT_POLL_INTERVAL).await;
    }
    Ok(())
}

/// Everything is healed and clients have ended: members must come to rest, and what was seen must follow from
/// their logs.
async fn converge_and_check(
    config: &RunConfig,
    recorder: &HistoryRecorder,
    cluster: &RefCell<Cluster>,
    faults: &mut FaultInjector,
    checker_slot: &mut Option<LogChecker>,
) -> Result<(), Violation> {
    let timeouts = ConvergenceTimeouts {
        deadline: Instant::now() + WAIT_TIMEOUT,
        look: Duration::from_millis(100),
        rest: QUIET_PERIOD,
    };
    let connect = |index| {
        let cluster = cluster.borrow();
        MemberClient {
            name: cluster.name(index).to_owned(),
            client: member_client(&cluster.client_url(index), Duration::from_secs(5)),
        }
    };
    let size = cluster.borrow().size();
    let members: Vec<_> = (0..size).map(connect).collect();
    loop {
        let applied = {
            let settling = convergence::wait_for_convergence(&members, &timeouts);
            tokio::pin!(settling);
            loop {
                tokio::select! {
                    settled = &mut settling => break settled?,
                    () = sleep(FAULT_POLL_INTERVAL * 10) => faults.restart_exited(Duration::ZERO)?,
                }
            }
        };
        let checker = checker_slot.insert(read_logs(config, recorder, &cluster.borrow(), applied)?);
        let verdict = convergence::check_final_state(checker, &members, recorder, &timeouts).await;
        // What was under way when a way was cut may arrive seconds after it is whole again.
        if convergence::max_commit_index(&members).await <= applied
            || Instant::now() >= timeouts.deadline
        {
            return verdict;
        }
    }
}

/// The judge of what the members' logs hold up to an index that all have applied.
fn read_logs(
    config: &RunConfig,
    recorder: &HistoryRecorder,
    cluster: &Cluster,
    applied: u64,
) -> Result<LogChecker, Violation> {
    let read = |index: usize| {
        let entries = logs::read(cluster.data(index));
        let entries = entries.map_err(|error| Violation::new("durable.recovered", error))?;
        Ok((MemberId(index as u64 + 1), MemberLog::from_entries(entries)))
    };
    let logs = (0..cluster.size())
        .map(read)
        .collect::<Result<BTreeMap<_, _>, _>>()?;
    let entries = committed_log(&logs, applied)?;
    let delivered_at = first_delivery_times(recorder);
    // An entry that changed nothing is never heard of.
    let previous_revision = Cell::new(1);
    let appended_by = |it: &Committed| {
        let has_events = previous_revision.replace(it.revision) < it.revision;
        delivered_at
            .get(&it.revision)
            .copied()
            .filter(|_| has_events)
    };
    let options = &config.doable.options;
    let lease = lease::Config::new(options.tick, options.election_ticks, false);
    Ok(LogChecker::new(entries, appended_by, lease.ttl_min))
}

/// When the first watcher heard of each revision.
fn first_delivery_times(recorder: &HistoryRecorder) -> BTreeMap<i64, u64> {
    let mut delivered_at: BTreeMap<i64, u64> = BTreeMap::new();
    for watch_history in &recorder.history().watches {
        for (at_ns, response) in &watch_history.responses {
            for kv in response.events.iter().filter_map(|event| event.kv.as_ref()) {
                let first = delivered_at.entry(kv.mod_revision).or_insert(*at_ns);
                *first = (*first).min(*at_ns);
            }
        }
    }
    delivered_at
}

/// What is wrong with a history, with the operations that it is about.
fn to_violation(history: &History, fault: &HistoryError) -> Violation {
    let operation = match fault {
        HistoryError::Violation { operation, .. }
        | HistoryError::Malformed { operation, .. }
        | HistoryError::GaveUp { operation } => *operation,
    };
    let detail = format!("{fault}: {:?}", history.0[operation]);
    Violation::new("linearizable.history", detail)
}
