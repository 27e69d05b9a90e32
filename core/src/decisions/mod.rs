//! Pure policies: leadership moves, membership, compaction, hash comparisons and client failover.

pub mod availability;
pub mod clients;
pub mod corruption;
pub mod policy;
pub mod timeouts;
