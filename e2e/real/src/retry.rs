//! Forwards to the retry loops of [`quorate_testkit::retry`], so that the published
//! `quorate_sim_real::retry` paths keep working.

use std::time::Duration;

use quorate_testkit::retry;

pub use crate::compat::retry::*;

/// The overall timeout for any wait on a cluster.
pub const WAIT_TIMEOUT: Duration = retry::WAIT_TIMEOUT;

/// Retries `attempt` until it succeeds or `WAIT_TIMEOUT` has passed. Forwards to [`retry::until`].
pub async fn until<T>(
    description: &str,
    attempt: impl AsyncFnMut() -> Result<T, String>,
) -> Result<T, String> {
    retry::until(description, attempt).await
}

/// Retries `attempt`, and abandons any attempt that takes longer than `attempt_timeout`. Forwards
/// to [`retry::until_with_attempt_timeout`].
pub async fn until_with_attempt_timeout<T>(
    description: &str,
    attempt_timeout: Duration,
    attempt: impl AsyncFnMut() -> Result<T, String>,
) -> Result<T, String> {
    retry::until_with_attempt_timeout(description, attempt_timeout, attempt).await
}
