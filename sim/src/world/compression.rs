//! Schedules two background jobs on simulated members. The compressor compresses stored values. The
//! offloader drops incompressible values from memory, so that they are read from files instead.
//!
//! The schedule comes from a hash of the seed, so it consumes no values from the simulator's random
//! number streams. The jobs change only how and where a value is stored. That makes no observable
//! difference unless the disk suffers bit rot.

use quorate_core::mvcc::{Compressor, View};
use quorate_core::replica::Offloader;
use quorate_core::wal;

use super::machine::Process;
use crate::disk::SimDisk;
use crate::random::mix;

/// A member runs its value compressor once per this many iterations of its main loop, on average.
const STEPS_PER_COMPRESSION: u64 = 16;
/// One in this many simulation runs enables value compression. A run with compression spends a
/// fifth of its time decompressing values.
const RUNS_PER_COMPRESSION: u64 = 4;
/// One in this many runs enables offloading in addition to compression. Offloading drops an
/// incompressible value from memory, and reads it from a file when needed. Such a run treats half
/// of the values as incompressible.
const RUNS_PER_OFFLOAD: u64 = 2 * RUNS_PER_COMPRESSION;

/// Creates the value compressor for a member's new process. In some runs, also creates an
/// offloader. The offloader frees memory by replacing each incompressible value with a reference to
/// its copy on disk.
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

/// Occasionally runs the background work that compresses values, or drops them from memory in favor
/// of their copies on disk. The simulator calls this function for each batch of inputs that a
/// member processes. `seed` and `step_id` decide whether a call does any work, so `step_id` must
/// differ for each call.
pub(super) fn step(seed: u64, step_id: u64, process: &mut Process) {
    let is_enabled = mix(seed).is_multiple_of(RUNS_PER_COMPRESSION);
    if !is_enabled || !mix(seed ^ step_id).is_multiple_of(STEPS_PER_COMPRESSION) {
        return;
    }
    process.compressor.step();
    if let Some(offloader) = &mut process.offloader {
        offloader.poll();
        // The offloader scans the store for values that can be read from files instead of being
        // kept in memory. Run several offloader steps for each compressor step. Otherwise, the scan
        // would never finish before the next checkpoint.
        for _ in 0..STEPS_PER_COMPRESSION {
            if !offloader.step() {
                break;
            }
        }
    }
}
