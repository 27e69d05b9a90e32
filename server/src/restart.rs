//! Restarts the process in place after the member has lost state, so that it can rejoin its
//! cluster without a supervisor.
//!
//! `exec` keeps the process ID, and acts like a crash as far as the data directory is concerned.

use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::sync::OnceLock;
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant};

use quorate_daemon::log::flush;
use tracing::error;

use crate::host;
use crate::log::lines;

/// The minimum time between two starts, so that a failing disk cannot cause a busy loop.
const UPTIME_MIN: Duration = Duration::from_secs(3);

static REQUESTS: OnceLock<Sender<()>> = OnceLock::new();

/// Makes [`exit_or_restart`] restart the process. Call this on the main thread: the new process
/// inherits the priority and CPU affinity of the thread that starts here.
pub(crate) fn enable() -> std::io::Result<()> {
    let (sender, requests) = channel();
    let earliest = Instant::now() + UPTIME_MIN;
    let restart = move || {
        if requests.recv().is_ok() {
            std::thread::sleep(earliest.saturating_duration_since(Instant::now()));
            flush();
            let error = exec();
            lines::fatal(
                "cannot restart; start the member again to let it rejoin",
                &error,
            );
            host::exit(1);
        }
    };
    std::thread::Builder::new()
        .name("restart".to_owned())
        .spawn(restart)?;
    REQUESTS.get_or_init(|| sender);
    Ok(())
}

/// Ends this process after the member has lost state. `report` describes the loss.
pub(crate) fn exit_or_restart(report: &str) -> ! {
    let Some(requests) = REQUESTS.get() else {
        lines::fatal("exiting because this member's data is damaged", &report);
        host::exit(1);
    };
    let damage = report
        .trim_end_matches(quorate_core::repair::REMEDY)
        .trim_end();
    error!(
        error = damage,
        "this member's data is damaged; restarting to repair it or rejoin"
    );
    let _ = requests.send(());
    loop {
        std::thread::park();
    }
}

/// Replaces the process image. Returns only on failure.
fn exec() -> std::io::Error {
    let binary = match std::env::current_exe() {
        Ok(binary) => binary,
        Err(error) => return error,
    };
    let mut arguments = std::env::args_os();
    let name = PathBuf::from(arguments.next().unwrap_or_default());
    // Keep the process name if the binary was started through a link, such as `etcd`.
    let is_link = name.components().count() > 1 && name.canonicalize().is_ok_and(|it| it == binary);
    let path = if is_link { &name } else { &binary };
    Command::new(path).arg0(&name).args(arguments).exec()
}
