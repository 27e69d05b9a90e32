//! Raft, and the inputs and outputs that a node exchanges with its driver.

pub mod consensus;
pub mod interface;
