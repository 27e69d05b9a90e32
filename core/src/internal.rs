//! Internal: the items that only this workspace uses. They can change in any release.

pub use crate::error::core_error::CoreError;
pub use crate::migration::{MissingSpace, check_migration_space};
pub use crate::mvcc::prefixes::{PrefixSet, PrefixSizes};
pub use crate::mvcc::transaction::ListedTxn;
pub use crate::mvcc::version_scan::{VersionScan, VersionSize};
pub use crate::node::phases::PhaseStart;
pub use crate::node::purges::PurgeDelay;
pub use crate::node::space::{Shortage, SpaceStatus};
pub use crate::policy::space::{DiskSpace, SpaceState, migration_bytes_min, volume_bytes_min};
pub use crate::replica::checkpoints::run_repairing_checkpoint;
pub use crate::replica::open::OpenFailure;
pub use crate::request::footprint::Footprint;
pub use crate::request::value_reads::ValueReads;
pub use crate::space::SpaceMonitor;
pub use crate::wal::salvage::{last_intact_index, owner_of};
pub use crate::watch::deliver::{Offer, Pulled, ReplyBudget, WatchReply};
pub use crate::watch::large::LargeRevision;

/// Everything that a node exchanges with its driver.
pub mod interface {
    pub use crate::interface::*;
}

/// The registry of injected bugs, and the switch that enables them.
#[cfg(feature = "museum")]
pub mod bugs {
    pub use crate::museum::registry::Bug;
    pub use crate::museum::switch::{
        injected, planted, set_injected, share_with_new_threads, strikes,
    };
}
pub use crate::wal::segment::is_live_segment;
