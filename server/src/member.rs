//! The threads of one running member, and how they begin and end.
//!
//! ```text
//!   main: signals, accepting      io-0 .. io-n: clients       peers: the other members
//!   consensus: the node           log: append and sync        checkpoints: images        packing: the store
//! ```

use std::convert::Infallible;
use std::sync::Arc;

use quorate_core::boundary::{self, RequestIds};
use quorate_core::checkpoint;
use quorate_core::lease;
use quorate_core::node::{Node, Recovered};
use quorate_core::replica::{self, Copied, Replica};
use quorate_core::wal::{self, Metadata};
use quorate_net::peer::{Identity, Transport, Wire};
use quorate_net::rt::Bound;
use tokio::sync::mpsc;

use crate::auth::Guard;
#[cfg(not(madsim))]
use crate::backup::Backup;
use crate::bootstrap::{self, Beginning};
use crate::clock::Clock;
use crate::compactor;
use crate::comparison::Question;
use crate::config::{Config, texts};
use crate::driver::consensus::{Consensus, Exits};
use crate::driver::packing::Packing;
use crate::driver::peers::Peers;
use crate::driver::snapshots::Intake;
use crate::driver::stepwise::{Cancel, Stepwise};
use crate::driver::{checkpointer, log_writer, snapshots};
use crate::event_loop::{EventLoop, LoopParts};
use crate::host::{self, SharedDisk, Thread};
use crate::http::Pages;
use crate::io::IoThread;
use crate::log::lines;
use crate::mailbox::Mailbox;
use crate::metrics::{self, Metrics};
use crate::peer::{PeerParts, PeerThread};
use crate::queue::Queue;
#[cfg(not(madsim))]
use crate::spans::Spans;
use crate::start_error::StartError;
use crate::state::{Limits, ServerState};
use crate::vitals::Vitals;

/// More IO threads than this bring nothing that was measured.
const IO_THREADS_MAX: usize = 4;

/// The sizes that a member is made with; simulations use smaller ones.
#[derive(Clone, Copy, Debug)]
pub struct Tuning {
    /// The allocated size of a log segment.
    pub segment_bytes: u64,
    /// A checkpoint is written when the log since the last one exceeds this and what the data were then.
    pub checkpoint_bytes_min: u64,
    /// Entries kept in memory for followers; older ones are read from the log.
    pub log_bytes_in_memory_max: usize,
}

impl Default for Tuning {
    fn default() -> Self {
        Self {
            segment_bytes: wal::Options::default().segment_bytes,
            checkpoint_bytes_min: 64 << 20,
            log_bytes_in_memory_max: 16 << 20,
        }
    }
}

/// How the process was called, and what is known of it so far.
#[derive(Clone)]
pub(crate) struct Launch<'a> {
    pub(crate) config: &'a Config,
    pub(crate) arguments: &'a [String],
    pub(crate) vitals: Arc<Vitals>,
}

/// The threads of a running member.
pub(crate) struct Member {
    /// That of the main thread.
    pub(crate) event_loop: EventLoop,
    /// The threads that carry clients.
    pub(crate) io: Vec<IoThread>,
    peers: PeerThread,
    driver: Driver,
    #[cfg(not(madsim))]
    backup: Option<Backup>,
}

/// The node and the threads that serve it.
struct Driver {
    inbox: Arc<Queue<boundary::Input>>,
    log: Arc<Queue<replica::Work>>,
    checkpoints: Arc<Queue<checkpointer::Work>>,
    arrivals: Arc<Queue<snapshots::Work>>,
    packing: Arc<Queue<Infallible>>,
    /// A checkpoint of gigabytes takes longer than a member may take to stop.
    cancel_checkpoint: Cancel,
    /// In the order in which they end.
    consensus: Thread,
    log_thread: Thread,
    checkpoint_thread: Thread,
    arrival_thread: Thread,
    packing_thread: Thread,
}

/// What the driver has of the other members.
struct Links {
    transport: Arc<Transport>,
    /// Snapshots that come in.
    arrivals: Arc<Queue<snapshots::Work>>,
    /// Where the node asks for hashes.
    comparisons: mpsc::UnboundedSender<Question>,
    /// Where entries go that a backup has asked the log for.
    copies: mpsc::UnboundedSender<Copied>,
    lease: lease::Config,
}

/// The member's side of its links to the others.
pub(crate) struct PeerSide {
    pub(crate) wire: Wire,
    /// Each with whether it is for TLS.
    pub(crate) listeners: Vec<(Bound, bool)>,
    /// The connection limit of each listener.
    pub(crate) connections_max: usize,
}

/// The generators of tickets, one a slot.
struct Tickets {
    metadata: Metadata,
    /// Where their ids begin.
    begin_ms: u64,
    /// A power of two, since answers find their way by a mask.
    slots: usize,
}

/// Deals out what each asking thread has of its own.
struct Dealer {
    parts: LoopParts,
    tickets: Tickets,
    mailboxes: Vec<Arc<Mailbox>>,
    next: usize,
}

impl Member {
    /// Starts all threads; clients come later.
    pub(crate) fn start<D: SharedDisk>(
        launch: &Launch<'_>,
        tuning: Tuning,
        disk: D,
        beginning: Beginning<D>,
        peer_side: PeerSide,
        ended: &mpsc::UnboundedSender<String>,
    ) -> Result<Self, StartError> {
        let config = launch.config;
        let Beginning {
            recovered,
            replica,
            ids_begin_ms,
        } = beginning;
        let metadata = replica.metadata();
        let io_count = std::thread::available_parallelism()
            .map_or(1, |processors| processors.get().min(IO_THREADS_MAX));
        let tickets = Tickets::new(metadata, ids_begin_ms, io_count);
        let clock = Clock::start();
        let node_config = node_config(config, tuning, metadata, tickets.of_the_node());
        let mut node = begin_node(config, node_config, recovered, clock);
        node.set_policies(config.policies);
        let guard = Guard::new(config, node.auth(), clock)?;
        let state = Arc::new(server_state(launch, metadata, &node, guard)?);
        let mut dealer = Dealer::new(tickets, clock, state);

        let event_loop = EventLoop::new(dealer.deal());
        tokio::spawn(event_loop.clone().tick_forever());
        tokio::spawn(compactor::run(config.retention, event_loop.clone()));
        let arrivals = Arc::new(Queue::default());
        let (comparisons, questions) = mpsc::unbounded_channel();
        let peers = start_peers(
            config,
            metadata,
            dealer.deal(),
            peer_side,
            Intake::new(Arc::clone(&arrivals)),
            questions,
            ended,
        )?;
        dealer.parts.peers = Some(Arc::clone(&peers.transport));
        let io = (0..io_count)
            .map(|number| IoThread::start(number, dealer.deal()))
            .collect::<std::io::Result<Vec<_>>>()?;
        let (copies, copied) = mpsc::unbounded_channel();
        let driver = Driver::start(
            node,
            replica,
            disk,
            &dealer,
            Links {
                transport: Arc::clone(&peers.transport),
                arrivals,
                comparisons,
                copies,
                lease: bootstrap::lease_config(config),
            },
            ended,
        )?;
        #[cfg(madsim)]
        drop(copied);
        #[cfg(not(madsim))]
        let backup = config
            .backups
            .as_ref()
            .map(|asked| {
                let log = Arc::clone(&driver.log);
                Backup::start(config, asked, &event_loop, log, copied)
            })
            .transpose()?;
        Ok(Self {
            event_loop,
            driver,
            io,
            peers,
            #[cfg(not(madsim))]
            backup,
        })
    }

    /// Uploads the writes that the automatic backup lacks.
    #[cfg(not(madsim))]
    pub(crate) async fn flush_backup(&mut self) {
        if let Some(backup) = &mut self.backup {
            backup.flush().await;
        }
    }

    /// Ends all threads; what the log took is durable then.
    pub(crate) async fn close(self) {
        for thread in self.io {
            thread.close().await;
        }
        #[cfg(not(madsim))]
        if let Some(backup) = self.backup {
            backup.close().await;
        }
        self.peers.close().await;
        self.driver.close().await;
    }
}

impl Tickets {
    /// For the IO threads, the main thread, the peer thread and the node itself.
    fn new(metadata: Metadata, begin_ms: u64, io_count: usize) -> Self {
        let slots = (io_count + 3).next_power_of_two();
        Self {
            metadata,
            begin_ms,
            slots,
        }
    }

    fn of(&self, slot: usize) -> RequestIds {
        RequestIds::new(
            self.metadata.member,
            self.begin_ms,
            slot as u64,
            self.slots as u64,
        )
    }

    fn of_the_node(&self) -> RequestIds {
        self.of(self.slots - 1)
    }
}

impl Dealer {
    fn new(tickets: Tickets, clock: Clock, state: Arc<ServerState>) -> Self {
        let mailboxes: Vec<_> = (0..tickets.slots)
            .map(|_| Arc::new(Mailbox::default()))
            .collect();
        let parts = LoopParts {
            inbox: Arc::new(Queue::default()),
            mailbox: Arc::clone(&mailboxes[0]),
            state,
            ids: tickets.of(0),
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

    fn deal(&mut self) -> LoopParts {
        let slot = self.next;
        self.next += 1;
        LoopParts {
            mailbox: Arc::clone(&self.mailboxes[slot]),
            ids: self.tickets.of(slot),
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
        dealer: &Dealer,
        links: Links,
        ended: &mpsc::UnboundedSender<String>,
    ) -> Result<Self, StartError> {
        let (inbox, state) = (
            Arc::clone(&dealer.parts.inbox),
            Arc::clone(&dealer.parts.state),
        );
        let log = Arc::new(Queue::default());
        let checkpoints = Arc::new(Queue::default());
        let exits = Exits {
            mailboxes: dealer.mailboxes.clone(),
            log: Arc::clone(&log),
            checkpoints: Arc::clone(&checkpoints),
            peers: Peers::new(Arc::clone(&links.transport)),
            comparisons: links.comparisons,
            stop: ended.clone(),
        };
        let packing = Arc::new(Queue::default());
        let packer = Packing::new(&node.view(), disk.clone(), replica.wal_options().clone());
        let consensus = Consensus::new(node, dealer.parts.clock, Arc::clone(&state), exits);
        let (of_log, shown) = (Arc::clone(&inbox), Arc::clone(&state));
        let writer = log_writer::Writer::new(replica, disk.clone(), of_log, shown, links.copies);
        let metrics = Arc::clone(&state.metrics);
        let checkpointer = checkpointer::Checkpointer {
            disk: Stepwise::measured(disk.clone(), Arc::clone(&metrics)),
            inbox: Arc::clone(&inbox),
            state,
            transport: links.transport,
        };
        let cancel_checkpoint = checkpointer.disk.cancel.clone();
        let disk = Stepwise::new(disk);
        let store = snapshots::Store::new(disk, Arc::clone(&inbox), links.lease, metrics);
        let arrivals = links.arrivals;
        let log_thread = host::start_worker("log", Arc::clone(&log), writer)?;
        let checkpoint_thread =
            host::start_worker("checkpoints", Arc::clone(&checkpoints), checkpointer)?;
        let arrival_thread = host::start_worker("snapshots", Arc::clone(&arrivals), store)?;
        let packing_thread = host::start_worker("packing", Arc::clone(&packing), packer)?;
        let consensus = host::start_worker("consensus", Arc::clone(&inbox), consensus)?;
        // Without it the node would look around at its first tick only, and a member that is alone elects itself then.
        inbox.push(boundary::Input::Wake);
        Ok(Self {
            inbox,
            log,
            checkpoints,
            arrivals,
            packing,
            cancel_checkpoint,
            consensus,
            log_thread,
            checkpoint_thread,
            arrival_thread,
            packing_thread,
        })
    }

    async fn close(self) {
        self.inbox.close();
        self.consensus.join().await;
        self.cancel_checkpoint.set();
        self.checkpoints.close();
        self.arrivals.close();
        self.log.close();
        self.packing.close();
        self.log_thread.join().await;
        self.checkpoint_thread.join().await;
        self.arrival_thread.join().await;
        self.packing_thread.join().await;
    }
}

fn begin_node(config: &Config, own: boundary::Config, recovered: Recovered, clock: Clock) -> Node {
    if !config.initial_election_tick_advance {
        lines::patient(config.election_ticks);
        return Node::patient(own, recovered, clock.now());
    }
    let mut node = Node::new(own, recovered, clock.now());
    node.stand_again();
    node
}

fn server_state(
    launch: &Launch<'_>,
    metadata: Metadata,
    node: &Node,
    guard: Guard,
) -> Result<ServerState, StartError> {
    let config = launch.config;
    let metrics = Metrics::new(metrics::Identity {
        member: metadata.member,
        gates: config.gates.clone(),
        extensive: config.metrics_extensive,
    });
    let metrics = Arc::new(metrics.with_vitals(Arc::clone(&launch.vitals)));
    let state = ServerState::new(
        metadata,
        limits(config),
        node.view(),
        guard,
        node.status(),
        Arc::clone(&metrics),
        Pages::new(config, metrics, launch.arguments.to_vec()),
        config.data_dir.join(checkpoint::DATABASE),
    );
    #[cfg(not(madsim))]
    if let Some(asked) = &config.tracing {
        let spans = Spans::open(asked).map_err(StartError::Tracing)?;
        tracing::info!("distributed tracing setup enabled");
        return Ok(state.with_spans(Some(spans)));
    }
    Ok(state)
}

fn start_peers(
    config: &Config,
    metadata: Metadata,
    event_loop: LoopParts,
    peers: PeerSide,
    snapshots: Intake,
    questions: mpsc::UnboundedReceiver<Question>,
    ended: &mpsc::UnboundedSender<String>,
) -> Result<PeerThread, StartError> {
    for (listener, _) in &peers.listeners {
        lines::serving_peers(&listener.local_address()?);
    }
    let identity = Identity {
        member: metadata.member,
        cluster: metadata.cluster,
        peer_urls: texts(&config.initial_advertise_peer_urls),
        process: host::entropy(),
    };
    Ok(PeerThread::start(PeerParts {
        identity,
        wire: peers.wire,
        listeners: peers.listeners,
        connections_max: peers.connections_max,
        event_loop,
        snapshots,
        questions,
        ended: ended.clone(),
    })?)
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
    tuning: Tuning,
    metadata: Metadata,
    request_ids: RequestIds,
) -> boundary::Config {
    boundary::Config {
        member: metadata.member,
        cluster: metadata.cluster,
        seed: host::entropy(),
        tick: config.heartbeat_interval,
        election_ticks: config.election_ticks,
        pre_vote: config.pre_vote,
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
        checkpoint_bytes_min: tuning.checkpoint_bytes_min,
        log_bytes_in_memory_max: tuning.log_bytes_in_memory_max,
        append_bytes_max: boundary::APPEND_BYTES_MAX,
        request_timeout: config.request_timeout(),
        name: config.name.clone(),
        client_urls: texts(&config.advertise_client_urls),
        request_ids,
    }
}
