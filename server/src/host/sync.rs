//! The primitives that `queue` and `mailbox` are built on.
//!
//! `cargo sim-threads` compiles those two files and `event_loop/watches.rs` against its own version
//! of this module, to explore their interleavings. They must use no other locks or clocks.

pub(crate) use std::sync::{Condvar, Mutex, MutexGuard};
pub(crate) use std::time::Instant;

pub(crate) use tokio::sync::Notify;

/// Marks where `cargo sim-threads --inject` adds a race. In the server, this expands to nothing.
macro_rules! race {
    ($($ignored:tt)+) => {};
}

pub(crate) use race;
