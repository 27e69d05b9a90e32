//! Work around the node: start and stop, repair, measuring disk space, and offline tools.

pub mod lifecycle;
pub mod offline;
pub mod repair;
pub mod space;
