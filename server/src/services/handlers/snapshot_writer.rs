//! Generates a snapshot on a background thread, and decides how long to wait for a slow client.
//!
//! The thread encodes the store as bbolt pages, hashes them with SHA-256, and queues them in chunks
//! of about 1 MiB. A client that keeps up causes no disk writes.
//!
//! New compactions and other snapshots wait while the thread reads the store, and a slow client
//! must not extend that time. Once one of them waits, or the thread has waited for
//! [`SPILL_TIMEOUT`] in total, it stops waiting, and the queue spills to a file whatever the client
//! is not ready for. If the disk has no room for that, they do wait for the client.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use quorate_core::files::checkpoint::{CheckpointError, SharedJob};
use quorate_core::primitives::disk::DiskError;
use quorate_core::primitives::types::{Index, Revision};
use quorate_core::store::mvcc::View;
use sha2::{Digest as _, Sha256};

use super::snapshot_queue::{SnapshotReceiver, SnapshotSender, send_error};
use crate::vitals::{SharedSpace, Vitals};

/// The total time that the writer waits for a slow client. The timeout is zero in the madsim
/// simulator, where threads cannot block on each other.
pub(super) const SPILL_TIMEOUT: Duration = Duration::from_secs(if cfg!(madsim) { 0 } else { 10 });

/// How long a client may read nothing if the disk has no room for a spill file.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const STALLED: &str = "the client has stopped reading, and the disk has no room to buffer the rest";

/// How long the writer waits for its client before it checks whether it delays other work.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The error for a slow client if there is space neither for a spill file nor for the history.
const RECLAIMED: &str = "the member is short of disk space, and must finish a compaction; retry";

/// Decides how long the writer waits for a slow client.
#[derive(Debug)]
pub(super) struct Pacing {
    view: View,
    vitals: Arc<Vitals>,
    /// The compact revision and the count of `ReleaseHistory` commands before the snapshot.
    compacted: Revision,
    history_requests: u64,
    /// This snapshot's reference to `ServerState::backup_requests`.
    request: Weak<()>,
    spill_timeout: Duration,
    /// The total wait up to the last check, and the wait that remains until the next one.
    waited: Duration,
    until_check: Duration,
}

impl Pacing {
    /// Call this before the snapshot pins the store, so that no compaction goes unnoticed.
    pub(super) fn new(
        view: View,
        vitals: Arc<Vitals>,
        request: Weak<()>,
        spill_timeout: Duration,
    ) -> Self {
        Self {
            compacted: view.compact_revision(),
            history_requests: vitals.space.history_requests.load(Ordering::Relaxed),
            view,
            vitals,
            request,
            spill_timeout,
            waited: Duration::ZERO,
            until_check: CHECK_INTERVAL.min(spill_timeout),
        }
    }

    /// Waits until `queue` has room in memory, or until it should spill the `remaining` bytes.
    fn wait(&mut self, queue: &SnapshotSender, remaining: u64) -> Result<(), DiskError> {
        let (space, waited_before) = (&self.vitals.space, self.waited);
        while !queue.wait_for_room(&mut self.until_check)? {
            self.until_check = CHECK_INTERVAL;
            self.waited += CHECK_INTERVAL;
            if has_room(space, remaining) {
                let delays_compaction = self.view.compact_revision() > self.compacted;
                let delays_snapshot = self.request.weak_count() > 1;
                if delays_compaction || delays_snapshot || self.waited >= self.spill_timeout {
                    break;
                }
            } else if space.history_requests.load(Ordering::Relaxed) != self.history_requests {
                return Err(send_error(RECLAIMED));
            } else if self.waited - waited_before > STALL_TIMEOUT {
                return Err(send_error(STALLED));
            }
        }
        Ok(())
    }
}

/// Generates one snapshot and sends it to a [`SnapshotReceiver`].
#[derive(Debug)]
pub(super) struct SnapshotWriter {
    pub(super) job: SharedJob,
    pub(super) queue: SnapshotSender,
    pub(super) pacing: Pacing,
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

impl SnapshotWriter {
    /// Generates and sends the whole snapshot, blocking the thread. Stops early if the receiver is
    /// dropped. `on_encoded` gets the size of each chunk of both passes, and may block.
    /// `on_generated` is called once the store is no longer needed, which can be long before a slow
    /// client has everything.
    pub(super) fn run(mut self, on_encoded: impl FnMut(u64), on_generated: impl FnOnce()) {
        let digest = self.generate(on_encoded);
        // While `self.job` exists, compaction cannot remove the revisions that the snapshot reads.
        // Unblock compaction before the client learns that the snapshot is complete.
        drop((self.job, self.pacing));
        on_generated();
        self.queue.finish(digest.map_err(|error| error.to_string()));
    }

    fn generate(&mut self, mut on_encoded: impl FnMut(u64)) -> Result<[u8; 32], CheckpointError> {
        let header = self.job.stream_header(&mut on_encoded)?;
        self.queue.send_length(header.bytes)?;
        let (mut digest, mut remaining) = (Sha256::new(), header.bytes);
        self.job.stream(&header, |bytes| {
            digest.update(bytes);
            on_encoded(bytes.len() as u64);
            if !self.queue.has_spilled() {
                self.pacing.wait(&self.queue, remaining)?;
            }
            remaining -= bytes.len() as u64;
            self.queue.send_data(bytes)
        })?;
        Ok(digest.finalize().into())
    }
}

/// Returns whether the node's plan for the disk leaves `bytes` for a spill file.
fn has_room(space: &SharedSpace, bytes: u64) -> bool {
    space.status().spool_bytes.is_none_or(|room| bytes <= room)
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::mpsc;
    use std::thread;

    use futures_util::FutureExt as _;
    use quorate_core::files::checkpoint::{Contents, Job};
    use quorate_core::machine::node::space::SpaceStatus;
    use quorate_core::primitives::types::LeaseId;
    use quorate_core::store::mvcc::{Row, Store};

    use super::super::snapshot_queue::{QUEUED_CHUNKS_MAX, SnapshotChunk, snapshot_queue};
    use super::*;
    use crate::telemetry::metrics::Metrics;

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

    fn history(store: &Store) -> Vec<Row> {
        store.view().history((0, 0), usize::MAX).unwrap()
    }

    /// The parts of a member that a snapshot uses.
    struct Member {
        directory: tempfile::TempDir,
        vitals: Arc<Vitals>,
        metrics: Arc<Metrics>,
        requests: Arc<()>,
    }

    /// A writer on its own thread.
    struct Running {
        client: Client,
        generated: mpsc::Receiver<()>,
        writer: thread::JoinHandle<()>,
    }

    impl Member {
        fn new() -> Self {
            Self {
                directory: tempfile::tempdir().unwrap(),
                vitals: Arc::default(),
                metrics: Arc::new(Metrics::for_test()),
                requests: Arc::default(),
            }
        }

        fn without_room() -> Self {
            let member = Self::new();
            member.vitals.space.publish(SpaceStatus {
                spool_bytes: Some(0),
                ..SpaceStatus::default()
            });
            member
        }

        fn writer(&self, store: &Store, timeout: Duration) -> (SnapshotWriter, Client) {
            let (path, vitals) = (self.path().join("spill"), Arc::clone(&self.vitals));
            let (queue, receiver) = snapshot_queue(path, vitals, Arc::clone(&self.metrics));
            let request = Arc::downgrade(&self.requests);
            let writer = SnapshotWriter {
                pacing: Pacing::new(store.view(), Arc::clone(&self.vitals), request, timeout),
                job: SharedJob::new(Job::new(Contents::default(), &store.view())),
                queue,
            };
            let chunks = Vec::new();
            (writer, Client { receiver, chunks })
        }

        fn start(&self, store: &Store, timeout: Duration) -> Running {
            let (writer, client) = self.writer(store, timeout);
            let (on_generated, generated) = mpsc::channel();
            let writer = thread::spawn(move || writer.run(drop, || _ = on_generated.send(())));
            Running {
                client,
                generated,
                writer,
            }
        }

        fn path(&self) -> &Path {
            self.directory.path()
        }

        fn spilled_bytes(&self) -> u64 {
            self.metrics.work.backup_spilled.value()
        }
    }

    struct Client {
        receiver: SnapshotReceiver,
        chunks: Vec<SnapshotChunk>,
    }

    impl Client {
        fn receive_available(&mut self) {
            while let Some(Some(chunk)) = self.receiver.next().now_or_never() {
                self.chunks.push(chunk);
            }
        }

        /// Receives the rest of the snapshot, verifies its length and digest, and returns its rows.
        fn finish(mut self) -> Result<Vec<Row>, String> {
            let runtime = tokio::runtime::Builder::new_current_thread().build();
            runtime.unwrap().block_on(async {
                while let Some(chunk) = self.receiver.next().await {
                    self.chunks.push(chunk);
                }
            });
            let (mut length, mut bytes) = (0, Vec::new());
            for chunk in self.chunks {
                match chunk {
                    SnapshotChunk::Length(total) => length = total,
                    SnapshotChunk::Data(data) => bytes.extend_from_slice(&data),
                    SnapshotChunk::Digest(digest) => {
                        assert_eq!(length, bytes.len() as u64);
                        assert_eq!(digest, <[u8; 32]>::from(Sha256::digest(&bytes)));
                        let loaded = quorate_core::files::checkpoint::load(bytes.into()).unwrap();
                        return Ok(loaded.rows.map(Result::unwrap).collect());
                    }
                    SnapshotChunk::Failed(reason) => return Err(reason),
                }
            }
            panic!("the stream has neither a digest nor an error");
        }
    }

    #[test]
    fn fast_client_causes_no_spill() {
        let (store, member) = (store(), Member::new());
        let running = member.start(&store, NEVER);
        assert_eq!(running.client.finish(), Ok(history(&store)));
        assert_eq!(member.spilled_bytes(), 0);
    }

    #[test]
    fn slow_client_spills_to_disk_and_does_not_block_compaction() {
        let (mut store, member) = (store(), Member::new());
        let running = member.start(&store, Duration::ZERO);
        // The writer releases the store even though the client reads nothing.
        running.generated.recv().unwrap();
        assert_eq!(running.client.receiver.queued_chunks(), QUEUED_CHUNKS_MAX);
        assert!(member.spilled_bytes() > 8 << 20);
        let names = member.path().read_dir().unwrap();
        assert_eq!(names.count(), 0, "the spill file is unlinked");
        let before = history(&store);
        store.compact(store.revision()).unwrap();
        let steps = (0..1000).position(|_| store.compact_step(10_000));
        assert!(steps.is_some(), "compaction is not blocked");
        assert_eq!(running.client.finish(), Ok(before));
    }

    #[test]
    fn client_that_catches_up_is_served_during_the_spill_and_ends_it() {
        let (store, member) = (store(), Member::new());
        let (writer, mut client) = member.writer(&store, Duration::ZERO);
        let resume_after_spill = |_| {
            if member.spilled_bytes() > 2 << 20 {
                client.receive_available();
            }
        };
        writer.run(resume_after_spill, || ());
        let spilled = member.spilled_bytes();
        assert!((2 << 20..4 << 20).contains(&spilled), "{spilled}");
        assert_eq!(client.finish(), Ok(history(&store)));
    }

    #[test]
    fn compaction_ends_the_wait_for_a_slow_client() {
        let (mut store, member) = (store(), Member::new());
        let running = member.start(&store, NEVER);
        store.compact(store.revision()).unwrap();
        running.generated.recv().unwrap();
        assert!(store.compact_step(usize::MAX));
        assert_eq!(running.client.finish().unwrap().len(), 12_000);
    }

    #[test]
    fn another_snapshot_ends_the_wait_for_a_slow_client() {
        let (store, member) = (store(), Member::new());
        let running = member.start(&store, NEVER);
        let _next_request = Arc::downgrade(&member.requests);
        running.generated.recv().unwrap();
        assert_eq!(Arc::weak_count(&member.requests), 1);
        assert_eq!(running.client.finish(), Ok(history(&store)));
    }

    #[test]
    fn revoked_spill_file_fails_the_snapshot() {
        let (store, member) = (store(), Member::new());
        let running = member.start(&store, Duration::ZERO);
        running.generated.recv().unwrap();
        assert!(member.vitals.space.spools.revoke_all() > 0);
        let error = running.client.finish().unwrap_err();
        assert!(error.contains("needed the disk space"), "{error}");
    }

    #[test]
    fn slow_client_is_served_without_a_spill_file_if_the_disk_has_no_room() {
        let (store, member) = (store(), Member::without_room());
        let running = member.start(&store, Duration::ZERO);
        while running.client.receiver.queued_chunks() < QUEUED_CHUNKS_MAX {
            thread::yield_now();
        }
        assert_eq!(running.client.finish().unwrap().len(), 12_000);
        assert_eq!(member.spilled_bytes(), 0);
    }

    #[test]
    fn stalled_client_loses_its_snapshot_when_the_history_must_be_released() {
        let (store, member) = (store(), Member::without_room());
        let running = member.start(&store, NEVER);
        let requests = &member.vitals.space.history_requests;
        while !running.writer.is_finished() {
            requests.fetch_add(1, Ordering::Relaxed);
            thread::yield_now();
        }
        assert!(running.client.finish().unwrap_err().contains(RECLAIMED));
    }

    #[test]
    fn disconnect_stops_the_writer() {
        let (store, member) = (store(), Member::new());
        let running = member.start(&store, NEVER);
        drop(running.client);
        // The join would hang if the writer kept waiting for the dropped receiver.
        running.writer.join().unwrap();
        assert_eq!(member.spilled_bytes(), 0);
    }

    #[test]
    fn disconnect_after_a_spill_stops_the_writer_and_frees_the_file() {
        let (store, member) = (store(), Member::new());
        let running = member.start(&store, Duration::ZERO);
        running.generated.recv().unwrap();
        assert!(member.vitals.space.spools.bytes() > 0);
        drop(running.client);
        running.writer.join().unwrap();
        assert_eq!(member.vitals.space.spools.bytes(), 0);
    }
}
