//! Graceful shutdown, after a signal or when the member stops on its own.
//!
//! A graceful shutdown transfers leadership and writes a checkpoint, each with a timeout. As in
//! etcd, a repeated signal normally does not interrupt the shutdown, because signals often arrive
//! twice: GNU `timeout` sends two, and so do scripts that signal a process and then its group. The
//! exception is a SIGINT (Ctrl-C) that arrives at least `DUPLICATE_SIGNAL_WINDOW` after the first
//! signal, which forces an immediate exit. If the shutdown hangs, a watchdog exits the process.

use std::time::Duration;

use quorate_core::boundary::Request;
use tokio::time::timeout;
use tracing::{info, warn};

use crate::event_loop::EventLoop;

/// The time after which a process that is still shutting down is forced to exit.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// A SIGINT is ignored as a duplicate if it arrives within this time after the signal that started
/// the shutdown.
#[cfg(not(madsim))]
const DUPLICATE_SIGNAL_WINDOW: Duration = Duration::from_secs(1);

/// How long a leader tries to transfer leadership. If that fails, the other members hold an
/// election.
const TRANSFER_TIMEOUT: Duration = Duration::from_millis(1500);

/// How long to wait for the final checkpoint. Abandoning it is safe because the WAL has every
/// entry.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(5);

#[cfg(madsim)]
pub(crate) use self::simulated::Signals;
#[cfg(not(madsim))]
pub(crate) use self::system::Signals;

#[cfg(not(madsim))]
mod system {
    use std::time::{Duration, Instant};

    use tokio::signal::unix::{Signal, SignalKind, signal};
    use tracing::{info, warn};

    use super::{DUPLICATE_SIGNAL_WINDOW, SHUTDOWN_TIMEOUT};
    use crate::host;

    const INTERRUPT: &str = "interrupt";

    /// Receives SIGINT and SIGTERM.
    pub(crate) struct Signals {
        interrupt: Signal,
        terminate: Signal,
    }

    impl Signals {
        /// Installs handlers for SIGINT and SIGTERM, so that neither signal kills the process.
        pub(crate) fn listen() -> std::io::Result<Self> {
            Ok(Self {
                interrupt: signal(SignalKind::interrupt())?,
                terminate: signal(SignalKind::terminate())?,
            })
        }

        /// Waits for the next signal and returns its name.
        pub(crate) async fn next(&mut self) -> &'static str {
            tokio::select! {
                _ = self.interrupt.recv() => INTERRUPT,
                _ = self.terminate.recv() => "terminated",
            }
        }

        /// Ensures that a graceful shutdown cannot hang. Call this when the shutdown begins. The
        /// process then exits immediately if the shutdown timeout expires, or if a SIGINT arrives.
        /// A SIGINT within `DUPLICATE_SIGNAL_WINDOW` of this call is ignored, because it can be a
        /// duplicate of the signal that started the shutdown.
        pub(crate) fn arm_forced_exit(mut self) {
            let since = Instant::now();
            tokio::spawn(async move {
                loop {
                    let name = self.next().await;
                    if forces_exit(name, since.elapsed()) {
                        warn!(
                            signal = name,
                            "received another signal; exiting immediately"
                        );
                        host::exit(1);
                    }
                    info!(
                        signal = name,
                        "received another signal; already shutting down"
                    );
                }
            });
            // Enforce the timeout on a separate thread, because the async runtime itself may hang.
            std::thread::spawn(|| {
                std::thread::sleep(SHUTDOWN_TIMEOUT);
                warn!("shutdown timed out; exiting immediately");
                host::exit(1);
            });
        }
    }

    /// Returns whether a repeated shutdown signal makes the process exit immediately, without
    /// finishing the graceful shutdown. `name` is the repeated signal, and `waited` is the time
    /// since the first signal.
    fn forces_exit(name: &str, waited: Duration) -> bool {
        name == INTERRUPT && waited >= DUPLICATE_SIGNAL_WINDOW
    }

    #[cfg(test)]
    mod tests {
        use super::*;

        #[test]
        fn only_a_late_interrupt_forces_an_exit() {
            assert!(!forces_exit("terminated", Duration::ZERO));
            assert!(!forces_exit("terminated", SHUTDOWN_TIMEOUT));
            assert!(!forces_exit(INTERRUPT, DUPLICATE_SIGNAL_WINDOW / 2));
            assert!(forces_exit(INTERRUPT, DUPLICATE_SIGNAL_WINDOW));
        }
    }
}

#[cfg(madsim)]
mod simulated {
    use super::SHUTDOWN_TIMEOUT;

    /// Receives the simulator's Ctrl-C.
    pub(crate) struct Signals;

    impl Signals {
        pub(crate) fn listen() -> std::io::Result<Self> {
            Ok(Self)
        }

        pub(crate) async fn next(&mut self) -> &'static str {
            // The simulated signal handler cannot fail.
            let _ = tokio::signal::ctrl_c().await;
            "interrupt"
        }

        pub(crate) fn arm_forced_exit(self) {
            tokio::spawn(async {
                tokio::time::sleep(SHUTDOWN_TIMEOUT).await;
                panic!("the shutdown of a simulated member takes too long");
            });
        }
    }
}

/// Transfers leadership if this member is the leader, then writes a checkpoint to speed up the next
/// start.
pub(crate) async fn prepare_to_stop(event_loop: &EventLoop) {
    let state = event_loop.state();
    let status = state.status();
    if status.leader == Some(state.member) {
        if status
            .members
            .iter()
            .filter(|member| !member.is_learner)
            .count()
            > 1
        {
            transfer_leadership(event_loop).await;
        } else {
            info!("skipped leadership transfer for single voting member cluster");
        }
    }
    match timeout(CHECKPOINT_TIMEOUT, event_loop.request(Request::Checkpoint)).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => warn!(error = %error, "cannot write a checkpoint at shutdown"),
        Err(_) => warn!("timed out writing a checkpoint at shutdown"),
    }
}

async fn transfer_leadership(event_loop: &EventLoop) {
    info!("leadership transfer starting");
    let transfer = event_loop.request(Request::TransferLeader(None));
    match timeout(TRANSFER_TIMEOUT, transfer).await {
        Ok(Ok(_)) => info!("leadership transfer finished"),
        Ok(Err(error)) => warn!(error = %error, "leadership transfer failed"),
        Err(_) => warn!("leadership transfer failed: timed out"),
    }
}
