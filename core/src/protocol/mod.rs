//! Raft, and the inputs and outputs that a node exchanges with its driver.

#[doc(hidden)]
pub mod consensus;
pub(crate) mod interface;
