//! Generates a snapshot on a background thread and streams it through a bounded queue, spilling to
//! disk if the client is slow.
//!
//! The thread encodes the store as bbolt pages, hashes them with SHA-256, and queues them in chunks
//! of about 1 MiB. A client that keeps up causes no disk writes.
//!
//! New compactions wait while the thread reads the store, and a slow client must not extend that
//! time. Once a compaction waits, or the thread has waited for [`SPILL_TIMEOUT`] in total, it writes
//! the rest of the snapshot to an unlinked temporary file (the spill file). If the disk has no
//! room for that, compactions do wait for the client. Only one snapshot is generated at a time.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_core::files::checkpoint::{CheckpointError, SharedJob};
use quorate_core::primitives::disk::{DiskError, DiskErrorKind};
use quorate_core::primitives::types::{Index, Revision};
use quorate_core::store::mvcc::View;
use sha2::{Digest as _, Sha256};
use tokio::sync::mpsc;

use crate::telemetry::metrics::Metrics;
use crate::vitals::{SharedSpace, Spool, Vitals};

/// The total time that the writer waits for a slow client. After that, it writes the rest of the
/// snapshot to a temporary file. The timeout is zero in the madsim simulator, where threads cannot
/// block on each other.
pub(super) const SPILL_TIMEOUT: Duration = Duration::from_secs(if cfg!(madsim) { 0 } else { 10 });

/// The maximum number of queued chunks, each about 1 MiB, before the writer waits for the client.
/// A simulated member has no limit, because it must not spill to a real file.
const QUEUED_CHUNKS_MAX: usize = if cfg!(madsim) { 1 << 20 } else { 4 };

/// How long a client may read nothing if the disk has no room for a spill file.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const STALLED: &str = "the client has stopped reading, and the disk has no room to buffer the rest";

/// How long the writer waits for its client before it checks whether it delays a compaction.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The error for a slow client if there is space neither for a spill file nor for the history.
const RECLAIMED: &str = "the member is short of disk space, and must finish a compaction; retry";

/// A message from the snapshot writer. The sequence is `Length`, any number of `Data`, optionally
/// `Spilled`, then `Digest`. `Failed` ends the sequence at any point.
#[derive(Debug)]
pub(crate) enum SnapshotChunk {
    /// The size of the snapshot in bytes, excluding the digest.
    Length(u64),
    /// The next bytes of the snapshot.
    Data(Bytes),
    /// The rest of the snapshot, in a temporary file. The writer spills to this file when the
    /// receiver is too slow. The file's cursor is at the start of the file.
    Spilled(Spool),
    /// The SHA-256 digest of the snapshot.
    Digest([u8; 32]),
    /// The error that ended the snapshot.
    Failed(String),
}

/// Bounds the number of chunks queued between the writer and the receiver.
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
    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until the queue has capacity for one more chunk, and reserves it. Subtracts the time
    /// spent waiting from `wait_budget`, and returns `false` if the budget runs out first.
    fn reserve(&self, wait_budget: &mut Duration) -> Result<bool, DiskError> {
        let start = Instant::now();
        let is_full =
            |queue: &mut QueueState| queue.queued_chunks >= QUEUED_CHUNKS_MAX && !queue.is_closed;
        let (mut queue, timed_out) = self
            .changed
            .wait_timeout_while(self.lock(), *wait_budget, is_full)
            .unwrap_or_else(PoisonError::into_inner);
        *wait_budget = wait_budget.saturating_sub(start.elapsed());
        if queue.is_closed {
            return Err(disconnected());
        }
        if timed_out.timed_out() {
            return Ok(false);
        }
        queue.queued_chunks += 1;
        Ok(true)
    }
}

/// Decides how long the writer waits for a slow client.
#[derive(Debug)]
pub(super) struct Pacing {
    view: View,
    vitals: Arc<Vitals>,
    /// The compact revision and the count of `ReleaseHistory` commands before the snapshot.
    compacted: Revision,
    history_requests: u64,
    spill_timeout: Duration,
    /// The total wait up to the last check, and the wait that remains until the next one.
    waited: Duration,
    until_check: Duration,
}

impl Pacing {
    /// Call this before the snapshot pins the store, so that no compaction goes unnoticed.
    pub(super) fn new(view: View, vitals: Arc<Vitals>, spill_timeout: Duration) -> Self {
        Self {
            compacted: view.compact_revision(),
            history_requests: vitals.space.history_requests.load(Ordering::Relaxed),
            view,
            vitals,
            spill_timeout,
            waited: Duration::ZERO,
            until_check: CHECK_INTERVAL.min(spill_timeout),
        }
    }

    /// Reserves a place in `queue`, or returns `false` if the `remaining` bytes must be spilled.
    fn reserve(&mut self, queue: &Backpressure, remaining: u64) -> Result<bool, DiskError> {
        let (space, waited_before) = (&self.vitals.space, self.waited);
        while !queue.reserve(&mut self.until_check)? {
            self.until_check = CHECK_INTERVAL;
            self.waited += CHECK_INTERVAL;
            if has_room(space, remaining) {
                let delays_compaction = self.view.compact_revision() > self.compacted;
                if delays_compaction || self.waited >= self.spill_timeout {
                    return Ok(false);
                }
            } else if space.history_requests.load(Ordering::Relaxed) != self.history_requests {
                return Err(send_error(RECLAIMED));
            } else if self.waited - waited_before > STALL_TIMEOUT {
                return Err(send_error(STALLED));
            }
        }
        Ok(true)
    }
}

/// Generates one snapshot and sends it to a [`SnapshotReceiver`].
#[derive(Debug)]
pub(super) struct SnapshotWriter {
    job: SharedJob,
    chunks: mpsc::UnboundedSender<SnapshotChunk>,
    backpressure: Arc<Backpressure>,
    pacing: Pacing,
    /// The temporary file that receives the rest of the snapshot once the writer stops waiting.
    spill: SpillFile,
    metrics: Arc<Metrics>,
}

/// A snapshot that is being generated, with the Raft index and revision of its contents.
#[derive(Debug)]
pub(crate) struct StreamedSnapshot {
    /// The index of the last Raft entry included in the snapshot.
    pub(crate) index: Index,
    /// The store revision of the snapshot.
    pub(crate) revision: Revision,
    /// Receives the snapshot's contents.
    pub(crate) receiver: SnapshotReceiver,
}

/// The receiving end of a snapshot stream. Dropping it stops the writer.
#[derive(Debug)]
pub(crate) struct SnapshotReceiver {
    chunks: mpsc::UnboundedReceiver<SnapshotChunk>,
    backpressure: Arc<Backpressure>,
}

/// Creates a writer that generates a snapshot of the state captured in `job`. Returns the writer
/// and a receiver for the snapshot's bytes.
///
/// The writer waits for a slow receiver for as long as `pacing` allows. It then writes the rest
/// of the snapshot to a temporary file at `spill`. That path must not be in use.
pub(super) fn snapshot_channel(
    job: SharedJob,
    spill: PathBuf,
    pacing: Pacing,
    metrics: Arc<Metrics>,
) -> (SnapshotWriter, SnapshotReceiver) {
    let (sender, chunks) = mpsc::unbounded_channel();
    let backpressure = Arc::new(Backpressure::default());
    let writer = SnapshotWriter {
        job,
        chunks: sender,
        backpressure: Arc::clone(&backpressure),
        pacing,
        spill: SpillFile {
            path: spill,
            file: None,
        },
        metrics,
    };
    let receiver = SnapshotReceiver {
        chunks,
        backpressure,
    };
    (writer, receiver)
}

impl SnapshotWriter {
    /// Generates the whole snapshot, blocking the thread. Stops early if the receiver is dropped.
    /// `on_encoded` gets the size of each chunk of both passes, and may block.
    pub(super) fn run(mut self, on_encoded: impl FnMut(u64)) {
        let result = self.write(on_encoded);
        // While `self.job` exists, compaction cannot remove the revisions that the snapshot reads.
        // Unblock compaction before the client learns that the snapshot is complete.
        drop(self.job);
        // Sending fails only if the receiver was dropped, which needs no handling.
        let send = |chunk| drop(self.chunks.send(chunk));
        match result {
            Ok(digest) => {
                if let Some(file) = self.spill.file {
                    send(SnapshotChunk::Spilled(file));
                }
                send(SnapshotChunk::Digest(digest));
            }
            Err(error) => send(SnapshotChunk::Failed(error.to_string())),
        }
    }

    fn write(&mut self, mut on_encoded: impl FnMut(u64)) -> Result<[u8; 32], CheckpointError> {
        let send = |chunk| self.chunks.send(chunk).map_err(|_| disconnected());
        let header = self.job.stream_header(&mut on_encoded)?;
        send(SnapshotChunk::Length(header.bytes))?;
        let (mut digest, mut remaining) = (Sha256::new(), header.bytes);
        self.job.stream(&header, |bytes| {
            digest.update(bytes);
            on_encoded(bytes.len() as u64);
            if self.spill.file.is_none() && self.pacing.reserve(&self.backpressure, remaining)? {
                remaining -= bytes.len() as u64;
                return send(SnapshotChunk::Data(Bytes::copy_from_slice(bytes)));
            }
            if self.chunks.is_closed() {
                return Err(disconnected());
            }
            self.metrics.work.backup_spilled.add(bytes.len() as u64);
            self.spill
                .append(bytes, &self.pacing.vitals.space)
                .map_err(|error| self.spill.failed(&error))
        })?;
        self.spill.rewind()?;
        Ok(digest.finalize().into())
    }
}

impl SnapshotReceiver {
    /// Returns the next chunk, or `None` if the writer has exited.
    pub(crate) async fn next(&mut self) -> Option<SnapshotChunk> {
        let chunk = self.chunks.recv().await;
        if matches!(chunk, Some(SnapshotChunk::Data(_))) {
            self.backpressure.lock().queued_chunks -= 1;
            self.backpressure.changed.notify_one();
        }
        chunk
    }
}

impl Drop for SnapshotReceiver {
    fn drop(&mut self) {
        self.chunks.close();
        self.backpressure.lock().is_closed = true;
        self.backpressure.changed.notify_one();
    }
}

/// A temporary file that buffers the unsent part of a snapshot when the client downloads too
/// slowly. The file is unlinked while it is open.
#[derive(Debug)]
struct SpillFile {
    path: PathBuf,
    /// The file, which is created by the first write.
    file: Option<Spool>,
}

impl SpillFile {
    fn append(&mut self, bytes: &[u8], space: &SharedSpace) -> io::Result<()> {
        match &mut self.file {
            Some(file) => file.append(bytes),
            None => self
                .file
                .insert(space.spools.add(self.create()?))
                .append(bytes),
        }
    }

    fn create(&self) -> io::Result<File> {
        // Ignore `NotFound` when removing the file. A concurrent checkpoint cleans up temporary
        // files, and may already have removed this one.
        let unlink = || match std::fs::remove_file(&self.path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        };
        unlink()?;
        let mut options = OpenOptions::new();
        let options = options.read(true).write(true).create_new(true).mode(0o600);
        let file = options.open(&self.path)?;
        unlink()?;
        Ok(file)
    }

    fn rewind(&mut self) -> Result<(), DiskError> {
        let rewound = self.file.as_mut().map_or(Ok(()), Spool::rewind);
        rewound.map_err(|error| self.failed(&error))
    }

    fn failed(&self, error: &io::Error) -> DiskError {
        DiskError {
            operation: "write",
            path: self.path.display().to_string(),
            kind: DiskErrorKind::Failed,
            message: error.to_string(),
        }
    }
}

/// Returns whether the node's plan for the disk leaves `bytes` for a spill file.
fn has_room(space: &SharedSpace, bytes: u64) -> bool {
    space.status().spool_bytes.is_none_or(|room| bytes <= room)
}

fn disconnected() -> DiskError {
    send_error("the client disconnected")
}

fn send_error(message: &str) -> DiskError {
    DiskError {
        operation: "send",
        path: "backup".to_owned(),
        kind: DiskErrorKind::Failed,
        message: message.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use quorate_core::files::checkpoint::{Contents, Job};
    use quorate_core::primitives::types::LeaseId;
    use quorate_core::store::mvcc::{Row, Store};

    use super::*;

    const NEVER: Duration = Duration::from_secs(3600);

    /// Returns a store that is large enough for its snapshot to fill the writer's queue, which
    /// holds at most `QUEUED_CHUNKS_MAX` chunks.
    fn store() -> Store {
        let mut store = Store::new();
        for number in 0..12_000_u32 {
            let mut txn = store.begin();
            txn.put(&number.to_be_bytes(), &[7; 1000], LeaseId(0));
            txn.end();
        }
        store
    }

    fn job(store: &Store) -> SharedJob {
        SharedJob::new(Job::new(Contents::default(), &store.view()))
    }

    struct Fixture {
        receiver: SnapshotReceiver,
        writer: thread::JoinHandle<()>,
        metrics: Arc<Metrics>,
        directory: tempfile::TempDir,
    }

    fn start_writer(store: &Store, wait_budget: Duration) -> Fixture {
        let directory = tempfile::tempdir().unwrap();
        let metrics = Arc::new(Metrics::for_test());
        let spill = directory.path().join("spill");
        let pacing = Pacing::new(store.view(), Arc::default(), wait_budget);
        let (writer, receiver) = snapshot_channel(job(store), spill, pacing, Arc::clone(&metrics));
        Fixture {
            receiver,
            writer: thread::spawn(move || writer.run(drop)),
            metrics,
            directory,
        }
    }

    /// Receives the rest of the snapshot, verifies its length and digest, and returns its bytes.
    fn receive_all(receiver: &mut SnapshotReceiver) -> Vec<u8> {
        use std::io::Read as _;
        let mut length = 0;
        let mut bytes = Vec::new();
        loop {
            match receiver.chunks.blocking_recv().unwrap() {
                SnapshotChunk::Length(total) => length = total,
                SnapshotChunk::Data(data) => {
                    bytes.extend_from_slice(&data);
                    receiver.backpressure.lock().queued_chunks -= 1;
                    receiver.backpressure.changed.notify_one();
                }
                SnapshotChunk::Spilled(mut file) => {
                    file.read_to_end(&mut bytes).unwrap();
                }
                SnapshotChunk::Digest(digest) => {
                    assert_eq!(length, bytes.len() as u64);
                    assert_eq!(digest, <[u8; 32]>::from(Sha256::digest(&bytes)));
                    return bytes;
                }
                SnapshotChunk::Failed(reason) => panic!("{reason}"),
            }
        }
    }

    /// Loads a snapshot and returns its rows.
    fn history_of(snapshot: Vec<u8>) -> Vec<Row> {
        let loaded = quorate_core::files::checkpoint::load(snapshot.into()).unwrap();
        loaded.rows.map(Result::unwrap).collect()
    }

    #[test]
    fn fast_client_causes_no_spill() {
        let store = store();
        let mut fixture = start_writer(&store, NEVER);
        let bytes = receive_all(&mut fixture.receiver);
        fixture.writer.join().unwrap();
        assert_eq!(
            history_of(bytes),
            store.view().history((0, 0), usize::MAX).unwrap()
        );
        assert_eq!(fixture.metrics.work.backup_spilled.value(), 0);
    }

    #[test]
    fn slow_client_spills_to_disk_and_does_not_block_compaction() {
        let mut store = store();
        let mut fixture = start_writer(&store, Duration::ZERO);
        // The writer finishes even though the client reads nothing.
        fixture.writer.join().unwrap();
        assert_eq!(
            fixture.receiver.backpressure.lock().queued_chunks,
            QUEUED_CHUNKS_MAX
        );
        assert!(fixture.metrics.work.backup_spilled.value() > 8 << 20);
        let names = std::fs::read_dir(fixture.directory.path()).unwrap();
        assert_eq!(names.count(), 0, "the spill file is unlinked");
        let view = store.view();
        let before = view.history((0, 0), usize::MAX).unwrap();
        store.compact(view.revision()).unwrap();
        let steps = (0..1000).position(|_| store.compact_step(10_000));
        assert!(steps.is_some(), "compaction is not blocked");
        assert_eq!(history_of(receive_all(&mut fixture.receiver)), before);
    }

    #[test]
    fn compaction_ends_the_wait_for_a_slow_client() {
        let mut store = store();
        let mut fixture = start_writer(&store, NEVER);
        store.compact(store.revision()).unwrap();
        fixture.writer.join().unwrap();
        assert!(store.compact_step(usize::MAX));
        assert_eq!(history_of(receive_all(&mut fixture.receiver)).len(), 12_000);
    }

    fn without_room() -> Arc<Vitals> {
        let vitals = Arc::new(Vitals::default());
        vitals
            .space
            .publish(quorate_core::machine::node::space::SpaceStatus {
                spool_bytes: Some(0),
                ..Default::default()
            });
        vitals
    }

    #[test]
    fn slow_client_is_served_without_a_spill_file_if_the_disk_has_no_room() {
        let (store, metrics) = (store(), Arc::new(Metrics::for_test()));
        let pacing = Pacing::new(store.view(), without_room(), Duration::ZERO);
        let path = "/nonexistent/spill".into();
        let (writer, mut receiver) = snapshot_channel(job(&store), path, pacing, metrics);
        let writer = thread::spawn(move || writer.run(drop));
        while receiver.backpressure.lock().queued_chunks < QUEUED_CHUNKS_MAX {
            thread::yield_now();
        }
        assert_eq!(history_of(receive_all(&mut receiver)).len(), 12_000);
        writer.join().unwrap();
    }

    #[test]
    fn stalled_client_loses_its_snapshot_when_the_history_must_be_released() {
        let (store, metrics) = (store(), Arc::new(Metrics::for_test()));
        let (path, vitals) = ("/nonexistent/spill".into(), without_room());
        let pacing = Pacing::new(store.view(), Arc::clone(&vitals), NEVER);
        let (writer, mut receiver) = snapshot_channel(job(&store), path, pacing, metrics);
        let writer = thread::spawn(move || writer.run(drop));
        while !writer.is_finished() {
            vitals
                .space
                .history_requests
                .fetch_add(1, Ordering::Relaxed);
            thread::yield_now();
        }
        let last = std::iter::from_fn(|| receiver.chunks.blocking_recv()).last();
        assert!(matches!(last, Some(SnapshotChunk::Failed(it)) if it.contains(RECLAIMED)));
    }

    #[test]
    fn disconnect_stops_the_writer() {
        let store = store();
        let fixture = start_writer(&store, NEVER);
        drop(fixture.receiver);
        // The join would hang if the writer kept waiting for the dropped receiver.
        fixture.writer.join().unwrap();
        assert_eq!(fixture.metrics.work.backup_spilled.value(), 0);
    }
}
