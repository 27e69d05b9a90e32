//! Work that no client requests: continuous backup, auto-compaction and the memory monitor.

pub(crate) mod backup;
#[doc(hidden)]
pub mod compactor;
#[doc(hidden)]
pub mod memory;
