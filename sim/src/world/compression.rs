//! Schedules two background jobs on simulated members: the compressor, which compresses stored
//! values, and the offloader, which replaces incompressible values with references into files.
//!
//! The schedule is derived from the seed without using a random stream. Where a value is stored is
//! unobservable, except through bit rot.

use quorate_core::mvcc::{Compressor, View};
use quorate_core::replica::Offloader;
use quorate_core::wal;

use super::machine::Process;
use crate::disk::SimDisk;
use crate::random::mix;

/// The compressor runs once in this many steps of a member's node, on average.
const STEPS_PER_COMPRESSION: u64 = 16;
/// One in this many runs enables compression. Decompression takes a fifth of such a run's time.
const RUNS_PER_COMPRESSION: u64 = 4;
/// One in this many runs also treats half of the values as incompressible, so that they are read
/// from a file instead of being held in memory.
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

/// Gives the background compressor and offloader a chance to run. It is called after every step of
/// a node, and does work in a pseudorandom subset of the calls. `step_id` must differ for each
/// call.
pub(super) fn step(seed: u64, step_id: u64, process: &mut Process) {
    let is_enabled = mix(seed).is_multiple_of(RUNS_PER_COMPRESSION);
    if !is_enabled || !mix(seed ^ step_id).is_multiple_of(STEPS_PER_COMPRESSION) {
        return;
    }
    process.compressor.step();
    if let Some(offloader) = &mut process.offloader {
        offloader.poll();
        // Run several offloader steps per compressor step. Otherwise the offloader would never
        // finish scanning the store before the next checkpoint.
        for _ in 0..STEPS_PER_COMPRESSION {
            if !offloader.step() {
                break;
            }
        }
    }
}
