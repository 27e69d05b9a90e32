//! The peer listeners, the transport, and the three threads that run them.
//!
//! | Thread         | Runs                                                            |
//! |----------------|-----------------------------------------------------------------|
//! | `consensus`    | The Raft node and the established Raft streams                  |
//! | `peers`        | The listeners, and all other requests, such as lease renewals   |
//! | `peer-connect` | Dials and TLS handshakes, which can block on a certificate file |
//!
//! Nothing on the consensus thread may wait for a disk, a file system, a name server or a
//! handshake. Only the transport gets a handle to its runtime, so new tasks run on `peers`.

mod rejoin_requests;
mod value_fetch;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use http::HeaderValue;
use hyper::body::Body;
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::repair::{PeerState, RejoinRequest, ValueCopy, ValueId};
use quorate_core::primitives::types::{LeaseId, MemberId, Revision};
use quorate_core::protocol::interface::{Input, Request, Response, StopReason};
use quorate_net::peer::runtimes::PeerRuntimes;
use quorate_net::peer::{
    CallError, Endpoint, Identity, IncomingSnapshot, LocalNode, PeerClient, PeerEvent, PeerStatus,
    PeerTls, Service, TokenDigest, Transport, TransportConfig, Versions,
};
use quorate_net::rt::{Bound, JoinSet, Listener};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::raftpb::Message;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, timeout};
use tracing::warn;

use self::rejoin_requests::RejoinRequests;
use crate::config::ETCD_VERSION;
use crate::driver::consensus::Consensus;
use crate::driver::corruption_check;
use crate::driver::peers::PeerTask;
use crate::driver::snapshots::SnapshotReceiver;
use crate::event_loop::{EventLoop, LoopParts};
use crate::host::priority::ThreadPriority;
use crate::host::queue::Queue;
use crate::host::{self, Runtime, Thread};
use crate::services;
use crate::state::ServerState;

/// How often the leader polls the versions of its peers. etcd uses a similar interval.
const VERSIONS_INTERVAL: Duration = Duration::from_secs(4);

/// The stack is large because applying a transaction is recursive, and etcd accepts transactions
/// that are nested 4,998 levels deep. Untouched stack pages cost no memory.
const STACK_BYTES: usize = 64 << 20;

/// The timeout of the leader's call to the peer URL of a member that wants to rejoin.
const ADDRESS_CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// The limit on such calls for one request. A member has one or two peer URLs.
const PEER_URLS_CHECKED_MAX: usize = 8;

/// The peer transport and its runtimes, before their threads have started.
pub(crate) struct Peers {
    /// The transport, which other threads use to send requests to peers.
    pub(crate) transport: Arc<Transport>,
    consensus_runtime: Runtime,
    peers_runtime: Runtime,
    connect_runtime: Runtime,
    listeners: PeerListeners,
    event_loop: LoopParts,
    snapshots: SnapshotReceiver,
    tasks: mpsc::UnboundedReceiver<PeerTask>,
}

/// The handle of the running consensus and peer threads.
#[derive(Debug)]
pub(crate) struct ConsensusThread {
    stop: watch::Sender<bool>,
    thread: Thread,
}

/// The arguments for creating [`Peers`].
#[derive(Debug)]
pub(crate) struct PeerParts {
    pub(crate) identity: Identity,
    pub(crate) transport: TransportConfig,
    /// The bound peer sockets, each with a flag that is true if it serves TLS.
    pub(crate) listeners: Vec<(Bound, bool)>,
    /// The connection limit of each listener.
    pub(crate) connections_max: usize,
    pub(crate) token: TokenDigest,
    /// The resources for the event loop through which the peers' requests reach the Raft node.
    pub(crate) event_loop: LoopParts,
    /// Receives incoming snapshots.
    pub(crate) snapshots: SnapshotReceiver,
    pub(crate) tasks: mpsc::UnboundedReceiver<PeerTask>,
    /// Asks the main thread to shut down when a peer reports that this member has been removed from
    /// the cluster.
    pub(crate) stop_sender: mpsc::UnboundedSender<StopReason>,
}

/// The peer listeners and their settings.
struct PeerListeners {
    listeners: Vec<(Bound, bool)>,
    connections_max: usize,
    token: TokenDigest,
    tls: Option<PeerTls>,
}

impl Peers {
    pub(crate) fn new(parts: PeerParts) -> std::io::Result<Self> {
        let consensus_runtime = Runtime::new()?.with_stack(STACK_BYTES);
        let peers_runtime = Runtime::new()?;
        let connect_runtime = Runtime::new()?;
        let runtimes = PeerRuntimes {
            streams: consensus_runtime.handle(),
            requests: peers_runtime.handle(),
            connections: connect_runtime.handle(),
        };
        let (inbox, state) = (
            Arc::clone(&parts.event_loop.inbox),
            Arc::clone(&parts.event_loop.state),
        );
        let listeners = PeerListeners {
            listeners: parts.listeners,
            connections_max: parts.connections_max,
            token: parts.token,
            tls: parts.transport.tls.clone(),
        };
        let events = move |events| deliver(&inbox, &state, &parts.stop_sender, events);
        let transport = Arc::new(Transport::with_runtimes(
            parts.identity,
            parts.transport,
            runtimes,
            events,
        ));
        let inbox = Arc::clone(&parts.event_loop.inbox);
        transport.on_peer_down(move |peer| inbox.push(Input::PeerDown(peer)));
        let inbox = Arc::clone(&parts.event_loop.inbox);
        transport.on_legacy_peer(move |member, version| {
            let version = Some(version.to_owned());
            inbox.push(Input::PeerVersion { member, version });
        });
        Ok(Self {
            transport,
            consensus_runtime,
            peers_runtime,
            connect_runtime,
            listeners,
            event_loop: parts.event_loop,
            snapshots: parts.snapshots,
            tasks: parts.tasks,
        })
    }

    /// Starts the threads that run `consensus` and serve the peers.
    pub(crate) fn start(self, consensus: Consensus) -> std::io::Result<ConsensusThread> {
        // A shutdown does not join this thread, which a hung mount can block for good.
        let (keep_connecting, connecting_ended) = oneshot::channel::<()>();
        let connect = async move || _ = connecting_ended.await;
        self.connect_runtime
            .start("peer-connect", ThreadPriority::Normal, connect)?;

        let inbox = Arc::clone(&self.event_loop.inbox);
        let keep_running = CloseOnDrop(Arc::clone(&inbox));
        let node = move || host::run_worker("consensus", inbox, consensus);
        let consensus_thread =
            self.consensus_runtime
                .start("consensus", ThreadPriority::Critical, node)?;

        let (stop, stopped) = watch::channel(false);
        let peers = async move || {
            serve(
                self.transport,
                self.listeners,
                self.event_loop,
                self.snapshots,
                self.tasks,
                stopped,
            )
            .await;
            drop(keep_running);
            consensus_thread.join().await;
            drop(keep_connecting);
        };
        let thread = self
            .peers_runtime
            .start("peers", ThreadPriority::Critical, peers)?;
        Ok(ConsensusThread { stop, thread })
    }
}

impl ConsensusThread {
    /// Closes all peer connections, stops the Raft node and joins the threads.
    pub(crate) async fn close(self) {
        self.stop.send_replace(true);
        self.thread.join().await;
    }
}

/// Stops the node by closing its inbox, even if the peer thread panics or cannot start.
struct CloseOnDrop(Arc<Queue<Input>>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close();
    }
}

/// Converts transport events to inputs for the Raft node, and adds them to `inbox` as one batch.
fn deliver(
    inbox: &Queue<Input>,
    state: &ServerState,
    stop_sender: &mpsc::UnboundedSender<StopReason>,
    events: Vec<PeerEvent>,
) {
    let mut inputs = Vec::with_capacity(events.len());
    for event in events {
        match event {
            PeerEvent::Received { from, message } => inputs.push(Input::Receive { from, message }),
            PeerEvent::Unreachable(member) => inputs.push(Input::Unreachable(member)),
            PeerEvent::Removed { by } => {
                warn!(by = %format_args!("{:x}", by.0), "{}", StopReason::Removed);
                state.is_removed.send_replace(true);
                // The send fails if the main thread is already shutting down.
                let _ = stop_sender.send(StopReason::Removed);
            }
        }
    }
    inbox.append(&mut inputs);
}

async fn serve(
    transport: Arc<Transport>,
    listeners: PeerListeners,
    parts: LoopParts,
    snapshots: SnapshotReceiver,
    peer_tasks: mpsc::UnboundedReceiver<PeerTask>,
    mut stopped: watch::Receiver<bool>,
) {
    let (state, inbox) = (Arc::clone(&parts.state), Arc::clone(&parts.inbox));
    let event_loop = EventLoop::new(parts);
    host::spawn(event_loop.clone().tick_forever());
    host::spawn(poll_versions(
        Arc::clone(&transport),
        Arc::clone(&state),
        Arc::clone(&inbox),
    ));
    host::spawn(report_activity(Arc::clone(&transport), Arc::clone(&inbox)));
    let rejoins = Arc::new(RejoinRequests::default());
    host::spawn(run_tasks(
        peer_tasks,
        Arc::clone(&transport),
        state,
        Arc::clone(&inbox),
        Arc::clone(&rejoins),
    ));
    let local = LocalPeerNode {
        event_loop,
        snapshots,
        inbox,
        rejoins,
        client: transport.client().clone(),
    };
    let service = Service::new(transport, Arc::new(local)).with_token(listeners.token);
    let service = Arc::new(service.with_connections_max(listeners.connections_max));
    let mut tasks = JoinSet::new();
    for (listener, is_secure) in listeners.listeners {
        let listener =
            Listener::adopt(listener).expect("the listener was bound in non-blocking mode");
        let mut stopped = stopped.clone();
        let stop = async move {
            // An error means that the main thread has dropped the sender. Treat that as a request
            // to stop the listener.
            let _ = stopped.wait_for(|stopped| *stopped).await;
        };
        let service = Arc::clone(&service);
        match listeners.tls.clone().filter(|_| is_secure) {
            Some(tls) => tasks.spawn(host::guarded(service.serve_tls(listener, tls, stop))),
            None => tasks.spawn(host::guarded(service.serve(listener, stop))),
        };
    }
    while tasks.join_next().await.is_some() {}
    // An embedded member may have no listener.
    let _ = stopped.wait_for(|stopped| *stopped).await;
}

/// Executes the node's outputs concurrently, and sends it their results.
async fn run_tasks(
    mut tasks: mpsc::UnboundedReceiver<PeerTask>,
    transport: Arc<Transport>,
    state: Arc<ServerState>,
    inbox: Arc<Queue<Input>>,
    rejoins: Arc<RejoinRequests>,
) {
    while let Some(task) = tasks.recv().await {
        let (transport, state, inbox) = (transport.clone(), state.clone(), inbox.clone());
        match task {
            PeerTask::GatherHashes(query) => drop(host::spawn(async move {
                let hashes = corruption_check::gather(&transport, &state, query).await;
                inbox.push(Input::HashesGathered(hashes));
            })),
            PeerTask::FetchValue(query) => drop(host::spawn(async move {
                let copies = value_fetch::fetch(&transport, &state, &query).await;
                inbox.push(Input::ValueFetched(query.id, copies));
            })),
            PeerTask::CopyValues(ids, reply) => drop(host::spawn(async move {
                // The send fails only in a simulation, where no thread can wait.
                let _ = reply.send(value_fetch::fetch_all(&transport, &state, &ids).await);
            })),
            PeerTask::RejoinReply(ticket, response) => rejoins.complete(ticket, *response, &state),
        }
    }
}

/// While this member is the leader, reports each peer's server version to the Raft node,
/// which derives the cluster version from them.
async fn poll_versions(
    transport: Arc<Transport>,
    state: Arc<ServerState>,
    inbox: Arc<Queue<Input>>,
) {
    let mut leader = state.watch_leader();
    loop {
        let is_leader = leader.wait_for(|leader| *leader == Some(state.member));
        if is_leader.await.is_err() {
            return;
        }
        let versions = transport.peer_versions().await;
        let mut inputs = versions
            .into_iter()
            .map(|(member, versions)| {
                let version = versions.map(|versions| versions.server);
                Input::PeerVersion { member, version }
            })
            .collect();
        inbox.append(&mut inputs);
        tokio::time::sleep(VERSIONS_INTERVAL).await;
    }
}

/// Notifies the Raft node whenever a peer connection goes up or down. The node needs to know which
/// peers are connected in order to validate membership changes.
async fn report_activity(transport: Arc<Transport>, inbox: Arc<Queue<Input>>) {
    let mut known: BTreeMap<MemberId, Option<Instant>> = BTreeMap::new();
    loop {
        let mut inputs = Vec::new();
        let statuses = transport.statuses();
        known.retain(|member, _| statuses.iter().any(|status| status.member == *member));
        for PeerStatus {
            member,
            active_since,
            ..
        } in statuses
        {
            let before = known.insert(member, active_since).flatten();
            if before == active_since {
                continue;
            }
            if before.is_some() {
                let is_active = false;
                inputs.push(Input::PeerActivity { member, is_active });
            }
            if active_since.is_some() {
                let is_active = true;
                inputs.push(Input::PeerActivity { member, is_active });
            }
        }
        inbox.append(&mut inputs);
        transport.activity_changed().await;
    }
}

/// Serves the peer API from this member's state.
#[derive(Debug)]
struct LocalPeerNode {
    /// The event loop through which requests from peers reach the Raft node.
    event_loop: EventLoop,
    snapshots: SnapshotReceiver,
    inbox: Arc<Queue<Input>>,
    rejoins: Arc<RejoinRequests>,
    client: PeerClient,
}

impl LocalPeerNode {
    /// Returns whether the peer URLs in `request` lead to the process that sent it. No URL may lead
    /// to another process, which could be the member that the request would replace.
    async fn is_at_address(&self, request: &RejoinRequest) -> bool {
        let urls = request.peer_urls.iter().take(PEER_URLS_CHECKED_MAX);
        let calls = urls
            .filter_map(|url| Endpoint::parse(url).ok())
            .map(async |endpoint| {
                match timeout(ADDRESS_CHECK_TIMEOUT, self.client.waiting_state(&endpoint)).await {
                    Err(_) | Ok(Err(CallError::Unreachable(_))) => None,
                    Ok(state) => Some(state.is_ok_and(|state| request.is_confirmed_by(&state))),
                }
            });
        let results: Vec<_> = join_all(calls).await.into_iter().flatten().collect();
        results.contains(&true) && !results.contains(&false)
    }

    fn state(&self) -> &ServerState {
        self.event_loop.state()
    }
}

impl LocalNode for LocalPeerNode {
    fn is_removed(&self, member: MemberId) -> bool {
        self.state().status().removed.binary_search(&member).is_ok()
    }

    fn members(&self) -> Vec<pb::Member> {
        self.state().status().members.to_vec()
    }

    fn versions(&self) -> Versions {
        let cluster = self.state().status().cluster_version.clone();
        let storage = self.state().storage_version();
        Versions {
            server: ETCD_VERSION.to_owned(),
            cluster: cluster.unwrap_or_else(|| "not_decided".to_owned()),
            storage: storage.unwrap_or_else(|| "unknown".to_owned()),
        }
    }

    async fn lease_renew(&self, id: LeaseId) -> Result<i64, RequestError> {
        let request = Request::LeaseRenewForwarded(id);
        match self.event_loop.request(request).await? {
            Response::LeaseRenewed { ttl: 0 } => Err(RequestError::LeaseNotFound),
            Response::LeaseRenewed { ttl } => Ok(ttl),
            _ => Err(RequestError::Other(
                "unexpected response type for a lease renewal".into(),
            )),
        }
    }

    async fn lease_time_to_live(
        &self,
        id: LeaseId,
        keys: bool,
    ) -> Result<pb::LeaseTimeToLiveResponse, RequestError> {
        match self
            .event_loop
            .request(Request::LeaseTimeToLive { id, keys })
            .await?
        {
            Response::LeaseTimeToLive(mut response) => {
                response.header = Some(self.state().header(0));
                Ok(response)
            }
            _ => Err(RequestError::Other(
                "unexpected response type for a lease TTL request".into(),
            )),
        }
    }

    async fn receive_snapshot<B>(
        &self,
        message: Message,
        snapshot: IncomingSnapshot<B>,
    ) -> Result<u64, String>
    where
        B: Body<Data = Bytes> + Send + Unpin,
        B::Error: std::fmt::Display,
    {
        let link = self.state().metrics.peer(MemberId(message.from));
        let arriving = link.snapshots_received.begin_receive();
        let stored = self.snapshots.store(message, snapshot).await;
        arriving.end(stored.is_ok());
        stored
    }

    async fn promote(
        &self,
        learner: MemberId,
        token: Option<HeaderValue>,
    ) -> Result<Vec<pb::Member>, RequestError> {
        services::promote_forwarded(&self.event_loop, learner, token).await
    }

    async fn hash_kv(&self, revision: Revision) -> Result<pb::HashKvResponse, RequestError> {
        let hashed = corruption_check::hash_local(self.state(), revision).await?;
        Ok(pb::HashKvResponse {
            header: Some(self.state().header(hashed.newest.0)),
            hash: hashed.hash.hash,
            compact_revision: hashed.hash.compact_revision.0,
            hash_revision: hashed.hash.hash_revision.0,
        })
    }

    async fn rejoin(&self, request: RejoinRequest) -> Option<PeerState> {
        let is_leader = self.state().leader() == Some(self.state().member);
        let is_at_address = is_leader && self.is_at_address(&request).await;
        let ticket = self.event_loop.take_ticket();
        let (input, response) = self.rejoins.open(ticket, request, is_at_address);
        self.inbox.push(input);
        response.await.ok()
    }

    async fn copy_value(&self, id: ValueId) -> ValueCopy {
        value_fetch::copy_local(self.state(), id).await
    }

    async fn downgrade_enabled(&self) -> Result<bool, RequestError> {
        self.event_loop.request(Request::ReadIndex).await?;
        let status = self.state().status();
        Ok(status.downgrade.as_ref().is_some_and(|it| it.enabled))
    }
}
