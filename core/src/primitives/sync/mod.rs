//! The locks and atomics through which the core shares state between threads.
//!
//! These are the standard library's types. Only `cargo sim-threads` enables the `interleave`
//! feature, which replaces them with wrappers that yield to its scheduler. The core must import
//! every lock and atomic from here, so that all of its interleavings are explored.

#[cfg(feature = "interleave")]
mod instrumented;

/// Marks where `cargo sim-threads --inject` adds a race. Otherwise, this expands to nothing.
#[cfg(not(feature = "interleave"))]
macro_rules! race {
    ($($ignored:tt)+) => {};
}

#[cfg(not(feature = "interleave"))]
pub(crate) use {
    race,
    std::sync::RwLock,
    std::sync::atomic::{AtomicBool, AtomicI64},
};

#[cfg(feature = "interleave")]
pub use instrumented::*;

/// Whether batches, buffers and thresholds are tiny, so that a few keys cross every boundary.
pub(crate) const SMALL_SIZES: bool = cfg!(any(test, feature = "interleave"));
