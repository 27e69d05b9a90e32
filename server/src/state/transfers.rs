//! Admission control for Snapshot RPCs.
//!
//! If a client reads slowly, the server spills its snapshot to a file as large as the database.
//! Only a few Snapshot RPCs are therefore allowed to run at a time, and each occupies a *slot*. A
//! further RPC waits for a free slot, or takes over the slot of a client that has stopped reading.
//! An RPC is canceled only if its client makes no progress and another client needs its slot.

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

/// If a client has read nothing for this long and another Snapshot RPC is waiting, the stalled RPC
/// is canceled.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The unsent messages of one Snapshot RPC. Dropping the stream frees the temporary file that
/// buffers them for a slow client.
pub(crate) type SnapshotStream = BoxStream<'static, Result<pb::SnapshotResponse, Status>>;

/// The Snapshot RPCs in progress, each with its state `T`.
pub(crate) struct Transfers<T>(Mutex<Vec<Weak<Slot<T>>>>);

/// Holds one running snapshot transfer. The number of slots is limited, so a stalled transfer can
/// be evicted to free its slot. A transfer holds its slot's lock while it produces a message.
/// Eviction is therefore possible only while the transfer waits for its client to read.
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

/// Evicts the transfer in `slot` if its client has stalled. Returns whether the slot is free.
fn evict_if_stalled<T>(slot: &Weak<Slot<T>>) -> bool {
    slot.upgrade().is_none_or(|slot| {
        slot.try_lock().is_ok_and(|mut transfer| {
            transfer.last_progress.elapsed() >= STALL_TIMEOUT && transfer.state.take().is_some()
        })
    })
}

#[cfg(all(test, not(madsim)))]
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
