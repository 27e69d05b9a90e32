//! Admission control for Snapshot RPCs.
//!
//! If a client reads its snapshot slowly, the server spills the snapshot to a file that is as large
//! as the database. To limit disk use, only a few Snapshot RPCs may run at a time, each in one
//! *slot*. When all slots are taken, a new RPC waits for a free one, or takes over the slot of a
//! client that has stopped reading. So the server cancels an RPC only if its client has stalled and
//! another client needs the slot.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use futures_util::stream::BoxStream;
use quorate_proto::etcdserverpb as pb;
use tokio::time::{Instant, sleep};
use tonic::Status;

/// The maximum number of concurrent Snapshot RPCs. It is two so that one slow client does not delay
/// every other backup.
const TRANSFERS_MAX: usize = 2;

/// A Snapshot RPC is canceled if its client has read nothing for this long, but only while another
/// Snapshot RPC is waiting to start.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The unsent messages of one Snapshot RPC. If the client is slow, the messages are buffered in a
/// temporary file. Dropping the stream frees that file.
pub(crate) type SnapshotStream = BoxStream<'static, Result<pb::SnapshotResponse, Status>>;

/// The Snapshot RPCs in progress, each with its state `T`.
pub(crate) struct Transfers<T>(Mutex<Vec<Weak<Slot<T>>>>);

/// Holds one running snapshot transfer. The number of slots is limited, so the server can cancel a
/// stalled transfer to free its slot. A transfer holds its slot's lock while it produces a message,
/// so it can be canceled only while it waits for its client to read.
pub(crate) type Slot<T> = tokio::sync::Mutex<Transfer<T>>;

#[derive(Debug)]
pub(crate) struct Transfer<T> {
    /// The state of the transfer. `None` if the transfer has not started, or if it was canceled
    /// because the client stopped reading.
    pub(crate) state: Option<T>,
    /// The last time that the client read a message of this transfer.
    last_progress: Instant,
}

impl<T> Transfer<T> {
    pub(crate) fn new(state: Option<T>) -> Self {
        let last_progress = Instant::now();
        Self {
            state,
            last_progress,
        }
    }

    pub(crate) fn record_progress(&mut self) {
        self.last_progress = Instant::now();
    }
}

impl<T> fmt::Debug for Transfers<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transfers").finish_non_exhaustive()
    }
}

impl<T> Default for Transfers<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> Transfers<T> {
    /// Waits until another transfer may start, and returns its slot. The transfer counts against
    /// the limit until the slot is dropped.
    pub(crate) async fn admit(&self) -> Arc<Slot<T>> {
        loop {
            if let Some(slot) = self.try_admit() {
                return slot;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    #[cfg(madsim)]
    pub(super) fn used(&self) -> u64 {
        let slots = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        slots.iter().filter(|it| it.strong_count() > 0).count() as u64
    }

    fn try_admit(&self) -> Option<Arc<Slot<T>>> {
        let mut slots = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        slots.retain(|slot| slot.strong_count() > 0);
        if slots.len() >= TRANSFERS_MAX {
            let evicted = slots.iter().position(evict_if_stalled)?;
            slots.remove(evicted);
        }
        let slot = Arc::new(Slot::new(Transfer::new(None)));
        slots.push(Arc::downgrade(&slot));
        Some(slot)
    }
}

/// Evicts the transfer in `slot` if its client has stalled. Returns `true` if the slot is now free,
/// because this call evicted the transfer or the transfer had already ended.
fn evict_if_stalled<T>(slot: &Weak<Slot<T>>) -> bool {
    slot.upgrade().is_none_or(|slot| {
        slot.try_lock().is_ok_and(|mut transfer| {
            transfer.last_progress.elapsed() >= STALL_TIMEOUT && transfer.state.take().is_some()
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_stalled_client_loses_its_slot_and_only_to_a_waiting_one() {
        let transfers = Transfers::default();
        let (reading, stalled) = (transfers.admit().await, transfers.admit().await);
        reading.lock().await.state = Some("a spill file");
        stalled.lock().await.state = Some("a spill file");
        assert!(transfers.try_admit().is_none());

        tokio::time::advance(100 * STALL_TIMEOUT).await;
        reading.lock().await.last_progress = Instant::now();
        assert!(stalled.lock().await.state.is_some());
        let third = transfers.admit().await;
        assert!(stalled.lock().await.state.is_none());
        assert!(reading.lock().await.state.is_some());
        assert!(transfers.try_admit().is_none());
        drop(third);
        assert!(transfers.try_admit().is_some());
    }
}
