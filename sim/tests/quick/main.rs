//! Tests of the simulator's Rust API.

#[cfg(feature = "client")]
mod client;
mod contract;
mod embedded;
mod scenario;
