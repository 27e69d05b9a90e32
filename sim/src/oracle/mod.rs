//! The reference model of etcd, and the linearizability checker.

pub mod history;
#[doc(hidden)]
pub(crate) mod model;
