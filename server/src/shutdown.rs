//! The end of the process: on a signal, or when the node itself stops.
//!
//! An orderly end hands leadership over and writes a checkpoint, each within a bound. More signals do not disturb it,
//! as in etcd: GNU `timeout` sends two, and so do scripts that stop a process and then its group. Only an operator who
//! has waited and then interrupts (Ctrl-C) ends it at once. Whatever hangs, a watchdog ends the process.

use std::time::Duration;

use quorate_core::boundary::Request;
use tokio::time::timeout;
use tracing::{info, warn};

use crate::event_loop::EventLoop;

/// From the first signal to the end of the process, whatever hangs.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// An interrupt that comes sooner after the first signal is an echo of it.
#[cfg(not(madsim))]
const DUPLICATE_SIGNAL_WINDOW: Duration = Duration::from_secs(1);

/// A leader that cannot hand over in this time leaves the others to elect.
const TRANSFER_TIMEOUT: Duration = Duration::from_millis(1500);

/// A checkpoint that takes longer is given up: the log holds everything.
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

    /// The signals that end the process.
    pub(crate) struct Signals {
        interrupt: Signal,
        terminate: Signal,
    }

    impl Signals {
        /// From now on the signals arrive here instead of ending the process.
        pub(crate) fn listen() -> std::io::Result<Self> {
            Ok(Self {
                interrupt: signal(SignalKind::interrupt())?,
                terminate: signal(SignalKind::terminate())?,
            })
        }

        /// Waits for the next one and gives its name.
        pub(crate) async fn next(&mut self) -> &'static str {
            tokio::select! {
                _ = self.interrupt.recv() => INTERRUPT,
                _ = self.terminate.recv() => "terminated",
            }
        }

        /// From now on the process ends: soon, or at once if an operator insists, or when the watchdog says so.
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
            // A thread, since the runtime may be what hangs.
            std::thread::spawn(|| {
                std::thread::sleep(SHUTDOWN_TIMEOUT);
                warn!("shutdown timed out; exiting immediately");
                host::exit(1);
            });
        }
    }

    /// Whether a signal that comes so long after the first one is to end the process without an orderly end.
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

    /// The interrupt that the simulator sends.
    pub(crate) struct Signals;

    impl Signals {
        pub(crate) fn listen() -> std::io::Result<Self> {
            Ok(Self)
        }

        pub(crate) async fn next(&mut self) -> &'static str {
            // It always comes.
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

/// What a member does for the others and for its next start before it goes.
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
