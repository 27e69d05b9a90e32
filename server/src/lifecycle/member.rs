//! Starts the threads of one member, connects them to each other, and stops them.
//!
//! | Thread         | Job                                                      |
//! |----------------|----------------------------------------------------------|
//! | `member`       | The main thread: recovers the data, accepts connections  |
//! | `io-0`..`io-n` | Serve client connections                                 |
//! | `consensus`    | Runs the Raft state machine and the Raft streams         |
//! | `peers`        | Serves and sends all other peer requests                 |
//! | `peer-connect` | Dials peers, and runs their TLS handshakes               |
//! | `log`          | Appends to the WAL and syncs it                          |
//! | `checkpoints`  | Writes checkpoints                                       |
//! | `snapshots`    | Stores received snapshots                                |
//! | `eviction`     | Moves values between memory and files                    |
//! | `scrubber`     | Verifies the checkpoint and the closed WAL segments      |
//! | `space`        | Measures the disk space, and deletes optional files      |

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::files::checkpoint;
use quorate_core::files::wal::Metadata;
use quorate_core::machine::node::Node;
use quorate_core::machine::replica::{self, Copied, Replica};
use quorate_core::maintenance::repair::scrub::Scrubber;
use quorate_core::maintenance::space::SpaceMonitor;
use quorate_core::primitives::types::Index;
use quorate_core::protocol::interface::{
    self, Input, PurgeDelay, RequestIds, SpaceCommand, StopReason,
};
use quorate_core::state::apply::v2_data::V2Policy;
use quorate_core::store::lease;
use quorate_net::peer::{Identity, TokenDigest, TransportConfig};
use quorate_net::rt::{Bound, tunable};
use tokio::sync::mpsc;

use super::bootstrap::{self, BootstrapState};
use super::start_error::StartError;
use crate::auth::Authenticator;
use crate::background::backup::Backup;
use crate::background::compactor;
use crate::config::tuning::planned_segment_bytes;
use crate::config::{Config, texts};
use crate::driver::consensus::{Consensus, OutputSinks};
use crate::driver::eviction::EvictionWorker;
use crate::driver::incremental_sync::{CancelFlag, IncrementalSyncDisk};
use crate::driver::peers::{PeerOutbox, PeerTask};
use crate::driver::scrubber::ScrubWorker;
use crate::driver::snapshots::{self, SnapshotReceiver};
use crate::driver::space::SpaceWorker;
use crate::driver::{checkpointer, wal_writer};
use crate::event_loop::mailbox::Mailbox;
use crate::event_loop::{EventLoop, LoopParts};
use crate::host::clock::Clock;
use crate::host::queue::Queue;
use crate::host::{self, SharedDisk, Thread};
use crate::http::HttpEndpoints;
use crate::io::IoThread;
use crate::io::peer::{ConsensusThread, PeerParts, Peers};
use crate::state::prefix_quotas::{self, PrefixQuotas};
use crate::state::{Limits, ServerState, SharedSettings};
use crate::telemetry::log::lines;
use crate::telemetry::metrics::{self, Metrics};
use crate::telemetry::spans::CallTracer;
use crate::vitals::Vitals;

/// How long the WAL stays after a checkpoint. Copying 20 GiB at 40 MB/s takes less than this.
const PURGE_DELAY_MS: usize = 600_000;

/// The configuration, command line and health monitoring state that a member starts with.
pub(crate) struct LaunchContext<'a> {
    pub(crate) config: &'a Config,
    pub(crate) arguments: &'a [String],
    pub(crate) vitals: Arc<Vitals>,
}

/// The threads of a running member.
pub(crate) struct Member {
    /// The main thread's event loop.
    pub(crate) event_loop: EventLoop,
    /// The threads that serve client connections.
    pub(crate) io: Vec<IoThread>,
    /// The index of the last log entry at startup.
    pub(super) recovered_index: Index,
    driver: Driver,
    backup: Option<Backup>,
}

/// The consensus thread and the storage threads, with their queues.
struct Driver {
    inbox: Arc<Queue<Input>>,
    wal_queue: Arc<Queue<replica::Work>>,
    checkpoint_queue: Arc<Queue<checkpointer::Work>>,
    snapshot_queue: Arc<Queue<snapshots::Work>>,
    eviction_queue: Arc<Queue<Infallible>>,
    scrub_queue: Arc<Queue<quorate_core::primitives::repair::FileDamage>>,
    space_queue: Arc<Queue<SpaceCommand>>,
    /// The flag that shutdown sets to cancel a checkpoint in progress. Finishing a large checkpoint
    /// could exceed the shutdown timeout.
    cancel_checkpoint: CancelFlag,
    /// This field and all fields below it are threads. At shutdown, they are joined in the order in
    /// which they are declared.
    consensus_thread: ConsensusThread,
    wal_thread: Thread,
    checkpoint_thread: Thread,
    snapshot_thread: Thread,
    eviction_thread: Thread,
    scrub_thread: Thread,
    space_thread: Thread,
}

/// The handles that the consensus and storage threads use to communicate with the peers and the
/// backup thread, and their settings.
struct DriverLinks {
    peers: Peers,
    /// The peers to connect to before the node knows them.
    initial_peers: Vec<interface::Peer>,
    /// The queue of the thread that stores incoming snapshots.
    snapshot_queue: Arc<Queue<snapshots::Work>>,
    peer_tasks: mpsc::UnboundedSender<PeerTask>,
    /// Carries Raft entries from the WAL thread to the thread that uploads automatic backups.
    copies: mpsc::UnboundedSender<Copied>,
    lease: lease::Config,
    v2_policy: V2Policy,
    scrub_interval: Option<Duration>,
    value_cache_bytes: Option<usize>,
}

/// The listeners and connection settings for peer traffic.
pub(crate) struct PeerNetwork {
    pub(crate) transport: TransportConfig,
    /// The bound peer sockets, each with a flag that is true if it serves TLS.
    pub(crate) listeners: Vec<(Bound, bool)>,
    /// The connection limit of each listener.
    pub(crate) connections_max: usize,
}

/// Splits the space of request IDs ("tickets") into interleaved sequences, which are called slots.
/// Each thread takes IDs only from its own slot, so the threads need no synchronization.
struct TicketSlots {
    metadata: Metadata,
    /// The timestamp, in milliseconds, from which request IDs start.
    start_ms: u64,
    /// The number of request ID sequences (slots). Each thread takes its IDs from its own slot. The
    /// number is a power of two, so the low bits of an ID identify the slot, and therefore the
    /// thread that must receive the reply.
    slots: usize,
}

/// Gives each event loop its own reply mailbox, its own request ID generator, and its own random
/// seed.
struct LoopPartsFactory {
    parts: LoopParts,
    tickets: TicketSlots,
    mailboxes: Vec<Arc<Mailbox>>,
    next: usize,
}

impl Member {
    /// Starts all threads. The caller starts accepting clients afterward.
    pub(crate) fn start<D: SharedDisk>(
        launch: &LaunchContext<'_>,
        disk: D,
        bootstrapped: BootstrapState<D>,
        peer_network: PeerNetwork,
        stop_sender: &mpsc::UnboundedSender<StopReason>,
    ) -> Result<Self, StartError> {
        let config = launch.config;
        let BootstrapState {
            recovered,
            replica,
            request_ids_start_ms: ids_start_ms,
            mismatched_peer,
            joined,
        } = bootstrapped;
        let metadata = replica.metadata();
        let io_count = crate::state::io_thread_count();
        let tickets = TicketSlots::new(metadata, ids_start_ms, io_count);
        let clock = Clock::start();
        let ids = tickets.node_generator();
        let node_config = node_config(config, metadata, ids, SpaceMonitor::owns_alarm(&disk));
        if !config.initial_election_tick_advance {
            lines::skipping_tick_advance(config.election_ticks);
        }
        let mut node = Node::new(node_config, recovered, clock.now());
        let (recovered_index, _) = node.status().last;
        if let Some(peer) = mismatched_peer {
            node.handle(clock.now(), Input::HashMismatch(peer));
        }
        for (member, version) in joined.legacy_versions {
            let version = Some(version);
            node.handle(clock.now(), Input::PeerVersion { member, version });
        }
        let authenticator = Authenticator::new(config, node.auth(), clock)?;
        let state = Arc::new(server_state(launch, metadata, &node, authenticator)?);
        let mut factory = LoopPartsFactory::new(tickets, clock, state);

        let event_loop = EventLoop::new(factory.next_parts());
        host::spawn(event_loop.clone().tick_forever());
        host::spawn(compactor::run(config.retention, event_loop.clone()));
        host::spawn(prefix_quotas::run(Arc::clone(event_loop.state())));
        let snapshot_queue = Arc::new(Queue::default());
        let (peer_tasks, tasks) = mpsc::unbounded_channel();
        let peers = create_peers(
            config,
            metadata,
            factory.next_parts(),
            peer_network,
            SnapshotReceiver::new(Arc::clone(&snapshot_queue)),
            tasks,
            stop_sender,
        )?;
        factory.parts.peers = Some(Arc::clone(&peers.transport));
        let io = (0..io_count)
            .map(|number| IoThread::spawn(number, factory.next_parts()))
            .collect::<std::io::Result<Vec<_>>>()?;
        let (copies, copied) = mpsc::unbounded_channel();
        let driver = Driver::start(
            node,
            replica,
            disk,
            &factory,
            DriverLinks {
                peers,
                initial_peers: joined.peers,
                snapshot_queue,
                peer_tasks,
                copies,
                lease: bootstrap::lease_config(config),
                v2_policy: config.v2_policy,
                scrub_interval: config.repair.scrub_interval,
                value_cache_bytes: config.value_cache_bytes,
            },
            stop_sender,
        )?;
        let backup = config
            .backups
            .as_ref()
            .map(|options| {
                let log = Arc::clone(&driver.wal_queue);
                Backup::start(config, options, &event_loop, log, copied)
            })
            .transpose()?;
        Ok(Self {
            event_loop,
            driver,
            io,
            recovered_index,
            backup,
        })
    }

    /// Returns the consensus thread's input queue.
    pub(crate) fn inbox(&self) -> Arc<Queue<Input>> {
        Arc::clone(&self.driver.inbox)
    }

    /// Uploads the writes that the automatic backup does not contain yet.
    pub(crate) async fn flush_backup(&mut self) {
        if let Some(backup) = &mut self.backup {
            backup.flush().await;
        }
    }

    /// Closes the client connections, and stops their threads.
    pub(super) async fn disconnect_clients(&mut self) {
        IoThread::close_all(std::mem::take(&mut self.io)).await;
    }

    /// Stops all threads. On return, every write that the WAL thread accepted is durable.
    pub(crate) async fn close(mut self) {
        self.disconnect_clients().await;
        if let Some(backup) = self.backup {
            backup.close().await;
        }
        self.driver.close().await;
    }
}

impl TicketSlots {
    /// Reserves one sequence of request IDs for each IO thread, plus three more: for the main
    /// thread, for requests from peers, and for the Raft node's own proposals.
    fn new(metadata: Metadata, start_ms: u64, io_count: usize) -> Self {
        let slots = (io_count + 3).next_power_of_two();
        Self {
            metadata,
            start_ms,
            slots,
        }
    }

    fn generator(&self, slot: usize) -> RequestIds {
        RequestIds::new(
            self.metadata.member,
            self.start_ms,
            slot as u64,
            self.slots as u64,
        )
    }

    fn node_generator(&self) -> RequestIds {
        self.generator(self.slots - 1)
    }
}

impl LoopPartsFactory {
    fn new(tickets: TicketSlots, clock: Clock, state: Arc<ServerState>) -> Self {
        let mailboxes: Vec<_> = (0..tickets.slots)
            .map(|_| Arc::new(Mailbox::default()))
            .collect();
        let parts = LoopParts {
            inbox: Arc::new(Queue::default()),
            mailbox: Arc::clone(&mailboxes[0]),
            state,
            ids: tickets.generator(0),
            clock,
            seed: 0,
            peers: None,
        };
        Self {
            parts,
            tickets,
            mailboxes,
            next: 0,
        }
    }

    fn next_parts(&mut self) -> LoopParts {
        let slot = self.next;
        self.next += 1;
        LoopParts {
            mailbox: Arc::clone(&self.mailboxes[slot]),
            ids: self.tickets.generator(slot),
            seed: host::entropy(),
            ..self.parts.clone()
        }
    }
}

impl Driver {
    fn start<D: SharedDisk>(
        node: Node,
        replica: Replica<D>,
        disk: D,
        factory: &LoopPartsFactory,
        links: DriverLinks,
        stop_sender: &mpsc::UnboundedSender<StopReason>,
    ) -> Result<Self, StartError> {
        let (inbox, state) = (
            Arc::clone(&factory.parts.inbox),
            Arc::clone(&factory.parts.state),
        );
        let transport = Arc::clone(&links.peers.transport);
        let log = Arc::new(Queue::default());
        let checkpoints = Arc::new(Queue::default());
        let sinks = OutputSinks {
            mailboxes: factory.mailboxes.clone(),
            wal: Arc::clone(&log),
            checkpoints: Arc::clone(&checkpoints),
            peers: PeerOutbox::new(Arc::clone(&transport), links.initial_peers),
            peer_tasks: links.peer_tasks.clone(),
            stop: stop_sender.clone(),
        };
        let eviction_queue = Arc::new(Queue::default());
        let eviction_worker = EvictionWorker::new(
            Arc::clone(&state),
            disk.clone(),
            replica.wal_options().clone(),
            links.value_cache_bytes,
        );
        let scrub_queue = Arc::clone(&state.damage_reports);
        let scrubber = |pause| Scrubber::new(disk.clone(), replica.wal_options().clone(), pause);
        let scrubber = ScrubWorker::new(
            links.scrub_interval.map(scrubber),
            Arc::clone(&state),
            Arc::clone(&inbox),
        );
        let mut planned = replica.wal_options().clone();
        planned.segment_bytes = planned_segment_bytes(planned.segment_bytes);
        let monitor = SpaceMonitor::new(disk.clone(), planned);
        let consensus = Consensus::new(node, factory.parts.clock, Arc::clone(&state), sinks);
        let (wal_inbox, wal_state) = (Arc::clone(&inbox), Arc::clone(&state));
        let writer =
            wal_writer::WalWriter::new(replica, disk.clone(), wal_inbox, wal_state, links.copies);
        let space_queue = Arc::clone(&state.space_commands);
        let mut space = SpaceWorker {
            disk: disk.clone(),
            monitor,
            state: Arc::clone(&state),
            inbox: Arc::clone(&inbox),
            transport: Arc::clone(&transport),
            due: std::time::Instant::now(),
        };
        // The node needs a measurement before its first request.
        space.measure();
        let metrics = Arc::clone(&state.metrics);
        let checkpointer = checkpointer::Checkpointer {
            disk: IncrementalSyncDisk::for_checkpoints(disk.clone(), Arc::clone(&state)),
            inbox: Arc::clone(&inbox),
            state,
            transport,
            peer_tasks: links.peer_tasks,
        };
        let cancel_checkpoint = checkpointer.disk.cancel.clone();
        let disk = IncrementalSyncDisk::new(disk);
        let store = snapshots::SnapshotWriter::new(
            disk,
            Arc::clone(&inbox),
            links.lease,
            links.v2_policy,
            stop_sender.clone(),
            metrics,
        );
        let snapshot_queue = links.snapshot_queue;
        let wal_thread = host::start_worker("log", Arc::clone(&log), writer)?;
        let checkpoint_thread =
            host::start_worker("checkpoints", Arc::clone(&checkpoints), checkpointer)?;
        let snapshot_thread = host::start_worker("snapshots", Arc::clone(&snapshot_queue), store)?;
        let eviction_thread =
            host::start_worker("eviction", Arc::clone(&eviction_queue), eviction_worker)?;
        let scrub_thread = host::start_worker("scrubber", Arc::clone(&scrub_queue), scrubber)?;
        let space_thread = host::start_worker("space", Arc::clone(&space_queue), space)?;
        let consensus = links.peers.start(consensus)?;
        // Wake the Raft node immediately, so that a sole voter elects itself without waiting for
        // the first Raft tick.
        inbox.push(Input::Wake);
        Ok(Self {
            inbox,
            wal_queue: log,
            checkpoint_queue: checkpoints,
            snapshot_queue,
            eviction_queue,
            scrub_queue,
            space_queue,
            cancel_checkpoint,
            consensus_thread: consensus,
            wal_thread,
            checkpoint_thread,
            snapshot_thread,
            eviction_thread,
            scrub_thread,
            space_thread,
        })
    }

    async fn close(self) {
        self.consensus_thread.close().await;
        self.cancel_checkpoint.set();
        self.checkpoint_queue.close();
        self.snapshot_queue.close();
        self.wal_queue.close();
        self.eviction_queue.close();
        self.scrub_queue.close();
        self.space_queue.close();
        self.wal_thread.join().await;
        self.checkpoint_thread.join().await;
        self.snapshot_thread.join().await;
        self.eviction_thread.join().await;
        self.scrub_thread.join().await;
        self.space_thread.join().await;
    }
}

fn server_state(
    launch: &LaunchContext<'_>,
    metadata: Metadata,
    node: &Node,
    authenticator: Authenticator,
) -> Result<ServerState, StartError> {
    let config = launch.config;
    let metrics = Metrics::new(metrics::Identity {
        member: metadata.member,
        gates: config.gates.clone(),
        extensive: config.metrics_extensive,
    });
    let is_forced = i64::from(config.force_new_cluster);
    metrics.checks.force_new_cluster.set(is_forced);
    let metrics = Arc::new(metrics.with_vitals(Arc::clone(&launch.vitals)));
    let mut state = ServerState::new(
        metadata,
        limits(config),
        node.view(),
        authenticator,
        node.status(),
        Arc::clone(&metrics),
        HttpEndpoints::new(config, metrics, launch.arguments.to_vec()),
        config.data_dir.join(checkpoint::DATABASE),
    );
    state.prefix_quotas = PrefixQuotas::new(&config.prefix_quotas);
    state.settings = SharedSettings::new(config).with_jwt_key(state.guard.jwt_key());
    if let Some(options) = &config.tracing {
        let spans = CallTracer::open(options).map_err(StartError::Tracing)?;
        tracing::info!("distributed tracing setup enabled");
        return Ok(state.with_spans(Some(spans)));
    }
    Ok(state)
}

fn create_peers(
    config: &Config,
    metadata: Metadata,
    event_loop: LoopParts,
    peers: PeerNetwork,
    snapshots: SnapshotReceiver,
    tasks: mpsc::UnboundedReceiver<PeerTask>,
    stop_sender: &mpsc::UnboundedSender<StopReason>,
) -> Result<Peers, StartError> {
    for (listener, _) in &peers.listeners {
        lines::serving_peers(&listener.local_address()?);
    }
    let identity = Identity {
        member: metadata.member,
        cluster: metadata.cluster,
        peer_urls: texts(&config.initial_advertise_peer_urls),
        process: host::entropy(),
    };
    Ok(Peers::new(PeerParts {
        identity,
        transport: peers.transport,
        listeners: peers.listeners,
        connections_max: peers.connections_max,
        token: TokenDigest::of(&config.initial_cluster_token),
        event_loop,
        snapshots,
        tasks,
        stop_sender: stop_sender.clone(),
    })?)
}

fn purge_delay(config: &Config) -> PurgeDelay {
    // As in etcd, the active segment counts, and 0 means no limit. The flag counts segments of
    // etcd's size.
    let segments = config.max_wals.checked_sub(1).unwrap_or(u64::MAX);
    PurgeDelay {
        time: Duration::from_millis(tunable("purge delay", PURGE_DELAY_MS, 1) as u64),
        bytes: segments.saturating_mul(4 * config.tuning.segment_bytes),
    }
}

fn limits(config: &Config) -> Limits {
    Limits {
        request_bytes_max: config.max_request_bytes,
        txn_operations_max: config.max_txn_ops,
        concurrent_streams_max: config.max_concurrent_streams,
        quota_bytes: config.quota_bytes,
        leader_loss: config.leader_loss_timeout(),
        request_timeout: config.request_timeout(),
        keepalive_interval: config.grpc_keepalive_interval,
        keepalive_timeout: config.grpc_keepalive_timeout,
        watch_progress_interval: config.watch_progress_notify_interval,
        slow_apply: config.warning_apply_duration,
        slow_unary: config.warning_unary_request_duration,
        ..Limits::default()
    }
}

pub(crate) fn node_config(
    config: &Config,
    metadata: Metadata,
    request_ids: RequestIds,
    owns_space_alarm: bool,
) -> interface::Config {
    interface::Config {
        member: metadata.member,
        cluster: metadata.cluster,
        seed: host::entropy(),
        tick: config.heartbeat_interval,
        election_ticks: config.election_ticks,
        pre_vote: config.pre_vote,
        advances_election_ticks: config.initial_election_tick_advance,
        campaigns_on_restart: config.initial_election_tick_advance,
        adaptive_availability: config.repair.adaptive_availability,
        auto_rejoin: config.repair.auto_rejoin,
        policies: config.policies,
        request_bytes_max: config.max_request_bytes,
        quota_bytes: config.quota_bytes,
        learners_max: config.max_learners,
        strict_reconfig_check: config.strict_reconfig_check,
        corrupt_check_interval: config.corrupt_check_interval,
        compact_hash_check_interval: config
            .gates
            .enabled("CompactHashCheck")
            .then_some(config.compact_hash_check_interval),
        lease_checkpoint: config.gates.enabled("LeaseCheckpoint"),
        checkpoint_bytes_min: config.tuning.checkpoint_bytes_min,
        keeps_storage_version_current: true,
        purge_delay: purge_delay(config),
        owns_space_alarm,
        rows_per_flush: interface::ROWS_PER_FLUSH,
        log_bytes_in_memory_max: config.tuning.log_bytes_in_memory_max,
        append_bytes_max: tunable("append", interface::APPEND_BYTES_MAX as usize, 200) as u64,
        request_timeout: config.request_timeout(),
        name: config.name.clone(),
        client_urls: texts(&config.advertise_client_urls),
        request_ids,
        stopwatch: Some(host::clock::stopwatch),
    }
}
