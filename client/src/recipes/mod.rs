//! Coordination recipes. They use only the KV, Watch and Lease services.

mod list_watch;
mod observe;
mod ownership;
mod queue;
mod session;

use std::time::Duration;

use tokio::time::sleep;

pub use self::list_watch::{ListWatch, Update};
pub use self::observe::ObserveStream;
pub use self::ownership::Ownership;
pub use self::session::Session;
use crate::error::Result;

const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Repeats a call until the cluster responds. For a write, the caller must explain why a duplicate,
/// even a delayed one, is harmless.
async fn outlast_outage<T, F>(call: impl Fn() -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    let mut may_be_applied = false;
    loop {
        match call().await {
            Err(error) if error.is_transient() => may_be_applied |= error.is_outcome_unknown(),
            // Rejecting this attempt does not undo an earlier one.
            Err(error) if may_be_applied => return Err(error.into_outcome_unknown()),
            result => return result,
        }
        sleep(RETRY_DELAY).await;
    }
}
