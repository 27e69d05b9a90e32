//! Ctrl-C while failures are looked into: the first one takes what was found so far, the second one ends the program.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

use signal_hook::consts::SIGINT;
use signal_hook::flag::{register, register_conditional_shutdown};

/// The status of a program that was ended so, as shells have it.
const ENDED: i32 = 130;

static WANTED: LazyLock<Arc<AtomicBool>> = LazyLock::new(|| {
    let wanted = Arc::new(AtomicBool::new(false));
    // In this order, since the first signal must find it unset.
    let listening = register_conditional_shutdown(SIGINT, ENDED, Arc::clone(&wanted))
        .and_then(|_| register(SIGINT, Arc::clone(&wanted)));
    if let Err(error) = listening {
        eprintln!(
            "cannot install the Ctrl-C handler, so Ctrl-C will discard partial results: {error}"
        );
    }
    wanted
});

/// Whether the user wants what was found so far. From the first question on Ctrl-C means that.
pub(super) fn is_wanted() -> bool {
    WANTED.load(Ordering::Relaxed)
}
