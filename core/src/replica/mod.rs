//! The disk of one member: opening it, appending, syncing, purging, installing snapshots, and answering after the sync.
//!
//! This module owns a member's log and images, and the order in which they change. The driver of a member (the server's
//! threads, the simulator, the embedded cluster) passes it the [`Work`] that the node asks for and takes the answers back
//! to the node. The driver decides when a step runs and what a failure means for its process, never the order of steps.
//!
//! ```text
//!   open      directories | log, torn tail cut | left-over snapshots settled | image      ► Empty, Begun or Ready
//!
//!   append    install a received image | append | ... | write to the file                  a power loss may take it
//!   finish    sync | Written | purge | old entries | remove unwanted images                durable, then answered
//!
//!   images    write db.tmp, sync, rename ► Checkpointed ► the node's snapshot record ► purge
//! ```
//!
//! A failure is final: after a failed write or sync nothing is known of the files, and every later call returns the same
//! error. What is written and when a checkpoint is due is decided by the node.

mod checkpoints;
mod dry_run;
mod offload;
mod open;
mod preflight;
pub use crate::compat::replica::*;
#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::Bytes;
use quorate_proto::raftpb::Entry;

pub use checkpoints::{load_received_snapshot, snapshot_to_send, write_checkpoint};
pub use dry_run::{DryRun, DryRunFile, ReadDisk};
pub use offload::Offloader;
pub use open::{
    EmptyDisk, ExistingData, OpenError, Opened, PreloadedCheckpoint, open, preload_checkpoint,
    prepare,
};
pub(crate) use preflight::preflight;

use crate::apply::reconcile::BaseSnapshot;
use crate::boundary::{Input, Write};
use crate::checkpoint::Install;
use crate::disk::{Disk, DiskError, DiskFile as _, remove_on_error};
use crate::types::{Index, WriteNumber};
use crate::wal::{Metadata, Options, Purge, SegmentRequest, Wal, WalError};

/// Segments that are kept although a checkpoint covers them: a follower that was away for a moment goes on from them. A
/// restart reads and checks all that is there, so there are few.
const EXTRA_SEGMENTS_RETAINED: usize = 1;

/// A request of the node to its disk. The order of requests matters.
#[derive(Debug)]
pub enum Work {
    /// Append, and install what comes with it; then [`Input::Written`].
    Append(Write),
    /// Read old entries; then [`Input::EntriesRead`].
    Read {
        /// The first wanted.
        first: Index,
        /// The last wanted.
        last: Index,
        /// Enough when reached.
        bytes_max: u64,
    },
    /// Remove a received image that is not wanted.
    Discard(Install),
    /// Read old entries for somebody else than the node, who finds them in [`Batch::copied`].
    Copy {
        /// The first wanted.
        first: Index,
        /// The last wanted.
        last: Index,
        /// Enough when reached.
        bytes_max: u64,
    },
}

/// Entries of the log, from `first` on and without gaps; none if the log does not hold that one.
#[derive(Clone, Debug)]
pub struct Copied {
    /// What was asked for.
    pub first: Index,
    /// What is there. A log that cannot be read is no reason to stop: nothing depends on this.
    pub entries: Result<Vec<Entry>, WalError>,
}

/// The progress of a batch. It is valid after a failure, too: everything in it has happened.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    /// The images that were put in their place, by applied index.
    pub installed: Vec<Index>,
    /// Writes that were appended.
    pub writes: u64,
    /// Whether they are synced before they are answered.
    pub must_sync: bool,
    /// Entries before this index are not needed any more.
    pub purge_before: Option<Index>,
    /// Segments that the log has left for that.
    pub purged: usize,
    /// Why an unwanted image is still there. It is removed at the next start.
    pub left: Option<DiskError>,
    /// The answers to [`Work::Copy`].
    pub copied: Vec<Copied>,
    /// The time that the write to the file took, if there is a stopwatch.
    pub write_took: Duration,
    /// The time that the sync took.
    pub sync_took: Duration,
    /// The last write, until it is answered.
    last: Option<WriteNumber>,
}

/// A member's log and images, open. A batch of work goes through [`Replica::append`], then [`Replica::finish`].
pub struct Replica<D: Disk> {
    /// Where received images are put in their place.
    disk: D,
    metadata: Metadata,
    wal: Wal<D>,
    /// The Raft snapshot that the WAL continued from when it was opened, if recovery needs it.
    base: Option<BaseSnapshot>,
    batch: Batch,
    /// Old entries to read and images to remove for this batch; empty between batches.
    reads: Vec<(Index, Index, u64)>,
    copies: Vec<(Index, Index, u64)>,
    discards: Vec<Install>,
    /// Whether the driver removes what the log does not need any more, and what that is.
    defers_purges: bool,
    purge: Option<Purge<D::File>>,
    stopwatch: fn() -> Duration,
}

impl<D: Disk> Replica<D> {
    fn new(disk: D, metadata: Metadata, wal: Wal<D>) -> Self {
        Self {
            disk,
            metadata,
            wal,
            base: None,
            batch: Batch::default(),
            reads: Vec::new(),
            copies: Vec::new(),
            discards: Vec::new(),
            defers_purges: false,
            purge: None,
            stopwatch: || Duration::ZERO,
        }
    }

    /// The member and its cluster.
    pub fn metadata(&self) -> Metadata {
        self.metadata
    }

    /// The location and segment size of its WAL.
    pub fn wal_options(&self) -> &Options {
        self.wal.options()
    }

    /// Measures writes and syncs with this clock, which counts from any fixed moment.
    pub fn set_stopwatch(&mut self, stopwatch: fn() -> Duration) {
        self.stopwatch = stopwatch;
    }

    /// The first step of a batch: takes all of `work` and writes it to the log's file. Nothing is durable or answered yet.
    ///
    /// # Panics
    ///
    /// If the entries do not follow the log: that is the node's bug.
    pub fn append(&mut self, work: &mut Vec<Work>) -> Result<(), WalError> {
        self.wal.check_failed()?;
        assert!(
            self.batch.last.is_none() && self.reads.is_empty() && self.discards.is_empty(),
            "one batch is finished before the next one"
        );
        self.batch = Batch::default();
        let appended = self.try_append(work);
        self.latch_failure(appended)
    }

    /// The second step: makes the batch durable, adds the answers for the node to `answers`, and purges the log.
    pub fn finish(&mut self, results: &mut Vec<Input>) -> Result<(), WalError> {
        let finished = self.try_finish(results);
        self.latch_failure(finished)
    }

    /// The progress of the last batch.
    pub fn batch(&self) -> &Batch {
        &self.batch
    }

    /// What was copied for others than the node, once.
    pub fn take_copied(&mut self) -> Vec<Copied> {
        std::mem::take(&mut self.batch.copied)
    }

    /// The order for the log's next segment, once, when it is time to prepare it. The driver makes it in the background.
    /// Without one the log makes its own when it needs it, and writes wait for that.
    pub fn needs_segment(&mut self) -> Option<SegmentRequest> {
        self.wal.needs_segment()
    }

    /// Takes the segment that was ordered.
    pub fn supply_segment(&mut self, segment: D::File) {
        self.wal.supply_segment(segment);
    }

    /// Reports that the ordered segment could not be prepared. The WAL then allocates that segment
    /// itself, and orders the one after it as usual.
    pub fn on_segment_failed(&mut self) {
        self.wal.on_segment_failed();
    }

    /// From now on segments that are not needed any more are left to the driver: [`Self::take_purge`].
    pub fn defer_purges(&mut self) {
        self.defers_purges = true;
    }

    /// The segments to remove for the last batch, once.
    pub fn take_purge(&mut self) -> Option<Purge<D::File>> {
        self.purge.take()
    }

    /// Bytes of log that were written since the member was opened.
    pub fn log_bytes_written(&self) -> u64 {
        self.wal.bytes_written()
    }

    /// Makes everything durable that was appended, and ends.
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
        // The log must not speak of an image that is not there.
        if let Some(install) = &write.install {
            install.commit(&mut self.disk)?;
            self.batch.installed.push(install.index());
        }
        self.wal.append(write)?;
        let batch = &mut self.batch;
        batch.writes += 1;
        batch.last = Some(write.number);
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
        results.extend(self.batch.last.take().map(Input::Written));
        if let Some(index) = self.batch.purge_before {
            self.batch.purged = if self.defers_purges {
                let purge = self.wal.detach_before(index, EXTRA_SEGMENTS_RETAINED)?;
                self.purge.insert(purge).remaining()
            } else {
                self.wal.purge_before(index, EXTRA_SEGMENTS_RETAINED)?
            };
        }
        if self.reads.is_empty() {
            // By now the node has applied what recovery has read for it, and sent what followers have asked for.
            self.wal.release_read();
        }
        for (first, last, bytes_max) in self.reads.drain(..) {
            let entries = self
                .wal
                .read_entries(first, last, bytes_max)
                .map(copy_out)?;
            results.push(Input::EntriesRead { first, entries });
        }
        for (first, last, bytes_max) in self.copies.drain(..) {
            let entries = self.wal.read_entries(first, last, bytes_max).map(copy_out);
            self.batch.copied.push(Copied { first, entries });
        }
        for install in self.discards.drain(..) {
            if let Err(error) = install.discard(&mut self.disk) {
                self.batch.left = Some(error);
            }
        }
        Ok(())
    }

    fn latch_failure(&mut self, result: Result<(), WalError>) -> Result<(), WalError> {
        result.inspect_err(|error| self.wal.fail(error))
    }
}

/// Copies payloads out of their mapped segments. The entries may wait indefinitely for a slow
/// follower or backup target, and a single slice would keep a whole purged segment allocated.
fn copy_out(mut entries: Vec<Entry>) -> Vec<Entry> {
    for data in entries.iter_mut().filter_map(|entry| entry.data.as_mut()) {
        *data = Bytes::copy_from_slice(data);
    }
    entries
}

impl SegmentRequest {
    /// Makes the file: zeros, allocated and durable.
    pub fn make<D: Disk>(&self, disk: &mut D) -> Result<D::File, DiskError> {
        remove_on_error(disk, &self.path, |disk| {
            let mut file = disk.create(&self.path, self.length)?;
            file.sync()?;
            Ok(file)
        })
    }
}
