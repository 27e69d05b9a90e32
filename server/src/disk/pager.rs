//! The [`Pager`] of a mapped file: `mincore` finds cold pages, and the kernel loads them on
//! request.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorate_core::primitives::disk::Pager;

use crate::host::{self, platform};

/// The pause of a thread that polls for a cold value. Without it, the thread would spin and could
/// keep the loading thread from running. An SSD often completes the read in this time.
const POLL_PAUSE: Duration = Duration::from_micros(100);

/// Polling for an unreadable page would never end, so a failed load lets this many reads block. One
/// watch event can need two values.
const BLOCKING_READS: u8 = 2;

pub(super) struct MappedPager {
    file: Bytes,
    background: Arc<Background>,
}

#[derive(Default)]
struct Background {
    /// Limits each file to one loading thread.
    is_loading: AtomicBool,
    /// The number of reads that may block, because a load has left its pages cold.
    blocking_reads: AtomicU8,
}

impl MappedPager {
    pub(super) fn new(file: Bytes) -> Arc<Self> {
        let background = Arc::default();
        Arc::new(Self { file, background })
    }
}

impl Pager for MappedPager {
    fn is_cached(&self, part: &[u8]) -> bool {
        platform::is_cached(part)
    }

    fn load(&self, part: &[u8]) -> bool {
        platform::load_pages(part)
    }

    fn load_in_background(&self, part: &[u8]) -> bool {
        let reads = &self.background.blocking_reads;
        if let Some(left) = reads.load(Ordering::Relaxed).checked_sub(1) {
            reads.store(left, Ordering::Relaxed);
            return false;
        }
        if !self.background.is_loading.swap(true, Ordering::Relaxed) {
            let (part, background) = (self.file.slice_ref(part), Arc::clone(&self.background));
            let started = host::start_background("loading", move || {
                if !(platform::load_pages(&part) && platform::is_cached(&part)) {
                    background
                        .blocking_reads
                        .store(BLOCKING_READS, Ordering::Relaxed);
                }
                background.is_loading.store(false, Ordering::Relaxed);
            });
            if started.is_err() {
                self.background.is_loading.store(false, Ordering::Relaxed);
                return false;
            }
        }
        std::thread::sleep(POLL_PAUSE);
        true
    }
}

#[cfg(all(test, target_os = "linux", not(feature = "portable")))]
mod tests {
    use super::*;
    use crate::disk::Mapped;

    #[test]
    fn polling_ends_for_readable_and_unreadable_pages() {
        // The pages of a hole are not cached until they are read.
        let file = tempfile::tempfile().unwrap();
        file.set_len(4 << 20).unwrap();
        let bytes = Mapped::new(&file).unwrap().bytes();
        file.set_len(2 << 20).unwrap();
        let pager = MappedPager::new(bytes.clone());
        for (part, is_readable) in [(&bytes[100..2_000_000], true), (&bytes[3 << 20..], false)] {
            assert!(!pager.is_cached(part) && pager.load_in_background(part));
            while !pager.is_cached(part) && pager.load_in_background(part) {}
            assert_eq!([pager.is_cached(part), pager.load(part)], [is_readable; 2]);
        }
    }
}
