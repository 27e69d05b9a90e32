//! Verifies the stored values that a write depends on, before it is proposed. See [`ValueReads`].

use std::time::Duration;

use quorate_core::state::auth::{Identity, Rules};
use quorate_core::store::request::value_reads::ValueReads;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::budget::read_cold;
use super::caller::Caller;

const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Fails if a value in `reads` is damaged, and no member supplies a copy within an election
/// timeout.
pub(crate) async fn check(caller: &Caller, reads: ValueReads) -> Result<(), Status> {
    if reads.are_in_memory(&caller.state().view) {
        return Ok(());
    }
    // Boxed so that this rare path does not enlarge the future of every write.
    Box::pin(verify(caller, reads)).await
}

async fn verify(caller: &Caller, reads: ValueReads) -> Result<(), Status> {
    // A caller must not cause a scan that it may not read. Its write is rejected when it is
    // applied.
    let may_scan = |rules: &Rules, identity: &Identity| {
        let mut scans = reads.ranges().filter(|(_, end)| !end.is_empty());
        scans.try_for_each(|(key, end)| rules.permit_range(identity, key, end))
    };
    if caller.permit(may_scan).await.is_err() {
        return Ok(());
    }
    let state = caller.state();
    let deadline = Instant::now() + state.limits.election_timeout();
    loop {
        let (view, reads) = (state.view.clone(), reads.clone());
        match read_cold(state, move || reads.verify(&view)).await {
            Err(_) if Instant::now() < deadline => sleep(RETRY_DELAY).await,
            verified => return verified,
        }
    }
}
