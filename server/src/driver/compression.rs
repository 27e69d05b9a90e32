//! The compression thread, which reduces the store's memory usage in small background steps. It
//! compresses values, and *offloads* incompressible ones: it replaces them with references to their
//! copies in the WAL or the checkpoint.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use quorate_core::mvcc::{Compressor, View};
use quorate_core::replica::Offloader;
use quorate_core::wal;

use crate::host::{SharedDisk, Worker};
use crate::priority::ThreadPriority;

/// How often the compression thread looks for new WAL segments and checkpoints. The store can read
/// values from those files instead of holding them in memory. The thread also sleeps this long when
/// it has no work.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The state of the compression thread. Like every `Worker`, the thread has an input queue. That
/// queue stays empty, because this thread is driven only by a timer.
#[derive(Debug)]
pub(crate) struct CompressionWorker<D> {
    compressor: Compressor,
    offloader: Offloader<D>,
    next_step: Instant,
    next_scan: Instant,
}

impl<D: SharedDisk> CompressionWorker<D> {
    pub(crate) fn new(view: &View, disk: D, wal: wal::Options) -> Self {
        let mut compressor = view.compressor();
        let mut offloader = Offloader::new(view, disk, wal);
        // Simulated members hold little data, so lower the size and age thresholds for compressing
        // values and for reading them from files. About half of the values are then compressed, and
        // the others are read from files.
        if cfg!(madsim) {
            (compressor, offloader) = (compressor.eager_skipping_half(), offloader.eager());
        }
        let now = Instant::now();
        Self {
            compressor,
            offloader,
            next_step: now,
            next_scan: now,
        }
    }
}

impl<D: SharedDisk> Worker for CompressionWorker<D> {
    type Item = Infallible;

    const PRIORITY: ThreadPriority = ThreadPriority::Background;

    fn deadline(&self) -> Option<Instant> {
        Some(self.next_step)
    }

    fn work(&mut self, _: &mut Vec<Infallible>) {
        let now = Instant::now();
        if now >= self.next_scan {
            self.next_scan = now + POLL_INTERVAL;
            self.offloader.poll();
        }
        let steps = [self.compressor.step(), self.offloader.step()];
        if !steps.contains(&true) {
            self.next_step = Instant::now() + POLL_INTERVAL;
        }
    }

    fn on_close(self) {}
}
