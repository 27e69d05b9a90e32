//! The WAL thread: group commit. Appends all queued writes, syncs once, and notifies the consensus
//! thread.
//!
//! The core's `Replica` determines the disk operations and their order. This module runs the
//! `Replica` on a thread, records metrics, and fails the member if a WAL operation fails. Segments
//! are preallocated in the background (see `segments`), so that writes do not wait for
//! zero-filling.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::internal::Input;
use quorate_core::replica::{Copied, Replica, Work};
use quorate_core::wal::WalError;
use tokio::sync::mpsc::UnboundedSender;
use tracing::{info, warn};

use super::segments::SegmentWorker;
use crate::clock::stopwatch;
use crate::host::{self, SharedDisk, Worker};
use crate::log::lines;
use crate::priority::ThreadPriority;
use crate::queue::Queue;
use crate::state::ServerState;

/// An fsync that takes longer than this is logged.
const SLOW_SYNC: Duration = Duration::from_secs(1);

/// The state of the WAL thread.
pub(crate) struct WalWriter<D: SharedDisk> {
    replica: Replica<D>,
    inbox: Arc<Queue<Input>>,
    state: Arc<ServerState>,
    segments: SegmentWorker<D>,
    /// The channel that sends Raft entries from the WAL to the automatic backup. The entries are
    /// read only when the backup requests them, and the backup makes one request at a time.
    copies: UnboundedSender<Copied>,
    /// The results of the current batch. They are sent to the consensus thread all at once.
    completions: Vec<Input>,
}

impl<D: SharedDisk> Worker for WalWriter<D> {
    type Item = Work;

    const PRIORITY: ThreadPriority = ThreadPriority::Critical;

    fn work(&mut self, batch: &mut Vec<Work>) {
        if let Err(error) = self.process_batch(batch) {
            host::fail(error);
        }
    }

    fn on_start(&self) {
        self.state.metrics.vitals.waits.watch("log");
    }

    /// Closes the WAL, which makes all accepted writes durable.
    fn on_close(self) {
        if let Err(error) = self.replica.close() {
            host::fail(error);
        }
        self.segments.close();
    }
}

impl<D: SharedDisk> WalWriter<D> {
    pub(crate) fn new(
        mut replica: Replica<D>,
        disk: D,
        inbox: Arc<Queue<Input>>,
        state: Arc<ServerState>,
        copies: UnboundedSender<Copied>,
    ) -> Self {
        replica.set_stopwatch(stopwatch);
        replica.defer_purges();
        report_damage(&mut replica, &state);
        Self {
            replica,
            inbox,
            state,
            segments: SegmentWorker::start(disk),
            copies,
            completions: Vec::new(),
        }
    }

    fn process_batch(&mut self, batch: &mut Vec<Work>) -> Result<(), WalError> {
        #[cfg(madsim)]
        for work in &*batch {
            if let Work::Append(write) = work {
                host::director::with(|it| it.on_write(self.state.member, write));
            }
        }
        let installs = |work: &&Work| matches!(work, Work::Append(it) if it.install.is_some());
        let installs = batch.iter().filter(installs).count() as i64;
        let installing = &self.state.metrics.work.installing;
        installing.add(installs);
        // Do not count a batch that installs a snapshot toward the monitored sync latency, because
        // an install is slow even on a healthy disk.
        let syncs = (installs == 0).then_some(&self.state.metrics.vitals.syncs);
        syncs.inspect(|syncs| syncs.begin(stopwatch()));
        self.replica.append(batch)?;
        installing.add(-installs);
        self.replica.finish_batch(&mut self.completions)?;
        syncs.inspect(|syncs| syncs.end(stopwatch()));
        self.report_batch();
        self.inbox.append(&mut self.completions);
        report_damage(&mut self.replica, &self.state);
        for copied in self.replica.take_copied() {
            // The send fails if the backup has already stopped.
            let _ = self.copies.send(copied);
        }
        // Purge and preallocate segments only after notifying the consensus thread, so that this
        // work delays no request.
        if let Some(purge) = self.replica.take_purge() {
            self.segments.remove(purge);
        }
        while let Some(segment) = self.segments.take_preallocated() {
            match segment {
                Ok(file) => self.replica.supply_segment(file),
                Err(_) => self.replica.on_segment_failed(),
            }
        }
        self.request_next_segment();
        Ok(())
    }

    /// Records metrics and log lines for the batch that just finished.
    fn report_batch(&self) {
        let (batch, metrics) = (self.replica.batch(), &self.state.metrics);
        for index in &batch.installed {
            info!(index = index.0, "installed a snapshot");
        }
        if batch.must_sync {
            metrics.wal_write.observe(batch.write_took);
            metrics.wal_fsync.observe(batch.sync_took);
            metrics.work.wal_batch.observe_units(batch.writes);
            if batch.sync_took > SLOW_SYNC {
                lines::slow_fdatasync(batch.sync_took);
            }
        }
        let counted = &metrics.work.wal_bytes;
        counted.add(self.replica.log_bytes_written() - counted.value());
        if let Some(before) = batch.purge_before.filter(|_| batch.purged > 0) {
            let purged = batch.purged;
            info!(purged, before = before.0, "purged WAL files");
        }
        if let Some(error) = &batch.left {
            warn!(error = %error, "cannot remove a discarded snapshot");
        }
    }

    /// Requests preallocation of the next segment if the WAL needs one. Does nothing while the
    /// cluster has no leader. The WAL receives only votes during that time, and preallocation would
    /// take CPU time and disk bandwidth from WAL replay and the election.
    fn request_next_segment(&mut self) {
        if self.state.leader().is_some()
            && let Some(request) = self.replica.needs_segment()
        {
            self.segments.preallocate(request);
        }
    }
}

fn report_damage<D: SharedDisk>(replica: &mut Replica<D>, state: &ServerState) {
    for damage in replica.take_damage() {
        state.damage_reports.push(damage);
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::boundary::Write;
    use quorate_core::node::Status;
    use quorate_core::replica::{self, Opened};
    use quorate_core::types::ClusterId;
    use quorate_core::wal::{Metadata, Options};
    use quorate_proto::raftpb::Entry;
    use tokio::sync::mpsc::unbounded_channel;

    use super::*;
    use crate::disk::MmapDisk;
    use crate::event_loop::tests::{MEMBER, state};
    use crate::state::Limits;

    const METADATA: Metadata = Metadata {
        member: MEMBER,
        cluster: ClusterId(0x88),
    };

    #[test]
    fn next_segment_is_preallocated_only_with_a_leader() {
        for leader in [None, Some(MEMBER)] {
            let directory = tempfile::tempdir().unwrap();
            let disk = MmapDisk::open(directory.path()).unwrap();
            let options = Options {
                segment_bytes: 16 << 10,
                ..Options::default()
            };
            let Ok(Opened::Empty(vacant)) = replica::open_directory(disk.clone(), options) else {
                panic!("the directory is new")
            };
            let replica = vacant.begin(METADATA).unwrap();
            let state = state(Limits::default());
            state.publish(Status {
                leader,
                ..Status::clone(&state.status())
            });
            let copies = unbounded_channel().0;
            let mut writer = WalWriter::new(replica, disk, Arc::default(), state, copies);
            writer.work(&mut vec![Work::Append(Write {
                entries: vec![Entry::normal(1, 1, vec![7; 8 << 10].into())],
                ..Write::default()
            })]);
            let still_needs_segment = writer.replica.needs_segment().is_some();
            assert_eq!(still_needs_segment, leader.is_none());
            writer.on_close();
            let names = std::fs::read_dir(directory.path().join("member/wal"));
            let names = names.unwrap().count();
            assert_eq!(names, 1, "a clean stop leaves no preallocated segment");
        }
    }
}
