//! The allocator that counts each thread's bytes.

#![expect(unsafe_code, reason = "an allocator cannot be written without it")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

thread_local! {
    /// The bytes that this thread has allocated, minus those that it has freed.
    pub(super) static USED_BYTES: Cell<isize> = const { Cell::new(0) };
    pub(super) static PEAK_BYTES: Cell<isize> = const { Cell::new(0) };
}

/// The system's allocator, with counters. A test binary installs it with `#[global_allocator]`.
#[derive(Debug)]
pub struct CountingAllocator;

fn count(bytes: isize) {
    USED_BYTES.set(USED_BYTES.get() + bytes);
    PEAK_BYTES.set(PEAK_BYTES.get().max(USED_BYTES.get()));
}

// SAFETY: Every call is forwarded to `System`. The counters neither allocate nor have destructors.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as isize);
        // SAFETY: The caller upholds the same contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as isize);
        // SAFETY: The caller upholds the same contract.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count(-(layout.size() as isize));
        // SAFETY: The caller upholds the same contract.
        unsafe { System.dealloc(block, layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(size as isize - layout.size() as isize);
        // SAFETY: The caller upholds the same contract.
        unsafe { System.realloc(block, layout, size) }
    }
}
