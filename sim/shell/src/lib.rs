//! The madsim tier: deterministic simulation of complete servers, including their async code.
//!
//! ```text
//!   client library -> gRPC over simulated TCP -> IO threads
//!     -> consensus, WAL, checkpoints -> SimDisk
//!     -> peer transport over simulated TCP
//! ```
//!
//! The production server and client library run unchanged; only sockets, time, entropy and the disk
//! are simulated. The crate is empty unless it is built with `--cfg madsim`, as `cargo sim-shell`
//! does.
#![cfg(madsim)]
#![forbid(unsafe_code)]

pub mod cli;
pub mod cluster;
pub mod faults;
mod inflict;
mod machines;
mod ongoing;
pub mod options;
pub mod run;
pub mod scenario;
mod subjects;
pub mod world;
