//! Pure policies: leadership moves, membership, compaction and hash comparisons.

pub mod availability;
pub mod corruption;
pub mod policy;
