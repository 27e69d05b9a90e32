//! Schedules two background jobs on simulated members. The compressor compresses stored values. The
//! offloader replaces incompressible values with references into files.
//!
//! The schedule is computed by hashing the seed, and uses none of the simulator's random number
//! streams. The jobs change only how and where a value is stored, which is unobservable unless the
//! disk suffers bit rot.

use quorate_core::mvcc::{Compressor, View};
use quorate_core::replica::Offloader;
use quorate_core::wal;

use super::machine::Process;
use crate::disk::SimDisk;
use crate::random::mix;

/// The average number of Raft node steps that a member takes between two runs of its value
/// compressor.
const STEPS_PER_COMPRESSION: u64 = 16;
/// Compression is enabled in one out of this many runs. Such a run spends a fifth of its time on
/// decompression.
const RUNS_PER_COMPRESSION: u64 = 4;
/// One in this many runs enables offloading in addition to compression. Such a run treats half of
/// the values as incompressible, so that they are read from a file instead of being held in memory.
const RUNS_PER_OFFLOAD: u64 = 2 * RUNS_PER_COMPRESSION;

/// Creates the value compressor for a new process. In some runs, also creates an offloader, which
/// replaces incompressible values with references into the member's files.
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

/// Occasionally runs the background work that compresses values and offloads them to files. This
/// function is called each time that a member processes a batch of inputs, and does work in a
/// pseudorandom subset of the calls. `step_id` must differ for each call.
pub(super) fn step(seed: u64, step_id: u64, process: &mut Process) {
    let is_enabled = mix(seed).is_multiple_of(RUNS_PER_COMPRESSION);
    if !is_enabled || !mix(seed ^ step_id).is_multiple_of(STEPS_PER_COMPRESSION) {
        return;
    }
    process.compressor.step();
    if let Some(offloader) = &mut process.offloader {
        offloader.poll();
        // The offloader scans the store for values that it can read from files instead of keeping
        // them in memory. Run several of its steps per compressor step, or the scan would never
        // finish before the next checkpoint.
        for _ in 0..STEPS_PER_COMPRESSION {
            if !offloader.step() {
                break;
            }
        }
    }
}
