//! Work around the node: start and stop, repair, measuring disk space, and offline tools.

#[doc(hidden)]
pub mod lifecycle;
pub mod offline;
pub(crate) mod repair;
pub(crate) mod space;
