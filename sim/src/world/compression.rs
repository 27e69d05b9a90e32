//! Which members pack their stores, and have values lent by their files, and when. Nothing is drawn for it: only rot shows
//! where a value lies.

use quorate_core::mvcc::{Compressor, View};
use quorate_core::replica::Offloader;
use quorate_core::wal;

use super::machine::Process;
use crate::disk::SimDisk;
use crate::random::mix;

/// From one packing of a member's store to the next, about.
const STEPS_PER_COMPRESSION: u64 = 16;
/// One of so many runs has members that pack: opening all that they read takes a fifth of a run's time.
const RUNS_PER_COMPRESSION: u64 = 4;
/// In every second of those half of the values do not compress.
const RUNS_PER_OFFLOAD: u64 = 2 * RUNS_PER_COMPRESSION;

/// Those of a process that begins.
pub(super) fn workers(
    seed: u64,
    view: &View,
    disk: &SimDisk,
    wal_options: wal::Options,
) -> (Compressor, Option<Offloader<SimDisk>>) {
    if !mix(seed).is_multiple_of(RUNS_PER_OFFLOAD) {
        return (view.compressor().eager(), None);
    }
    let offloader = Offloader::new(view, disk.clone(), wal_options).eager();
    (view.compressor().eager_skipping_half(), Some(offloader))
}

/// Lets them work in some turns, each of which has a number of its own.
pub(super) fn step(seed: u64, step_id: u64, process: &mut Process) {
    let is_enabled = mix(seed).is_multiple_of(RUNS_PER_COMPRESSION);
    if !is_enabled || !mix(seed ^ step_id).is_multiple_of(STEPS_PER_COMPRESSION) {
        return;
    }
    process.compressor.step();
    if let Some(offloader) = &mut process.offloader {
        offloader.poll();
        // More often than the packer, or no walk would end before the next checkpoint.
        for _ in 0..STEPS_PER_COMPRESSION {
            if !offloader.step() {
                break;
            }
        }
    }
}
