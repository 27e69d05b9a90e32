//! The lifecycle of a member, from startup to shutdown.
//!
//! A member binds its listeners, recovers its data or bootstraps, and starts its threads. It
//! accepts clients once it has published its name and client URLs to the cluster. On request, it
//! transfers leadership, writes a checkpoint and stops its threads.
//!
//! This code runs on the member's main thread. It never handles signals or exits the process.

mod acceptors;
pub(crate) mod bootstrap;
mod certificates;
mod client_security;
mod control;
mod descriptors;
pub(crate) mod disk;
mod frontend;
mod listeners;
pub(crate) mod member;
mod peer_security;
mod recovery;
mod rejoin;
pub(crate) mod shutdown;
pub(crate) mod start_error;
mod startup_server;

use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use quorate_core::files::checkpoint::MemberRecord;
use quorate_core::files::wal;
use quorate_core::maintenance::lifecycle::{is_freshly_restored, must_condemn};
use quorate_core::maintenance::repair::rejoin::Journal;
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::StopReason;
use quorate_net::peer::TransportConfig;
use tokio::sync::mpsc;
use tracing::{error, warn};

use self::bootstrap::BootstrapError;
pub(crate) use self::control::{Control, Stage};
use self::frontend::Frontend;
use self::listeners::Listeners;
use self::member::{LaunchContext, Member, PeerNetwork};
use self::recovery::recover;
use self::start_error::StartError;
use crate::background::memory;
use crate::config::Config;
use crate::host::{self, SharedDisk};
use crate::state::ServerState;
use crate::telemetry::log::lines;
use crate::vitals::{Activity, Phase, Watchdog};

/// The minimum time between two starts, so that a failing disk cannot cause a busy loop.
const UPTIME_MIN: Duration = Duration::from_secs(3);

/// The reason why a member shut down in order.
#[derive(Clone, Debug)]
pub(crate) enum Exit {
    Requested,
    Stopped(StopReason),
}

/// Runs a member until `control` requests a stop or the member stops itself. `open_disk` is called
/// once the listeners are bound, and is all that differs for a simulated member.
pub(crate) async fn run<D: SharedDisk>(
    config: &Config,
    control: &Control,
    arguments: &[String],
    open_disk: impl FnOnce(&Config, Activity) -> Result<D, StartError>,
) -> Result<Exit, StartError> {
    if config.memory_mlock {
        memory::lock().map_err(StartError::Memory)?;
    }
    let listeners = Listeners::bind(config).await?;
    control.urls.send_replace(listeners.urls.clone());
    let config = &*listeners.advertise(config);
    let vitals = Arc::default();
    let files = certificates::files(config);
    let watchdog = || Watchdog::start(&vitals, files, certificates::replaceable(config));
    let _watchdog = host::MEASURES_PROCESS.then(watchdog).transpose()?;
    vitals.start.enter(Phase::Directory);
    let disk = open_disk(config, vitals.start.activity.clone())?;
    let launch = LaunchContext {
        config,
        arguments,
        vitals,
    };
    run_on(launch, control, disk, listeners).await
}

/// Decides whether a member that stopped with `result` restarts to repair its data or rejoin. If
/// so, logs the damage and returns the time to wait.
pub(crate) fn restart_delay(
    config: &Config,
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
    mut disk: D,
    listeners: Listeners,
) -> Result<Exit, StartError> {
    let frontend = Frontend::open(&launch, listeners.clients)?;
    let recovery = match recover(&launch, control, &mut disk, &listeners.peers).await? {
        Continue(recovery) => recovery,
        Break(exit) => return Ok(exit),
    };
    let (config, transport) = (&*recovery.config, &recovery.transport);
    let launch = LaunchContext { config, ..launch };
    if host::MEASURES_PROCESS {
        launch.vitals.crashes.on_start(&mut disk, SystemTime::now());
    }
    launch.vitals.start.enter(Phase::Cluster);
    let peers = PeerNetwork {
        transport: transport.clone(),
        listeners: listeners.peers,
        connections_max: listeners.peer_connections_max,
    };
    let (stop_sender, mut stop_receiver) = mpsc::unbounded_channel();
    let member = Member::start(&launch, disk.clone(), recovery.state, peers, &stop_sender)?;
    let _monitor = memory::monitor::start(member.event_loop.state(), member.inbox())?;
    #[cfg(madsim)]
    host::director::with(|it| it.on_start(member.event_loop.state().usage_probe()));
    let exit = tokio::select! {
        served = frontend.serve(&launch, &member, control) => match served? {},
        () = control.stop_requested() => Exit::Requested,
        Some(reason) = stop_receiver.recv() => {
            warn!(%reason, "the member has stopped");
            Exit::Stopped(reason)
        }
    };
    control.enter(Stage::Stopping);
    let state = shut_down(config, member, &mut disk, &exit).await;
    if host::MEASURES_PROCESS && matches!(exit, Exit::Requested) {
        launch.vitals.crashes.on_requested_shutdown(&mut disk);
    }
    let exit = explain_removal(config, transport, &state, exit).await;
    record_lost_state(config, &mut disk, &exit, stop_receiver)?;
    Ok(exit)
}

/// Stops the member's threads. If the stop was requested, first flushes the backup, transfers
/// leadership and writes a checkpoint.
async fn shut_down(
    config: &Config,
    mut member: Member,
    disk: &mut impl SharedDisk,
    exit: &Exit,
) -> Arc<ServerState> {
    lines::closing_server(config);
    let mut is_saved = false;
    if matches!(exit, Exit::Requested) {
        member.flush_backup().await;
        is_saved = shutdown::save_and_disconnect(&mut member).await;
    }
    let state = Arc::clone(member.event_loop.state());
    member.close().await;
    if is_saved {
        shutdown::record_clean_stop(disk);
    }
    if let Some(spans) = &state.spans {
        spans.close();
    }
    lines::closed_server(config);
    state
}

/// If the member was removed, asks the peers whether a rejoin replaced it, rather than an operator.
async fn explain_removal(
    config: &Config,
    transport: &TransportConfig,
    state: &ServerState,
    exit: Exit,
) -> Exit {
    if !config.repair.auto_rejoin || !matches!(exit, Exit::Stopped(StopReason::Removed)) {
        return exit;
    }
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
    let successor = bootstrap::peer_checks::find_successor(transport, &members, own).await;
    Exit::Stopped(match successor {
        // A restore with the original token brings back the original IDs.
        Some(_) if is_freshly_restored(&status) => StopReason::PartialRestore,
        Some(cause) => StopReason::LostState(cause),
        None => StopReason::Removed,
    })
}

/// Records on disk that the member has lost state, if its next start must not use the data. The
/// node may have found that after the shutdown had begun for another reason, so `late` counts too.
fn record_lost_state(
    config: &Config,
    disk: &mut impl SharedDisk,
    exit: &Exit,
    mut late: mpsc::UnboundedReceiver<StopReason>,
) -> Result<(), BootstrapError> {
    let late = std::iter::from_fn(|| late.try_recv().ok().map(Exit::Stopped));
    let mut exits = std::iter::once(exit.clone()).chain(late);
    let lost_state = exits.find_map(|it| match it {
        Exit::Stopped(StopReason::LostState(cause)) => Some(cause),
        _ => None,
    });
    if let Some(cause) = lost_state.filter(|it| must_condemn(it, config.repair.auto_rejoin)) {
        Journal::condemn(disk, cause)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_core::primitives::repair::Cause;

    use super::*;
    use crate::config::testing::config;

    #[test]
    fn the_type_of_a_stop_decides_a_restart_and_its_text_does_not() {
        let config = config("--auto-rejoin");
        let restarts = |result| restart_delay(&config, &result, Duration::ZERO).is_some();
        let lost = |cause| Ok(Exit::Stopped(StopReason::LostState(cause)));
        assert!(restarts(lost(Cause::Missing)));
        assert!(!restarts(lost(Cause::Conflict("a fork".to_owned()))));
        let same_text = StartError::Stopped(Cause::Missing.with_remedy());
        assert!(!restarts(Err(same_text)));
    }
}
