//! Workload clients, a history recorder and checkers for clusters that are reached through sockets.
//! Three test harnesses share this crate: `sim/server`, which runs the server under madsim,
//! `sim/real`, which runs real processes, and the fault tests of `quorate-bench`.
//!
//! A [`workload`] of key-value, lease and watch clients sends requests to the members. The
//! [`recorder`] collects a [`history`] of every call, which two checkers can verify. [`checker`]
//! replays the members' Raft log on a reference model, and covers leases, locks and watches.
//! [`black_box`] needs only the history, and covers keys. [`plan`] schedules the faults that a test
//! scenario lists, and [`convergence`] performs the final checks of a run.
//!
//! # Example
//! A put returns revision 2. A later read that still sees revision 1 is a stale read:
//!
//! ```
//! use quorate_proto::etcdserverpb as pb;
//! use quorate_sim_clients::black_box;
//! use quorate_sim_clients::history::{Call, CallResponse, Outcome, Request};
//!
//! let header = |revision| Some(pb::ResponseHeader { revision, ..Default::default() });
//! let call = |client, invoked, request, response| {
//!     let outcome = Outcome::Answered(response);
//!     Call { client, invoked, returned: invoked + 10, request, outcome }
//! };
//! let put = Request::Put(pb::PutRequest { key: "k".into(), ..Default::default() });
//! let written = CallResponse::Put(pb::PutResponse { header: header(2), prev_kv: None });
//! let get = Request::Range(pb::RangeRequest { key: "k".into(), ..Default::default() });
//! let empty = CallResponse::Range(pb::RangeResponse { header: header(1), ..Default::default() });
//!
//! let check_read_at = |invoked| {
//!     let write = call(1, 0, put.clone(), written.clone());
//!     black_box::history(&[write, call(2, invoked, get.clone(), empty.clone())]).check()
//! };
//! assert!(check_read_at(5).is_ok(), "a concurrent read may miss the put");
//! assert!(check_read_at(20).is_err());
//! ```
#![forbid(unsafe_code)]

pub mod black_box;
pub mod checker;
pub mod convergence;
pub mod go;
pub mod history;
pub mod kv_clients;
pub mod lease_clients;
pub mod member_log;
pub mod partition;
pub mod plan;
pub mod recorder;
pub mod requests;
pub mod watchers;
pub mod workload;
