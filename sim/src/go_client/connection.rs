//! How grpc-go chooses a connection, gives one up, and opens it again.

use std::time::Duration;

/// An attempt to connect fails if the server's settings have not arrived by then.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// The delay after the first failure to connect.
pub const RECONNECT_DELAY: Duration = Duration::from_secs(1);
const RECONNECT_DELAY_MAX: Duration = Duration::from_secs(120);

/// Returns the delay before the next attempt to connect, after `failures` earlier ones have also
/// failed. grpc-go varies every delay but the first by up to a fifth, which `percent` stands for.
pub fn reconnect_delay(failures: u32, percent: u32) -> Duration {
    let grow = |delay: Duration, _| (delay * 8 / 5).min(RECONNECT_DELAY_MAX);
    match failures {
        0 => RECONNECT_DELAY,
        _ => (0..failures).fold(RECONNECT_DELAY, grow) * percent / 100,
    }
}

/// The round-robin balancer. It checks no health, so a member gets its share of the calls for as
/// long as its connection stays open.
#[derive(Debug)]
pub struct Rotation<T> {
    /// The established connections.
    pub ready: Vec<T>,
    picks: usize,
}

impl<T> Default for Rotation<T> {
    fn default() -> Self {
        Self {
            ready: Vec::new(),
            picks: 0,
        }
    }
}

impl<T> Rotation<T> {
    /// Returns the connection for the next call. Without one, the call waits.
    pub fn pick(&mut self) -> Option<&T> {
        self.picks += 1;
        self.ready.get(self.picks.checked_rem(self.ready.len())?)
    }

    /// Advances the rotation. grpc-go restarts it at a random position after every change.
    pub fn skip(&mut self, picks: usize) {
        self.picks += picks;
    }
}

/// The client's `DialKeepAliveTime` and `DialKeepAliveTimeout`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keepalive {
    /// The client sends a ping after this long without data from the server.
    pub time: Duration,
    /// The client closes the connection if a ping gets no response within this time. It is also
    /// the socket's `TCP_USER_TIMEOUT`, which limits how long any data may stay unacknowledged.
    pub timeout: Duration,
}

impl Keepalive {
    /// grpc-go raises a shorter `time` to this.
    pub const TIME_MIN: Duration = Duration::from_secs(10);
    /// The `timeout` of a client that sets only `time`.
    pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(20);
    /// The settings of kube-apiserver (`storagebackend/factory/etcd3.go`).
    pub const KUBE_APISERVER: Self = Self {
        time: Duration::from_secs(30),
        timeout: Duration::from_secs(10),
    };
}

/// The keepalive pings of one connection.
#[derive(Clone, Copy, Debug)]
pub struct Pings {
    keepalive: Keepalive,
    last_read: Duration,
    /// When the client sent a ping, if it has read nothing since.
    sent: Option<Duration>,
}

/// The action that is due on a silent connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PingAction {
    /// The client sends a ping.
    Send,
    /// The client closes the connection.
    Close,
}

impl Pings {
    /// Starts the pings of a connection that was established at `now`.
    pub fn new(keepalive: Keepalive, now: Duration) -> Self {
        Self {
            keepalive,
            last_read: now,
            sent: None,
        }
    }

    /// Records that any data has arrived.
    pub fn on_read(&mut self, now: Duration) {
        self.last_read = now;
        self.sent = None;
    }

    /// Returns when the next action is due. A connection without calls sends no ping.
    pub fn due(&self, has_calls: bool) -> Option<Duration> {
        match self.sent {
            Some(sent) => Some(sent + self.keepalive.timeout),
            None if has_calls => {
                Some(self.last_read + self.keepalive.time.max(Keepalive::TIME_MIN))
            }
            None => None,
        }
    }

    /// Returns the action that the caller must take now, if any.
    pub fn poll(&mut self, now: Duration, has_calls: bool) -> Option<PingAction> {
        self.due(has_calls).filter(|due| *due <= now)?;
        if self.sent.is_some() {
            return Some(PingAction::Close);
        }
        self.sent = Some(now);
        Some(PingAction::Send)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_silent_connection_with_calls_is_closed() {
        let at = Duration::from_secs;
        let keepalive = Keepalive {
            time: at(1),
            timeout: at(3),
        };
        let mut pings = Pings::new(keepalive, at(0));
        assert_eq!(pings.poll(at(9), true), None);
        assert_eq!(pings.poll(at(11), false), None);
        assert_eq!(pings.poll(at(12), true), Some(PingAction::Send));
        pings.on_read(at(14));
        assert_eq!(pings.poll(at(23), true), None);
        assert_eq!(pings.poll(at(24), true), Some(PingAction::Send));
        assert_eq!(pings.poll(at(27), false), Some(PingAction::Close));
    }

    #[test]
    fn the_backoff_grows_up_to_two_minutes() {
        let delays = [0, 1, 2, 50].map(|failures| reconnect_delay(failures, 100).as_millis());
        assert_eq!(delays, [1000, 1600, 2560, 120_000]);
    }
}
