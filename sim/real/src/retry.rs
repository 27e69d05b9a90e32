//! Waiting for what must come: every wait here has a condition and an end.

pub use crate::compat::retry::*;
use std::time::{Duration, Instant};

/// How long a cluster may take for anything that it is waited for.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long one attempt may take: a request to a member that hangs is made anew.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time between two attempts.
const RETRY_DELAY: Duration = Duration::from_millis(25);

/// Attempts something until it works; the error says what was waited for and what the last attempt said.
pub async fn until<T>(
    description: &str,
    attempt: impl AsyncFnMut() -> Result<T, String>,
) -> Result<T, String> {
    until_with_attempt_timeout(description, ATTEMPT_TIMEOUT, attempt).await
}

/// The same with another limit on each attempt.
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
