//! The Quorate server: the IO shell that drives the sans-IO core.
//!
//! ```text
//! clients ─► io (connections) ─► services ─► driver (consensus thread) ─► WAL, checkpoints
//!                                                                      └─► peers
//! ```
//!
//! The core makes all decisions about the store, the Raft log and the cluster. This crate provides
//! it with threads, sockets, files and a clock.
#![deny(unsafe_code)]
#![cfg_attr(
    madsim,
    expect(deprecated, reason = "blocking tasks run immediately under madsim")
)]

mod accounting;
#[cfg(not(madsim))]
mod allocator;
pub mod auth;
#[cfg(not(madsim))]
mod backup;
mod bootstrap;
#[cfg(not(madsim))]
mod certificates;
#[cfg(not(madsim))]
mod client_security;
pub mod clock;
pub mod compactor;
mod compat;
pub mod config;
mod corruption_check;
#[cfg(madsim)]
mod director;
#[cfg(not(madsim))]
pub mod disk;
pub mod driver;
mod event_loop;
mod gauges;
mod host;
pub mod http;
pub mod io;
pub mod log;
pub mod mailbox;
mod member;
#[cfg(not(madsim))]
pub mod memory;
pub mod metrics;
#[cfg(all(test, not(madsim)))]
#[path = "../tests/members/name_server.rs"]
#[expect(
    dead_code,
    reason = "only the multi-process tests use the whole module"
)]
mod name_server;
mod peer;
mod peer_security;
mod priority;
mod process;
#[cfg(not(madsim))]
pub mod program;
pub mod queue;
mod retention;
mod rpc;
pub mod run;
mod services;
mod shutdown;
#[cfg(madsim)]
pub mod simulated;
pub mod spans;
mod start_error;
pub mod state;
#[cfg(not(madsim))]
#[expect(unsafe_code, reason = "wraps system calls and C functions")]
mod sys;
pub mod vitals;

#[cfg(not(madsim))]
pub use quorate_proxy as proxy;
