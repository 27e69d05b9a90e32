//! The reference model of etcd, and the linearizability checker.

pub mod history;
#[doc(hidden)]
pub mod model;
