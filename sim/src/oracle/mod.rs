//! The reference model of etcd, and the linearizability checker.

pub mod history;
pub mod model;
