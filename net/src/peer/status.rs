//! Health and traffic counters of the link to one peer.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_core::primitives::types::MemberId;
use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::{debug, info, warn};

use super::limits::STREAM_HEARTBEAT;
use super::probe_history::{ProbeHistory, ProbeSummary};

/// A longer silence on both streams from a peer is an outage, because even an idle one has
/// heartbeats.
const CONTACT_GAP_MAX: Duration = STREAM_HEARTBEAT.saturating_add(Duration::from_millis(500));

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
    contact: Option<Contact>,
    round_trip: Option<Duration>,
    probes: u64,
    healthy: bool,
    history: ProbeHistory,
}

/// The latest period in which the peer's streams have delivered data without an outage.
#[derive(Clone, Copy, Debug)]
struct Contact {
    first: Instant,
    last: Instant,
}

impl LinkHealth {
    fn in_contact_since(&self, now: Instant) -> Option<Instant> {
        let contact = self.contact.filter(|it| now <= it.last + CONTACT_GAP_MAX);
        contact.map(|it| it.first)
    }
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

    /// Records that one of the peer's streams has delivered data.
    pub(super) fn record_contact(&self, now: Instant) {
        let mut link = self.lock();
        let first = link.in_contact_since(now).unwrap_or(now);
        link.contact = Some(Contact { first, last: now });
    }

    /// Returns how long the peer's streams have delivered data without an outage.
    pub(super) fn contact_duration(&self, now: Instant) -> Duration {
        now - self.lock().in_contact_since(now).unwrap_or(now)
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the duration of the contact after 5 s, if data has arrived at `times_ms`.
    fn contact_ms(times_ms: &[u64]) -> u128 {
        let (status, start) = (Status::new(MemberId(2), Arc::default()), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        for &time in times_ms {
            status.record_contact(at(time));
        }
        status.contact_duration(at(5000)).as_millis()
    }

    #[test]
    fn heartbeats_of_an_idle_stream_keep_up_the_contact() {
        assert_eq!(contact_ms(&[0, 1667, 3334]), 5000);
    }

    #[test]
    fn outage_ends_the_contact_even_if_it_is_interrupted_or_over() {
        assert_eq!(contact_ms(&[]), 0);
        assert_eq!(contact_ms(&[0, 900]), 0);
        assert_eq!(contact_ms(&[0, 900, 4000]), 1000);
    }
}
