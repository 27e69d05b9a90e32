//! The threads around the node: the consensus thread that owns it, the log thread, the checkpoint thread, the packing
//! thread, and what joins them.

pub(crate) mod checkpointer;
pub(crate) mod consensus;
mod gathering;
pub(crate) mod log_writer;
pub(crate) mod packing;
pub(crate) mod peers;
mod segments;
pub(crate) mod snapshots;
pub(crate) mod stepwise;
#[cfg(all(test, not(madsim)))]
mod tests;
pub mod tickets;

pub use crate::{clock, queue};
