//! The steps of a graceful shutdown: a leadership transfer and a checkpoint, each with a timeout.
//!
//! Clients are served during that checkpoint, so it can lack the last writes. The `db` file is
//! stamped as complete only if a restore from that file alone is as good as one from etcd's.

use std::time::{Duration, Instant};

use quorate_backup::Moment;
use quorate_core::decisions::timeouts;
use quorate_core::files::checkpoint;
use quorate_core::primitives::types::Index;
use quorate_core::protocol::interface::{Request, Response};
use tokio::time::timeout;
use tracing::{info, warn};

use super::member::Member;
use crate::event_loop::EventLoop;
use crate::host::SharedDisk;

/// The time after which a process that is still shutting down is forced to exit.
pub(crate) const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// How long to wait for the final checkpoint. Abandoning it is safe because the WAL has every
/// entry.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(5);

/// A member writes a second checkpoint, for its last writes, only if the first took less than this.
/// Its clients are disconnected meanwhile, and cannot renew their leases.
const QUICK_CHECKPOINT: Duration = Duration::from_millis(500);

/// Transfers leadership, writes a checkpoint and disconnects the clients. Returns whether the `db`
/// file is complete.
pub(super) async fn save_and_disconnect(member: &mut Member) -> bool {
    let event_loop = member.event_loop.clone();
    step_down(&event_loop).await;
    let started = Instant::now();
    let saved = write_checkpoint(&event_loop, CHECKPOINT_TIMEOUT).await;
    let is_quick = started.elapsed() < QUICK_CHECKPOINT;
    member.disconnect_clients().await;
    // A joining member that has received nothing has only the placeholder.
    let Some(saved) = saved.filter(|index| *index > Index(0)) else {
        return false;
    };
    // A follower needs its last writes too, because the other members may be stopping as well.
    // After a restart, the commit index can lag behind acknowledged entries.
    let committed = event_loop.state().status().committed;
    let required = committed.max(member.recovered_index);
    if saved >= required {
        return true;
    }
    is_quick && write_checkpoint(&event_loop, 2 * QUICK_CHECKPOINT).await >= Some(required)
}

/// Stamps the `db` file as complete. Call this after the member's threads have exited.
pub(super) fn record_clean_stop(disk: &mut impl SharedDisk) {
    if let Err(error) = checkpoint::stamp_complete(disk, Moment::now().0) {
        warn!(%error, "cannot record the clean stop in the db file");
    }
}

async fn step_down(event_loop: &EventLoop) {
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
}

/// Returns the index of the checkpoint, if it was written in time.
async fn write_checkpoint(event_loop: &EventLoop, limit: Duration) -> Option<Index> {
    match timeout(limit, event_loop.request(Request::Checkpoint)).await {
        Ok(Ok(Response::Checkpointed(index))) => return Some(index),
        Ok(Ok(_)) => unreachable!("a checkpoint request has one kind of response"),
        Ok(Err(error)) => warn!(error = %error, "cannot write a checkpoint at shutdown"),
        Err(_) => warn!("timed out writing a checkpoint at shutdown"),
    }
    None
}

async fn transfer_leadership(event_loop: &EventLoop) {
    info!("leadership transfer starting");
    let transfer = event_loop.request(Request::TransferLeader(None));
    match timeout(timeouts::TRANSFER_AT_STOP, transfer).await {
        Ok(Ok(_)) => info!("leadership transfer finished"),
        Ok(Err(error)) => warn!(error = %error, "leadership transfer failed"),
        Err(_) => warn!("leadership transfer failed: timed out"),
    }
}
