//! Tracks the peak anonymous memory of a process by sampling. The peak that the kernel reports
//! (`VmHWM`) is unsuitable, because it includes mapped files, whose memory is reclaimable.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::usage::anonymous_bytes;

const INTERVAL: Duration = Duration::from_millis(50);

/// Samples a process's memory on a background thread until this value is dropped.
pub(crate) struct PeakSampler(Arc<AtomicU64>);

impl PeakSampler {
    pub(crate) fn start(pid: u32) -> Self {
        let peak = Arc::new(AtomicU64::new(0));
        let weak = Arc::downgrade(&peak);
        std::thread::spawn(move || {
            while let Some(peak) = weak.upgrade() {
                peak.fetch_max(anonymous_bytes(pid), Ordering::Relaxed);
                std::thread::sleep(INTERVAL);
            }
        });
        Self(peak)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
