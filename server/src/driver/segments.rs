//! Prepares log segments beside the log thread and removes old ones, so that no write waits for a file full of zeros, nor for
//! those of a gigabyte to go after a checkpoint.
//!
//! In a member's process that is a thread; under madsim, where no disk takes time, it is done at once.

use quorate_core::disk::{Disk, DiskError};
use quorate_core::wal::{Purge, SegmentOrder};
use tracing::warn;

#[cfg(madsim)]
pub(crate) use self::at_once::Segments;
#[cfg(not(madsim))]
pub(crate) use self::beside::Segments;
use super::log_writer::give_up;
use super::stepwise::{Stepwise, StepwiseFile};
use crate::host::SharedDisk;

/// A file of zeros; without one the log makes its own.
fn prepare<D: SharedDisk>(
    disk: &mut Stepwise<D>,
    order: &SegmentOrder,
) -> Result<D::File, DiskError> {
    // The log tries again itself when it must, and then fails for good.
    let made = order.make(disk).map(StepwiseFile::into_inner);
    if let Some(error) = made.as_ref().err().filter(|_| !disk.cancel.is_set()) {
        warn!(error = %error, "cannot preallocate a WAL segment");
    }
    made
}

/// Removes the preallocated segment at shutdown, if the WAL has not used it.
fn remove_spare(disk: &mut impl Disk, path: Option<&str>) {
    if let Some(path) = path {
        // If this fails, the next start removes the file.
        let _ = disk.remove(path);
    }
}

/// Removes the next segment. A log whose files do not go as they should is not to be written on.
fn remove_one<F>(disk: &mut impl Disk, purge: &mut Purge<F>) {
    if let Err(error) = purge.step(disk) {
        give_up(&error.into());
    }
}

#[cfg(not(madsim))]
mod beside {
    use std::collections::VecDeque;
    use std::sync::mpsc::{Receiver, RecvTimeoutError, SendError, Sender, channel};
    use std::thread::JoinHandle;
    use std::time::{Duration, Instant};

    use quorate_core::disk::DiskError;
    use quorate_core::wal::{Purge, SegmentOrder};
    use tracing::warn;

    use super::{Stepwise, prepare, remove_one, remove_spare};
    use crate::driver::stepwise::Cancel;
    use crate::host::SharedDisk;

    /// The thread that prepares and removes segments; it ends when this is dropped.
    #[derive(Debug)]
    pub(crate) struct Segments<D: SharedDisk> {
        disk: D,
        orders: Sender<Order<D::File>>,
        made: Receiver<Result<D::File, DiskError>>,
        /// The path of the last order.
        spare: Option<String>,
        cancel: Cancel,
        thread: Option<JoinHandle<()>>,
    }

    #[derive(Debug)]
    pub(super) enum Order<F> {
        Make(SegmentOrder),
        Remove(Purge<F>),
    }

    /// What the thread has: removals go on while nothing is to be made, which the log may soon wait for.
    pub(super) struct Orders<F> {
        coming: Receiver<Order<F>>,
        purges: VecDeque<Purge<F>>,
        /// Before the next removal: as long as the last one took.
        rest: Duration,
    }

    impl<F> Orders<F> {
        pub(super) fn new(coming: Receiver<Order<F>>) -> Self {
            Self {
                coming,
                purges: VecDeque::new(),
                rest: Duration::ZERO,
            }
        }

        /// The next segment to make; none at the end. Removes others until there is one.
        pub(super) fn next(
            &mut self,
            mut remove: impl FnMut(&mut Purge<F>),
        ) -> Option<SegmentOrder> {
            loop {
                let order = match self.purges.front_mut() {
                    None => self.coming.recv().map_err(RecvTimeoutError::from),
                    Some(purge) if purge.left() == 0 => {
                        self.purges.pop_front();
                        continue;
                    }
                    // The disk is for the log in between.
                    Some(purge) => self.coming.recv_timeout(self.rest).inspect_err(|_| {
                        let began = Instant::now();
                        remove(purge);
                        self.rest = began.elapsed();
                    }),
                };
                match order {
                    Ok(Order::Make(order)) => return Some(order),
                    Ok(Order::Remove(purge)) => self.purges.push_back(purge),
                    Err(RecvTimeoutError::Disconnected) if self.purges.is_empty() => return None,
                    Err(_) => {}
                }
            }
        }
    }

    impl<D: SharedDisk> Segments<D> {
        pub(crate) fn start(disk: D) -> Self {
            let mut own = disk.clone();
            let mut stepwise = Stepwise::new(disk.clone());
            let cancel = stepwise.cancel.clone();
            let (orders, coming) = channel();
            let (maker, made) = channel();
            let thread = std::thread::Builder::new().name("segments".to_owned());
            let thread = thread.spawn(move || {
                let mut orders = Orders::new(coming);
                while let Some(order) = orders.next(|purge| remove_one(&mut own, purge)) {
                    if maker.send(prepare(&mut stepwise, &order)).is_err() {
                        return;
                    }
                }
            });
            if let Err(error) = &thread {
                // The log then makes its segments itself.
                warn!(error = %error, "cannot start the thread that preallocates WAL segments");
            }
            Self {
                disk,
                orders,
                made,
                spare: None,
                cancel,
                thread: thread.ok(),
            }
        }

        /// Finishes the pending removals, and removes the preallocated segment.
        pub(crate) fn close(mut self) {
            self.cancel.set();
            drop(self.orders);
            if let Some(thread) = self.thread {
                thread.join().expect("a panic ends the process");
            }
            remove_spare(&mut self.disk, self.spare.as_deref());
        }

        /// Has a segment prepared.
        pub(crate) fn order(&mut self, order: SegmentOrder) {
            self.spare = Some(order.path.clone());
            // Without the thread the log makes its own.
            let _ = self.orders.send(Order::Make(order));
        }

        /// Has segments removed.
        pub(crate) fn remove(&mut self, purge: Purge<D::File>) {
            // Without the thread it is done here.
            if let Err(SendError(Order::Remove(mut purge))) = self.orders.send(Order::Remove(purge))
            {
                while purge.left() > 0 {
                    remove_one(&mut self.disk, &mut purge);
                }
            }
        }

        /// The outcome of an order, once it is known.
        pub(crate) fn take(&mut self) -> Option<Result<D::File, DiskError>> {
            self.made.try_recv().ok()
        }
    }
}

#[cfg(madsim)]
mod at_once {
    use quorate_core::disk::DiskError;
    use quorate_core::wal::{Purge, SegmentOrder};

    use super::{Stepwise, prepare, remove_one, remove_spare};
    use crate::host::SharedDisk;

    /// The segment that was prepared last.
    #[derive(Debug)]
    pub(crate) struct Segments<D: SharedDisk> {
        disk: Stepwise<D>,
        made: Option<Result<D::File, DiskError>>,
        /// The path of the last order.
        spare: Option<String>,
    }

    impl<D: SharedDisk> Segments<D> {
        pub(crate) fn start(disk: D) -> Self {
            let disk = Stepwise::new(disk);
            Self {
                disk,
                made: None,
                spare: None,
            }
        }

        /// Removes the preallocated segment.
        pub(crate) fn close(mut self) {
            remove_spare(&mut self.disk, self.spare.as_deref());
        }

        /// Has a segment prepared.
        pub(crate) fn order(&mut self, order: SegmentOrder) {
            self.made = Some(prepare(&mut self.disk, &order));
            self.spare = Some(order.path);
        }

        /// Has segments removed.
        pub(crate) fn remove(&mut self, mut purge: Purge<D::File>) {
            while purge.left() > 0 {
                remove_one(&mut self.disk, &mut purge);
            }
        }

        /// The outcome of an order, once it is known.
        pub(crate) fn take(&mut self) -> Option<Result<D::File, DiskError>> {
            self.made.take()
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::sync::mpsc::channel;

    use bytes::Bytes;
    use quorate_core::boundary::{SnapshotRecord, Write};
    use quorate_core::types::{ClusterId, Index, MemberId, Term};
    use quorate_core::wal::{Metadata, Options, Wal};
    use quorate_proto::raftpb::{ConfState, Entry, HardState};

    use super::beside::{Order, Orders};
    use super::*;
    use crate::disk::MmapDisk;

    #[test]
    fn a_segment_that_is_wanted_is_made_before_old_ones_go() {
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
        let purge = wal.leave_before(Index(10), 1).unwrap();
        let left = purge.left();
        assert!(left > 5);

        let order = SegmentOrder {
            path: "member/wal/0.tmp".to_owned(),
            length: 4096,
        };
        let (sender, coming) = channel();
        let mut orders = Orders::new(coming);
        sender.send(Order::Remove(purge)).unwrap();
        sender.send(Order::Make(order.clone())).unwrap();
        let mut own = disk.clone();
        assert_eq!(
            orders.next(|purge| remove_one(&mut own, purge)),
            Some(order)
        );
        assert_eq!(count(), all);
        drop(sender);
        assert_eq!(orders.next(|purge| remove_one(&mut own, purge)), None);
        assert_eq!(count(), all - left);
    }
}
