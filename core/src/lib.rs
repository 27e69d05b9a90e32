//! The sans-IO core of Quorate: Raft, the WAL, the MVCC store, watches, leases and auth.
//!
//! Each member is one deterministic state machine, [`node::Node`], which consumes
//! [`boundary::Input`]s and emits [`boundary::Output`]s. The core never reads a clock, opens a file
//! or socket, spawns a thread or reads entropy: time and seeds are passed in. The server drives it
//! with real disks and sockets, and the simulator with faulty, simulated ones.
#![forbid(unsafe_code)]

pub mod apply;
pub mod auth;
pub mod boundary;
pub mod checkpoint;
mod compat;
mod config;
pub mod consensus;
pub mod corruption;
pub mod disk;
pub mod error;
pub mod lease;
pub mod member;
#[doc(hidden)]
pub mod museum;
pub mod mvcc;
pub mod node;
pub mod offline;
pub mod policy;
pub mod replica;
pub mod request;
mod request_ids;
mod response;
#[doc(hidden)]
pub mod testing;
pub mod types;
pub mod wal;
pub mod watch;

pub use error::RequestError;
pub use types::{ClusterId, Index, LeaseId, MemberId, Revision, Term, Ticket, Time, WriteNumber};
