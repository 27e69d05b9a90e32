//! Best-effort delivery of Raft messages, over one link per peer.
//!
//! An outgoing message waits in a send queue. It is then written to an HTTP stream that the
//! receiving peer has opened (see `service`). While the peer has no stream open, each message is
//! sent in its own `POST /raft` request instead. Likewise, incoming messages arrive either on a
//! stream that this member has opened, or by POST. They are reported as [`PeerEvent`]s.
//!
//! If a message cannot be delivered, the transport drops it and reports the peer as unreachable, so
//! that Raft retransmits. Messages stay in order within one stream, but not across streams.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use http::{HeaderMap, HeaderValue};
use quorate_core::primitives::types::{LeaseId, MemberId};
use quorate_core::protocol::interface::Peer;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::raftpb::Message;
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::Instant;
use tracing::{info, warn};

use super::client::{CallError, PeerClient};
use super::codec::Stream;
use super::config::TransportConfig;
use super::endpoint::{Connector, Endpoint, HttpClient};
use super::identity::{Identity, legacy_version};
use super::json::Versions;
use super::limits::REMOTES_MAX;
use super::link::{Link, Remote, Route};
use super::probe_history::ProbeSummary;
use super::renewals::NOT_FOUND;
use super::runtimes::{PeerRuntimes, run_on};
use super::send_queue::SendQueueBody;
use super::snapshot::{self, SnapshotClient};
use super::status::PeerStatus;

/// An event that the transport reports to the local member.
#[derive(Clone, Debug, PartialEq)]
#[expect(
    clippy::large_enum_variant,
    reason = "a received message is the usual case"
)]
pub enum PeerEvent {
    /// A Raft message arrived.
    Received {
        /// The sender, taken from the message's `from` field.
        from: MemberId,
        /// The message, which is addressed to this member.
        message: Message,
    },
    /// At least one message to this peer was lost.
    Unreachable(MemberId),
    /// A peer reports that this member was removed from the cluster. This member must stop.
    Removed {
        /// The peer that reported the removal.
        by: MemberId,
    },
}

/// Time for which the link to a removed member stays open, so that queued messages can still reach
/// it.
const REMOVAL_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// Sends and receives Raft messages over links to all other members. Dropping it closes the links.
#[derive(Debug)]
pub struct Transport {
    shared: Arc<Shared>,
    peers: Mutex<Peers>,
    snapshots: SnapshotClient,
    /// The transfer of a snapshot with a lower index is canceled.
    snapshot_index_min: watch::Sender<u64>,
}

/// State shared by all tasks of the transport.
pub(crate) struct Shared {
    pub(crate) identity: Identity,
    /// The HTTP headers that identify this member and its cluster in requests to peers.
    pub(crate) headers: HeaderMap,
    pub(crate) client: PeerClient,
    pub(crate) config: TransportConfig,
    pub(super) connector: Connector,
    /// Opens the Raft streams. A pooled connection stays on the runtime that has opened it, so no
    /// other request may use this client.
    pub(super) stream_client: HttpClient,
    /// Posts Raft messages. On a link that loses large packets, these would otherwise stall the
    /// connections that still carry lease renewals, and no new TLS connection could replace them.
    pub(super) pipeline_client: HttpClient,
    pub(super) runtimes: PeerRuntimes,
    pub(super) activity: Arc<Notify>,
    events: Box<dyn Fn(Vec<PeerEvent>) + Send + Sync>,
    pub(super) on_peer_down: OnceLock<Box<dyn Fn(MemberId) + Send + Sync>>,
    on_legacy_peer: OnceLock<VersionCallback>,
}

type VersionCallback = Box<dyn Fn(MemberId, &str) + Send + Sync>;

#[derive(Debug, Default)]
struct Peers {
    members: BTreeMap<MemberId, Link>,
    /// Links to peers that have sent messages to this member, but are not in its member list yet.
    /// Each reply to such a peer is sent as an HTTP POST request, never on a long-lived stream.
    remotes: BTreeMap<MemberId, Remote>,
}

impl Transport {
    /// Creates a transport that has no peers yet. The transport's tasks run on `runtime`.
    ///
    /// The `events` callback receives batches of events from those tasks, from connection handlers
    /// and from [`Self::send`]. The callback must not block, but is allowed to drop events under
    /// overload.
    pub fn new(
        identity: Identity,
        config: TransportConfig,
        runtime: Handle,
        events: impl Fn(Vec<PeerEvent>) + Send + Sync + 'static,
    ) -> Self {
        let runtimes = PeerRuntimes {
            streams: runtime.clone(),
            requests: runtime.clone(),
            connections: runtime,
        };
        Self::with_runtimes(identity, config, runtimes, events)
    }

    /// Like [`Self::new`], but keeps the Raft streams apart from all other work.
    pub fn with_runtimes(
        identity: Identity,
        config: TransportConfig,
        runtimes: PeerRuntimes,
        events: impl Fn(Vec<PeerEvent>) + Send + Sync + 'static,
    ) -> Self {
        let connector = Connector::new(&config, Some(runtimes.connections.clone()));
        let snapshots = connector.client();
        let shared = Shared {
            headers: identity.headers(),
            identity,
            client: PeerClient::with_connector(&connector),
            config,
            stream_client: connector.client(),
            pipeline_client: connector.client(),
            connector,
            runtimes,
            activity: Arc::default(),
            events: Box::new(events),
            on_peer_down: OnceLock::new(),
            on_legacy_peer: OnceLock::new(),
        };
        Self {
            shared: Arc::new(shared),
            peers: Mutex::default(),
            snapshots,
            snapshot_index_min: watch::channel(0).0,
        }
    }

    /// Sets the callback for a peer whose process seems to be dead: its streams broke in both
    /// directions, and a new connection then failed. The callback runs a few times per failure, and
    /// must not block. Only the first callback that is set takes effect.
    pub fn on_peer_down(&self, callback: impl Fn(MemberId) + Send + Sync + 'static) {
        self.shared.on_peer_down.get_or_init(|| Box::new(callback));
    }

    /// Sets the callback for a peer that is older than etcd 3.5. The callback gets that peer's
    /// version before any of its messages are delivered, and must not block.
    pub fn on_legacy_peer(&self, callback: impl Fn(MemberId, &str) + Send + Sync + 'static) {
        self.shared
            .on_legacy_peer
            .get_or_init(|| Box::new(callback));
    }

    pub(super) fn report_legacy_peer(&self, peer: MemberId, headers: &HeaderMap) {
        self.shared.report_legacy_peer(peer, headers);
    }

    /// Returns the identity that this member presents to its peers.
    pub fn identity(&self) -> &Identity {
        &self.shared.identity
    }

    /// Returns the settings for peer connections.
    pub(crate) fn config(&self) -> &TransportConfig {
        &self.shared.config
    }

    pub(super) fn runtimes(&self) -> &PeerRuntimes {
        &self.shared.runtimes
    }

    /// Returns a client for requests to any peer URL, including URLs of unknown members.
    pub fn client(&self) -> &PeerClient {
        &self.shared.client
    }

    /// Replaces the list of peers. Links to peers that are still listed stay open. The link to a
    /// removed peer closes after a grace period, so that the peer can still receive queued messages
    /// and learn of its removal.
    pub fn update_peers(&self, wanted: Vec<Peer>) {
        let mut peers = self.lock();
        let is_wanted = |member: &MemberId| wanted.iter().any(|peer| peer.member == *member);
        let removed: Vec<_> = peers
            .members
            .extract_if(.., |member, _| !is_wanted(member))
            .collect();
        if !removed.is_empty() {
            for (member, _) in &removed {
                info!(peer = %format_args!("{:x}", member.0), "removed remote peer");
            }
            self.runtimes().requests.spawn(async move {
                tokio::time::sleep(REMOVAL_GRACE_PERIOD).await;
                drop(removed);
            });
        }
        for peer in wanted {
            if peer.member == self.shared.identity.member {
                continue;
            }
            peers.remotes.remove(&peer.member);
            match peers.members.get_mut(&peer.member) {
                Some(link) => link.update(peer.peer_urls),
                None => {
                    let link = Link::start(&self.shared, peer.member, peer.peer_urls);
                    peers.members.insert(peer.member, link);
                }
            }
        }
    }

    /// Queues messages without blocking, and then wakes the task of each affected queue once. If a
    /// queue is full or a peer is unreachable, the message is dropped and
    /// [`PeerEvent::Unreachable`] is reported.
    pub fn send(&self, messages: Vec<(MemberId, Message)>) {
        let mut to_wake: Vec<(MemberId, Route)> = Vec::new();
        let mut dropped: Vec<MemberId> = Vec::new();
        let peers = self.lock();
        for (to, message) in messages {
            let route = if let Some(link) = peers.members.get(&to) {
                link.offer(message)
            } else if let Some(remote) = peers.remotes.get(&to) {
                remote.pipeline.offer(message).then_some(Route::Pipeline)
            } else {
                continue;
            };
            match route {
                Some(route) if !to_wake.contains(&(to, route)) => to_wake.push((to, route)),
                Some(_) => {}
                None if !dropped.contains(&to) => dropped.push(to),
                None => {}
            }
        }
        for (to, route) in to_wake {
            peers.wake(to, route);
        }
        drop(peers);
        self.shared
            .deliver(dropped.into_iter().map(PeerEvent::Unreachable).collect());
    }

    /// Sends `message` and the snapshot data in a background task, concurrently with other traffic.
    /// Calls `done` with whether the peer stored the complete snapshot.
    pub fn send_snapshot(
        &self,
        to: MemberId,
        message: Message,
        snapshot: Bytes,
        done: impl FnOnce(bool) + Send + 'static,
    ) {
        let endpoint = self.lock().members.get(&to).and_then(|link| {
            let endpoint = link.picker.pick()?;
            Some((endpoint, Arc::clone(&link.picker), Arc::clone(&link.status)))
        });
        let Some((endpoint, picker, status)) = endpoint else {
            return done(false);
        };
        let shared = Arc::clone(&self.shared);
        let client = self.snapshots.clone();
        let bytes = snapshot.len();
        let index = message.snapshot.as_ref().map_or(0, |it| it.metadata.index);
        let mut index_min = self.snapshot_index_min.subscribe();
        self.runtimes().requests.spawn(async move {
            let peer = format!("{:x}", to.0);
            info!(peer, bytes, %endpoint, "sending database snapshot");
            let uri = endpoint.uri("/raft/snapshot");
            let headers = shared.headers.clone();
            let is_canceled = async { index_min.wait_for(|it| index < *it).await.is_ok() };
            let sent = tokio::select! {
                biased;
                sent = snapshot::send(&client, uri, headers, &message, snapshot) => sent,
                true = is_canceled => {
                    warn!(peer, "disk space is short; canceled the transfer of an old snapshot");
                    return done(false);
                }
            };
            match &sent {
                Ok(()) => {
                    status.activate();
                    status.sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
                    info!(peer, bytes, "sent database snapshot");
                }
                Err(error) => {
                    warn!(peer, bytes, %error, "failed to send database snapshot");
                    picker.mark_unreachable(&endpoint);
                    status.deactivate("snapshot", &error.to_string());
                    status.sent_failures.fetch_add(1, Ordering::Relaxed);
                    shared.deliver(vec![PeerEvent::Unreachable(to)]);
                }
            }
            done(sent.is_ok());
        });
    }

    /// Fails the transfers of snapshots before `index`, which frees their data.
    pub fn cancel_snapshots_before(&self, index: u64) {
        self.snapshot_index_min.send_replace(index);
    }

    /// Returns the status of the link to each peer.
    pub fn statuses(&self) -> Vec<PeerStatus> {
        self.lock()
            .members
            .values()
            .map(Link::read_status)
            .collect()
    }

    /// Returns the results of the recent probes of each peer.
    pub fn probe_summaries(&self) -> Vec<ProbeSummary> {
        let peers = self.lock();
        let links = peers.members.values();
        links.map(|it| it.status.probe_summary()).collect()
    }

    /// Waits until a link has become active or inactive since the previous call. Only one task may
    /// wait.
    pub async fn activity_changed(&self) {
        self.shared.activity.notified().await;
    }

    /// Queries the versions of all peers concurrently. The result is `None` for a peer that does
    /// not respond.
    pub async fn peer_versions(&self) -> Vec<(MemberId, Option<Versions>)> {
        let peers: Vec<_> = self
            .lock()
            .members
            .iter()
            .map(|(member, link)| (*member, link.picker.all()))
            .collect();
        let calls = peers.into_iter().map(|(member, endpoints)| async move {
            for endpoint in endpoints {
                match self.shared.client.versions(&endpoint).await {
                    Ok(versions) => return (member, Some(versions)),
                    Err(error) => {
                        warn!(peer = %format_args!("{:x}", member.0), %endpoint, %error, "failed to get versions");
                    }
                }
            }
            (member, None)
        });
        join_all(calls).await
    }

    /// Sends a small request to every peer that has none in flight. [`Self::has_responded_since`]
    /// returns the result.
    pub fn ping_peers(&self) {
        for link in self.lock().members.values() {
            link.ping.send(&self.shared, &link.picker);
        }
    }

    /// Returns whether `member` has responded to [`Self::ping_peers`] since `time`.
    pub fn has_responded_since(&self, member: MemberId, time: Instant) -> bool {
        let links = self.lock();
        let link = links.members.get(&member);
        link.is_some_and(|it| it.ping.has_response_since(time))
    }

    /// Forwards a learner promotion to the leader and returns the updated member list. `token` is
    /// the requesting client's auth token.
    pub async fn promote(
        &self,
        leader: MemberId,
        learner: MemberId,
        token: Option<HeaderValue>,
    ) -> Result<Vec<pb::Member>, CallError> {
        let call = move |client: PeerClient, endpoint| {
            let token = token.clone();
            async move { client.promote(&endpoint, learner, token).await }
        };
        self.forward(leader, |link| &link.request_permits, call)
            .await
    }

    /// Makes `member` perform a linearizable read, which completes once it has applied every entry
    /// that was committed before this call. Needs no credentials, and works with etcd 3.5 or later.
    pub async fn wait_until_caught_up(&self, member: MemberId) -> Result<(), CallError> {
        // This is the only request of etcd's peer protocol that performs such a read.
        let call = |client: PeerClient, endpoint| async move {
            client.downgrade_enabled(&endpoint).await.map(drop)
        };
        self.forward(member, |link| &link.request_permits, call)
            .await
    }

    /// Forwards a lease renewal to the leader and returns the TTL in seconds.
    pub async fn lease_renew(&self, leader: MemberId, id: LeaseId) -> Result<i64, CallError> {
        let batches = match self.lock().members.get(&leader) {
            Some(link) => Arc::clone(&link.renewal_batches),
            None => return Err(CallError::UnknownMember),
        };
        match batches.renew(id).await {
            Some(NOT_FOUND) => return Err(CallError::NotFound("lease not found".to_owned())),
            Some(ttl) => return Ok(ttl),
            None => {}
        }
        let call = move |client: PeerClient, endpoint| async move {
            client.lease_renew(&endpoint, id).await
        };
        self.forward(leader, |link| link.renewal_batches.single_permits(), call)
            .await
    }

    /// Queries the leader for the remaining TTL of a lease, and for its attached keys if `keys` is
    /// set.
    pub async fn lease_time_to_live(
        &self,
        leader: MemberId,
        id: LeaseId,
        keys: bool,
    ) -> Result<pb::LeaseTimeToLiveResponse, CallError> {
        let call = move |client: PeerClient, endpoint| async move {
            client.lease_time_to_live(&endpoint, id, keys).await
        };
        self.forward(leader, |link| &link.request_permits, call)
            .await
    }

    /// Waits for one of the link's `permits`, then runs `call` against each of the member's
    /// endpoints in turn, until one is reachable. Dropping the future cancels the call.
    async fn forward<T, F>(
        &self,
        member: MemberId,
        permits: fn(&Link) -> &Arc<Semaphore>,
        call: impl Fn(PeerClient, Endpoint) -> F + Send + 'static,
    ) -> Result<T, CallError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, CallError>> + Send + 'static,
    {
        let (permits, picker) = match self.lock().members.get(&member) {
            Some(link) => (Arc::clone(permits(link)), Arc::clone(&link.picker)),
            None => return Err(CallError::UnknownMember),
        };
        let shared = Arc::clone(&self.shared);
        // The call needs its own task. The caller is not polled while its client reads no
        // responses, and would keep the permit from all other clients for that long.
        let task = async move {
            let _permit = permits.acquire().await;
            let mut result = Err(CallError::UnknownMember);
            for endpoint in picker.all() {
                let attempt = call(shared.client.clone(), endpoint);
                result = attempt.await;
                if !matches!(result, Err(CallError::Unreachable(_))) {
                    break;
                }
            }
            result
        };
        let finished = run_on(&Handle::current(), task).await;
        finished.map_err(CallError::unreachable)?
    }

    /// Returns the endpoints of a peer, or an empty list if the peer is unknown.
    pub fn endpoints(&self, member: MemberId) -> Vec<Endpoint> {
        self.lock()
            .members
            .get(&member)
            .map(|link| link.picker.all())
            .unwrap_or_default()
    }

    pub(crate) fn deliver(&self, events: Vec<PeerEvent>) {
        self.shared.deliver(events);
    }

    pub(crate) fn is_known_member(&self, member: MemberId) -> bool {
        self.lock().members.contains_key(&member)
    }

    /// Handles a stream that the peer `from` has opened in order to receive messages. Returns an
    /// HTTP response body that drains this member's send queue for that peer. Returns `None` if
    /// `from` is not a known member.
    pub(crate) fn attach(&self, from: MemberId, stream: Stream) -> Option<SendQueueBody> {
        let peers = self.lock();
        let link = peers.members.get(&from)?;
        let shared = Arc::clone(&self.shared);
        let on_lost = Box::new(move || shared.deliver(vec![PeerEvent::Unreachable(from)]));
        link.status.activate();
        Some(
            link.send_queue(stream)
                .attach(Arc::clone(&link.status), on_lost),
        )
    }

    /// Records `process_id`, the random ID of a process that has opened a stream as member `from`.
    /// This is used to detect two processes that run with the same member ID.
    pub(crate) fn check_duplicate(&self, from: MemberId, process_id: &str) {
        if let Some(link) = self.lock().members.get(&from) {
            link.check_duplicate(from, process_id);
        }
    }

    /// Adds the size of a POST body to the peer's received bytes.
    pub(crate) fn record_received(&self, from: MemberId, bytes: usize) {
        if let Some(link) = self.lock().members.get(&from) {
            link.status
                .received_bytes
                .fetch_add(bytes as u64, Ordering::Relaxed);
        }
    }

    /// Registers the URLs of a sender that is not a known member yet, so that replies can reach it.
    pub(crate) fn add_remote(&self, from: MemberId, urls: &str) {
        let mut peers = self.lock();
        let known = peers.members.contains_key(&from) || peers.remotes.contains_key(&from);
        if known || from == self.shared.identity.member || peers.remotes.len() >= REMOTES_MAX {
            return;
        }
        let Some(remote) = Remote::start(&self.shared, from, urls) else {
            return;
        };
        peers.remotes.insert(from, remote);
        info!(
            peer = %format_args!("{:x}", from.0),
            urls,
            "added remote peer that is not yet a known member"
        );
    }

    fn lock(&self) -> MutexGuard<'_, Peers> {
        // Poisoning is harmless: map entries are inserted and removed whole.
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Shared {
    /// Reports `peer` if `headers` show that it is older than etcd 3.5.
    pub(super) fn report_legacy_peer(&self, peer: MemberId, headers: &HeaderMap) {
        if let Some(version) = legacy_version(headers)
            && let Some(callback) = self.on_legacy_peer.get()
        {
            callback(peer, version);
        }
    }

    pub(crate) fn deliver(&self, events: Vec<PeerEvent>) {
        if !events.is_empty() {
            (self.events)(events);
        }
    }

    /// Returns whether `message` is addressed to this member.
    pub(crate) fn is_recipient(&self, message: &Message) -> bool {
        message.to == self.identity.member.0
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared")
            .field("identity", &self.identity)
            .finish_non_exhaustive()
    }
}

impl Peers {
    fn wake(&self, to: MemberId, route: Route) {
        match (route, self.members.get(&to)) {
            (Route::Stream(stream), Some(link)) => link.send_queue(stream).wake(),
            (Route::Pipeline, Some(link)) => link.pipeline.wake(),
            (_, None) => {
                if let Some(remote) = self.remotes.get(&to) {
                    remote.pipeline.wake();
                }
            }
        }
    }
}
