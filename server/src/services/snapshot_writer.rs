//! The image of a backup on its way: made on a thread of its own, taken by a stream.
//!
//! ```text
//!   rows, pinned ─► pages ─► SHA-256 ─┬─► a few pieces of a mebibyte ─────► stream
//!                                     └─► a file without a name, once ────►
//!                                         the stream was waited for too long
//! ```
//!
//! No disk is written for a client that keeps up. While an image is made no compaction removes rows; a client that is
//! slow must not hold that up, so that what it does not take in [`PATIENCE`] goes to a file. One image is made at a time:
//! the next backup waits for its turn, and a compaction comes in between.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_core::checkpoint::{CheckpointError, SharedJob};
use quorate_core::disk::{DiskError, DiskErrorKind};
use quorate_core::types::{Index, Revision};
use sha2::{Digest as _, Sha256};
use tokio::sync::mpsc;

use crate::metrics::Metrics;

/// How long a maker waits for its client, all in all. In simulated time threads cannot wait for each other.
pub(super) const SPILL_TIMEOUT: Duration = Duration::from_secs(if cfg!(madsim) { 0 } else { 10 });

/// Pieces, of about a mebibyte each, that a client may be behind before it is waited for.
const QUEUED_CHUNKS_MAX: usize = 4;

/// Free space that a spill file leaves: two WAL segments. Unlike a checkpoint, it keeps its space
/// for as long as its client takes, so the WAL cannot wait for it.
#[cfg(not(madsim))]
const SPILL_RESERVE_BYTES: u64 = 128 << 20;

/// What the stream is given: the length; pages; then perhaps the rest of them; the digest. Nothing comes after a failure.
#[derive(Debug)]
pub(crate) enum SnapshotChunk {
    /// Of the whole image.
    Length(u64),
    /// The next bytes.
    Data(Bytes),
    /// All that is left, in a file that is read from its beginning.
    Spilled(File),
    /// SHA-256 of the image.
    Digest([u8; 32]),
    /// Why there is no more.
    Failed(String),
}

/// How far the stream is behind.
#[derive(Debug, Default)]
struct Backpressure {
    state: Mutex<QueueState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct QueueState {
    /// Pages that were given and not taken.
    queued_chunks: usize,
    /// The receiver has gone.
    is_closed: bool,
}

impl Backpressure {
    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Makes one image.
#[derive(Debug)]
pub(super) struct SnapshotWriter {
    job: SharedJob,
    chunks: mpsc::UnboundedSender<SnapshotChunk>,
    backpressure: Arc<Backpressure>,
    /// What is left of [`PATIENCE`].
    wait_budget: Duration,
    /// Where the rest goes that is not taken in time.
    spill: SpillFile,
    metrics: Arc<Metrics>,
}

/// An image on its way, and what it shows.
#[derive(Debug)]
pub(crate) struct StreamedSnapshot {
    /// The last entry that is in it.
    #[cfg_attr(
        madsim,
        expect(dead_code, reason = "backups that make themselves want it")
    )]
    pub(crate) index: Index,
    /// The revision of its store.
    pub(crate) revision: Revision,
    /// Where it arrives.
    pub(crate) receiver: SnapshotReceiver,
}

/// The stream's end.
#[derive(Debug)]
pub(crate) struct SnapshotReceiver {
    chunks: mpsc::UnboundedReceiver<SnapshotChunk>,
    backpressure: Arc<Backpressure>,
}

/// A maker for an image of `job`, and its receiver. `spill` is a path that nothing else has.
pub(super) fn snapshot_channel(
    job: SharedJob,
    spill: PathBuf,
    wait_budget: Duration,
    metrics: Arc<Metrics>,
) -> (SnapshotWriter, SnapshotReceiver) {
    let (sender, chunks) = mpsc::unbounded_channel();
    let backpressure = Arc::new(Backpressure::default());
    let writer = SnapshotWriter {
        job,
        chunks: sender,
        backpressure: Arc::clone(&backpressure),
        wait_budget,
        spill: SpillFile {
            path: spill,
            file: None,
        },
        metrics,
    };
    (
        writer,
        SnapshotReceiver {
            chunks,
            backpressure,
        },
    )
}

impl SnapshotWriter {
    /// Makes all of it. Blocks; ends early when the receiver has gone.
    pub(super) fn run(mut self) {
        let result = self.write();
        // The rows are free before the client hears of the end.
        drop(self.job);
        let sent = match result {
            Ok(digest) => {
                let spilled = self.spill.file.take().map(SnapshotChunk::Spilled);
                spilled
                    .into_iter()
                    .chain([SnapshotChunk::Digest(digest)])
                    .try_for_each(|chunk| self.chunks.send(chunk))
            }
            Err(error) => self.chunks.send(SnapshotChunk::Failed(error.to_string())),
        };
        // A receiver that has gone does not mind.
        drop(sent);
    }

    fn write(&mut self) -> Result<[u8; 32], CheckpointError> {
        let Self {
            job,
            chunks,
            backpressure,
            wait_budget,
            spill,
            metrics,
        } = self;
        let outline = job.stream_header()?;
        chunks
            .send(SnapshotChunk::Length(outline.bytes))
            .map_err(|_| disconnected())?;
        let mut digest = Sha256::new();
        job.stream(&outline, |bytes| {
            digest.update(bytes);
            if spill.file.is_none() && backpressure.reserve(wait_budget)? {
                let data = SnapshotChunk::Data(Bytes::copy_from_slice(bytes));
                return chunks.send(data).map_err(|_| disconnected());
            }
            if chunks.is_closed() {
                return Err(disconnected());
            }
            metrics.work.backup_spilled.add(bytes.len() as u64);
            spill.append(bytes)
        })?;
        spill.rewind()?;
        Ok(digest.finalize().into())
    }
}

impl Backpressure {
    /// Waits until there is room for a piece, and takes it; false when patience ends before.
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

impl SnapshotReceiver {
    /// The next piece; `None` if the maker has ended before its time.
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

/// The part of an image that was not taken in time: a file that is gone when it is closed.
#[derive(Debug)]
struct SpillFile {
    path: PathBuf,
    /// There is none before the first byte.
    file: Option<File>,
}

impl SpillFile {
    fn append(&mut self, bytes: &[u8]) -> Result<(), DiskError> {
        let failed = |error: &io::Error| self.failed(error);
        if self.file.is_none() {
            let file = self.create().map_err(|error| failed(&error))?;
            self.file = Some(file);
        }
        #[cfg(not(madsim))]
        if let Some(file) = &self.file {
            crate::disk::space::check(file, bytes.len() as u64, SPILL_RESERVE_BYTES)
                .map_err(|error| self.failed(&error))?;
        }
        let file = self.file.as_mut().expect("it was just made");
        // Not for the sake of durability: hundreds of mebibytes that reach the device at once hold up the log's syncs.
        let written = file.write_all(bytes).and_then(|()| file.sync_data());
        written.map_err(|error| self.failed(&error))
    }

    fn create(&self) -> io::Result<File> {
        // A checkpoint that starts meanwhile removes this name too.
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
        let rewound = self.file.as_mut().map_or(Ok(()), io::Seek::rewind);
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

fn disconnected() -> DiskError {
    DiskError {
        operation: "send",
        path: "backup".to_owned(),
        kind: DiskErrorKind::Failed,
        message: "the client disconnected".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use quorate_core::checkpoint::{Contents, Job};
    use quorate_core::mvcc::Store;
    use quorate_core::types::{LeaseId, MemberId};

    use super::*;
    use crate::config::FeatureGates;
    use crate::metrics;

    const NEVER: Duration = Duration::from_secs(3600);

    /// A store whose image is larger than what may be on its way.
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
        let metrics = Arc::new(Metrics::new(metrics::Identity {
            member: MemberId(1),
            gates: FeatureGates::default(),
            extensive: false,
        }));
        let spill = directory.path().join("spill");
        let (writer, receiver) =
            snapshot_channel(job(store), spill, wait_budget, Arc::clone(&metrics));
        Fixture {
            receiver,
            writer: thread::spawn(move || writer.run()),
            metrics,
            directory,
        }
    }

    /// All that is left, checked against its length and digest.
    fn receive_all(receiver: &mut SnapshotReceiver) -> Vec<u8> {
        use std::io::Read as _;
        let mut length = 0;
        let mut bytes = Vec::new();
        loop {
            match receiver.chunks.blocking_recv().expect("a digest ends it") {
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

    fn assert_snapshot_matches(store: &Store, bytes: Vec<u8>) {
        let loaded = quorate_core::checkpoint::load(bytes.into()).expect("an image, sealed");
        let rows: Result<Vec<_>, _> = loaded.rows.collect();
        assert_eq!(
            rows.expect("whole"),
            store.view().history((0, 0), usize::MAX)
        );
    }

    #[test]
    fn fast_client_causes_no_spill() {
        let store = store();
        let mut fixture = start_writer(&store, NEVER);
        let bytes = receive_all(&mut fixture.receiver);
        fixture.writer.join().unwrap();
        assert_snapshot_matches(&store, bytes);
        assert_eq!(fixture.metrics.work.backup_spilled.value(), 0);
    }

    #[test]
    fn slow_client_spills_to_disk_and_does_not_block_compaction() {
        let mut store = store();
        let mut fixture = start_writer(&store, Duration::ZERO);
        // It ends although nothing is taken.
        fixture.writer.join().unwrap();
        assert_eq!(
            fixture.receiver.backpressure.lock().queued_chunks,
            QUEUED_CHUNKS_MAX
        );
        assert!(fixture.metrics.work.backup_spilled.value() > 8 << 20);
        let names = std::fs::read_dir(fixture.directory.path()).unwrap();
        assert_eq!(names.count(), 0, "what was spilled has no name");
        let view = store.view();
        let before = view.history((0, 0), usize::MAX);
        store.compact(view.revision()).unwrap();
        let steps = (0..1000).position(|_| store.compact_step(10_000));
        assert!(steps.is_some(), "nothing holds the compaction off");
        let loaded = quorate_core::checkpoint::load(receive_all(&mut fixture.receiver).into())
            .expect("sealed");
        let rows: Result<Vec<_>, _> = loaded.rows.collect();
        assert_eq!(rows.expect("whole"), before);
    }

    #[test]
    fn disconnect_stops_the_writer() {
        let store = store();
        let fixture = start_writer(&store, NEVER);
        drop(fixture.receiver);
        // It would wait for ever.
        fixture.writer.join().unwrap();
        assert_eq!(fixture.metrics.work.backup_spilled.value(), 0);
    }
}
