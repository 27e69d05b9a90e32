//! Defers SIGINT and SIGTERM until the trial has saved its logs, stopped its processes and deleted
//! their gigabytes of data.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use signal_hook::consts::{SIGINT, SIGTERM};

use crate::error::Context as _;

/// How often a long wait should call [`check`].
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The signal that has arrived, or 0.
static SIGNAL: LazyLock<Arc<AtomicUsize>> = LazyLock::new(Arc::default);

/// Runs `work`, which must fail soon after [`check`] does. The process then dies from the signal,
/// because a shell would otherwise continue its loop or script.
pub(super) async fn defer<T>(work: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register_usize(signal, Arc::clone(&SIGNAL), signal as usize)
            .context("cannot handle signals")?;
    }
    let result = work.await;
    if let signal @ 1.. = SIGNAL.load(Ordering::Relaxed) {
        signal_hook::low_level::emulate_default_handler(signal as i32).context("cannot exit")?;
    }
    result
}

/// Fails once a signal has arrived.
pub(super) fn check() -> Result<(), String> {
    match SIGNAL.load(Ordering::Relaxed) {
        0 => Ok(()),
        _ => Err("interrupted".to_owned()),
    }
}

/// Never returns, except with the error of [`check`].
pub(super) async fn wait() -> Result<(), String> {
    loop {
        check()?;
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
