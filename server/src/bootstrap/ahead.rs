//! Reading the image while the log is opened: each takes as long as the other, and both are the most of a start.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use quorate_core::lease;
use quorate_core::mvcc::Packer;
use quorate_core::replica::{self, ReadAhead};

use crate::host::SharedDisk;

/// Threads that pack a large image, its reader included. That one alone copies the rows, and cannot feed many.
const THREADS_MAX: usize = 8;

/// From one look to the next when there was nothing to pack.
const PAUSE: Duration = Duration::from_millis(5);

/// Begins to read the image, on all cores if it is large.
pub(super) fn read<D: SharedDisk>(
    mut disk: D,
    lease: lease::Config,
) -> JoinHandle<Option<ReadAhead>> {
    thread::spawn(move || {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let is_read = &AtomicBool::new(false);
        thread::scope(|scope| {
            let read = replica::read_ahead(&mut disk, lease, |packer| {
                for _ in 1..cores.min(THREADS_MAX) {
                    let packer = packer.another();
                    scope.spawn(move || help(packer, is_read));
                }
            });
            is_read.store(true, Ordering::Relaxed);
            read
        })
    })
}

fn help(mut packer: Packer, is_read: &AtomicBool) {
    while !is_read.load(Ordering::Relaxed) {
        if !packer.step() {
            thread::sleep(PAUSE);
        }
    }
}
