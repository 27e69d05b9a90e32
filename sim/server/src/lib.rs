//! Deterministic simulation of complete servers, including their async code, on the madsim runtime.
//!
//! ```text
//!   client library --(gRPC, simulated TCP)--> server <--(Raft, simulated TCP)--> other servers
//!                                               |
//!                                               | WAL and checkpoint files
//!                                               v
//!                                         simulated disk
//! ```
//!
//! `quorate-sim` drives only the sans-IO core. This crate also covers the code around the core, as
//! the *server tier*: the production server and client library run unchanged, and only sockets,
//! time, entropy and the disk are simulated. This crate is slower than `quorate-sim`. It follows
//! the same fault plans, and reports the faults that it cannot apply.
//!
//! `run::run` executes one seed. It starts a [`cluster::Cluster`] and its clients, injects
//! [`faults`], heals the cluster, and checks the clients' history against the members' Raft logs.
//! The [`options::Options`] of a run come from the seed or from a [`scenario`], and [`world`] holds
//! the state that the run's tasks share.
//!
//! The crate is empty unless it is built with `--cfg madsim`, so use it through its Cargo alias:
//!
//! ```sh
//! cargo sim-server run --seeds 0..100                  # random clusters, workloads and faults
//! cargo sim-server run leader-isolated --seeds 0..2    # one scenario
//! cargo sim-server repro 7                             # print the trace of one seed
//! ```
#![cfg(madsim)]
#![deny(unsafe_code)]

mod analysis;
mod backups;
mod child;
pub mod cli;
pub mod cluster;
mod contract;
mod disk;
mod durability;
pub mod faults;
mod features;
mod hooks;
mod leaks;
mod liveness;
mod machines;
mod member;
mod monitor;
mod notes;
mod operator;
pub mod options;
mod partitions;
mod peer_checks;
mod peer_streams;
mod process;
mod promises;
mod repairs;
mod report;
mod requests;
pub mod run;
mod run_list;
pub mod scenario;
mod scheduled;
mod shortages;
mod storage;
mod support;
mod suspects;
#[expect(unsafe_code, reason = "suspends coroutines")]
mod sys;
mod threads;
mod timeline;
mod wait;
mod windows;
mod workload;
pub mod world;
