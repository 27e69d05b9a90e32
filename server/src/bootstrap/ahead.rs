//! Reading the image while the log is opened, and checking its seal beside both: these are the most of a start.

use std::thread::{self, JoinHandle};

use quorate_core::lease;
use quorate_core::replica::{self, ReadAhead};

use crate::host::SharedDisk;

/// Begins to read the image.
pub(super) fn read<D: SharedDisk>(
    mut disk: D,
    lease: lease::Config,
) -> JoinHandle<Option<ReadAhead>> {
    thread::spawn(move || {
        replica::read_ahead(&mut disk, lease, |check, read| {
            thread::scope(|scope| {
                scope.spawn(check);
                read();
            });
        })
    })
}
