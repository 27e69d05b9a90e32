//! Member bootstrap: restarts from existing data, creates a new cluster, or joins a running one.
//! The contents of the data directory decide which:
//!
//! - If the WAL has data, the member restarts from its checkpoint (the `db` file) and WAL, and
//!   ignores the initial cluster flags. With `--force-new-cluster`, it also appends entries that
//!   remove all other members, unless enough of them are running to form a quorum.
//! - If there is neither a WAL nor a checkpoint, the member creates a new cluster. The initial
//!   members come from `--initial-cluster`, from DNS (`--discovery-srv`) or from another etcd
//!   cluster (`--discovery-token`), and the IDs derive from that list and the cluster token. With
//!   `--initial-cluster-state=existing`, it joins a running cluster instead: the running members
//!   provide the IDs, and the leader sends the data.
//! - A checkpoint without a WAL is an error, because only the WAL identifies the member.
//!
//! With `--auto-rejoin`, a member whose data is missing or damaged asks its peers instead (see
//! `rejoin`).
//!
//! Bootstrap never silently falls back to an empty state. An unreadable or invalid file causes an
//! error that names the file, before anything on disk is modified.

mod discovery;
mod join;
pub(crate) mod peer_checks;
mod prefetch;
mod srv;

use std::time::{SystemTime, UNIX_EPOCH};

use quorate_core::files::checkpoint::MemberRecord;
use quorate_core::files::wal::{self, Metadata, WalError};
use quorate_core::machine::node::{RecoverError, Recovered};
use quorate_core::machine::replica::{
    EmptyDisk, ExistingData, OpenError, Opened, PreloadedCheckpoint, Replica, Work, open_with,
};
use quorate_core::maintenance::lifecycle::needs_operator;
use quorate_core::maintenance::repair::rejoin::{JOURNAL, Journal, cause_of_opened};
use quorate_core::primitives::disk::{Disk, DiskError};
use quorate_core::primitives::repair::{Cause, REMEDY};
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::Write;
use quorate_core::store::lease;
use quorate_net::peer::TransportConfig;
use tracing::{info, warn};

pub(crate) use discovery::DiscoveryError;
pub(crate) use srv::discover_by_srv;

use crate::config::{Config, ConfigError, has_duplicate_url, parse_cluster};
use crate::host::{self, SharedDisk};
use crate::telemetry::log::lines;
use crate::vitals::{Phase, StartupProgress};

/// The result of bootstrap: everything needed to start the node.
pub(crate) struct BootstrapState<D: Disk> {
    /// The node's initial state.
    pub(crate) recovered: Recovered,
    /// The member's WAL and checkpoint files, ready for writing.
    pub(crate) replica: Replica<D>,
    /// The timestamp, in milliseconds, that seeds this process's request IDs. The timestamp is
    /// chosen so that no request ID from before a restart is used again.
    pub(crate) request_ids_start_ms: u64,
    /// A peer whose KV hash differed in the initial corruption check.
    pub(crate) mismatched_peer: Option<MemberId>,
    /// Empty unless the member has just joined.
    pub(crate) joined: join::JoinedCluster,
}

impl<D: Disk> BootstrapState<D> {
    pub(crate) fn new(recovered: Recovered, replica: Replica<D>) -> Self {
        let member = replica.metadata().member;
        let request_ids_start_ms =
            recovered.request_ids_begin_ms(member, unix_ms(), host::entropy());
        Self {
            recovered,
            replica,
            request_ids_start_ms,
            mismatched_peer: None,
            joined: join::JoinedCluster::default(),
        }
    }
}

/// An error that prevents a member from starting.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BootstrapError {
    /// The cluster flags are invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The WAL cannot be read or created.
    #[error(transparent)]
    Log(#[from] WalError),
    /// A file other than the WAL cannot be read.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The member's state cannot be recovered from the WAL and the checkpoint.
    #[error(transparent)]
    Recover(#[from] RecoverError),
    /// The existing data directory cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The rejoin journal forbids using the data, and `--auto-rejoin` is not set.
    #[error(
        "this member has stopped using its data: {0}. To salvage that data if no other copy is \
         left, delete {JOURNAL}. {REMEDY}"
    )]
    Condemned(Cause),
    /// The data directory is empty, but the cluster reports that this member has run before, so it
    /// has lost its data.
    #[error(
        "member {:x} has already been bootstrapped, but its data directory is empty. {REMEDY}. To \
         replace the cluster with an empty one, stop all of its members first, or use an \
         --initial-cluster-token that no running member was started with",
        .0.0
    )]
    AlreadyBootstrapped(MemberId),
    /// An interrupted bootstrap left a WAL without entries, and the member or cluster ID in that
    /// WAL differs from the ID derived from the flags.
    #[error(
        "member/wal has no entries, but it was created for a different member or cluster than the \
         flags specify; delete the data directory and start again"
    )]
    ForeignWal,
    /// The discovery service did not provide the initial members.
    #[error("failed to join discovery cluster ({0})")]
    Discovery(#[from] DiscoveryError),
    /// DNS SRV discovery found no members, or did not find this member.
    #[error("error setting up initial cluster: {0}")]
    Dns(String),
    /// Two discovered members have the same peer URL.
    #[error("discovery cluster {0} has duplicate url")]
    DuplicateUrl(String),
    /// This member is joining an existing cluster, but none of its peers returned a member list.
    #[error(
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs"
    )]
    NoMemberList,
    /// The members of the running cluster differ from `--initial-cluster`.
    #[error("error validating peerURLs {running}: {reason}")]
    MemberMismatch {
        /// The peer URLs of the running members.
        running: String,
        /// A description of the mismatch.
        reason: String,
    },
    /// The running cluster's version is incompatible, or no member reported a version.
    #[error("incompatible with current running cluster")]
    Incompatible,
}

/// The result of opening the data directory.
pub(crate) enum Outcome<D: Disk> {
    Ready(Box<BootstrapState<D>>),
    /// The member has no usable data, and `--auto-rejoin` is set.
    Rejoin(Journal),
}

/// Recovers the member from its data directory. If the directory is empty, creates or joins a
/// cluster.
pub(crate) async fn open_or_create<D: SharedDisk>(
    config: &Config,
    transport: &TransportConfig,
    mut disk: D,
    log: wal::Options,
    progress: &StartupProgress,
) -> Result<Outcome<D>, BootstrapError> {
    // An operator who forces a new cluster wants this member's data, not that of its peers.
    let auto_rejoin = config.repair.auto_rejoin && !config.force_new_cluster;
    match Journal::load(&mut disk)? {
        Some(journal) if needs_operator(journal.cause()) => {
            return Err(ConfigError(journal.cause().with_remedy()).into());
        }
        Some(journal) if auto_rejoin => return Ok(Outcome::Rejoin(journal)),
        Some(journal) => return Err(BootstrapError::Condemned(journal.cause().clone())),
        None => {}
    }
    match open(config, transport, disk, log, progress).await {
        Err(BootstrapError::Open(error)) if auto_rejoin => {
            let cause = error.damage().ok_or(BootstrapError::Open(error))?;
            Ok(Outcome::Rejoin(Journal::new(cause)))
        }
        outcome => outcome,
    }
}

async fn open<D: SharedDisk>(
    config: &Config,
    transport: &TransportConfig,
    disk: D,
    log: wal::Options,
    progress: &StartupProgress,
) -> Result<Outcome<D>, BootstrapError> {
    progress.enter(Phase::Log);
    let prefetched = prefetch::spawn(disk.clone(), lease_config(config));
    let opened = open_with(disk, log, config.v2_policy)?;
    progress.enter(match opened {
        Opened::Ready(_) => Phase::Checkpoint,
        Opened::Empty(_) | Opened::Begun(_) => Phase::Others,
    });
    if let Some(cause) = cause_of_opened(&opened).filter(|_| config.repair.auto_rejoin) {
        return Ok(Outcome::Rejoin(Journal::new(cause)));
    }
    host::on_recovery(&opened);
    let state = match opened {
        Opened::Empty(empty) if config.joins_existing_cluster => {
            join::join(config, transport, empty).await
        }
        Opened::Empty(empty) => create_cluster(config, transport, empty).await,
        Opened::Begun(existing) => {
            log_recovery(config, &existing);
            resume_bootstrap(config, existing).await
        }
        Opened::Ready(existing) => {
            log_recovery(config, &existing);
            let member = existing.replica.metadata().member;
            let log = &existing.log;
            let has_voted = log.hard_state.term > 1;
            let last_term = log.entries.last().map_or(log.snapshot_term.0, |it| it.term);
            let request_ids_start_ms = log.request_ids_begin_ms(member, unix_ms(), host::entropy());
            let prefetched = prefetched.recv().ok();
            let state = restart(
                config,
                transport,
                existing,
                prefetched,
                request_ids_start_ms,
            )
            .await?;
            let has_data = state.recovered.view().revision().0 > 1;
            // Only a restore creates data without an election.
            if !has_voted && !config.force_new_cluster && has_data {
                let (members, own) = (state.recovered.members(), state.replica.metadata());
                peer_checks::check_restore_is_complete(transport, &members, own).await?;
            }
            if last_term == 1
                && !has_data
                && let Some(id) = find_mistaken_bootstrap(config, transport, &state).await
            {
                return match config.repair.auto_rejoin {
                    true => Ok(Outcome::Rejoin(Journal::new(Cause::Missing))),
                    false => Err(BootstrapError::AlreadyBootstrapped(id)),
                };
            }
            Ok(state)
        }
    };
    Ok(Outcome::Ready(Box::new(state?)))
}

/// Checks a member that has no data and has never had a leader. Returns its real ID if it has
/// bootstrapped from its flags while it could not reach the cluster that it belongs to.
async fn find_mistaken_bootstrap<D: Disk>(
    config: &Config,
    transport: &TransportConfig,
    state: &BootstrapState<D>,
) -> Option<MemberId> {
    let (members, own) = config.initial_members().ok()?;
    if own != state.replica.metadata() || config.force_new_cluster {
        return None;
    }
    peer_checks::find_id_in_other_cluster(transport, &members, own, config).await
}

/// Logs what was found in the data directory, including any WAL repair.
fn log_recovery<D: Disk>(config: &Config, existing: &ExistingData<D>) {
    if let Some(repair) = &existing.repair {
        warn!(
            path = repair.path,
            offset = repair.offset,
            bytes = repair.bytes,
            reason = repair.reason,
            copy = repair.copy.as_deref().unwrap_or_default(),
            "truncated a torn write at the end of the WAL"
        );
    }
    info!(
        entries = existing.log.entries.len(),
        snapshot = existing.log.snapshot_index.0,
        commit = existing.log.hard_state.commit,
        image_bytes = existing
            .checkpoint
            .as_ref()
            .map_or(0, |file| file.bytes().len()),
        "recovering from the WAL"
    );
    if config.discovery.is_some() {
        warn!("discovery token is ignored since cluster already initialized; valid logs are found");
    }
}

/// Resumes an interrupted attempt to bootstrap or join a cluster. That attempt created a WAL but
/// wrote no entries to it.
async fn resume_bootstrap<D: Disk>(
    config: &Config,
    existing: ExistingData<D>,
) -> Result<BootstrapState<D>, BootstrapError> {
    let replica = existing.replica;
    let recovered = if config.joins_existing_cluster {
        info!("the previous attempt to join the cluster received no data; joining again");
        Recovered::joining(lease_config(config))
    } else {
        let (members, local) = initial_members(config).await?;
        if local != replica.metadata() {
            return Err(BootstrapError::ForeignWal);
        }
        warn!(
            "the previous bootstrap was interrupted before it wrote any entries; bootstrapping \
             again"
        );
        Recovered::fresh(&members, lease_config(config))
    };
    Ok(BootstrapState::new(recovered, replica))
}

async fn restart<D: Disk>(
    config: &Config,
    transport: &TransportConfig,
    existing: ExistingData<D>,
    prefetched: Option<PreloadedCheckpoint>,
    request_ids_start_ms: u64,
) -> Result<BootstrapState<D>, BootstrapError> {
    let (mut recovered, mut replica) = existing.recover_state(lease_config(config), prefetched)?;
    if let Some(reconciliation) = recovered.reconciliation() {
        lines::reconciled(reconciliation);
    }
    if config.force_new_cluster {
        force_new_cluster(config, transport, &mut recovered, &mut replica).await?;
    }
    let writes = recovered.close_log_gap(replica.metadata().member, config.max_learners);
    if !writes.is_empty() {
        append_durably(&mut replica, writes)?;
        warn!("member/snap/db is ahead of the WAL; the Raft log now continues from that file");
    }
    Ok(BootstrapState {
        mismatched_peer: None,
        joined: join::JoinedCluster::default(),
        recovered,
        replica,
        request_ids_start_ms,
    })
}

/// Removes all other members from the cluster, and syncs the change to the WAL.
async fn force_new_cluster<D: Disk>(
    config: &Config,
    transport: &TransportConfig,
    recovered: &mut Recovered,
    replica: &mut Replica<D>,
) -> Result<(), BootstrapError> {
    let local = replica.metadata();
    let mut forced = recovered.force_new_cluster(local.member, config.max_learners)?;
    peer_checks::check_quorum_is_lost(transport, &forced.previous_members, local, config).await?;
    append_durably(replica, std::mem::take(&mut forced.writes))?;
    lines::forcing_new_cluster(local, &forced);
    Ok(())
}

fn append_durably<D: Disk>(
    replica: &mut Replica<D>,
    writes: Vec<Write>,
) -> Result<(), BootstrapError> {
    replica.append(&mut writes.into_iter().map(Work::Append).collect())?;
    replica.finish_batch(&mut Vec::new())?;
    Ok(())
}

pub(crate) async fn create_cluster<D: Disk + Clone>(
    config: &Config,
    transport: &TransportConfig,
    empty: EmptyDisk<D>,
) -> Result<BootstrapState<D>, BootstrapError> {
    let (members, metadata) = initial_members(config).await?;
    peer_checks::check_not_bootstrapped(transport, &members, metadata, config).await?;
    let replica = empty.with_placeholder()?.begin(metadata)?;
    let recovered = Recovered::fresh(&members, lease_config(config));
    Ok(BootstrapState::new(recovered, replica))
}

/// Returns the cluster's initial members, along with this member's ID and the cluster ID. The
/// member list comes from the flags, from DNS or from the discovery service.
async fn initial_members(config: &Config) -> Result<(Vec<MemberRecord>, Metadata), BootstrapError> {
    let from_dns = discover_by_srv(config).await?;
    let config = from_dns.as_ref().unwrap_or(config);
    let (members, metadata) = config.initial_members()?;
    let local = metadata.member;
    let Some(discovery) = &config.discovery else {
        return Ok((members, metadata));
    };
    let discovered = discovery::join(discovery, local, &config.initial_cluster_entry()).await;
    let initial_cluster =
        discovered.inspect_err(|error| lines::discovery_failed(discovery, error))?;
    let urls = parse_cluster(&initial_cluster).map_err(|_| DiscoveryError::InvalidUrl)?;
    if has_duplicate_url(&urls) {
        return Err(BootstrapError::DuplicateUrl(initial_cluster));
    }
    let discovered = Config {
        initial_cluster,
        ..config.clone()
    };
    Ok(discovered.initial_members()?)
}

fn unix_ms() -> u64 {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

pub(crate) fn lease_config(config: &Config) -> lease::Config {
    let checkpoint = config.gates.enabled("LeaseCheckpoint");
    lease::Config::new(config.heartbeat_interval, config.election_ticks, checkpoint)
}
