//! Benchmarks, which measure throughput, latency and resource use with etcd as the baseline.
//!
//! Only [`kubernetes`] and [`availability`] check their results against [`claims`]. [`floor`]
//! measures the machine instead of a server.
//!
//! Every benchmark formats its results with [`table`], and [`output`] writes all report files.

pub(crate) mod availability;
mod claims;
pub(crate) mod compare;
pub(crate) mod floor;
pub(crate) mod kubernetes;
pub(crate) mod memory;
mod output;
pub(crate) mod pauses;
pub(crate) mod scaling;
mod stalls;
mod threads;
