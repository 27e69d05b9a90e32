//! Health and traffic counters of the link to one peer.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_core::primitives::types::MemberId;
use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::{debug, info, warn};

use super::probe_history::{ProbeHistory, ProbeSummary};

/// The current health and traffic counters of the link to one peer. All tasks that serve the link
/// share this value.
#[derive(Debug)]
pub(crate) struct Status {
    member: MemberId,
    link: Mutex<LinkHealth>,
    /// Notified when the link becomes active or inactive.
    activity: Arc<Notify>,
    pub(crate) sent_bytes: AtomicU64,
    pub(crate) received_bytes: AtomicU64,
    pub(crate) sent_failures: AtomicU64,
    pub(crate) received_failures: AtomicU64,
    disconnects: AtomicU64,
}

#[derive(Debug, Default)]
struct LinkHealth {
    active_since: Option<Instant>,
    round_trip: Option<Duration>,
    probes: u64,
    healthy: bool,
    history: ProbeHistory,
}

/// A point-in-time copy of the connection status and traffic counters for one peer. Used for
/// metrics and for the safety checks before a membership change.
#[derive(Clone, Copy, Debug)]
pub struct PeerStatus {
    /// The peer's member ID.
    pub member: MemberId,
    /// The time at which the link to the peer became active, or `None` if the link is inactive. A
    /// successful send or a new stream activates the link, and a failure deactivates it.
    pub active_since: Option<Instant>,
    /// Whether each of the two rafthttp streams to the peer is open, in the order
    /// `[msgapp, message]`. The peer opens these streams, and this member sends messages on them.
    pub streams: [bool; 2],
    /// Round-trip time of the last successful probe.
    pub round_trip: Option<Duration>,
    /// Number of successful health probes. When this number changes, `round_trip` holds a new
    /// sample.
    pub probes: u64,
    /// Whether the last probe succeeded.
    pub healthy: bool,
    /// Total bytes of Raft messages sent.
    pub sent_bytes: u64,
    /// Total bytes of Raft messages received.
    pub received_bytes: u64,
    /// Number of send failures: undelivered messages, and streams that broke with unsent messages.
    pub sent_failures: u64,
    /// Number of inbound streams that broke.
    pub received_failures: u64,
    /// Number of times that the link to the peer went from active to inactive because of a failure.
    pub disconnects: u64,
}

impl Status {
    pub(crate) fn new(member: MemberId, activity: Arc<Notify>) -> Self {
        Self {
            member,
            link: Mutex::default(),
            activity,
            sent_bytes: AtomicU64::new(0),
            received_bytes: AtomicU64::new(0),
            sent_failures: AtomicU64::new(0),
            received_failures: AtomicU64::new(0),
            disconnects: AtomicU64::new(0),
        }
    }

    pub(crate) fn member(&self) -> MemberId {
        self.member
    }

    /// Marks the link to the peer as active. Called after a message is sent successfully, or when a
    /// new stream opens.
    pub(crate) fn activate(&self) {
        let mut link = self.lock();
        if link.active_since.is_none() {
            link.active_since = Some(Instant::now());
            self.activity.notify_one();
            info!("peer-id" = %format_args!("{:x}", self.member.0), "peer became active");
        }
    }

    /// Marks the connection to the peer as inactive after a failure. `source` names the part that
    /// failed: a stream, a snapshot transfer, or the `pipeline`, which sends messages as HTTP POST
    /// requests.
    pub(crate) fn deactivate(&self, source: &str, reason: &str) {
        let peer = format_args!("{:x}", self.member.0);
        let error = format_args!("{source}: {reason}");
        if self.lock().active_since.take().is_some() {
            self.disconnects.fetch_add(1, Ordering::Relaxed);
            self.activity.notify_one();
            warn!("peer-id" = %peer, %error, "peer became inactive (message send to peer failed)");
        } else {
            debug!("peer-id" = %peer, %error, "peer deactivated again");
        }
    }

    pub(crate) fn record_probe(&self, round_trip: Option<Duration>) {
        let mut link = self.lock();
        link.healthy = round_trip.is_some();
        if round_trip.is_some() {
            link.round_trip = round_trip;
            link.probes += 1;
        }
    }

    /// See [`ProbeHistory::record`].
    pub(super) fn record_history(
        &self,
        duration: Duration,
        connect_error: Option<String>,
        clock_offset_seconds: Option<f64>,
    ) {
        let history = &mut self.lock().history;
        history.record(duration, connect_error, clock_offset_seconds);
    }

    pub(super) fn probe_summary(&self) -> ProbeSummary {
        self.lock().history.summary(self.member)
    }

    pub(crate) fn read(&self, streams: [bool; 2]) -> PeerStatus {
        let link = self.lock();
        PeerStatus {
            member: self.member,
            active_since: link.active_since,
            streams,
            round_trip: link.round_trip,
            probes: link.probes,
            healthy: link.healthy,
            sent_bytes: self.sent_bytes.load(Ordering::Relaxed),
            received_bytes: self.received_bytes.load(Ordering::Relaxed),
            sent_failures: self.sent_failures.load(Ordering::Relaxed),
            received_failures: self.received_failures.load(Ordering::Relaxed),
            disconnects: self.disconnects.load(Ordering::Relaxed),
        }
    }

    fn lock(&self) -> MutexGuard<'_, LinkHealth> {
        // Poisoning is harmless: the fields are independent values.
        self.link.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
