//! Retry loops with a deadline, for waiting on a cluster without fixed sleeps.

use std::time::{Duration, Instant};

use quorate_proto::errors;
use tonic::Status;

/// The timeout for waits in tests. Its only purpose is to end a test that would otherwise hang. A
/// passing test should never reach it, even on a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(120);

/// The overall timeout of [`until`].
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The default timeout of one attempt. Without it, a request to an unresponsive member would hang
/// instead of being retried.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay between two attempts.
const RETRY_DELAY: Duration = Duration::from_millis(25);

/// The error that a membership change returns until the peer connections have been up for five
/// seconds.
pub const UNHEALTHY: &str = errors::UNHEALTHY;
/// The error that promoting a learner returns until the learner has caught up with the leader.
pub const NOT_IN_SYNC: &str = errors::LEARNER_NOT_READY;

/// Polls `attempt` until it returns a value. Panics with `description` after [`TIMEOUT`].
pub async fn wait_for<T>(description: &str, mut attempt: impl AsyncFnMut() -> Option<T>) -> T {
    let polling = async {
        loop {
            if let Some(value) = attempt().await {
                return value;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    };
    let result = tokio::time::timeout(TIMEOUT, polling).await;
    result.unwrap_or_else(|_| panic!("timed out waiting until {description}"))
}

/// Polls `condition` until it holds. Panics with `description` after [`TIMEOUT`].
pub async fn wait_until(description: &str, mut condition: impl AsyncFnMut() -> bool) {
    wait_for(description, async || condition().await.then_some(())).await;
}

/// Retries `request` while it fails with `transient_error`, or with the error that a learner
/// returns for unsupported RPCs. Panics on any other error.
pub async fn until_accepted<T>(
    transient_error: &str,
    request: impl AsyncFn() -> Result<T, Status>,
) -> T {
    // A newly promoted member may still consider itself a learner, so retry that error too.
    let retryable = [transient_error, errors::NOT_SUPPORTED_FOR_LEARNER];
    let check = |error: &Status| assert!(retryable.contains(&error.message()), "{error:?}");
    let description = format!("the error {transient_error:?} stops");
    wait_for(&description, async || {
        request().await.inspect_err(check).ok()
    })
    .await
}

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
