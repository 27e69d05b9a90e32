//! Retry loops with a deadline, for waiting on a cluster without fixed sleeps.

pub use crate::compat::retry::*;
use std::time::{Duration, Instant};

/// The overall timeout for any wait on a cluster.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The default timeout of one attempt, so that a request to an unresponsive member is retried.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay between two attempts.
const RETRY_DELAY: Duration = Duration::from_millis(25);

/// Retries `attempt` until it succeeds. After [`WAIT_TIMEOUT`], returns an error that contains
/// `description` and the last attempt's error.
pub async fn until<T>(
    description: &str,
    attempt: impl AsyncFnMut() -> Result<T, String>,
) -> Result<T, String> {
    until_with_attempt_timeout(description, ATTEMPT_TIMEOUT, attempt).await
}

/// Retries `attempt` like [`until`], but abandons each attempt after `attempt_timeout`.
pub async fn until_with_attempt_timeout<T>(
    description: &str,
    attempt_timeout: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T, String>,
) -> Result<T, String> {
    let started = Instant::now();
    loop {
        let last_error = match tokio::time::timeout(attempt_timeout, attempt()).await {
            Ok(Ok(done)) => return Ok(done),
            Ok(Err(error)) => error,
            Err(_) => format!("no response within {attempt_timeout:?}"),
        };
        if started.elapsed() > WAIT_TIMEOUT {
            return Err(format!(
                "{description}: timed out after {WAIT_TIMEOUT:?}; last attempt: {last_error}"
            ));
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
