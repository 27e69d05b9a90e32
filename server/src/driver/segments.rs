//! Preallocates and purges WAL segments in the background.
//!
//! This keeps WAL writes from waiting while a new segment is zero-filled, or while gigabytes of old
//! segments are deleted after a checkpoint. The work runs on its own thread.

use quorate_core::files::wal::{Purge, SegmentRequest};
use quorate_core::primitives::disk::{Disk, DiskError};
use tracing::warn;

#[cfg(madsim)]
pub(crate) use self::simulated::SegmentWorker;
#[cfg(not(madsim))]
pub(crate) use self::threaded::SegmentWorker;
use super::incremental_sync::{IncrementalSyncDisk, IncrementalSyncFile};
use crate::host::{self, SharedDisk};

/// A segment to preallocate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Preallocation {
    pub(crate) request: SegmentRequest,
    pub(crate) is_zero_filled: bool,
}

/// Creates a segment file, and logs a failure unless the work was canceled.
fn prepare<D: SharedDisk>(
    disk: &mut IncrementalSyncDisk<D>,
    Preallocation {
        request,
        is_zero_filled,
    }: &Preallocation,
) -> Result<D::File, DiskError> {
    // A failure is not fatal. The WAL tries again when it needs the segment.
    let made = match is_zero_filled {
        true => request.make(disk),
        false => request.make_unfilled(disk),
    };
    let preallocated = made.map(IncrementalSyncFile::into_inner);
    if let Some(error) = preallocated
        .as_ref()
        .err()
        .filter(|_| !disk.cancel.is_set())
    {
        warn!(error = %error, "cannot preallocate a WAL segment");
    }
    preallocated
}

/// Removes the preallocated segment at shutdown, if the WAL has not used it.
fn remove_spare(disk: &mut impl Disk, path: Option<&str>) {
    if let Some(path) = path {
        // If this fails, the next start removes the file.
        let _ = disk.remove(path);
    }
}

/// Deletes the next WAL segment that `purge` lists. An error fails the member, because the
/// WAL's state on disk is then unknown.
fn remove_one<F>(disk: &mut impl Disk, purge: &mut Purge<F>) {
    if let Err(error) = purge.step(disk) {
        host::fail(error.into());
    }
}

#[cfg(not(madsim))]
mod threaded {
    use std::collections::VecDeque;
    use std::sync::mpsc::{Receiver, RecvTimeoutError, SendError, Sender, channel};
    use std::time::{Duration, Instant};

    use quorate_core::files::wal::Purge;
    use quorate_core::primitives::disk::DiskError;
    use tracing::warn;

    use super::{IncrementalSyncDisk, Preallocation, prepare, remove_one, remove_spare};
    use crate::driver::incremental_sync::CancelFlag;
    use crate::host::{self, SharedDisk, Thread};

    /// The handle of the thread that preallocates and purges segments. The thread exits when the
    /// handle is dropped.
    #[derive(Debug)]
    pub(crate) struct SegmentWorker<D: SharedDisk> {
        disk: D,
        jobs: Sender<SegmentJob<D::File>>,
        preallocated: Receiver<Result<D::File, DiskError>>,
        /// The path of the most recently preallocated segment. The file is removed at shutdown if
        /// the WAL has not used it.
        spare: Option<String>,
        cancel: CancelFlag,
        thread: Option<Thread>,
    }

    #[derive(Debug)]
    pub(super) enum SegmentJob<F> {
        Preallocate(Preallocation),
        Remove(Purge<F>),
    }

    /// The pending jobs of the thread that preallocates and purges WAL segments. Preallocation has
    /// priority over purging, because the WAL may soon need the new segment.
    pub(super) struct SegmentJobs<F> {
        receiver: Receiver<SegmentJob<F>>,
        purges: VecDeque<Purge<F>>,
        /// The delay before the next segment is deleted. It equals the time that the previous
        /// deletion took, which leaves disk bandwidth for WAL writes.
        pause: Duration,
    }

    impl<F> SegmentJobs<F> {
        pub(super) fn new(receiver: Receiver<SegmentJob<F>>) -> Self {
            Self {
                receiver,
                purges: VecDeque::new(),
                pause: Duration::ZERO,
            }
        }

        /// Waits for the next request to preallocate a WAL segment, and returns it. While waiting,
        /// calls `remove` to delete the old segments that are queued for deletion. Returns `None`
        /// once the job channel is closed and no deletions remain.
        pub(super) fn next_request(
            &mut self,
            mut remove: impl FnMut(&mut Purge<F>),
        ) -> Option<Preallocation> {
            loop {
                // Continuing after a failed deletion would leave a gap in the WAL.
                if host::has_failed() {
                    return None;
                }
                let job = match self.purges.front_mut() {
                    None => self.receiver.recv().map_err(RecvTimeoutError::from),
                    Some(purge) if purge.remaining() == 0 => {
                        self.purges.pop_front();
                        continue;
                    }
                    // Sleep for `self.pause` before deleting each segment, to leave disk bandwidth
                    // for WAL writes. The sleep is a `recv_timeout`: if a new job arrives, it is
                    // handled first, and if the wait times out, the segment is deleted.
                    Some(purge) => self.receiver.recv_timeout(self.pause).inspect_err(|_| {
                        let started = Instant::now();
                        remove(purge);
                        self.pause = started.elapsed();
                    }),
                };
                match job {
                    Ok(SegmentJob::Preallocate(request)) => return Some(request),
                    Ok(SegmentJob::Remove(purge)) => self.purges.push_back(purge),
                    Err(RecvTimeoutError::Disconnected) if self.purges.is_empty() => return None,
                    Err(_) => {}
                }
            }
        }
    }

    impl<D: SharedDisk> SegmentWorker<D> {
        pub(crate) fn start(disk: D) -> Self {
            let mut purge_disk = disk.clone();
            let mut incremental = IncrementalSyncDisk::new(disk.clone());
            let cancel = incremental.cancel.clone();
            let (jobs, receiver) = channel();
            let (results, preallocated) = channel();
            let thread = host::start_thread("segments", move || {
                let mut jobs = SegmentJobs::new(receiver);
                while let Some(request) =
                    jobs.next_request(|purge| remove_one(&mut purge_disk, purge))
                {
                    if results.send(prepare(&mut incremental, &request)).is_err() {
                        return;
                    }
                }
            });
            if let Err(error) = &thread {
                // Without this thread, the WAL creates its segments synchronously.
                warn!(error = %error, "cannot start the thread that preallocates WAL segments");
            }
            Self {
                disk,
                jobs,
                preallocated,
                spare: None,
                cancel,
                thread: thread.ok(),
            }
        }

        /// Waits until the queued removals of WAL segments are done, and then removes the unused
        /// preallocated segment.
        pub(crate) fn close(mut self) {
            self.cancel.set();
            drop(self.jobs);
            if let Some(thread) = self.thread {
                thread.join_blocking();
            }
            remove_spare(&mut self.disk, self.spare.as_deref());
        }

        /// Asks the background thread to preallocate a WAL segment.
        pub(crate) fn preallocate(&mut self, request: Preallocation) {
            self.spare = Some(request.request.path.clone());
            // Ignore a send error, which means that the background thread is not running. The WAL
            // then creates the segment synchronously.
            let _ = self.jobs.send(SegmentJob::Preallocate(request));
        }

        /// Queues old segments for deletion.
        pub(crate) fn remove(&mut self, purge: Purge<D::File>) {
            // If the thread is not running, delete the segments synchronously.
            if let Err(SendError(SegmentJob::Remove(mut purge))) =
                self.jobs.send(SegmentJob::Remove(purge))
            {
                while purge.remaining() > 0 && !host::has_failed() {
                    remove_one(&mut self.disk, &mut purge);
                }
            }
        }

        /// Returns the result of a finished preallocation, if there is one.
        pub(crate) fn take_preallocated(&mut self) -> Option<Result<D::File, DiskError>> {
            self.preallocated.try_recv().ok()
        }
    }
}

#[cfg(madsim)]
mod simulated {
    use quorate_core::files::wal::Purge;
    use quorate_core::primitives::disk::DiskError;
    use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

    use super::{IncrementalSyncDisk, Preallocation, prepare, remove_one, remove_spare};
    use crate::host::SharedDisk;
    use crate::host::director::spawn_thread;

    /// The implementation for madsim, where a thread cannot block on a channel.
    #[derive(Debug)]
    pub(crate) struct SegmentWorker<D: SharedDisk> {
        disk: D,
        requests: UnboundedSender<Preallocation>,
        purges: UnboundedSender<Purge<D::File>>,
        preallocated: UnboundedReceiver<Result<D::File, DiskError>>,
        spare: Option<String>,
    }

    impl<D: SharedDisk> SegmentWorker<D> {
        pub(crate) fn start(disk: D) -> Self {
            let (requests, mut queued_requests) = unbounded_channel();
            let (results, preallocated) = unbounded_channel();
            let mut incremental = IncrementalSyncDisk::new(disk.clone());
            spawn_thread(async move {
                while let Some(request) = queued_requests.recv().await {
                    let _ = results.send(prepare(&mut incremental, &request));
                }
            });
            let (purges, mut queued_purges) = unbounded_channel::<Purge<D::File>>();
            let mut purge_disk = disk.clone();
            spawn_thread(async move {
                while let Some(mut purge) = queued_purges.recv().await {
                    while purge.remaining() > 0 {
                        remove_one(&mut purge_disk, &mut purge);
                    }
                }
            });
            Self {
                disk,
                requests,
                purges,
                preallocated,
                spare: None,
            }
        }

        /// Removes the unused preallocated segment. The process exit interrupts any other work.
        pub(crate) fn close(mut self) {
            remove_spare(&mut self.disk, self.spare.as_deref());
        }

        pub(crate) fn preallocate(&mut self, request: Preallocation) {
            self.spare = Some(request.request.path.clone());
            let _ = self.requests.send(request);
        }

        pub(crate) fn remove(&mut self, purge: Purge<D::File>) {
            let _ = self.purges.send(purge);
        }

        pub(crate) fn take_preallocated(&mut self) -> Option<Result<D::File, DiskError>> {
            self.preallocated.try_recv().ok()
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use bytes::Bytes;
    use quorate_core::files::wal::{Metadata, Options, Wal};
    use quorate_core::primitives::types::{ClusterId, Index, MemberId, Term};
    use quorate_core::protocol::interface::{SnapshotRecord, Write};
    use quorate_proto::raftpb::{ConfState, Entry, HardState};

    use super::threaded::{SegmentJob, SegmentJobs};
    use super::*;
    use crate::disk::MmapDisk;

    #[test]
    fn preallocation_has_priority_over_purging() {
        let directory = tempfile::tempdir().unwrap();
        let mut disk = MmapDisk::open(directory.path().join("data")).unwrap();
        disk.make_directory("member").unwrap();
        let options = Options {
            segment_bytes: 4096,
            ..Options::default()
        };
        let metadata = Metadata {
            member: MemberId(7),
            cluster: ClusterId(8),
        };
        let mut wal = Wal::create(disk.clone(), options, metadata).unwrap();
        for index in 1..=9 {
            let entry = Entry::normal(1, index, Bytes::from(vec![7; 3000]));
            let write = Write {
                entries: vec![entry],
                ..Write::default()
            };
            wal.append(&write).unwrap();
        }
        let last = Write {
            hard_state: Some(HardState {
                term: 1,
                vote: 7,
                commit: 9,
            }),
            snapshot: Some(SnapshotRecord {
                index: Index(9),
                term: Term(1),
                conf_state: ConfState::simple(vec![7], vec![]),
            }),
            ..Write::default()
        };
        wal.append(&last).unwrap();
        wal.sync().unwrap();
        let count = || disk.list("member/wal").unwrap().len();
        let all = count();
        let purge = wal.detach_before(Index(10), 1).unwrap();
        let left = purge.remaining();
        assert!(left > 5);

        let request = SegmentRequest {
            path: "member/wal/0.tmp".to_owned(),
            length: 4096,
        };
        let request = Preallocation {
            request,
            is_zero_filled: true,
        };
        let (sender, receiver) = channel();
        let mut jobs = SegmentJobs::new(receiver);
        sender.send(SegmentJob::Remove(purge)).unwrap();
        sender
            .send(SegmentJob::Preallocate(request.clone()))
            .unwrap();
        let mut purge_disk = disk.clone();
        assert_eq!(
            jobs.next_request(|purge| remove_one(&mut purge_disk, purge)),
            Some(request)
        );
        assert_eq!(count(), all);
        drop(sender);
        assert_eq!(
            jobs.next_request(|purge| remove_one(&mut purge_disk, purge)),
            None
        );
        assert_eq!(count(), all - left);
    }
}
