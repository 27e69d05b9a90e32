//! What the backups of a cluster consist of, and where they lie. Members write them, `quorateutl` reads them.
//!
//! ```text
//!   PLACE/<cluster>/<timeline>/image-<index>-r<revision>-<time>.db          as `snapshot save` makes it
//!                              log-<first>-<last>-r<revision>-<time>.pb     the committed entries after it
//!   PLACE/<cluster>/heads/<timeline>.<term>-<writer>                        how far each timeline is written
//! ```
//!
//! A [`Timeline`] is one log without gaps, in which each image is a place to begin: an image and the segments after it
//! give every state that the cluster was in. Where the log cannot go on from what is there, another timeline begins.
//! Objects appear whole or not at all, and only heads are ever overwritten.
//!
//! [`writer::Writer`] decides what a member writes and deletes. [`Inventory`] and [`Plan`] decide
//! what a restore reads. Neither does any IO: that is the job of [`Place`].
#![forbid(unsafe_code)]

mod catalog;
mod compat;
mod head;
mod inventory;
mod moment;
mod object;
mod plan;
mod recipe;
mod segment;
mod storage;
mod timestamps;
pub mod writer;

pub use self::compat::root::*;
pub use catalog::{Catalog, Cluster, Timeline};
pub use head::Heads;
pub use inventory::{Inventory, Summary};
pub use moment::Moment;
pub use object::{Kind, Object, segment_path, snapshot_path};
pub use plan::{Plan, RestoreError};
pub use recipe::{NoRecipe, Recipe, RestorePoint};
pub use segment::{Builder, Damaged, Mark, Segment, check_digest};
pub use storage::{BackupTarget, BackupTargetError, Upload};
pub use timestamps::{ClockReading, Observation};
