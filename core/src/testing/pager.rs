//! A simulated page cache, and stores whose values are all read through it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use super::TestDisk;
use crate::files::checkpoint::{Contents, Job};
use crate::machine::replica::Offloader;
use crate::primitives::disk::{Content, Pager};
use crate::store::mvcc::View;

/// A page cache that never holds about half of all values. Only polling changes its state, so a
/// checker's reads do not affect a simulation.
#[derive(Debug, Default)]
pub struct TestPager {
    polls: AtomicUsize,
}

impl TestPager {
    /// Returns `bytes` as a file with its own pager.
    pub fn content(bytes: Bytes) -> Content {
        Content::from(bytes).with_pager(Arc::new(Self::default()))
    }
}

impl Pager for TestPager {
    fn is_cached(&self, part: &[u8]) -> bool {
        part.last().is_none_or(|byte| byte % 2 == 0)
    }

    fn load(&self, _: &[u8]) -> bool {
        true
    }

    fn load_in_background(&self, _: &[u8]) -> bool {
        self.polls.fetch_add(1, Ordering::Relaxed).is_multiple_of(4)
    }
}

/// Evicts all values of a store that has no node. Those that end in an odd byte are then cold.
pub fn evict_all(view: &View) {
    let mut disk = TestDisk::default();
    if Job::new(Contents::default(), view).write(&mut disk).is_ok() {
        let mut offloader = Offloader::new(view, disk, Default::default()).eager();
        offloader.poll();
        while offloader.step() {}
    }
}
