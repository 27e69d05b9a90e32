//! Work that no client requests: continuous backup, auto-compaction and the memory monitor.

pub(crate) mod backup;
pub mod compactor;
pub mod memory;
