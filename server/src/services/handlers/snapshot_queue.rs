//! The queue between the thread that generates a snapshot and the task that sends it.
//!
//! The queue holds a few chunks in memory, and can spill further ones to an unlinked temporary
//! file. That file can be as large as the store, so only the sending end touches it. Reading or
//! deleting it on an IO thread would stall that thread's clients for seconds.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_core::primitives::disk::{DiskError, DiskErrorKind};
use tokio::sync::mpsc;

use crate::disk::truncate_gradually;
use crate::host::lock;
use crate::telemetry::metrics::Metrics;
use crate::vitals::{Spool, Vitals};

/// The maximum number of chunks in memory, each about 1 MiB. A simulated member has no limit,
/// because it must not spill to a real file.
pub(super) const QUEUED_CHUNKS_MAX: usize = if cfg!(madsim) { 1 << 20 } else { 4 };

/// The size of each chunk that is read back from the spill file.
const SPILLED_CHUNK_BYTES: usize = 1 << 20;

/// A message from the snapshot writer. The sequence is `Length`, any number of `Data`, then
/// `Digest`. `Failed` ends the sequence at any point.
#[derive(Debug)]
pub(crate) enum SnapshotChunk {
    /// The size of the snapshot in bytes, excluding the digest.
    Length(u64),
    /// The next bytes of the snapshot.
    Data(Bytes),
    /// The SHA-256 digest of the snapshot.
    Digest([u8; 32]),
    /// The error that ended the snapshot.
    Failed(String),
}

/// The sending end of a snapshot stream. Its methods block the thread.
#[derive(Debug)]
pub(super) struct SnapshotSender {
    chunks: mpsc::UnboundedSender<SnapshotChunk>,
    backpressure: Arc<Backpressure>,
    spill_path: PathBuf,
    /// The bytes that follow those in `chunks`. The file is created when it is first needed.
    spilled: Option<Spool>,
    vitals: Arc<Vitals>,
    metrics: Arc<Metrics>,
}

/// The receiving end of a snapshot stream. Dropping it stops the sender.
#[derive(Debug)]
pub(crate) struct SnapshotReceiver {
    chunks: mpsc::UnboundedReceiver<SnapshotChunk>,
    backpressure: Arc<Backpressure>,
}

/// Creates a queue that spills to a file at `spill_path`. That path must not be in use.
pub(super) fn snapshot_queue(
    spill_path: PathBuf,
    vitals: Arc<Vitals>,
    metrics: Arc<Metrics>,
) -> (SnapshotSender, SnapshotReceiver) {
    let (sender, chunks) = mpsc::unbounded_channel();
    let backpressure = Arc::new(Backpressure::default());
    let sender = SnapshotSender {
        chunks: sender,
        backpressure: Arc::clone(&backpressure),
        spill_path,
        spilled: None,
        vitals,
        metrics,
    };
    let receiver = SnapshotReceiver {
        chunks,
        backpressure,
    };
    (sender, receiver)
}

impl SnapshotSender {
    pub(super) fn send_length(&self, bytes: u64) -> Result<(), DiskError> {
        self.send(SnapshotChunk::Length(bytes))
    }

    /// Waits until [`Self::send_data`] would not spill. Subtracts the time spent waiting from
    /// `budget`, and returns `false` if the budget runs out first.
    pub(super) fn wait_for_room(&self, budget: &mut Duration) -> Result<bool, DiskError> {
        let start = Instant::now();
        let has_room = self.backpressure.wait_for_room(*budget);
        *budget = budget.saturating_sub(start.elapsed());
        has_room
    }

    pub(super) fn has_spilled(&self) -> bool {
        self.spilled.is_some()
    }

    /// Queues `bytes` without waiting for the receiver. They are spilled only if the receiver is
    /// behind, so one that catches up causes no more disk writes.
    pub(super) fn send_data(&mut self, bytes: &[u8]) -> Result<(), DiskError> {
        if self.send_spilled(Duration::ZERO)? && self.backpressure.wait_for_room(Duration::ZERO)? {
            return self.send(SnapshotChunk::Data(Bytes::copy_from_slice(bytes)));
        }
        self.metrics.work.backup_spilled.add(bytes.len() as u64);
        self.spill(bytes)
            .map_err(|error| self.spill_error("write", &error))
    }

    /// Sends the spilled bytes, however long the receiver takes, and then the digest or the error.
    pub(super) fn finish(mut self, digest: Result<[u8; 32], String>) {
        let digest = digest.and_then(|digest| match self.send_spilled(Duration::MAX) {
            Ok(_) => Ok(digest),
            Err(error) => Err(error.to_string()),
        });
        // Sending fails only if the receiver was dropped, which needs no handling.
        let _ = self.send(digest.map_or_else(SnapshotChunk::Failed, SnapshotChunk::Digest));
        if let Some(Ok(file)) = self.spilled.as_ref().map(Spool::try_clone_file) {
            truncate_gradually(&file);
        }
    }

    /// Moves the spilled bytes to memory, and waits up to `timeout` for room for each chunk.
    /// Returns whether it moved all of them.
    fn send_spilled(&mut self, timeout: Duration) -> Result<bool, DiskError> {
        while let Some(spool) = self.spilled.as_mut().filter(|it| !it.is_empty()) {
            if !self.backpressure.wait_for_room(timeout)? {
                return Ok(false);
            }
            let bytes = spool.pop(SPILLED_CHUNK_BYTES);
            let bytes = bytes.map_err(|error| self.spill_error("read", &error))?;
            self.send(SnapshotChunk::Data(bytes.into()))?;
        }
        Ok(true)
    }

    fn send(&self, chunk: SnapshotChunk) -> Result<(), DiskError> {
        if matches!(chunk, SnapshotChunk::Data(_)) {
            lock(&self.backpressure.state).queued_chunks += 1;
        }
        self.chunks.send(chunk).map_err(|_| disconnected())
    }

    fn spill(&mut self, bytes: &[u8]) -> io::Result<()> {
        let spool = match &mut self.spilled {
            Some(spool) => spool,
            None => {
                let file = create_unlinked(&self.spill_path)?;
                self.spilled.insert(self.vitals.space.spools.add(file))
            }
        };
        spool.push(bytes)
    }

    fn spill_error(&self, operation: &'static str, error: &io::Error) -> DiskError {
        DiskError {
            operation,
            path: self.spill_path.display().to_string(),
            kind: DiskErrorKind::Failed,
            message: error.to_string(),
        }
    }
}

impl SnapshotReceiver {
    /// Returns the next chunk, or `None` if the writer has exited.
    pub(crate) async fn next(&mut self) -> Option<SnapshotChunk> {
        let chunk = self.chunks.recv().await;
        if matches!(chunk, Some(SnapshotChunk::Data(_))) {
            lock(&self.backpressure.state).queued_chunks -= 1;
            self.backpressure.changed.notify_one();
        }
        chunk
    }

    #[cfg(test)]
    pub(super) fn queued_chunks(&self) -> usize {
        lock(&self.backpressure.state).queued_chunks
    }
}

impl Drop for SnapshotReceiver {
    fn drop(&mut self) {
        self.chunks.close();
        lock(&self.backpressure.state).is_closed = true;
        self.backpressure.changed.notify_one();
    }
}

/// Bounds the number of chunks in memory.
#[derive(Debug, Default)]
struct Backpressure {
    state: Mutex<QueueState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct QueueState {
    /// The number of data chunks that were sent but not yet received.
    queued_chunks: usize,
    /// Whether the receiver has been dropped.
    is_closed: bool,
}

impl Backpressure {
    /// Waits until one more chunk fits. Returns `false` if `timeout` passes first.
    fn wait_for_room(&self, timeout: Duration) -> Result<bool, DiskError> {
        let is_full =
            |queue: &mut QueueState| queue.queued_chunks >= QUEUED_CHUNKS_MAX && !queue.is_closed;
        let (queue, timed_out) = self
            .changed
            .wait_timeout_while(lock(&self.state), timeout, is_full)
            .unwrap_or_else(PoisonError::into_inner);
        if queue.is_closed {
            return Err(disconnected());
        }
        Ok(!timed_out.timed_out())
    }
}

fn create_unlinked(path: &Path) -> io::Result<File> {
    // Ignore `NotFound` when removing the file. A concurrent checkpoint cleans up temporary
    // files, and may already have removed this one.
    let unlink = || match std::fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    };
    unlink()?;
    let mut options = OpenOptions::new();
    let options = options.read(true).write(true).create_new(true).mode(0o600);
    let file = options.open(path)?;
    unlink()?;
    Ok(file)
}

fn disconnected() -> DiskError {
    send_error("the client disconnected")
}

pub(super) fn send_error(message: &str) -> DiskError {
    DiskError {
        operation: "send",
        path: "backup".to_owned(),
        kind: DiskErrorKind::Failed,
        message: message.to_owned(),
    }
}
