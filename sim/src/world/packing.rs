//! Which members pack their stores, and have values lent by their files, and when. Nothing is drawn for it: only rot shows
//! where a value lies.

use quorate_core::mvcc::{Packer, View};
use quorate_core::replica::Lender;
use quorate_core::wal;

use super::machine::Process;
use crate::disk::SimDisk;
use crate::random::mix;

/// From one packing of a member's store to the next, about.
const TURNS_PER_PACKING: u64 = 16;
/// One of so many runs has members that pack: opening all that they read takes a fifth of a run's time.
const RUNS_PER_PACKING: u64 = 4;
/// In every second of those half of the values do not compress.
const RUNS_PER_LENDING: u64 = 2 * RUNS_PER_PACKING;

/// Those of a process that begins.
pub(super) fn workers(
    seed: u64,
    view: &View,
    disk: &SimDisk,
    log: wal::Options,
) -> (Packer, Option<Lender<SimDisk>>) {
    if !mix(seed).is_multiple_of(RUNS_PER_LENDING) {
        return (view.packer().eager(), None);
    }
    let lender = Lender::new(view, disk.clone(), log).eager();
    (view.packer().picky(), Some(lender))
}

/// Lets them work in some turns, each of which has a number of its own.
pub(super) fn step(seed: u64, turn: u64, process: &mut Process) {
    let is_packing = mix(seed).is_multiple_of(RUNS_PER_PACKING);
    if !is_packing || !mix(seed ^ turn).is_multiple_of(TURNS_PER_PACKING) {
        return;
    }
    process.packer.step();
    if let Some(lender) = &mut process.lender {
        lender.look();
        // More often than the packer, or no walk would end before the next checkpoint.
        for _ in 0..TURNS_PER_PACKING {
            if !lender.step() {
                break;
            }
        }
    }
}
