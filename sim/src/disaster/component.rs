//! The code that a finding can implicate. A checker names a component only if it has verified that
//! component's inputs, and otherwise names a larger one or [`UNKNOWN`].

pub(super) const UNKNOWN: &str = "unknown";

pub(super) const BACKUP: &str = "lib/backup (the module is unknown)";
pub(super) const REJOIN: &str =
    "the rejoin protocol (core/src: rejoin, node/replacement.rs, node/promotion.rs)";
pub(super) const REPAIR: &str =
    "damage detection or local repair (core/src: scrub, wal, replica, node/checkpoints.rs)";
