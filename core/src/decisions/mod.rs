//! Pure policies: leadership moves, membership, compaction and hash comparisons.

pub mod availability;
pub(crate) mod corruption;
pub mod policy;
