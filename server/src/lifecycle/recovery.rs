//! Finds the state with which a member starts: recovers it from disk, bootstraps, or rejoins.

use std::borrow::Cow;
use std::ops::ControlFlow::{self, Break, Continue};

use quorate_core::files::{checkpoint, wal};
use quorate_core::maintenance::repair::rejoin::Journal;
use quorate_core::protocol::interface::StopReason;
use quorate_net::peer::TransportConfig;
use quorate_net::rt::Bound;
use tracing::warn;

use super::bootstrap::{self, BootstrapError, BootstrapState, Outcome};
use super::disk::wal_options;
use super::member::LaunchContext;
use super::start_error::StartError;
use super::{Control, Exit, peer_security, rejoin};
use crate::config::Config;
use crate::driver::corruption_check;
use crate::host::SharedDisk;
use crate::telemetry::log::lines;
use crate::vitals::{Phase, StartupProgress};

/// The result of [`recover`].
pub(super) struct Recovery<'a, D: SharedDisk> {
    /// The configuration, with the result of SRV discovery.
    pub(super) config: Cow<'a, Config>,
    pub(super) transport: TransportConfig,
    pub(super) state: BootstrapState<D>,
}

/// Breaks if `control` requests a stop while the member waits for DNS or for its peers, or if the
/// member's data has diverged from theirs.
pub(super) async fn recover<'a, D: SharedDisk>(
    launch: &LaunchContext<'a>,
    control: &Control,
    disk: &mut D,
    peers: &[(Bound, bool)],
) -> Result<ControlFlow<Exit, Recovery<'a, D>>, StartError> {
    let progress = &launch.vitals.start;
    let log = wal_options(launch.config)?;
    let initialized = wal::exists(disk, &log).map_err(BootstrapError::from)?;
    lines::found_data_directory(launch.config, initialized);
    let discovered = tokio::select! {
        biased;
        discovered = bootstrap::discover_by_srv(launch.config), if !initialized => discovered?,
        () = control.stop_requested(), if !initialized => return Ok(Break(Exit::Requested)),
        else => None,
    };
    let config = discovered.map_or(Cow::Borrowed(launch.config), Cow::Owned);
    let transport = peer_security::transport_config(&config)?;
    lines::starting_server(&config, initialized);
    let mut state = tokio::select! {
        state = initial_state(&config, &transport, peers, (disk.clone(), log), progress) => state?,
        // Bootstrap might wait forever for the other initial members.
        () = control.stop_requested() => return Ok(Break(Exit::Requested)),
    };
    // A rejoin or an older version leaves no `db` file. A full volume must not prevent the start.
    if let Err(error) = checkpoint::create_placeholder(disk) {
        warn!(%error, "cannot create member/snap/db; the first checkpoint will create it");
    }
    let metadata = state.replica.metadata();
    lines::starting_member(metadata.member, metadata.cluster);
    if initialized && config.gates.enabled("InitialCorruptCheck") {
        progress.enter(Phase::Others);
        if let Break(exit) = compare_with_peers(&config, &transport, disk, &mut state).await? {
            return Ok(Break(exit));
        }
    }
    Ok(Continue(Recovery {
        config,
        transport,
        state,
    }))
}

/// Recovers the member, bootstraps it, or lets it rejoin its cluster.
async fn initial_state<D: SharedDisk>(
    config: &Config,
    transport: &TransportConfig,
    peers: &[(Bound, bool)],
    (disk, log): (D, wal::Options),
    progress: &StartupProgress,
) -> Result<BootstrapState<D>, StartError> {
    match bootstrap::open_or_create(config, transport, disk.clone(), log.clone(), progress).await? {
        Outcome::Ready(state) => Ok(*state),
        Outcome::Rejoin(journal) => {
            progress.enter(Phase::Others);
            rejoin::rejoin(config, transport, peers, (disk, log), journal).await
        }
    }
}

/// Runs the initial corruption check. A mismatch that lets the member start is noted in `state`.
async fn compare_with_peers<D: SharedDisk>(
    config: &Config,
    transport: &TransportConfig,
    disk: &mut D,
    state: &mut BootstrapState<D>,
) -> Result<ControlFlow<Exit>, StartError> {
    let metadata = state.replica.metadata();
    let checked = corruption_check::initial_check(config, transport, metadata, &state.recovered);
    let Err(failed) = checked.await else {
        return Ok(Continue(()));
    };
    if !config.repair.auto_rejoin || failed.peer.is_none() {
        return Err(StartError::Inconsistent(failed.reason));
    }
    if let Some(cause) = failed.divergence {
        Journal::condemn(disk, cause.clone()).map_err(BootstrapError::from)?;
        return Ok(Break(Exit::Stopped(StopReason::LostState(cause))));
    }
    // If one diverged peer could keep this member down, no quorum would ever outvote it.
    warn!("no quorum outvotes this member; starting, and raising a CORRUPT alarm");
    state.mismatched_peer = failed.peer;
    Ok(Continue(()))
}
