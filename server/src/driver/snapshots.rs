//! Receives snapshots from the leader, and writes them on a dedicated thread so that a slow disk
//! cannot delay heartbeats.
//!
//! A peer connection passes each chunk to the snapshot thread, which appends it to a temporary file.
//! Each chunk is acknowledged before the next is read from the connection, so at most one chunk is
//! in memory.
//!
//! After the last chunk, the snapshot thread syncs and loads the file, and sends
//! `Input::SnapshotReceived` to the Raft node, which decides whether to install the snapshot.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use bytes::Bytes;
use hyper::body::Body;
use quorate_core::files::checkpoint::SnapshotFileWriter;
use quorate_core::machine::replica;
use quorate_core::primitives::types::{Index, MemberId};
use quorate_core::protocol::interface::{Input, StopReason};
use quorate_core::state::apply::v2_data::V2Policy;
use quorate_core::store::lease;
use quorate_net::peer::IncomingSnapshot;
use quorate_proto::raftpb::Message;
use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::host::queue::Queue;
use crate::host::{SharedDisk, Worker};
use crate::telemetry::log::lines;
use crate::telemetry::metrics::Metrics;

/// The channel on which the snapshot thread reports the result of one step: writing a chunk, or
/// finishing a transfer.
type Ack = oneshot::Sender<Result<(), String>>;

/// One step of an incoming snapshot transfer. `id` identifies the transfer.
#[derive(Debug)]
pub(crate) enum Work {
    Begin {
        id: u64,
        index: Index,
        /// The JSON of etcd's v2 store, from the Raft message.
        v2_store: Bytes,
    },
    Chunk {
        id: u64,
        bytes: Bytes,
        ack: Ack,
    },
    /// All chunks have been received.
    Finish {
        id: u64,
        message: Box<Message>,
        ack: Ack,
    },
    Abandon {
        id: u64,
    },
}

/// The peer service's handle for passing incoming snapshots to the snapshot thread.
#[derive(Debug)]
pub(crate) struct SnapshotReceiver {
    work: Arc<Queue<Work>>,
    next_id: AtomicU64,
    /// Ensures that only one snapshot is received at a time. A leader never sends this member two
    /// snapshots at once, and a second transfer would double the disk load.
    permit: Semaphore,
}

/// A drop guard that aborts a snapshot transfer unless the transfer has finished. This also covers
/// a connection that closes mid-transfer, which cancels the receiving task.
struct TransferGuard<'a> {
    receiver: &'a SnapshotReceiver,
    id: u64,
    is_finished: bool,
}

impl SnapshotReceiver {
    pub(crate) fn new(work: Arc<Queue<Work>>) -> Self {
        Self {
            work,
            next_id: AtomicU64::new(0),
            permit: Semaphore::new(1),
        }
    }

    /// Receives a snapshot and stores it durably. Returns its size in bytes.
    pub(crate) async fn store<B>(
        &self,
        message: Message,
        mut incoming: IncomingSnapshot<B>,
    ) -> Result<u64, String>
    where
        B: Body<Data = Bytes> + Send + Unpin,
        B::Error: Display,
    {
        let permit = self.permit.try_acquire();
        let _permit =
            permit.map_err(|_| "another snapshot is already being received".to_owned())?;
        let id = self.next_id.fetch_add(1, Ordering::Relaxed) + 1;
        let snapshot = message
            .snapshot
            .as_ref()
            .ok_or("the message contains no snapshot")?;
        let index = Index(snapshot.metadata.index);
        let mut guard = TransferGuard {
            receiver: self,
            id,
            is_finished: false,
        };
        let v2_store = snapshot.data.clone().unwrap_or_default();
        self.work.push(Work::Begin {
            id,
            index,
            v2_store,
        });
        let mut length = 0;
        while let Some(bytes) = incoming.next().await? {
            length += bytes.len() as u64;
            let (ack, done) = oneshot::channel();
            self.work.push(Work::Chunk { id, bytes, ack });
            wait_for_ack(done).await?;
        }
        let (ack, done) = oneshot::channel();
        let message = Box::new(message);
        self.work.push(Work::Finish { id, message, ack });
        guard.is_finished = true;
        wait_for_ack(done).await?;
        Ok(length)
    }
}

async fn wait_for_ack(done: oneshot::Receiver<Result<(), String>>) -> Result<(), String> {
    done.await
        .unwrap_or_else(|_| Err("the member is shutting down".to_owned()))
}

impl Drop for TransferGuard<'_> {
    fn drop(&mut self) {
        if !self.is_finished {
            let id = self.id;
            self.receiver.work.push(Work::Abandon { id });
        }
    }
}

/// The state of the snapshot thread.
pub(crate) struct SnapshotWriter<D: SharedDisk> {
    disk: D,
    inbox: Arc<Queue<Input>>,
    lease: lease::Config,
    v2_policy: V2Policy,
    stop: mpsc::UnboundedSender<StopReason>,
    metrics: Arc<Metrics>,
    /// The transfers in progress, by ID. A transfer that could not begin holds that error
    /// instead.
    transfers: BTreeMap<u64, Result<IncomingTransfer<D>, String>>,
}

/// A snapshot that is being written, and the time at which its transfer started.
struct IncomingTransfer<D: SharedDisk> {
    writer: SnapshotFileWriter<D>,
    started: Instant,
}

impl<D: SharedDisk> Worker for SnapshotWriter<D> {
    type Item = Work;

    fn work(&mut self, batch: &mut Vec<Work>) {
        for work in batch.drain(..) {
            match work {
                Work::Begin {
                    id,
                    index,
                    v2_store,
                } => {
                    let transfer = self.begin(id, index, &v2_store);
                    self.transfers.insert(id, transfer);
                }
                Work::Chunk { id, bytes, ack } => {
                    let written = match self.transfers.get_mut(&id) {
                        Some(Ok(transfer)) => {
                            transfer.writer.write(&bytes).map_err(|e| e.to_string())
                        }
                        Some(Err(error)) => Err(error.clone()),
                        None => Err("the snapshot transfer was aborted".to_owned()),
                    };
                    // The send fails if the task that receives the snapshot was canceled.
                    let _ = ack.send(written);
                }
                Work::Finish { id, message, ack } => {
                    let _ = ack.send(self.finish(id, *message));
                }
                Work::Abandon { id } => {
                    if let Some(Ok(IncomingTransfer { writer, .. })) = self.transfers.remove(&id) {
                        // If this fails, the next start removes the file.
                        let _ = writer.abandon();
                    }
                }
            }
        }
    }

    fn on_close(self) {
        for transfer in self.transfers.into_values().flatten() {
            // If deleting the partial snapshot file fails, the member deletes it at its next
            // startup.
            let _ = transfer.writer.abandon();
        }
    }
}

impl<D: SharedDisk> SnapshotWriter<D> {
    pub(crate) fn new(
        disk: D,
        inbox: Arc<Queue<Input>>,
        lease: lease::Config,
        v2_policy: V2Policy,
        stop: mpsc::UnboundedSender<StopReason>,
        metrics: Arc<Metrics>,
    ) -> Self {
        Self {
            disk,
            inbox,
            lease,
            v2_policy,
            stop,
            metrics,
            transfers: BTreeMap::new(),
        }
    }

    /// Creates the file for a transfer. If the snapshot has v2 data, stops the member instead,
    /// because every retry would have that data too.
    fn begin(&self, id: u64, index: Index, v2_store: &[u8]) -> Result<IncomingTransfer<D>, String> {
        if let Err(error) = self.v2_policy.check_snapshot(v2_store) {
            // The send fails if the main thread is already shutting down.
            let _ = self.stop.send(StopReason::V2Data(error.clone()));
            return Err(error.to_string());
        }
        let writer = SnapshotFileWriter::begin(self.disk.clone(), index, id);
        Ok(IncomingTransfer {
            writer: writer.map_err(|error| error.to_string())?,
            started: Instant::now(),
        })
    }

    /// Syncs and loads the received snapshot, then passes it to the consensus thread together with
    /// its Raft message.
    fn finish(&mut self, id: u64, message: Message) -> Result<(), String> {
        let transfer = self
            .transfers
            .remove(&id)
            .ok_or("the snapshot transfer was aborted")??;
        let work = &self.metrics.work;
        let sync_started = Instant::now();
        let finished = transfer.writer.finish();
        let arrived = finished.map_err(|error| error.to_string())?;
        work.snapshot_synced.observe(sync_started.elapsed());
        work.snapshot_saved.observe(transfer.started.elapsed());
        work.installing.add(1);
        let read = replica::load_received_snapshot(&mut self.disk, arrived, self.lease);
        work.installing.add(-1);
        let mut snapshot = read.map_err(|error| error.to_string())?;
        match snapshot.reconcile(&message) {
            Ok(Some(reconciliation)) => lines::reconciled(&reconciliation),
            Ok(None) => {}
            Err(error) => tracing::warn!(error = error.to_string(), "rejected a snapshot"),
        }
        self.inbox.push(Input::SnapshotReceived {
            from: MemberId(message.from),
            message,
            snapshot,
        });
        Ok(())
    }
}
