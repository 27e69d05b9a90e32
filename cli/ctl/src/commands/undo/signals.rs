//! Lets a run record the outcome of its last writes before a signal ends it.

use futures_util::FutureExt as _;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::commands::lease_session::ShutdownSignal;
use crate::failure::Failure;

/// Listens for SIGINT, SIGTERM and SIGHUP.
pub(super) struct Signals {
    shutdown: ShutdownSignal,
    /// `None` under `nohup`, which a handler would defeat.
    hangup: Option<Signal>,
}

impl Signals {
    pub(super) fn new() -> Result<Self, Failure> {
        let hangup = ends_on_hangup().then(|| signal(SignalKind::hangup()));
        Ok(Self {
            shutdown: ShutdownSignal::new()?,
            hangup: hangup.transpose()?,
        })
    }

    pub(super) fn has_arrived(&mut self) -> bool {
        let hangup = self.hangup.as_mut().and_then(|it| it.recv().now_or_never());
        hangup.is_some() || self.shutdown.recv().now_or_never().is_some()
    }
}

fn ends_on_hangup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|it| it.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    // SIGHUP is the lowest bit.
    ignored.is_some_and(|mask| mask & 1 == 0)
}
