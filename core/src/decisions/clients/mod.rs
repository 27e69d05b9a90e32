//! Decides what a member does with its clients' calls while it cannot serve them.
//!
//! The server executes these rules on sockets, and the simulator on its model of them, so that a
//! deployment scenario predicts what the server does.

mod leader_watch;
mod retries;

use std::time::Duration;

use super::availability::Availability;

pub use leader_watch::LeaderWatch;
pub use retries::{Fingerprint, Retries};

/// The Go client takes this message as proof that a write was not sent (`isSafeRetryMutableRPC`).
pub const GO_CLIENT_RETRY: &str = "there is no connection available";

/// A client library that can safely repeat a write on another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Library {
    /// etcd's Go client, which retries many times.
    EtcdGo,
    /// grpc-java, which retries once.
    GrpcJava,
}

/// The Go client's keep-alive stream, which a member can end to move it to another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeepAliveStream {
    /// Whether the stream is that of `KeepAlive`, and not of `KeepAliveOnce`.
    pub is_session: bool,
}

impl KeepAliveStream {
    /// Classifies a new stream. `KeepAliveOnce` requires no leader, and etcd rejects a stream that
    /// requires one and arrives without one.
    pub fn new(requires_leader: bool, has_leader: bool) -> Self {
        Self {
            is_session: requires_leader && has_leader,
        }
    }

    /// Returns whether a new renewal may later end the stream.
    ///
    /// The stream of a session must not keep more leases alive than on etcd. Watches do not move,
    /// so a lock waiter that kept its lease would get the lock without knowing, and block the whole
    /// queue.
    pub fn may_move(self, is_leader: bool) -> bool {
        !self.is_session || is_leader
    }

    /// Returns how long a member must be unable to serve before such a renewal ends the stream. A
    /// renewal needs only a path to the leader, so it can still succeed meanwhile.
    pub fn move_delay(self, has_leader: bool, election: Duration) -> Duration {
        if self.is_session {
            // An etcd leader renews without a quorum until it steps down, and ends the stream at
            // least two election timeouts later. Noticing the outage has taken the first of them.
            election
        } else if has_leader {
            // This covers two round trips to a leader.
            election / 4
        } else {
            // This only paces `KeepAliveOnce`, which retries without backoff.
            election / 20
        }
    }
}

/// Returns whether a call that requires a leader should wait for one instead of failing, because it
/// might not have failed on etcd. `is_movable` means that the call is a [`KeepAliveStream`].
pub fn awaits_leader(availability: &Availability, is_movable: bool, election: Duration) -> bool {
    let grace = if is_movable {
        // The stream may replace a diverted one, which etcd would have kept open for this long.
        LeaderWatch::ELECTIONS * election
    } else if availability.condition.can_serve() {
        // The member may have dropped its leader for an early election or an automatic transfer.
        election
    } else {
        Duration::ZERO
    };
    availability.leaderless_for.is_some_and(|it| it < grace)
}
