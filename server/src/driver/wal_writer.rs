//! The log thread: appends all that waits, syncs once, and says so (group commit).
//!
//! What is done, and in which order, is the replica's; this gives it a thread, measures it, and ends the process when it
//! fails. The next segment is prepared beside it (`segments`), so that no write waits for a file full of zeros.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::boundary::Input;
use quorate_core::replica::{Copied, Replica, Work};
use quorate_core::wal::WalError;
use tokio::sync::mpsc::UnboundedSender;
use tracing::{info, warn};

use super::segments::SegmentWorker;
use crate::clock::stopwatch;
use crate::host::{self, APPLY_STACK_BYTES, SharedDisk, Worker};
use crate::log::lines;
use crate::priority::ThreadPriority;
use crate::queue::Queue;
use crate::state::ServerState;

/// A sync that takes longer is worth a line.
const SLOW_SYNC: Duration = Duration::from_secs(1);

/// The log thread's state.
pub(crate) struct WalWriter<D: SharedDisk> {
    replica: Replica<D>,
    inbox: Arc<Queue<Input>>,
    state: Arc<ServerState>,
    segments: SegmentWorker<D>,
    /// Where old entries go that were copied; one copy is asked for at a time.
    copies: UnboundedSender<Copied>,
    /// What one batch answers.
    completions: Vec<Input>,
}

impl<D: SharedDisk> Worker for WalWriter<D> {
    type Item = Work;

    const PRIORITY: ThreadPriority = ThreadPriority::First;

    /// It stands in for the consensus thread.
    const STACK_BYTES: usize = APPLY_STACK_BYTES;

    fn work(&mut self, batch: &mut Vec<Work>) {
        if let Err(error) = self.process_batch(batch) {
            exit_on_wal_error(&error);
        }
    }

    fn on_start(&self) {
        self.state.metrics.vitals.waits.watch("log");
    }

    /// What was taken by then is durable.
    fn on_close(self) {
        if let Err(error) = self.replica.close() {
            exit_on_wal_error(&error);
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
                crate::director::record_write(self.state.member, write);
            }
        }
        let installs = |work: &&Work| matches!(work, Work::Append(it) if it.install.is_some());
        let installs = batch.iter().filter(installs).count() as i64;
        let installing = &self.state.metrics.work.installing;
        installing.add(installs);
        // Reading a received image takes its time on any disk.
        let syncs = (installs == 0).then_some(&self.state.metrics.vitals.syncs);
        syncs.inspect(|syncs| syncs.begin(stopwatch()));
        self.replica.append(batch)?;
        installing.add(-installs);
        self.replica.finish(&mut self.completions)?;
        syncs.inspect(|syncs| syncs.end(stopwatch()));
        self.report_batch();
        self.inbox.append_or_run_inline(&mut self.completions);
        for copied in self.replica.take_copied() {
            // Who asked may have ended.
            let _ = self.copies.send(copied);
        }
        // After the answers: no request waits for this.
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

    /// Shows operators what the batch has come to.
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

    /// Without a leader nothing is written but votes, and processor and disk are for the replay and the election.
    fn request_next_segment(&mut self) {
        if self.state.leader().is_some()
            && let Some(order) = self.replica.needs_segment()
        {
            self.segments.preallocate(order);
        }
    }
}

pub(super) fn exit_on_wal_error(error: &WalError) -> ! {
    lines::fatal(
        "cannot write the WAL; exiting because its state on disk is unknown",
        error,
    );
    host::exit(1);
}

#[cfg(all(test, not(madsim)))]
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
            let directory = tempfile::tempdir().expect("there is room");
            let disk = MmapDisk::open(directory.path()).expect("it is ours");
            let options = Options {
                segment_bytes: 16 << 10,
                ..Options::default()
            };
            let Ok(Opened::Empty(vacant)) = replica::open(disk.clone(), options) else {
                panic!("the directory is new")
            };
            let replica = vacant.begin(METADATA).expect("there is room");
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
            let names = names.expect("it exists").count();
            assert_eq!(names, 1, "a clean stop leaves no preallocated segment");
        }
    }
}
