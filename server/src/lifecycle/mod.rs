//! The lifecycle of a member, from startup to shutdown.
//!
//! A member binds its listeners, recovers its data or bootstraps, and starts its threads. It
//! accepts clients once it has published its name and client URLs to the cluster. On request, it
//! transfers leadership, writes a checkpoint and stops its threads.
//!
//! This code runs on the member's main thread. It never handles signals or exits the process.

mod acceptors;
mod control;
mod descriptors;
mod disk;
mod listeners;
mod rejoin;
#[cfg(not(madsim))]
mod startup_server;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::checkpoint::MemberRecord;
use quorate_core::internal::StopReason;
use quorate_core::lifecycle::{is_freshly_restored, must_condemn};
use quorate_core::rejoin::Journal;
use quorate_core::types::MemberId;
use quorate_core::wal;
use quorate_net::peer::TransportConfig;
use quorate_net::rt::JoinSet;
use tokio::sync::mpsc;
use tracing::{error, warn};

use self::acceptors::Acceptors;
pub(crate) use self::control::{Control, Stage};
use self::disk::wal_options;
use self::listeners::Listeners;
#[cfg(not(madsim))]
use self::startup_server::StartupServer;
use crate::bootstrap::{self, BootstrapError, BootstrapState, Outcome};
use crate::config::MemberConfig;
use crate::corruption_check;
use crate::host::SharedDisk;
use crate::io::{IoThread, Traffic};
use crate::log::lines;
use crate::member::{LaunchContext, Member, PeerNetwork, Tuning};
#[cfg(not(madsim))]
use crate::memory::monitor;
use crate::peer_security;
use crate::services::initialize_auth;
use crate::shutdown;
use crate::start_error::StartError;
use crate::state::ServerState;
#[cfg(not(madsim))]
use crate::vitals::Watchdog;
use crate::vitals::{Phase, StartupProgress};
#[cfg(not(madsim))]
use crate::{certificates, client_security};

/// The minimum time between two starts, so that a failing disk cannot cause a busy loop.
const UPTIME_MIN: Duration = Duration::from_secs(3);

/// The reason why a member shut down in order.
#[derive(Clone, Debug)]
pub(crate) enum Exit {
    Requested,
    Stopped(StopReason),
}

impl Exit {
    /// Returns an error unless the member's process should exit successfully.
    pub(crate) fn into_result(self) -> Result<(), StartError> {
        match self {
            Self::Requested | Self::Stopped(StopReason::Removed) => Ok(()),
            Self::Stopped(reason) => Err(StartError::Stopped(reason.to_string())),
        }
    }
}

/// Runs a member until `control` requests a stop or the member stops itself.
#[cfg(not(madsim))]
pub(crate) async fn run(
    config: &MemberConfig,
    control: &Control,
    arguments: &[String],
) -> Result<Exit, StartError> {
    if config.memory_mlock {
        crate::memory::lock().map_err(StartError::Memory)?;
    }
    let listeners = Listeners::bind(config).await?;
    let vitals = Arc::default();
    let _watchdog = Watchdog::start(&vitals, certificates::files(config))?;
    vitals.start.enter(Phase::Directory);
    let disk = disk::open_disk(config, vitals.start.activity.clone())?;
    let launch = LaunchContext {
        config,
        arguments,
        vitals,
    };
    let tuning = Tuning {
        segment_bytes: config.segment_bytes,
        ..Tuning::default()
    };
    run_on(launch, control, tuning, disk, listeners).await
}

/// Runs a member on a simulated machine until `control` requests a stop or the member stops itself.
#[cfg(madsim)]
pub(crate) async fn run<D: SharedDisk>(
    config: &MemberConfig,
    control: &Control,
    tuning: Tuning,
    disk: D,
) -> Result<Exit, StartError> {
    let listeners = Listeners::bind(config).await?;
    let launch = LaunchContext {
        config,
        arguments: &[],
        vitals: Arc::default(),
    };
    run_on(launch, control, tuning, disk, listeners).await
}

/// Decides whether a member that stopped with `result` restarts to repair its data or rejoin. If
/// so, logs the damage and returns the time to wait.
pub(crate) fn restart_delay(
    config: &MemberConfig,
    result: &Result<Exit, StartError>,
    uptime: Duration,
) -> Option<Duration> {
    let Ok(Exit::Stopped(reason)) = result else {
        return None;
    };
    let damage = reason.damage().filter(|_| config.repair.auto_rejoin)?;
    error!(
        error = %damage,
        "this member's data is damaged; restarting to repair it or rejoin"
    );
    Some(UPTIME_MIN.saturating_sub(uptime))
}

async fn run_on<D: SharedDisk>(
    launch: LaunchContext<'_>,
    control: &Control,
    tuning: Tuning,
    mut disk: D,
    listeners: Listeners,
) -> Result<Exit, StartError> {
    let config = launch.config;
    let start = &launch.vitals.start;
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
    lines::found_data_directory(config, initialized);
    #[cfg(not(madsim))]
    let resolved = tokio::select! {
        resolved = bootstrap::discover_by_srv(config), if !initialized => resolved?,
        () = control.stop_requested(), if !initialized => return Ok(Exit::Requested),
        else => None,
    };
    #[cfg(not(madsim))]
    let config = resolved.as_ref().unwrap_or(config);
    let transport = peer_security::transport_config(config)?;
    lines::starting_server(config, initialized);
    let mut initial_state = tokio::select! {
        state = initial_state(config, &transport, &listeners, (disk.clone(), wal_settings), start) => state?,
        // Bootstrap might wait forever for the other initial members.
        () = control.stop_requested() => return Ok(Exit::Requested),
    };
    let metadata = initial_state.replica.metadata();
    lines::starting_member(metadata.member, metadata.cluster);
    if initialized && config.gates.enabled("InitialCorruptCheck") {
        start.enter(Phase::Others);
        let checked =
            corruption_check::initial_check(config, &transport, metadata, &initial_state.recovered)
                .await;
        if let Err(failed) = checked {
            if !config.repair.auto_rejoin || failed.peer.is_none() {
                return Err(StartError::Inconsistent(failed.reason));
            }
            if let Some(cause) = failed.divergence {
                Journal::condemn(&mut disk, cause.clone()).map_err(BootstrapError::from)?;
                return Ok(Exit::Stopped(StopReason::LostState(cause)));
            }
            // If one diverged peer could keep this member down, no quorum would ever outvote it.
            warn!("no quorum outvotes this member; starting, and raising a CORRUPT alarm");
            initial_state.mismatched_peer = failed.peer;
        }
    }

    let (stop_sender, mut stop_receiver) = mpsc::unbounded_channel();
    start.enter(Phase::Cluster);
    let mut member = Member::start(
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
    let _monitor = monitor::start(&member.event_loop, &config.data_dir)?;
    let serving = async {
        let io_threads: Vec<_> = member.io.iter().map(IoThread::entry).collect();
        #[cfg(not(madsim))]
        let acceptor_set = Acceptors::new(io_threads.clone(), security)?;
        #[cfg(madsim)]
        let acceptor_set = Acceptors::new(io_threads.clone())?;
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
        lines::published_member(metadata.member, metadata.cluster, config);
        initialize_auth(&member.event_loop, config).await?;
        lines::ready_to_serve_client_requests();
        acceptor_set.start_accepting(clients, &listeners.client_limit, &mut acceptors)?;
        lines::now_serving_urls(metadata.member, config);
        start.end();
        lines::started(&start.phase_durations());
        control.enter(Stage::Ready(io_threads));
        // The accept loops run until shutdown cancels this future.
        std::future::pending::<Result<Infallible, StartError>>().await
    };
    let mut exit = tokio::select! {
        served = serving => match served? {},
        () = control.stop_requested() => Exit::Requested,
        Some(reason) = stop_receiver.recv() => {
            warn!(%reason, "the member has stopped");
            Exit::Stopped(reason)
        }
    };
    control.enter(Stage::Stopping);
    lines::closing_server(config);
    if matches!(exit, Exit::Requested) {
        member.flush_backup().await;
        shutdown::prepare_to_stop(&member.event_loop).await;
    }
    let state = Arc::clone(member.event_loop.state());
    member.close().await;
    #[cfg(not(madsim))]
    if let Some(spans) = &state.spans {
        spans.close();
    }
    lines::closed_server(config);
    let auto_rejoin = config.repair.auto_rejoin;
    if auto_rejoin && matches!(exit, Exit::Stopped(StopReason::Removed)) {
        exit = Exit::Stopped(explain_removal(&transport, &state).await);
    }
    // The node may have found that it lost state after the shutdown had begun for another reason.
    let late = std::iter::from_fn(|| stop_receiver.try_recv().ok().map(Exit::Stopped));
    let lost_state = [exit.clone()]
        .into_iter()
        .chain(late)
        .find_map(|it| match it {
            Exit::Stopped(StopReason::LostState(cause)) => Some(cause),
            _ => None,
        });
    if let Some(cause) = lost_state.filter(|it| must_condemn(it, auto_rejoin)) {
        Journal::condemn(&mut disk, cause).map_err(BootstrapError::from)?;
    }
    Ok(exit)
}

/// Asks the peers whether a rejoin has replaced this member, rather than an operator removed it.
async fn explain_removal(transport: &TransportConfig, state: &ServerState) -> StopReason {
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
    match bootstrap::peer_checks::find_successor(transport, &members, own).await {
        // A restore with the original token brings back the original IDs.
        Some(_) if is_freshly_restored(&status) => StopReason::PartialRestore,
        Some(cause) => StopReason::LostState(cause),
        None => StopReason::Removed,
    }
}

/// Recovers the member, bootstraps it, or lets it rejoin its cluster.
async fn initial_state<D: SharedDisk>(
    config: &MemberConfig,
    transport: &TransportConfig,
    listeners: &Listeners,
    (disk, log): (D, wal::Options),
    progress: &StartupProgress,
) -> Result<BootstrapState<D>, StartError> {
    match bootstrap::open_or_create(config, transport, disk.clone(), log.clone(), progress).await? {
        Outcome::Ready(state) => Ok(*state),
        Outcome::Rejoin(journal) => {
            progress.enter(Phase::Others);
            rejoin::rejoin(config, transport, &listeners.peers, (disk, log), journal).await
        }
    }
}

/// Waits until the cluster knows this member's name and client URLs.
async fn wait_until_published(state: &Arc<ServerState>) {
    let mut status = state.watch_status();
    let known = status.wait_for(|status| status.is_published).await;
    known.expect("the borrowed state keeps the sender alive");
}
