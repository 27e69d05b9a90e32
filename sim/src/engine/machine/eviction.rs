//! The eviction thread. The offloader moves values between memory and files. It also moves the
//! unsent values of open range responses out of deleted files.
//!
//! The schedule comes from a hash of the seed, so it consumes no values from the simulator's random
//! number streams. The jobs change only how and where a value is stored.

use quorate_core::files::wal;
use quorate_core::machine::node::Node;
use quorate_core::machine::replica::{CacheBudget, Offloader};
use quorate_core::primitives::types::Index;
use quorate_core::store::mvcc::View;

use crate::runtime::disk::SimDisk;
use crate::runtime::random::mix;

/// The offloader runs once per this many node steps, on average.
const STEPS_PER_POLL: u64 = 16;
/// One in this many runs has an offloader.
const RUNS_PER_OFFLOAD: u64 = 4;
/// The budgets of the value cache, in bytes. The budget changes during a run, as it does under
/// memory pressure, so values move in both directions.
const BUDGETS: [usize; 8] = [0, 0, 0, 0, 16, 128, 4 << 10, 1 << 20];
const POLLS_PER_BUDGET: u64 = 64;
/// Limits on the compacted values that an open range response copies to memory, in bytes. With the
/// first, a stalled response is eventually canceled. No simulated store reaches the second.
const COPY_LIMITS: [usize; 2] = [0, 1 << 30];
/// The limits of one call to [`Eviction::drain`]. They usually let the offloader finish, and keep
/// a faulty one from hanging the run.
const DRAIN_POLLS_MAX: u32 = 24;
const DRAIN_STEPS_MAX: u32 = 1024;

/// The background jobs of one process, with thresholds that even small values reach.
pub(crate) struct Eviction {
    seed: u64,
    offloader: Option<Offloader<SimDisk>>,
    /// The number of calls to `Offloader::poll`, which is the offloader's only clock.
    polls: u64,
}

impl Eviction {
    pub(super) fn new(
        seed: u64,
        view: &View,
        disk: &SimDisk,
        wal_options: wal::Options,
        offloads: bool,
    ) -> Self {
        let offloader = (offloads || mix(seed).is_multiple_of(RUNS_PER_OFFLOAD)).then(|| {
            let limit = COPY_LIMITS[(mix(seed) >> 63) as usize];
            let offloader = Offloader::new(view, disk.clone(), wal_options);
            offloader.eager().with_copy_limit(limit)
        });
        Self {
            seed,
            offloader,
            polls: 0,
        }
    }

    /// Returns whether this process moves values to files.
    pub(crate) fn offloads(&self) -> bool {
        self.offloader.is_some()
    }

    /// Occasionally does some work. `step_id` decides whether this call does, so it must differ for
    /// each call.
    ///
    /// `rotted` is the node if a fault has damaged one of its values, which must not spread.
    pub(super) fn step(&mut self, step_id: u64, rotted: Option<&Node>) {
        if !mix(self.seed ^ step_id).is_multiple_of(STEPS_PER_POLL) {
            return;
        }
        if let Some(offloader) = &mut self.offloader {
            let checksum = || rotted.map(|node| node.view().rows_checksum());
            let before = checksum();
            self.polls += 1;
            let choice = mix(!self.seed ^ (self.polls / POLLS_PER_BUDGET)) as usize;
            offloader
                .set_budget(CacheBudget::new(usize::MAX).at_most(BUDGETS[choice % BUDGETS.len()]));
            offloader.poll();
            // With one step for each poll, a scan of the store would never
            // finish before the next checkpoint.
            for _ in 0..STEPS_PER_POLL {
                if !offloader.step() {
                    break;
                }
            }
            assert_eq!(checksum(), before, "eviction_preserves_the_rows");
        }
    }

    /// Lets the offloader evict all it can, and returns [`Offloader::resources`].
    pub(super) fn drain(&mut self, checkpoint: Index) -> Vec<(&'static str, bool)> {
        let Some(offloader) = &mut self.offloader else {
            return Vec::new();
        };
        offloader.set_budget(CacheBudget::new(0));
        for _ in 0..DRAIN_POLLS_MAX {
            if offloader
                .resources(checkpoint)
                .iter()
                .all(|(_, is_held)| !is_held)
            {
                break;
            }
            self.polls += 1;
            offloader.poll();
            for _ in 0..DRAIN_STEPS_MAX {
                if !offloader.step() {
                    break;
                }
            }
        }
        offloader.resources(checkpoint)
    }
}
