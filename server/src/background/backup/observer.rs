//! Samples the member's Raft status on the main thread, as input for the backup state machine.
//!
//! The backup uses these samples to determine when each Raft entry was applied. To keep those
//! timestamps accurate, sampling also runs on followers, and never waits for the backup thread or
//! the backup storage.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_backup::{ClockReading, Moment, Observation};
use quorate_core::protocol::interface::Request;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::event_loop::EventLoop;
use crate::host;
use crate::state::ServerState;

/// The minimum time between two samples of the Raft status while it is changing. The backup derives
/// the timestamps of Raft entries from these samples. A restore with `--time` is therefore usually
/// accurate to within this interval.
const CHANGE_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone, Debug)]
pub(super) struct Observer {
    state: Arc<ServerState>,
    origin: Instant,
}

impl Observer {
    /// Starts sampling the member's Raft status on the thread of `event_loop`. Sampling continues
    /// until the returned receiver is dropped.
    pub(super) fn start(event_loop: &EventLoop) -> (Self, mpsc::UnboundedReceiver<Observation>) {
        let observer = Self {
            state: Arc::clone(event_loop.state()),
            origin: Instant::now(),
        };
        // This unbounded channel stays small, because the backup thread drains it every 100 ms and
        // never blocks.
        let (sender, receiver) = mpsc::unbounded_channel();
        // Take the first sample of the Raft status before any client is served, so that no client
        // write precedes the sample.
        let _ = sender.send(observer.observe(None));
        host::spawn(observer.clone().follow_changes(sender.clone()));
        host::spawn(observer.clone().confirm(event_loop.clone(), sender));
        (observer, receiver)
    }

    async fn follow_changes(self, sender: mpsc::UnboundedSender<Observation>) {
        let mut status = self.state.watch_status();
        while sender.send(self.observe(None)).is_ok() {
            sleep(CHANGE_INTERVAL).await;
            // The timeout forces a new sample of the Raft status even if it is unchanged. A recent
            // sample is therefore always available when an election happens.
            let _ = timeout(Observation::CONFIRM_INTERVAL, status.changed()).await;
        }
    }

    async fn confirm(self, event_loop: EventLoop, sender: mpsc::UnboundedSender<Observation>) {
        while !sender.is_closed() {
            let is_ready = Observation::can_confirm(&self.state.status());
            let before = self.now();
            if is_ready && event_loop.request(Request::ReadIndex).await.is_ok() {
                let _ = sender.send(self.observe(Some(before)));
            }
            sleep(Observation::CONFIRM_INTERVAL).await;
        }
    }

    /// Samples the member's Raft status. If a linearizable read has just succeeded, `confirmed` is
    /// the time at which that read started. Otherwise it is `None`.
    pub(super) fn observe(&self, confirmed: Option<ClockReading>) -> Observation {
        let before = confirmed.unwrap_or_else(|| self.now());
        let status = self.state.status();
        let times = (before, self.now());
        Observation::new(self.state.member, &status, times, confirmed.is_some())
    }

    pub(super) fn now(&self) -> ClockReading {
        ClockReading::new(Moment::now(), self.origin.elapsed())
    }

    /// Converts a monotonic timestamp from [`Observer::now`] to an `Instant`.
    pub(super) fn instant(&self, monotonic: Duration) -> Instant {
        self.origin + monotonic
    }
}
