//! Internal: the items that only this workspace uses. They can change in any release.

pub use crate::files::wal::salvage::{last_intact_index, owner_of};
pub use crate::machine::node::phases::PhaseStart;
pub use crate::machine::node::space::plan::{SpaceState, migration_bytes_min, volume_bytes_min};
pub use crate::machine::node::space::{Shortage, SpaceStatus};
pub use crate::machine::replica::checkpoints::run_repairing_checkpoint;
pub use crate::machine::replica::open::open_with;
pub use crate::maintenance::space::SpaceMonitor;
pub use crate::maintenance::space::migration::{MissingSpace, check_migration_space};
pub use crate::primitives::splitmix::{GOLDEN_GAMMA, mix};
pub use crate::protocol::interface::{DiskSpace, PurgeDelay};
pub use crate::state::apply::v2_data::{V2DataError, V2Policy};
pub use crate::store::mvcc::prefixes::{PrefixSet, PrefixSizes};
pub use crate::store::mvcc::transaction::ListedTxn;
pub use crate::store::mvcc::version_scan::{VersionScan, VersionSize};
pub use crate::store::request::footprint::Footprint;
pub use crate::store::request::value_reads::ValueReads;
pub use crate::store::watch::deliver::{Offer, Pulled, ReplyBudget, WatchReply};
pub use crate::store::watch::large::LargeRevision;

/// Everything that a node exchanges with its driver.
pub mod interface {
    pub use crate::protocol::interface::*;
}
pub use crate::files::wal::segment::is_live_segment;
