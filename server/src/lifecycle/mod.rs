//! The lifecycle of a member, from startup to shutdown.
//!
//! A member binds its listeners, recovers its data or bootstraps, and starts its threads. It
//! accepts clients once it has published its name and client URLs to the cluster. On a signal, it
//! transfers leadership, writes a checkpoint and stops its threads.
//!
//! The main thread accepts connections and waits for signals. All other work has its own threads.

mod acceptors;
mod descriptors;
mod disk;
mod listeners;
#[cfg(not(madsim))]
mod rejoin;
#[cfg(not(madsim))]
mod startup_server;

use std::sync::Arc;

use quorate_core::checkpoint::MemberRecord;
use quorate_core::node::REMOVED;
use quorate_core::rejoin::Journal;
use quorate_core::repair::{Cause, PARTIAL_RESTORE};
use quorate_core::types::{MemberId, Term};
use quorate_core::wal;
use quorate_net::peer::TransportConfig;
use quorate_net::rt::JoinSet;
use tokio::sync::mpsc;
use tracing::warn;

use self::acceptors::Acceptors;
use self::disk::wal_options;
use self::listeners::Listeners;
#[cfg(not(madsim))]
use self::startup_server::StartupServer;
use crate::bootstrap::{self, BootstrapError, BootstrapState, Outcome};
use crate::config::Config;
use crate::corruption_check;
use crate::host::SharedDisk;
use crate::io::{IoThread, Traffic};
use crate::log::lines;
pub use crate::member::Tuning;
use crate::member::{LaunchContext, Member, PeerNetwork};
#[cfg(not(madsim))]
use crate::memory::monitor;
use crate::peer_security;
use crate::services::initialize_auth;
use crate::shutdown::{self, Signals};
pub use crate::start_error::StartError;
use crate::state::ServerState;
#[cfg(not(madsim))]
use crate::vitals::Watchdog;
use crate::vitals::{Phase, StartupProgress};
#[cfg(not(madsim))]
use crate::{certificates, client_security};

/// Runs a member until it receives a signal or stops itself.
#[cfg(not(madsim))]
pub fn run(config: &Config, arguments: &[String]) -> Result<(), StartError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    if config.memory_mlock {
        crate::memory::lock().map_err(StartError::Memory)?;
    }
    monitor::warn_if_quota_cannot_fit(config.quota_bytes);
    runtime.block_on(async {
        let listeners = Listeners::bind(config).await?;
        let vitals = Arc::default();
        Watchdog::start(&vitals, certificates::files(config))?;
        vitals.start.enter(Phase::Directory);
        let disk = disk::open_disk(config, vitals.start.activity.clone())?;
        let launch = LaunchContext {
            config,
            arguments,
            vitals,
        };
        run_on(launch, Tuning::default(), disk, listeners).await
    })
}

/// Runs a member on a simulated machine until it receives a signal or stops itself.
#[cfg(madsim)]
pub async fn run<D>(config: Config, tuning: Tuning, disk: D) -> Result<(), StartError>
where
    D: quorate_core::disk::Disk + Clone + 'static,
{
    let listeners = Listeners::bind(&config).await?;
    let launch = LaunchContext {
        config: &config,
        arguments: &[],
        vitals: Arc::default(),
    };
    run_on(launch, tuning, disk, listeners).await
}

async fn run_on<D: SharedDisk>(
    launch: LaunchContext<'_>,
    tuning: Tuning,
    mut disk: D,
    listeners: Listeners,
) -> Result<(), StartError> {
    let config = launch.config;
    let start = &launch.vitals.start;
    let mut signals = Signals::listen()?;
    let wal_settings = wal_options(config, tuning)?;
    #[cfg(not(madsim))]
    let security = client_security::open(config).map_err(StartError::ClientSecurity)?;
    #[cfg(not(madsim))]
    let startup_server = StartupServer::open(
        &listeners.clients,
        &listeners.metrics_limit,
        security.as_ref(),
        &launch.vitals,
    )?;
    let initialized = wal::exists(&disk, &wal_settings).map_err(BootstrapError::from)?;
    lines::data_directory(config, initialized);
    #[cfg(not(madsim))]
    let resolved = tokio::select! {
        resolved = bootstrap::discover_by_srv(config), if !initialized => resolved?,
        name = signals.next(), if !initialized => {
            lines::received_signal(name);
            return Ok(());
        }
        else => None,
    };
    #[cfg(not(madsim))]
    let config = resolved.as_ref().unwrap_or(config);
    let transport = peer_security::transport_config(config)?;
    lines::starting(config, initialized);
    let mut initial_state = tokio::select! {
        state = initial_state(config, &transport, &listeners, (disk.clone(), wal_settings), start) => state?,
        // Handle shutdown signals during bootstrap, because bootstrap might wait forever for the
        // other initial members.
        name = signals.next() => {
            lines::received_signal(name);
            return Ok(());
        }
    };
    let metadata = initial_state.replica.metadata();
    lines::starting_member(metadata.member, metadata.cluster);
    if initialized && config.gates.enabled("InitialCorruptCheck") {
        start.enter(Phase::Others);
        let checked =
            corruption_check::initial_check(config, &transport, metadata, &initial_state.recovered)
                .await;
        if let Err(failed) = checked {
            if !config.repair().auto_rejoin || failed.peer.is_none() {
                return Err(StartError::Inconsistent(failed.reason));
            }
            if let Some(cause) = failed.divergence {
                Journal::condemn(&mut disk, cause.clone()).map_err(BootstrapError::from)?;
                return Err(StartError::Stopped(cause.with_remedy()));
            }
            // If one diverged peer could keep this member down, no quorum would ever outvote it.
            warn!("no quorum outvotes this member; starting, and raising a CORRUPT alarm");
            initial_state.mismatched_peer = failed.peer;
        }
    }

    let (stop_sender, mut stop_receiver) = mpsc::unbounded_channel();
    start.enter(Phase::Cluster);
    let member = Member::start(
        &LaunchContext {
            config,
            ..launch.clone()
        },
        tuning,
        disk.clone(),
        initial_state,
        PeerNetwork {
            transport: transport.clone(),
            listeners: listeners.peers,
            connections_max: listeners.peer_connections_max,
        },
        &stop_sender,
    )?;
    #[cfg(not(madsim))]
    monitor::start(&member.event_loop, &config.data_dir)?;
    let serving = async {
        let io_threads = member.io.iter().map(IoThread::entry).collect();
        #[cfg(not(madsim))]
        let acceptor_set = Acceptors::new(io_threads, security)?;
        #[cfg(madsim)]
        let acceptor_set = Acceptors::new(io_threads)?;
        let (metrics, clients) = listeners
            .clients
            .into_iter()
            .partition(|listener| listener.traffic == Traffic::Metrics);
        let mut acceptors = JoinSet::new();
        #[cfg(not(madsim))]
        if let Some(startup_server) = startup_server {
            startup_server.close().await;
        }
        // Serve metrics before joining the cluster, because liveness probes must not depend on
        // other members.
        acceptor_set.start_accepting(metrics, &listeners.metrics_limit, &mut acceptors)?;
        wait_until_published(member.event_loop.state()).await;
        lines::published(metadata.member, metadata.cluster, config);
        initialize_auth(&member.event_loop, config).await?;
        lines::ready_to_serve_client_requests();
        acceptor_set.start_accepting(clients, &listeners.client_limit, &mut acceptors)?;
        lines::now_serving(metadata.member, config);
        start.end();
        lines::started(&start.phase_durations());
        #[cfg(not(madsim))]
        quorate_daemon::notify::ready();
        // The accept loops never return, so this waits until shutdown cancels it.
        while acceptors.join_next().await.is_some() {}
        Ok::<_, StartError>(())
    };
    let mut failure = None;
    let is_signaled = tokio::select! {
        served = serving => {
            served?;
            false
        }
        name = signals.next() => {
            lines::received_signal(name);
            true
        }
        reason = stop_receiver.recv() => {
            let reason = reason.unwrap_or_default();
            warn!(reason, "the member has stopped");
            failure = (reason != REMOVED).then_some(StartError::Stopped(reason));
            false
        }
    };
    signals.arm_forced_exit();
    lines::closing(config);
    #[cfg(not(madsim))]
    let mut member = member;
    if is_signaled {
        #[cfg(not(madsim))]
        member.flush_backup().await;
        shutdown::prepare_to_stop(&member.event_loop).await;
    }
    let state = Arc::clone(member.event_loop.state());
    member.close().await;
    #[cfg(not(madsim))]
    if let Some(spans) = &state.spans {
        spans.close();
    }
    lines::closed(config);
    let auto_rejoin = config.repair().auto_rejoin;
    let mut lost_state = state.repair.lost_state.get().cloned();
    if auto_rejoin && !is_signaled && failure.is_none() {
        lost_state = cause_of_removal(&transport, &state).await?;
        failure = lost_state
            .as_ref()
            .map(|cause| StartError::Stopped(cause.with_remedy()));
    }
    // Without the journal, a member in conflict would accept more writes after each restart.
    if let Some(cause) = lost_state.filter(|it| auto_rejoin || matches!(it, Cause::Conflict(_))) {
        Journal::condemn(&mut disk, cause).map_err(BootstrapError::from)?;
    }
    failure.map_or(Ok(()), Err)
}

/// Returns the reason to rejoin for a member that has learned of its removal, if there is one.
async fn cause_of_removal(
    transport: &TransportConfig,
    state: &ServerState,
) -> Result<Option<Cause>, StartError> {
    let status = state.status().clone();
    let members = status.members.iter().map(|it| MemberRecord {
        id: MemberId(it.id),
        peer_urls: it.peer_urls.clone(),
        ..MemberRecord::default()
    });
    let own = wal::Metadata {
        member: state.member,
        cluster: state.cluster,
    };
    let members: Vec<_> = members.collect();
    let cause = bootstrap::peer_checks::find_successor(transport, &members, own).await;
    // A restore with the original token brings back the original IDs.
    if cause.is_some() && status.last.1 == Term(1) && status.revision.0 > 1 {
        return Err(StartError::Stopped(PARTIAL_RESTORE.to_owned()));
    }
    Ok(cause)
}

/// Recovers the member, bootstraps it, or lets it rejoin its cluster.
#[cfg_attr(madsim, expect(unused_variables, reason = "rejoins need real sockets"))]
async fn initial_state<D: SharedDisk>(
    config: &Config,
    transport: &TransportConfig,
    listeners: &Listeners,
    (disk, log): (D, wal::Options),
    progress: &StartupProgress,
) -> Result<BootstrapState<D>, StartError> {
    match bootstrap::open_or_create(config, transport, disk.clone(), log.clone(), progress).await? {
        Outcome::Ready(state) => Ok(*state),
        #[cfg(not(madsim))]
        Outcome::Rejoin(journal) => {
            progress.enter(Phase::Others);
            rejoin::rejoin(config, transport, &listeners.peers, (disk, log), journal).await
        }
        #[cfg(madsim)]
        Outcome::Rejoin(journal) => Err(StartError::Stopped(journal.cause().to_string())),
    }
}

/// Waits until the cluster knows this member's name and client URLs.
async fn wait_until_published(state: &Arc<ServerState>) {
    let mut status = state.watch_status();
    let known = status.wait_for(|status| status.is_published).await;
    known.expect("the borrowed state keeps the sender alive");
}
