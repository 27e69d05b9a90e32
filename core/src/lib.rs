//! The sans-IO core of Quorate: Raft, the WAL, the MVCC store, watches, leases and auth.
//!
//! Each member is one deterministic state machine, [`node::Node`], which consumes
//! [`boundary::Input`]s and emits [`boundary::Output`]s. The core never reads a clock, opens a file
//! or socket, spawns a thread or reads entropy: time and seeds are passed in. The server drives it
//! with real disks and sockets, and the simulator with faulty, simulated ones.
//!
//! # Example
//!
//! A minimal driver, which runs a single-member cluster until it has elected itself and applied its
//! log. A real driver makes each write durable with [`replica::Replica`] before it reports it.
//!
//! ```
//! use std::time::Duration;
//!
//! use quorate_core::boundary::{APPEND_BYTES_MAX, Config, Input, Output, RequestIds};
//! use quorate_core::checkpoint::MemberRecord;
//! use quorate_core::node::{Node, Recovered};
//! use quorate_core::{ClusterId, MemberId, Time, lease};
//!
//! let member = MemberId(1);
//! # let config = Config {
//! #     member,
//! #     cluster: ClusterId(1),
//! #     seed: 1,
//! #     tick: Duration::from_millis(100),
//! #     election_ticks: 10,
//! #     pre_vote: true,
//! #     request_bytes_max: 1 << 20,
//! #     quota_bytes: 1 << 30,
//! #     learners_max: 1,
//! #     strict_reconfig_check: true,
//! #     corrupt_check_interval: Duration::ZERO,
//! #     compact_hash_check_interval: None,
//! #     lease_checkpoint: false,
//! #     checkpoint_bytes_min: 1 << 20,
//! #     log_bytes_in_memory_max: 1 << 20,
//! #     append_bytes_max: APPEND_BYTES_MAX,
//! #     request_timeout: Duration::from_secs(7),
//! #     name: "m1".to_owned(),
//! #     client_urls: Vec::new(),
//! #     request_ids: RequestIds::new(member, 0, 0, 1),
//! # };
//! let members = [MemberRecord { id: member, ..MemberRecord::default() }];
//! let recovered = Recovered::fresh(&members, lease::Config::default());
//! let mut node = Node::new(config, recovered, Time(0));
//! let mut outputs = Vec::new();
//! node.flush(&mut outputs);
//! while !outputs.is_empty() {
//!     for output in outputs.drain(..) {
//!         if let Output::Write(write) = output {
//!             node.handle(Time(0), Input::Written(write.number));
//!         }
//!     }
//!     node.flush(&mut outputs);
//! }
//! assert!(node.is_leader());
//! assert_eq!(node.status().members[0].name, "m1");
//! ```
#![forbid(unsafe_code)]

pub mod apply;
pub mod auth;
pub mod boundary;
pub mod checkpoint;
mod compat;
mod config;
#[doc(hidden)]
pub mod consensus;
pub mod corruption;
pub mod disk;
pub mod error;
pub mod lease;
#[doc(hidden)]
pub mod lifecycle;
pub mod member;
#[doc(hidden)]
pub mod museum;
pub mod mvcc;
pub mod node;
pub mod offline;
pub mod policy;
pub mod rejoin;
pub mod repair;
pub mod replica;
pub mod request;
mod request_ids;
mod response;
pub mod scrub;
#[doc(hidden)]
pub mod sizes;
#[doc(hidden)]
pub mod sync;
#[doc(hidden)]
pub mod testing;
pub mod types;
pub mod wal;
pub mod watch;

pub use error::RequestError;
pub use types::{ClusterId, Index, LeaseId, MemberId, Revision, Term, Ticket, Time, WriteNumber};
