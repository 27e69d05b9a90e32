//! A member's durable storage: WAL appends with group commit, purges and snapshot installation.
//!
//! This module owns the WAL and the checkpoint files, and the order of all changes to them. A
//! driver (the server, the simulator or an in-process test cluster) passes in the [`Work`] that the
//! node requests and returns the results to the node. The driver decides when each operation runs
//! and how to handle a failure, but never the order of the steps within it:
//!
//! - [`open`](fn@open) creates the directories, recovers the WAL, finishes any interrupted snapshot
//!   installation and reads the checkpoint.
//! - [`Replica::append`] writes a batch to the WAL file, installing any received snapshot before
//!   the write that refers to it. The batch is not durable yet.
//! - [`Replica::finish_batch`] fsyncs the WAL and reports [`Input::Written`]. It then purges old
//!   segments, reads the requested entries and deletes discarded snapshots.
//! - [`run_checkpoint`] writes `db.tmp`, fsyncs it and renames it. The node then records the
//!   checkpoint in the WAL, which allows the next purge.
//!
//! Failures are permanent: after a failed write or fsync the state of the files is unknown, and
//! every later call returns the same error. The node decides what to write and when to checkpoint.

pub(crate) mod checkpoints;
mod dry_run;
mod files;
mod offload;
pub(crate) mod open;
mod pairing;
mod preflight;
#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::Bytes;
use quorate_proto::raftpb::Entry;

pub use checkpoints::run_repairing_checkpoint;
pub use checkpoints::{
    load_received_snapshot, run_checkpoint, snapshot_to_send, verify_checkpoint,
};
pub use dry_run::{DryRun, DryRunFile, ReadDisk};
pub use offload::{CacheBudget, Offloader};
pub use open::open_with;
pub use open::{
    EmptyDisk, ExistingData, OpenError, Opened, PreloadedCheckpoint, open, preload_checkpoint,
    prepare,
};
pub(crate) use preflight::preflight;

use crate::files::checkpoint::{Contents, DATABASE, Install};
use crate::files::wal::{Metadata, Options, Purge, SegmentRequest, Wal, WalError};
use crate::machine::node::Node;
use crate::primitives::disk::{Disk, DiskError};
use crate::primitives::repair::FileDamage;
use crate::primitives::types::{Index, WriteNumber};
use crate::protocol::interface::{Input, Write};
use crate::state::apply::reconcile::BaseSnapshot;

/// The number of extra WAL segments that are kept after a checkpoint has made them unnecessary for
/// recovery. They let a follower catch up after a short absence. The number is small because
/// startup reads and verifies every segment.
const EXTRA_SEGMENTS_RETAINED: usize = 1;

/// A disk operation for a [`Replica`], which manages a member's WAL and its checkpoint directory.
/// Operations must not be reordered.
#[derive(Debug)]
pub enum Work {
    /// Appends to the WAL, first installing any attached snapshot. Produces [`Input::Written`].
    Append(Write),
    /// Reads entries from the WAL. Produces [`Input::EntriesRead`].
    Read {
        /// The index of the first entry to read.
        first: Index,
        /// The index of the last entry to read.
        last: Index,
        /// A soft limit on the total size of the entries.
        bytes_max: u64,
    },
    /// Deletes a received snapshot file that will not be installed.
    Discard(Install),
    /// Reads Raft entries from the WAL for a consumer other than Raft itself, such as a backup. The
    /// result is stored in [`Batch::copied`].
    Copy {
        /// The index of the first entry to read.
        first: Index,
        /// The index of the last entry to read.
        last: Index,
        /// A soft limit on the total size of the entries.
        bytes_max: u64,
    },
}

/// The result of a [`Work::Copy`].
#[derive(Clone, Debug)]
pub struct Copied {
    /// The first requested index.
    pub first: Index,
    /// The consecutive entries that were read, starting at `first`. The list is empty if the WAL
    /// does not contain that index. A read error is only returned here, and does not stop the
    /// member.
    pub entries: Result<Vec<Entry>, WalError>,
}

/// The results so far of a batch of disk operations. If an operation fails, this value still
/// describes the operations that completed before it.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    /// The applied indexes of the snapshots that were installed.
    pub installed: Vec<Index>,
    /// The number of writes appended.
    pub writes: u64,
    /// Whether the batch needs an fsync before it is acknowledged.
    pub must_sync: bool,
    /// If set, the WAL is allowed to delete the entries before this index.
    pub purge_before: Option<Index>,
    /// The number of purged WAL segments, including those whose files the caller still has to
    /// delete.
    pub purged: usize,
    /// The error, if any, from deleting a snapshot file that was received but will not be
    /// installed. After such an error, the file stays on disk until the next startup deletes it.
    pub left: Option<DiskError>,
    /// The entries that [`Work::Copy`] operations read from the WAL, for example for a backup.
    pub copied: Vec<Copied>,
    /// The latency of the file write. It is measured only if [`Replica::set_stopwatch`] has set a
    /// clock, and is zero otherwise.
    pub write_took: Duration,
    /// The latency of the fsync.
    pub sync_took: Duration,
    /// The sequence number of the batch's last WAL write. The field is reset to `None` when
    /// [`Input::Written`] reports that write to the Raft node.
    last_write: Option<WriteNumber>,
}

/// A member's storage: its open WAL and the directory that holds its checkpoint. To perform a batch
/// of disk work, call [`Replica::append`] and then [`Replica::finish_batch`].
pub struct Replica<D: Disk> {
    /// The disk handle for installing and discarding received snapshots.
    disk: D,
    metadata: Metadata,
    wal: Wal<D>,
    /// The Raft snapshot from which the WAL's entries continue, as read at startup. If etcd wrote
    /// the `db` file, recovery uses this snapshot to verify the cluster membership in that file.
    /// `None` if it is already known that no verification is needed.
    base: Option<BaseSnapshot>,
    /// The membership of the `db` file that was found at startup, which may have no `.snap` file.
    loaded: Option<Box<Contents>>,
    /// Whether etcd has written the `db` file, and so may have sized the active segment.
    has_etcd_segment: bool,
    batch: Batch,
    /// The WAL reads that the Raft node requested in the current batch, as (first index, last
    /// index, size limit in bytes). Empty between batches.
    reads: Vec<(Index, Index, u64)>,
    copies: Vec<(Index, Index, u64)>,
    discards: Vec<Install>,
    /// Whether the caller deletes purged WAL segments. If so, the replica does not delete their
    /// files, and stores the segments in `purge` for the caller to take.
    defers_purges: bool,
    purge: Option<Purge<D::File>>,
    stopwatch: fn() -> Duration,
    /// The WAL damage that the caller has not taken yet.
    damage: Vec<FileDamage>,
    /// The deleted files that have been reported.
    missing: Vec<String>,
}

impl<D: Disk> Replica<D> {
    fn new(disk: D, metadata: Metadata, wal: Wal<D>) -> Self {
        Self {
            disk,
            metadata,
            wal,
            base: None,
            loaded: None,
            has_etcd_segment: false,
            batch: Batch::default(),
            reads: Vec::new(),
            copies: Vec::new(),
            discards: Vec::new(),
            defers_purges: false,
            purge: None,
            stopwatch: || Duration::ZERO,
            damage: Vec::new(),
            missing: Vec::new(),
        }
    }

    /// Returns the member and cluster IDs.
    pub fn metadata(&self) -> Metadata {
        self.metadata
    }

    /// Returns the location and segment size of the WAL.
    pub fn wal_options(&self) -> &Options {
        self.wal.options()
    }

    /// Sets a monotonic clock for measuring write and fsync latency.
    pub fn set_stopwatch(&mut self, stopwatch: fn() -> Duration) {
        self.stopwatch = stopwatch;
    }

    /// Starts a batch: drains `work` and writes it to the WAL file, without syncing or
    /// acknowledging it.
    ///
    /// # Panics
    /// Panics if the entries do not continue the log, which is a bug in the node.
    pub fn append(&mut self, work: &mut Vec<Work>) -> Result<(), WalError> {
        self.wal.check_failed()?;
        assert!(
            self.batch.last_write.is_none() && self.reads.is_empty() && self.discards.is_empty(),
            "the previous batch must be finished first"
        );
        self.batch = Batch::default();
        let appended = self.try_append(work);
        self.latch_failure(appended)
    }

    /// Finishes a batch of WAL writes: makes the writes durable, and purges old WAL segments.
    /// Appends to `results` the inputs that tell the Raft node what has completed.
    pub fn finish_batch(&mut self, results: &mut Vec<Input>) -> Result<(), WalError> {
        let finished = self.try_finish(results);
        self.latch_failure(finished)
    }

    /// Returns what the last batch of work has done so far, such as the number of writes that it
    /// appended.
    pub fn batch(&self) -> &Batch {
        &self.batch
    }

    /// Removes and returns the Raft entries that were read for the [`Work::Copy`] requests in the
    /// last batch. Those requests come from a consumer other than Raft, such as the backup.
    pub fn take_copied(&mut self) -> Vec<Copied> {
        std::mem::take(&mut self.batch.copied)
    }

    /// Removes and returns the WAL damage that recovery skipped or that a read ran into. The caller
    /// must pass it to the node as [`Input::FileDamaged`].
    pub fn take_damage(&mut self) -> Vec<FileDamage> {
        std::mem::take(&mut self.damage)
    }

    /// Returns a request to preallocate the next WAL segment, at most once per segment. The caller
    /// should execute the request in the background. If no preallocated segment is ready in time,
    /// the WAL allocates one itself, which blocks writes.
    pub fn needs_segment(&mut self) -> Option<SegmentRequest> {
        self.wal.needs_segment()
    }

    /// Hands a preallocated segment to the WAL.
    pub fn supply_segment(&mut self, segment: D::File) {
        self.wal.supply_segment(segment);
    }

    /// Reports that preallocating a segment failed. The WAL then allocates that segment itself, and
    /// requests preallocation of the following segment as usual.
    pub fn on_segment_failed(&mut self) {
        self.wal.on_segment_failed();
    }

    /// Stops the replica from deleting purged WAL segments itself. The caller must then fetch those
    /// segments with [`Self::take_purge`] and delete them.
    pub fn defer_purges(&mut self) {
        self.defers_purges = true;
    }

    /// Returns the WAL segments that became obsolete in the last batch of work. The caller must
    /// delete their files.
    pub fn take_purge(&mut self) -> Option<Purge<D::File>> {
        self.purge.take()
    }

    /// Returns the bytes written to the WAL since it was opened.
    pub fn log_bytes_written(&self) -> u64 {
        self.wal.bytes_written()
    }

    /// Syncs and closes the WAL.
    pub fn close(mut self) -> Result<(), WalError> {
        self.wal.sync()
    }

    fn try_append(&mut self, work: &mut Vec<Work>) -> Result<(), WalError> {
        for work in work.drain(..) {
            match work {
                Work::Append(write) => self.append_write(&write)?,
                Work::Read {
                    first,
                    last,
                    bytes_max,
                } => self.reads.push((first, last, bytes_max)),
                Work::Discard(install) => self.discards.push(install),
                Work::Copy {
                    first,
                    last,
                    bytes_max,
                } => self.copies.push((first, last, bytes_max)),
            }
        }
        let started_at = (self.stopwatch)();
        self.wal.flush()?;
        self.batch.write_took = (self.stopwatch)().saturating_sub(started_at);
        Ok(())
    }

    fn append_write(&mut self, write: &Write) -> Result<(), WalError> {
        // Install the received snapshot file before appending, because the WAL must never refer to
        // a snapshot that is not installed yet.
        if let Some(install) = &write.install {
            // Recovery rejects a `db` file from a term that the WAL has not reached.
            self.wal.sync_term(write.hard_state)?;
            install.commit(&mut self.disk)?;
            if install.replaces_database() {
                self.batch.installed.push(install.index());
            }
        }
        self.write_missing_snap(write)?;
        self.wal.append(write)?;
        if write.snapshot.is_some() {
            self.missing.retain(|path| path != DATABASE);
        }
        let batch = &mut self.batch;
        batch.writes += 1;
        batch.last_write = Some(write.number);
        batch.must_sync |= write.must_sync;
        batch.purge_before = write.purge_before.or(batch.purge_before);
        Ok(())
    }

    fn try_finish(&mut self, results: &mut Vec<Input>) -> Result<(), WalError> {
        self.wal.check_failed()?;
        if self.batch.must_sync {
            let started_at = (self.stopwatch)();
            self.wal.sync()?;
            self.batch.sync_took = (self.stopwatch)().saturating_sub(started_at);
        }
        results.extend(self.batch.last_write.take().map(Input::Written));
        if let Some(index) = self.batch.purge_before {
            self.batch.purged = if self.defers_purges {
                let purge = self.wal.detach_before(index, EXTRA_SEGMENTS_RETAINED)?;
                self.purge.insert(purge).remaining()
            } else {
                self.wal.purge_before(index, EXTRA_SEGMENTS_RETAINED)?
            };
        }
        if self.reads.is_empty() {
            // Unmap the WAL segments that were memory-mapped by recovery or by earlier reads. These
            // segments are no longer needed. This batch has no reads, so no follower is catching up
            // from the WAL. The entries that were loaded during recovery have also been applied by
            // now.
            self.wal.release_read();
        }
        for read in std::mem::take(&mut self.reads) {
            // The node takes an empty result to mean that the follower needs a snapshot.
            let entries = match self.read(read)? {
                Err(WalError::Damaged(_)) => Vec::new(),
                entries => entries?,
            };
            results.push(Input::EntriesRead {
                first: read.0,
                entries,
            });
        }
        for read in std::mem::take(&mut self.copies) {
            let entries = self.read(read)?;
            self.batch.copied.push(Copied {
                first: read.0,
                entries,
            });
        }
        for install in self.discards.drain(..) {
            if let Err(error) = install.discard(&mut self.disk) {
                self.batch.left = Some(error);
            }
        }
        Ok(())
    }

    /// Reads entries, and records any damage for repair. The outer error is a failure to write.
    fn read(
        &mut self,
        (first, last, bytes_max): (Index, Index, u64),
    ) -> Result<Result<Vec<Entry>, WalError>, WalError> {
        let entries = self.wal.read_entries(first, last, bytes_max).map(copy_out);
        if let Err(WalError::Damaged(damage)) = &entries {
            let damage = self.wal.retire_segment(damage.clone())?;
            self.damage.retain(|it| it.path != damage.path);
            self.damage.push(damage);
        }
        Ok(entries)
    }

    fn latch_failure(&mut self, result: Result<(), WalError>) -> Result<(), WalError> {
        result.inspect_err(|error| self.wal.fail(error))
    }

    /// Checks a replica that has completed all of the work that `node` has emitted. Panics with the
    /// name of a violated invariant.
    pub fn check_idle(&self, node: &Node, is_preallocating: bool) {
        assert!(
            self.batch.last_write.is_none(),
            "finished_write_is_reported"
        );
        assert!(
            self.reads.is_empty() && self.copies.is_empty() && self.discards.is_empty(),
            "finished_batch_leaves_no_work"
        );
        let (entries, state) = self.wal.check_synced(is_preallocating);
        node.check_wal(entries, state);
    }
}

/// Copies the entries' payloads out of the memory-mapped WAL segments. The entries can stay in
/// memory indefinitely while they wait to be sent to a slow follower or backup target. Without the
/// copy, a payload would keep its segment mapped even after the segment is purged, so the segment's
/// disk space could not be freed.
fn copy_out(mut entries: Vec<Entry>) -> Vec<Entry> {
    for data in entries.iter_mut().filter_map(|entry| entry.data.as_mut()) {
        *data = Bytes::copy_from_slice(data);
    }
    entries
}
