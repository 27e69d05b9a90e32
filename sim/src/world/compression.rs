//! Schedules value compression and offloading on simulated members.
//!
//! The schedule is derived from the seed without using a random stream. Where a value is stored is
//! unobservable, except through bit rot.

use quorate_core::mvcc::{Compressor, View};
use quorate_core::replica::Offloader;
use quorate_core::wal;

use super::machine::Process;
use crate::disk::SimDisk;
use crate::random::mix;

/// The average number of node steps between compression steps.
const STEPS_PER_COMPRESSION: u64 = 16;
/// One in this many runs enables compression. Decompression takes a fifth of such a run's time.
const RUNS_PER_COMPRESSION: u64 = 4;
/// One in this many runs also treats half of the values as incompressible, so that they become
/// file-backed.
const RUNS_PER_OFFLOAD: u64 = 2 * RUNS_PER_COMPRESSION;

/// Creates the compressor for a new process, and an offloader if this run uses file-backed values.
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

/// Runs the compressor and the offloader in a pseudorandom subset of node steps. `step_id` must
/// differ for each step.
pub(super) fn step(seed: u64, step_id: u64, process: &mut Process) {
    let is_enabled = mix(seed).is_multiple_of(RUNS_PER_COMPRESSION);
    if !is_enabled || !mix(seed ^ step_id).is_multiple_of(STEPS_PER_COMPRESSION) {
        return;
    }
    process.compressor.step();
    if let Some(offloader) = &mut process.offloader {
        offloader.poll();
        // Run more offloader steps than compressor steps, or no scan would finish before the next
        // checkpoint.
        for _ in 0..STEPS_PER_COMPRESSION {
            if !offloader.step() {
                break;
            }
        }
    }
}
