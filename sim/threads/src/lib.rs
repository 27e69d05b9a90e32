//! A seeded scheduler that explores thread interleavings, for `cargo sim-threads`.
//!
//! Simulated threads are coroutines on one OS thread. They yield at every lock and atomic of
//! `quorate_core::primitives::sync` and of [`sync`], and a randomized strategy chooses the next thread. Memory
//! is sequentially consistent, so bugs that need a weak memory ordering are not found.
#![cfg(feature = "interleave")]
#![deny(unsafe_code)]

pub mod random;
pub mod scheduler;
pub mod shrink;
mod strategy;
pub mod sync;
#[expect(unsafe_code, reason = "suspends a coroutine without a handle")]
mod sys;
