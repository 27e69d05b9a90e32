//! Gives a binary the signal handling that Go's runtime gives every program.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

use signal_hook::consts::signal::{
    SIGALRM, SIGINT, SIGIO, SIGPROF, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGVTALRM, SIGXCPU,
    SIGXFSZ,
};
use signal_hook::flag;

/// The signals that end a process by default, and that Go ignores. Log rotation scripts send some.
const IGNORED: [i32; 8] = [
    SIGUSR1, SIGUSR2, SIGALRM, SIGVTALRM, SIGPROF, SIGIO, SIGXCPU, SIGXFSZ,
];

/// By the shell's convention, the exit status after signal N is this number plus N.
const SIGNAL_EXIT_BASE: i32 = 128;

/// Whether SIGINT and SIGTERM make process 1 exit at once.
static EXITS_ON_STOP: LazyLock<Arc<AtomicBool>> = LazyLock::new(|| Arc::new(true.into()));

/// Ignores the signals that Go ignores. In process 1 of a container, also exits on SIGINT, SIGTERM
/// and SIGQUIT, because the kernel drops a signal for which that process has no handler.
///
/// # Errors
/// If a handler cannot be installed.
pub fn install() -> io::Result<()> {
    // Unlike `SIG_IGN`, a handler is not inherited by the commands that this process runs.
    let unused = Arc::new(AtomicBool::new(false));
    for signal in IGNORED.into_iter().chain(ignored_on_this_system()) {
        flag::register(signal, Arc::clone(&unused))?;
    }
    if std::process::id() != 1 {
        return Ok(());
    }
    let always = Arc::new(AtomicBool::new(true));
    for (signal, condition) in [
        (SIGQUIT, &always),
        (SIGINT, &*EXITS_ON_STOP),
        (SIGTERM, &*EXITS_ON_STOP),
    ] {
        let status = SIGNAL_EXIT_BASE + signal;
        flag::register_conditional_shutdown(signal, status, Arc::clone(condition))?;
    }
    Ok(())
}

/// Leaves SIGINT and SIGTERM to the handlers that the caller has just installed.
pub fn use_graceful_shutdown() {
    EXITS_ON_STOP.store(false, Ordering::SeqCst);
}

#[cfg(target_os = "linux")]
fn ignored_on_this_system() -> impl Iterator<Item = i32> {
    (libc::SIGRTMIN()..=libc::SIGRTMAX()).chain([libc::SIGPWR])
}

#[cfg(not(target_os = "linux"))]
fn ignored_on_this_system() -> impl Iterator<Item = i32> {
    std::iter::empty()
}
