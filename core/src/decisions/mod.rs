//! Pure policies: leadership moves, membership, compaction, disk space and hash comparisons.

pub mod availability;
pub(crate) mod corruption;
pub mod policy;
