//! Drives a [`Joiner`] for `--auto-rejoin`: polls the peers, serves the peer port, and logs the
//! progress.

use std::fs::File;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_core::files::wal;
use quorate_core::machine::node::Recovered;
use quorate_core::machine::replica::{self, Opened};
use quorate_core::maintenance::lifecycle::may_delete_old_files;
use quorate_core::maintenance::repair::rejoin::{self, Joiner, Journal, Settings, Step};
use quorate_core::primitives::disk::Disk;
use quorate_core::primitives::repair::{Cause, PeerState, RejoinRequest};
use quorate_net::peer::{Endpoint, PeerClient, SharedJoiner, TransportConfig};
use quorate_net::rt::{Bound, JoinSet};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::bootstrap::{BootstrapError, BootstrapState, create_cluster, lease_config};
use super::start_error::StartError;
use crate::config::{Config, resolve, texts};
use crate::disk::reserve;
use crate::host;
use crate::host::clock::Clock;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The timeout of one request. It includes the leader's call to this member's peer URL.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// An unchanged status is logged again after this time.
const REMINDER_INTERVAL: Duration = Duration::from_secs(30);

/// Waits until this member has a place in a cluster, and returns its initial state.
pub(super) async fn rejoin<D: Disk + Clone>(
    config: &Config,
    transport: &TransportConfig,
    listeners: &[(Bound, bool)],
    (mut disk, log): (D, wal::Options),
    journal: Journal,
) -> Result<BootstrapState<D>, StartError> {
    let cause = journal.cause().clone();
    let settings = settings(config, &cause, log.clone()).map_err(BootstrapError::from)?;
    match &cause {
        Cause::Missing => info!(%cause, "asking the peers whether this member had data"),
        _ => warn!(%cause, "this member's data is unusable; rejoining under a new ID"),
    }
    let clock = Clock::start();
    let joiner = SharedJoiner::new(Joiner::new(settings, journal, host::entropy(), clock.now()));
    let mut servers = JoinSet::new();
    for (listener, is_secure) in listeners {
        servers.spawn(
            joiner
                .clone()
                .serve(listener.share()?, *is_secure, transport.clone()),
        );
    }
    let client = PeerClient::new(transport);
    let mut logged = (String::new(), Instant::now());
    let step = loop {
        let request = joiner.lock().request();
        let peers = joiner.lock().peers();
        let responses = join_all(peers.iter().map(|urls| poll(&client, urls, &request))).await;
        let step = joiner
            .lock()
            .on_responses(clock.now(), responses, &mut disk);
        match step.map_err(BootstrapError::from)? {
            Step::Wait(status) if status == logged.0 && logged.1.elapsed() < REMINDER_INTERVAL => {}
            Step::Wait(status) => {
                info!(status, "waiting for a place in the cluster");
                logged = (status, Instant::now());
            }
            Step::SetAside(reason) => {
                warn!(reason, "preparing to join the cluster without data");
                if may_delete_old_files(&cause) {
                    keep_old_files_if_they_fit(config, &mut disk, &log)
                        .map_err(BootstrapError::from)?;
                }
            }
            step => break step,
        }
        sleep(POLL_INTERVAL).await;
    };
    servers.shutdown().await;
    match step {
        Step::Join(replica) => {
            let member = format!("{:x}", replica.metadata().member.0);
            info!(member, "joining the cluster; the leader will send the data");
            Ok(BootstrapState::new(
                Recovered::joining(lease_config(config)),
                *replica,
            ))
        }
        Step::Bootstrap => {
            info!("no peer has any data; bootstrapping a new cluster");
            match replica::open(disk, log).map_err(BootstrapError::from)? {
                Opened::Empty(empty) => Ok(create_cluster(config, transport, empty).await?),
                _ => Err(BootstrapError::ForeignWal.into()),
            }
        }
        Step::Stop(error) => Err(StartError::DataDirectory {
            path: config.data_dir.clone(),
            error,
        }),
        _ => unreachable!("the loop handles the other steps"),
    }
}

fn settings(
    config: &Config,
    cause: &Cause,
    log: wal::Options,
) -> Result<Settings, crate::config::ConfigError> {
    let mut settings = Settings::default();
    settings.name.clone_from(&config.name);
    settings.may_bootstrap = !config.joins_existing_cluster;
    settings.wal = log;
    // The member list holds the URLs from `--initial-cluster`, which can be spelled differently.
    settings.peer_urls = match config.check_bootstrap(resolve) {
        Ok(listed) => texts(&listed[&config.name]),
        Err(error) if settings.may_bootstrap && *cause == Cause::Missing => return Err(error),
        Err(_) => texts(&config.initial_advertise_peer_urls),
    };
    let mut others = config.initial_peer_urls()?;
    others.remove(&config.name);
    settings.initial_peers = others.values().map(|urls| texts(urls)).collect();
    Ok(settings)
}

/// Sends `request` to the first of a peer's URLs that responds.
async fn poll(client: &PeerClient, urls: &[String], request: &RejoinRequest) -> Option<PeerState> {
    for endpoint in urls.iter().filter_map(|url| Endpoint::parse(url).ok()) {
        if let Ok(Ok(state)) = timeout(REQUEST_TIMEOUT, client.rejoin(&endpoint, request)).await {
            return Some(state);
        }
    }
    None
}

/// Deletes the files that were set aside if the new data needs their space. While it writes a
/// checkpoint, a member holds two copies of its data.
fn keep_old_files_if_they_fit(
    config: &Config,
    disk: &mut impl Disk,
    log: &wal::Options,
) -> Result<(), quorate_core::primitives::disk::DiskError> {
    let paths = rejoin::old_files(disk, log)?;
    let size = |path| host::file_bytes(&config.data_dir.join(path));
    let bytes: u64 = paths.iter().map(size).sum();
    let directories = [config.snap_dir(), config.wal_dir()];
    let check = |directory| reserve::check(&directory, 2 * bytes, 2 * log.segment_bytes).is_ok();
    let fits = host::has_space(|| directories.iter().all(|it| File::open(it).is_ok_and(check)));
    if paths.is_empty() {
        Ok(())
    } else if fits {
        let pattern = format!("*{}", rejoin::OLD_SUFFIX);
        info!(
            pattern,
            bytes, "kept the old files until the next rejoin; they may be deleted"
        );
        Ok(())
    } else {
        warn!(
            bytes,
            "deleting the old files, because the disk has no room for both copies"
        );
        rejoin::remove_old_files(disk, log)
    }
}
