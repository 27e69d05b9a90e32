//! Measures the peak heap usage of a function, independently of other threads and of the kernel.

mod sys;

pub use self::sys::CountingAllocator;
use self::sys::{PEAK_BYTES, USED_BYTES};

/// Calls `run`, and also returns the most memory that it had allocated on this thread at any time.
///
/// # Panics
/// If nothing was allocated, as when [`CountingAllocator`] is not the global allocator.
pub fn peak_bytes<T>(run: impl FnOnce() -> T) -> (T, usize) {
    USED_BYTES.set(0);
    PEAK_BYTES.set(0);
    let result = run();
    let peak = PEAK_BYTES.get().unsigned_abs();
    assert_ne!(peak, 0, "is CountingAllocator the global allocator?");
    (result, peak)
}
