//! Handles Ctrl-C during shrinking and cause analysis. The first Ctrl-C stops the search and keeps
//! the best result so far; the second exits the process.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

use signal_hook::consts::SIGINT;
use signal_hook::flag::{register, register_conditional_shutdown};

/// The exit code that shells use for a process killed by SIGINT.
const SIGINT_EXIT_CODE: i32 = 130;

static INTERRUPTED: LazyLock<Arc<AtomicBool>> = LazyLock::new(|| {
    let interrupted = Arc::new(AtomicBool::new(false));
    // The first handler exits the process if the flag is already set, and the second handler sets
    // the flag. Handlers run in registration order, so the first Ctrl-C only sets the flag, and a
    // second Ctrl-C exits.
    let registered =
        register_conditional_shutdown(SIGINT, SIGINT_EXIT_CODE, Arc::clone(&interrupted))
            .and_then(|_| register(SIGINT, Arc::clone(&interrupted)));
    if let Err(error) = registered {
        eprintln!(
            "cannot install the Ctrl-C handler, so Ctrl-C will discard partial results: {error}"
        );
    }
    interrupted
});

/// Returns whether the user has pressed Ctrl-C. The first call installs the signal handler.
pub(super) fn is_requested() -> bool {
    INTERRUPTED.load(Ordering::Relaxed)
}
