//! Runs an embedded member as the owner of its process: handles signals, notifies systemd, and
//! exits if the shutdown hangs.
//!
//! As in etcd, a repeated signal normally does not interrupt the shutdown, because signals often
//! arrive twice: GNU `timeout` sends two, and so do scripts that signal a process and then its
//! group. Only a later SIGINT (Ctrl-C) forces an immediate exit.

use std::io;
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, sleep_until};
use tracing::{info, warn};

use crate::config::Config;
use crate::embed::{Error, Member};
use crate::lifecycle::Stage;
use crate::lifecycle::shutdown::SHUTDOWN_TIMEOUT;
use crate::telemetry::log::lines;

/// A SIGINT is ignored as a duplicate if it arrives within this time after the first signal.
const DUPLICATE_SIGNAL_WINDOW: Duration = Duration::from_secs(1);

const INTERRUPT: &str = "interrupt";

/// Runs a member until it stops. Returns the result of [`Member::stopped`] along with the member,
/// which may still be releasing its resources.
pub(crate) fn serve(
    config: Config,
    arguments: &[String],
) -> io::Result<(Member, Result<(), Error>)> {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().build()?.block_on(async {
        let interrupt = signal(SignalKind::interrupt())?;
        let terminate = signal(SignalKind::terminate())?;
        quorate_daemon::signals::use_graceful_shutdown();
        let member = Member::spawn(config, arguments.to_vec())?;
        let outcome = tokio::select! {
            biased;
            outcome = member.stopped() => outcome,
            () = handle_signals(&member, interrupt, terminate) => exit(),
            () = follow_stages(&member) => exit(),
        };
        Ok((member, outcome))
    })
}

/// Stops `member` at the first signal. Returns if another signal forces an exit.
async fn handle_signals(member: &Member, mut interrupt: Signal, mut terminate: Signal) {
    let mut next = async || {
        tokio::select! {
            _ = interrupt.recv() => INTERRUPT,
            _ = terminate.recv() => "terminated",
        }
    };
    lines::received_signal(next().await);
    member.request_stop();
    let since = Instant::now();
    loop {
        let signal = next().await;
        if forces_exit(signal, since.elapsed()) {
            warn!(signal, "received another signal; exiting immediately");
            return;
        }
        info!(signal, "received another signal; already shutting down");
    }
}

/// Notifies systemd when `member` is ready. Returns if its shutdown times out.
async fn follow_stages(member: &Member) {
    let mut stages = member.watch_stage();
    loop {
        let stage = stages.borrow_and_update().clone();
        if matches!(stage, Stage::Ready(_)) {
            quorate_daemon::notify::ready();
        }
        let deadline = Instant::now() + SHUTDOWN_TIMEOUT;
        tokio::select! {
            _ = stages.changed() => {}
            () = sleep_until(deadline), if matches!(stage, Stage::Stopping) => break,
        }
    }
    warn!("shutdown timed out; exiting immediately");
}

/// Returns whether a repeated signal, `waited` after the first, ends the graceful shutdown.
fn forces_exit(name: &str, waited: Duration) -> bool {
    name == INTERRUPT && waited >= DUPLICATE_SIGNAL_WINDOW
}

fn exit() -> ! {
    quorate_daemon::log::flush();
    std::process::exit(1)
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
