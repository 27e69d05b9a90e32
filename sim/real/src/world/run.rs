//! Executes one run: starts a cluster, applies the workload and faults, heals the faults, and
//! checks the results.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::primitives::types::MemberId;
use quorate_core::store::lease;
use quorate_sim::case::options::Options;
use quorate_sim::case::plan::Action;
use quorate_sim::engine::check::ledger::Committed;
use quorate_sim::engine::check::{Checked, Facts, Violation};
use quorate_sim::engine::run::Failure;
use quorate_sim::oracle::history::{CheckStats, History, HistoryError};
use quorate_sim::scenario::availability::Availability;
use quorate_sim_clients::checker::{CheckCounts, LogChecker};
use quorate_sim_clients::convergence::{self, ConvergenceTimeouts, MemberClient};
use quorate_sim_clients::history::Outcome;
use quorate_sim_clients::member_log::{MemberLog, merge_committed};
use quorate_sim_clients::recorder::{HistoryRecorder, member_client};
use quorate_sim_clients::workload::ClientWorkload;
use quorate_sim_clients::{black_box, kv_clients, lease_clients, watchers};
use quorate_testkit::retry::{WAIT_TIMEOUT, until};
use tokio::task::{AbortHandle, JoinHandle, LocalSet, spawn_local};
use tokio::time::Instant;

use super::faults::FaultInjector;
use super::journal::{Journal, JournalEntry};
use super::status_poller::StatusPoller;
use super::supported::SupportedScenario;
use super::traffic::OpenLoop;
use super::upgrade::{Upgrade, UpgradeStats, check_upgrade};
use crate::cluster::Cluster;
use crate::logs;
use crate::network::{LinkQuality, Network};
use crate::operator::move_leader;
use crate::server::Server;

/// The timeout of one client request.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the members' commit and applied indexes must stay unchanged before the cluster counts
/// as converged.
const QUIET_PERIOD: Duration = Duration::from_millis(400);
/// The ID of the first lease client. Each kind of workload client has its own range of IDs, and
/// key-value clients start at 1.
const FIRST_LEASE_CLIENT: u64 = 200;
const FIRST_LOCK_CLIENT: u64 = 300;
const FIRST_WATCH_CLIENT: u64 = 400;
const OBSERVER_CLIENT: u64 = 500;

/// The inputs of one run.
#[derive(Clone, Debug)]
pub struct RunConfig {
    /// The seed for the clients, faults and network.
    pub seed: u64,
    /// The scenario's options and workload, with all random choices already made from `seed`.
    pub scenario: SupportedScenario,
    /// The path of the server binary.
    pub binary: PathBuf,
    /// An optional limit on the duration of the phase in which clients send requests and faults are
    /// injected.
    pub safety_max: Option<Duration>,
    /// A build of `e2e/bench/go-client` that sends the `[[traffic]]`, instead of the model.
    pub go_client: Option<PathBuf>,
    /// An existing, empty directory for the members' data and log files.
    pub directory: PathBuf,
}

/// The result and statistics of one run.
pub struct RunResult {
    /// The first violated property, or `None` if the run passed.
    pub violation: Option<Violation>,
    /// The client history in the format of the black-box linearizability checker.
    pub history: History,
    /// Statistics from the black-box linearizability checker, such as how many operations it
    /// verified. `None` if the checker found an error or gave up.
    pub compared: Option<CheckStats>,
    /// The number of client calls, and how many of them succeeded.
    pub calls: (usize, usize),
    /// The number of watch responses received.
    pub watched: usize,
    /// The number of times that each correctness property was checked. This field covers only the
    /// properties that the `quorate-sim` crate defines.
    pub facts: Facts,
    /// How often each property that `quorate-sim-clients` defines was checked.
    pub own: CheckCounts,
    /// The number of injected faults, by kind.
    pub faults: BTreeMap<&'static str, u64>,
    /// The plan indexes of the injected faults.
    pub injected: Vec<usize>,
    /// The availability that the clients of the scenario's `[[traffic]]` saw, if it has any.
    pub availability: Option<Availability>,
    /// The bound that the clients have missed. The caller sets it, because it has the scenario.
    pub missed_bound: Option<Failure>,
    /// The work of the upgrade, or `None` if the run has only one version.
    pub upgrade: Option<UpgradeStats>,
    pub(super) journal: Vec<JournalEntry>,
    /// The region of each member that has one, by the member's name.
    pub(super) regions: BTreeMap<String, String>,
    pub(super) client_history: quorate_sim_clients::history::History,
    pub(super) checker: Option<LogChecker>,
}

/// Runs a scenario on a new virtual network. The process must already have called
/// [`crate::network::enter`].
pub async fn run(config: &RunConfig) -> Result<RunResult, String> {
    LocalSet::new().run_until(run_phases(config, None)).await
}

/// Like [`run`], but starts the cluster on `old_binary`. During the faults, the members switch one
/// at a time to the binary of `config`, and then back. The fault plan repeats until they are done.
pub async fn run_upgrade(config: &RunConfig, old_binary: &Path) -> Result<RunResult, String> {
    check_upgrade(&config.scenario)?;
    let old = Server::new(old_binary, &[])?;
    let phases = run_phases(config, Some(old.binary));
    LocalSet::new().run_until(phases).await
}

/// Background tasks that are aborted on drop.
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

/// Starts the cluster, on `old_binary` if there is one, and waits until every member serves reads.
async fn start_cluster(
    config: &RunConfig,
    network: &Network,
    old_binary: Option<PathBuf>,
) -> Result<Cluster, String> {
    let options = &config.scenario.options;
    let server = Server::new(&config.binary, &config.scenario.flags())?;
    let members = options.members as usize;
    let hosts = network.add_hosts(members)?;
    let mut cluster = Cluster::new(&server, &config.directory, members, &hosts);
    // The scenario's latency and loss begin with its faults. They could prevent the first election.
    cluster.set_base_quality(LinkQuality::default());
    let mut faults = options.plan.iter();
    if options.deployment.is_production {
        let will_change =
            faults.any(|it| matches!(it.action, Action::SlowDisk(_) | Action::StalledDisk));
        cluster.set_fsync_latency(Duration::from_nanos(options.disk.sync_ns), will_change)?;
    } else if faults.any(|it| matches!(it.action, Action::FullDisk(_))) {
        cluster.use_volumes(&config.directory)?;
    }
    if let Some(binary) = old_binary {
        cluster.install_old_binary(binary);
    }
    cluster.bootstrap().await?;
    cluster.place(&options.deployment);
    Ok(cluster)
}

/// Moves the leadership to where the scenario wants it, and returns the term that has then begun.
async fn place_first_leader(
    options: &Options,
    urls: &[String],
    poller: &StatusPoller,
) -> Result<u64, String> {
    let deployment = &options.deployment;
    let wanted = deployment
        .first_leader
        .map(|it| deployment.members_at(it, options.members));
    let is_placed = async || {
        let leader = poller.leader().ok_or("no member leads")?;
        let Some(wanted) = wanted
            .as_ref()
            .filter(|it| !it.contains(&(leader as u64 + 1)))
        else {
            return Ok(poller.term());
        };
        let successor = poller.id(wanted[0] as usize - 1).ok_or("no status")?;
        move_leader(urls, successor).await?;
        Err("the leadership is moving".to_owned())
    };
    until("waiting for the first leader", is_placed).await
}

/// Starts the workload. The returned clients must be awaited instead of aborted, so that their
/// calls in flight enter the history. The watchers are added to `tasks`.
fn start_clients(
    workload: &ClientWorkload,
    recorder: &Arc<HistoryRecorder>,
    tasks: &mut Tasks,
) -> Vec<JoinHandle<()>> {
    let workload = Arc::new(workload.clone());
    let mut clients = Vec::new();
    for (number, mix) in (1..).zip(workload.callers.iter().copied()) {
        let (recorder, workload) = (Arc::clone(recorder), Arc::clone(&workload));
        clients.push(spawn_local(kv_clients::run_kv_client(
            recorder, workload, number, mix,
        )));
    }
    for number in 0..workload.tenants {
        let (recorder, workload) = (Arc::clone(recorder), Arc::clone(&workload));
        clients.push(spawn_local(lease_clients::run_lease_client(
            recorder,
            workload,
            number + FIRST_LEASE_CLIENT,
        )));
    }
    for (number, work) in (FIRST_LOCK_CLIENT..).zip(workload.holders.iter().copied()) {
        let recorder = Arc::clone(recorder);
        clients.push(spawn_local(lease_clients::run_lock_client(
            recorder, work, number,
        )));
    }
    for (number, start) in (FIRST_WATCH_CLIENT..).zip(workload.watchers.iter().copied()) {
        tasks.start(watchers::watch(Arc::clone(recorder), start, number));
    }
    // An extra client watches all keys. The time at which it receives an event is an upper bound on
    // the time at which the event's Raft entry was appended. The checker needs this bound to detect
    // leases that expire early.
    tasks.start(watchers::watch_everything(
        Arc::clone(recorder),
        OBSERVER_CLIENT,
    ));
    clients
}

async fn run_phases(config: &RunConfig, old_binary: Option<PathBuf>) -> Result<RunResult, String> {
    let is_upgrade = old_binary.is_some();
    let network = Network::new()?;
    network.set_seed(config.seed);
    let cluster = start_cluster(config, &network, old_binary).await?;
    let members = cluster.len();
    let urls = cluster.client_urls();
    let recorder = Arc::new(HistoryRecorder::new(
        config.seed,
        urls.clone(),
        CALL_TIMEOUT,
        |_| {},
    ));
    let options = &config.scenario.options;
    let journal = Rc::new(Journal::new(Arc::clone(&recorder), options));
    let cluster = Rc::new(RefCell::new(cluster));
    let poller = Rc::new(StatusPoller::new(members));
    let mut tasks = Tasks(Vec::new());
    for index in 0..members {
        let (poller, journal) = (Rc::clone(&poller), Rc::clone(&journal));
        tasks.start(poller.poll(Rc::clone(&cluster), journal, index));
    }
    let first_term = place_first_leader(options, &urls, &poller).await?;
    let mut traffic = OpenLoop::start(config, &network, &urls, &recorder, &journal).await?;
    let clients = start_clients(&config.scenario.crowd, &recorder, &mut tasks);
    let mut faults = FaultInjector::new(
        config,
        Rc::clone(&cluster),
        Rc::clone(&journal),
        Rc::clone(&poller),
    );
    let mut upgrade = is_upgrade.then(|| {
        let (cluster, journal) = (Rc::clone(&cluster), Rc::clone(&journal));
        Upgrade::new(cluster, journal, Arc::clone(&recorder))
    });
    let injected = match &mut upgrade {
        Some(upgrade) => upgrade.roll(config.seed, &mut faults).await,
        None => inject(&mut faults, &journal).await,
    };
    let elections = poller.term().saturating_sub(first_term);
    journal.measure(|it, now_ns| it.close(now_ns, elections));
    traffic.stop_renewals();
    let mut outcome = match injected {
        Ok(()) => heal(config.seed, &mut faults, upgrade.as_mut()).await,
        error => error,
    };
    recorder.stop();
    for client in clients {
        client.await.map_err(|error| error.to_string())?;
    }
    traffic.finish().await?;
    let availability = journal.measure(|it, _| std::mem::take(it));
    let mut checker = None;
    if outcome.is_ok() {
        outcome = converge_and_check(
            config,
            &recorder,
            &cluster,
            &mut faults,
            &mut checker,
            is_upgrade,
        )
        .await;
    }
    drop(tasks);
    let client_history = recorder.history().clone();
    let history = black_box::history(&client_history.calls);
    let (compared, history_violation) = match history.check() {
        Ok(compared) => (Some(compared), None),
        // The linearizability search gave up, because too many calls have unknown outcomes. That is
        // not a failure: the history is also checked against the Raft log.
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
        injected: std::mem::take(&mut faults.injected),
        availability: (!options.deployment.traffic.is_empty()).then_some(availability),
        missed_bound: None,
        regions: regions(&cluster.borrow(), options),
        upgrade: upgrade.map(|upgrade| upgrade.stats),
        journal: journal.take(),
        client_history,
        checker,
    })
}

/// Injects the faults, and keeps them until the figures of the traffic are complete.
async fn inject(faults: &mut FaultInjector, journal: &Journal) -> Result<(), Violation> {
    faults.inject_once().await?;
    let end_ns = journal.now_ns();
    faults
        .extend(|| journal.measure(|it, _| it.needs_overtime(end_ns)))
        .await
}

fn regions(cluster: &Cluster, options: &Options) -> BTreeMap<String, String> {
    let regions = (1..).map_while(|number| options.deployment.region_name(number));
    let members = cluster.iter().zip(regions);
    members
        .map(|(it, region)| (it.name.clone(), region.to_owned()))
        .collect()
}

/// Heals the faults, and finishes the upgrade if there is one.
async fn heal(
    seed: u64,
    faults: &mut FaultInjector,
    upgrade: Option<&mut Upgrade>,
) -> Result<(), Violation> {
    faults.heal().await?;
    match upgrade {
        Some(upgrade) => faults.supervise(upgrade.transfer_snapshot(seed)).await,
        None => Ok(()),
    }
}

/// Waits for the members to converge, then checks the client history against their Raft logs. Call
/// this after the faults have healed and the clients have stopped.
async fn converge_and_check(
    config: &RunConfig,
    recorder: &HistoryRecorder,
    cluster: &RefCell<Cluster>,
    faults: &mut FaultInjector,
    checker_slot: &mut Option<LogChecker>,
    is_upgrade: bool,
) -> Checked {
    let timeouts = ConvergenceTimeouts {
        deadline: Instant::now() + WAIT_TIMEOUT,
        look: Duration::from_millis(100),
        rest: QUIET_PERIOD,
    };
    let connect = |index: usize| {
        let cluster = cluster.borrow();
        MemberClient {
            name: cluster[index].name.clone(),
            client: member_client(&cluster[index].client_url, Duration::from_secs(5)),
        }
    };
    let size = cluster.borrow().len();
    let members: Vec<_> = (0..size).map(connect).collect();
    loop {
        let settling = convergence::wait_for_convergence(&members, &timeouts);
        let applied = faults.supervise(settling).await?;
        let checker = checker_slot.insert(read_logs(config, recorder, &cluster.borrow(), applied)?);
        checker.is_upgrade = is_upgrade;
        let verdict = convergence::check_final_state(checker, &members, recorder, &timeouts).await;
        // A request that a partition delayed can commit seconds after the partition heals. If the
        // Raft log grew during the check, discard the verdict and check again.
        if convergence::max_commit_index(&members).await <= applied
            || Instant::now() >= timeouts.deadline
        {
            return verdict;
        }
    }
}

/// Reads each member's WAL, and builds a checker from the committed log up to index `applied`.
fn read_logs(
    config: &RunConfig,
    recorder: &HistoryRecorder,
    cluster: &Cluster,
    applied: u64,
) -> Checked<LogChecker> {
    let read = |index: usize| {
        let entries = logs::read_with_archive(&cluster[index].data_dir);
        let entries = entries.map_err(|error| Violation::new("durable.recovered", error))?;
        Ok((MemberId(index as u64 + 1), MemberLog::from_entries(entries)))
    };
    let logs = (0..cluster.len())
        .map(read)
        .collect::<Checked<BTreeMap<_, _>>>()?;
    let entries = merge_committed(&logs, applied)?;
    let delivered_at = first_delivery_times(recorder);
    // A Raft entry must have been appended before any watcher received its events. Use the earliest
    // such delivery as an upper bound on the append time. An entry that does not advance the
    // revision has no events, so it gets no bound.
    let previous_revision = Cell::new(1);
    let appended_by = |it: &Committed| {
        let has_events = previous_revision.replace(it.revision) < it.revision;
        delivered_at
            .get(&it.revision)
            .copied()
            .filter(|_| has_events)
    };
    let options = &config.scenario.options;
    let lease = lease::Config::new(options.tick, options.election_ticks, false);
    Ok(LogChecker::new(entries, appended_by, lease.ttl_min))
}

/// Returns the earliest time at which any watcher received each revision, in nanoseconds.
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

/// Converts an error from the linearizability checker into a `Violation`, whose text includes the
/// offending operation.
fn to_violation(history: &History, fault: &HistoryError) -> Violation {
    let operation = match fault {
        HistoryError::Violation { operation, .. }
        | HistoryError::Malformed { operation, .. }
        | HistoryError::GaveUp { operation } => *operation,
    };
    let detail = format!("{fault}: {:?}", history.0[operation]);
    Violation::new("linearizable.history", detail)
}
