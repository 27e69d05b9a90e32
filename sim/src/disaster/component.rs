//! The code that a finding can implicate. A checker names a component only if it has verified that
//! component's inputs, and otherwise names a larger one or [`UNKNOWN`].

pub(super) const UNKNOWN: &str = "unknown";

pub(super) const BACKUP: &str = "lib/backup (the module is unknown)";
pub(super) const WRITER: &str = "the backup writer (lib/backup/src/writer and the code it calls)";
pub(super) const RETENTION: &str = "retention (lib/backup/src: catalog.rs, writer/upkeep.rs)";
pub(super) const TIMESTAMPS: &str =
    "backup timestamps (lib/backup/src: timestamps.rs, segment.rs, writer/session.rs)";
pub(super) const RESTORE: &str = "the restore (lib/backup/src: inventory.rs, catalog.rs, \
                                  recipe.rs, plan.rs, segment.rs, restore.rs)";

pub(super) const OFFLINE: &str = "core/src/offline";
pub(super) const OFFLINE_OR_STORAGE: &str =
    "core/src/offline, or the checkpoint and WAL code that it calls";

pub(super) const REJOIN: &str =
    "the rejoin protocol (core/src: rejoin, node/replacement.rs, node/promotion.rs)";
pub(super) const REPAIR: &str =
    "damage detection or local repair (core/src: scrub, wal, replica, node/checkpoints.rs)";
