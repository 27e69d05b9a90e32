//! The compression thread. The compressor compresses stored values. The offloader drops
//! incompressible values from memory, so that they are read from files instead. It also moves the
//! unsent values of open range responses out of deleted files.
//!
//! The schedule comes from a hash of the seed, so it consumes no values from the simulator's random
//! number streams. The jobs change only how and where a value is stored.

use quorate_core::mvcc::{Compressor, View};
use quorate_core::replica::Offloader;
use quorate_core::wal;

use crate::runtime::disk::SimDisk;
use crate::runtime::random::mix;

/// The compressor runs once per this many node steps, on average.
const STEPS_PER_COMPRESSION: u64 = 16;
/// One in this many simulation runs enables value compression. A run with compression spends a
/// fifth of its time decompressing values.
const RUNS_PER_COMPRESSION: u64 = 4;
/// One in this many runs enables offloading in addition to compression. Such a run treats half of
/// the values as incompressible.
const RUNS_PER_OFFLOAD: u64 = 2 * RUNS_PER_COMPRESSION;
/// Limits on the compacted values that an open range response copies to memory, in bytes. With the
/// first, a stalled response is eventually canceled. No simulated store reaches the second.
const COPY_LIMITS: [usize; 2] = [0, 1 << 30];

/// The background jobs of one process, with thresholds that even small values reach.
pub(crate) struct Compression {
    is_enabled: bool,
    seed: u64,
    compressor: Compressor,
    offloader: Option<Offloader<SimDisk>>,
    /// The number of calls to `Offloader::poll`, which is the offloader's only clock.
    pub(crate) polls: u64,
}

impl Compression {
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
            is_enabled: offloads || mix(seed).is_multiple_of(RUNS_PER_COMPRESSION),
            seed,
            compressor: match offloader {
                Some(_) => view.compressor().eager_skipping_half(),
                None => view.compressor().eager(),
            },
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
    pub(super) fn step(&mut self, step_id: u64) {
        if !self.is_enabled || !mix(self.seed ^ step_id).is_multiple_of(STEPS_PER_COMPRESSION) {
            return;
        }
        self.compressor.step();
        if let Some(offloader) = &mut self.offloader {
            self.polls += 1;
            offloader.poll();
            // With one offloader step for each compressor step, a scan of the store would never
            // finish before the next checkpoint.
            for _ in 0..STEPS_PER_COMPRESSION {
                if !offloader.step() {
                    break;
                }
            }
        }
    }
}
