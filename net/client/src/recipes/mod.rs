//! Coordination recipes. They use only the KV, Watch and Lease services.

mod list_watch;
mod observe;
mod ownership;
mod queue;
mod session;
mod sync_stream;

use std::time::Duration;

use tokio::time::sleep;

pub use self::list_watch::{ListWatch, Update};
pub use self::observe::ObserveStream;
pub use self::ownership::Ownership;
pub use self::session::Session;
use crate::error::{Error, Result};
use crate::raw::RetryLog;

const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Repeats a call until the cluster responds. For a write, the caller must explain why a duplicate,
/// even a delayed one, is harmless.
async fn outlast_outage<T, F>(action: &str, call: impl Fn() -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    let mut retry = Retry::default();
    loop {
        let error = match call().await {
            Ok(response) => return Ok(response),
            Err(error) => error,
        };
        retry.after(action, error).await?;
    }
}

/// The state of a loop that waits out an outage.
#[derive(Debug, Default)]
struct Retry {
    may_be_applied: bool,
    log: RetryLog,
}

impl Retry {
    /// Returns `error` if it is permanent. Otherwise, logs it and waits for the next attempt.
    async fn after(&mut self, action: &str, error: Error) -> Result<()> {
        self.may_be_applied |= error.is_outcome_unknown();
        if !error.is_transient() {
            // Rejecting this attempt does not undo an earlier one.
            return Err(match self.may_be_applied {
                true => error.into_outcome_unknown(),
                false => error,
            });
        }
        self.log.record(action, &error);
        sleep(RETRY_DELAY).await;
        Ok(())
    }
}
