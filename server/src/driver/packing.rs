//! The packing thread: makes the store smaller, a chunk at a time, when the processor is free.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use quorate_core::mvcc::{Packer, View};
use quorate_core::replica::Lender;
use quorate_core::wal;

use crate::host::{SharedDisk, Worker};
use crate::rank::Rank;

/// From one look to the next: at the files, and at the store when there was nothing to pack.
const PAUSE: Duration = Duration::from_millis(250);

/// The state of the packing thread. Its queue stays empty.
#[derive(Debug)]
pub(crate) struct Packing<D> {
    packer: Packer,
    lender: Lender<D>,
    due: Instant,
    look_due: Instant,
}

impl<D: SharedDisk> Packing<D> {
    pub(crate) fn new(view: &View, disk: D, wal: wal::Options) -> Self {
        let mut packer = view.packer();
        let mut lender = Lender::new(view, disk, wal);
        // Simulated members hold little, all of which is to be packed or lent at some time.
        if cfg!(madsim) {
            (packer, lender) = (packer.picky(), lender.eager());
        }
        let now = Instant::now();
        Self {
            packer,
            lender,
            due: now,
            look_due: now,
        }
    }
}

impl<D: SharedDisk> Worker for Packing<D> {
    type Item = Infallible;

    const RANK: Rank = Rank::Background;

    fn deadline(&self) -> Option<Instant> {
        Some(self.due)
    }

    fn work(&mut self, _: &mut Vec<Infallible>) {
        let now = Instant::now();
        if now >= self.look_due {
            self.look_due = now + PAUSE;
            self.lender.look();
        }
        let steps = [self.packer.step(), self.lender.step()];
        if !steps.contains(&true) {
            self.due = Instant::now() + PAUSE;
        }
    }

    fn end(self) {}
}
