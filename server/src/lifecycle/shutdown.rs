//! The steps of a graceful shutdown: a leadership transfer and a checkpoint, each with a timeout.

use std::time::Duration;

use quorate_core::internal::interface::Request;
use tokio::time::timeout;
use tracing::{info, warn};

use crate::event_loop::EventLoop;

/// The time after which a process that is still shutting down is forced to exit.
pub(crate) const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a leader tries to transfer leadership. If that fails, the other members hold an
/// election.
const TRANSFER_TIMEOUT: Duration = Duration::from_millis(1500);

/// How long to wait for the final checkpoint. Abandoning it is safe because the WAL has every
/// entry.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(5);

/// Transfers leadership if this member is the leader, then writes a checkpoint to speed up the next
/// start.
pub(crate) async fn prepare_to_stop(event_loop: &EventLoop) {
    let state = event_loop.state();
    let status = state.status();
    if status.leader == Some(state.member) {
        if status
            .members
            .iter()
            .filter(|member| !member.is_learner)
            .count()
            > 1
        {
            transfer_leadership(event_loop).await;
        } else {
            info!("skipped leadership transfer for single voting member cluster");
        }
    }
    match timeout(CHECKPOINT_TIMEOUT, event_loop.request(Request::Checkpoint)).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => warn!(error = %error, "cannot write a checkpoint at shutdown"),
        Err(_) => warn!("timed out writing a checkpoint at shutdown"),
    }
}

async fn transfer_leadership(event_loop: &EventLoop) {
    info!("leadership transfer starting");
    let transfer = event_loop.request(Request::TransferLeader(None));
    match timeout(TRANSFER_TIMEOUT, transfer).await {
        Ok(Ok(_)) => info!("leadership transfer finished"),
        Ok(Err(error)) => warn!(error = %error, "leadership transfer failed"),
        Err(_) => warn!("leadership transfer failed: timed out"),
    }
}
