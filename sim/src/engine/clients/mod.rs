//! The simulated clients, and the paths of their requests and watches.
//!
//! There are three kinds: `workload` clients wait for each response, `traffic` arrives on a
//! schedule, and an `application` is a user's own code.

pub(crate) mod application;
pub(super) mod cancellation;
pub(super) mod requests;
pub(super) mod slow_reads;
pub(super) mod traffic;
pub(super) mod watch_admission;
pub(super) mod watches;
pub mod workload;
