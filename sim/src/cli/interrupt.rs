//! Ctrl-C while failures are looked into: the first one takes what was found so far, the second one ends the program.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

use signal_hook::consts::SIGINT;
use signal_hook::flag::{register, register_conditional_shutdown};

/// The status of a program that was ended so, as shells have it.
const SIGINT_EXIT_CODE: i32 = 130;

static INTERRUPTED: LazyLock<Arc<AtomicBool>> = LazyLock::new(|| {
    let interrupted = Arc::new(AtomicBool::new(false));
    // In this order, since the first signal must find it unset.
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

/// Whether the user wants what was found so far. From the first question on Ctrl-C means that.
pub(super) fn is_requested() -> bool {
    INTERRUPTED.load(Ordering::Relaxed)
}
