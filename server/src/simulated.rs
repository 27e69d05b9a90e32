//! The API through which the simulator starts, controls and observes a member under madsim.

use std::error::Error;

use quorate_core::protocol::interface::StopReason;
use tokio::time::{Instant, sleep};

use crate::config::Config;
pub use crate::config::tuning::Tuning;
use crate::host;
pub use crate::host::backup::BackupTarget;
pub use crate::host::director::{Director, EXITED, ThreadBody, UsageProbe, direct};
use crate::lifecycle::shutdown::SHUTDOWN_TIMEOUT;
use crate::lifecycle::start_error::StartError;
use crate::lifecycle::{self, Control, Exit, Stage};
use crate::telemetry::log::lines;

/// The error of a member whose graceful shutdown took so long that a real process would exit.
pub const SHUTDOWN_TIMED_OUT: &str = "shutdown timed out";

/// Runs a member on a simulated machine until it receives a signal or stops itself.
pub async fn run_member<D>(config: Config, disk: D) -> Result<(), impl Error>
where
    D: quorate_core::primitives::disk::Disk + Clone + 'static,
{
    if let Some(url) = config.listen_urls().find(|url| url.scheme.is_tls()) {
        return Err(StartError::NotOffered(url.to_string()));
    }
    let control = Control::default();
    let started = Instant::now();
    let signal = async {
        // The simulated signal handler cannot fail.
        let _ = tokio::signal::ctrl_c().await;
        lines::received_signal("interrupt");
        control.request_stop();
        std::future::pending().await
    };
    let hang = async {
        let mut stage = control.stage.subscribe();
        let started = stage.wait_for(|it| !matches!(it, Stage::Starting));
        if started.await.is_ok_and(|it| matches!(*it, Stage::Ready(_))) {
            host::director::with(|it| it.on_readiness(true));
        }
        let _ = stage.wait_for(|it| matches!(it, Stage::Stopping)).await;
        host::director::with(|it| it.on_readiness(false));
        sleep(SHUTDOWN_TIMEOUT).await;
    };
    let result = tokio::select! {
        biased;
        never = signal => never,
        result = lifecycle::run(&config, &control, &[], |_, _| Ok(disk)) => result,
        () = hang => Err(StartError::Stopped(SHUTDOWN_TIMED_OUT.to_owned())),
    };
    if let Some(delay) = lifecycle::restart_delay(&config, &result, started.elapsed()) {
        sleep(delay).await;
        // A real member drops its runtimes. Only a restart of the machine ends madsim's tasks.
        host::exit(0);
    }
    match result? {
        Exit::Requested | Exit::Stopped(StopReason::Removed) => Ok(()),
        Exit::Stopped(reason) => Err(StartError::Stopped(reason.to_string())),
    }
}
