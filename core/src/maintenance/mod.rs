//! Work around the node: start and stop, scrubbing, rejoins, disk space, migration and offline
//! tools.

#[doc(hidden)]
pub(crate) mod lifecycle;
pub(crate) mod migration;
pub(crate) mod offline;
pub mod rejoin;
pub mod scrub;
pub(crate) mod space;
