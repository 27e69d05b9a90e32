//! Continuous backup and point-in-time restore: the object format, the writer and the restore
//! planner. Members write backups, and `quorateutl` reads them.
//!
//! ```text
//!   TARGET/<cluster>/<timeline>/image-<index>-r<revision>-<time>.db        full snapshot
//!                               log-<first>-<last>-r<revision>-<time>.pb   committed Raft entries
//!   TARGET/<cluster>/heads/<timeline>.<term>-<writer>                      a leader's progress
//!   TARGET/<cluster>/members/<member>-<retention>-<generation>             a member's marker
//! ```
//!
//! A [`Timeline`] is a directory that holds a gapless Raft log, split into segment files, and
//! snapshots in the format of `snapshot save`. A snapshot and the segments after it can reproduce
//! every later state of the cluster. A leader that cannot continue an existing timeline starts a
//! new one.
//!
//! A *head* is an object in `heads/` that records how far one leader has backed up its log. All
//! objects are written atomically, and only heads are ever overwritten. With a key file, every
//! object is an age file, and its name has a label; see `docs/reference/backup-encryption.md`.
//!
//! [`writer::Writer`] decides what a member writes and deletes. [`Inventory`] and [`Plan`] decide
//! what a restore reads, and [`Restore`] replays it. All four are sans-IO. An [`ObjectStore`]
//! performs the IO: `BackupTarget`, from the default feature `storage`, or the simulator's.
//!
//! This crate is internal to Quorate, and can change in any release.
//!
//! # Example
//!
//! Object names carry enough information to plan a restore from a listing alone:
//!
//! ```
//! use quorate_backup::{Catalog, Moment, Recipe, RestorePoint, segment_path, snapshot_path};
//!
//! let timeline = "00000000000000c1/first";
//! let snapshot = snapshot_path(timeline, 10, 5, Moment(1_000)); // Raft index 10, revision 5.
//! let early = segment_path(timeline, 11, 20, 15, Moment(2_000)); // Up to revision 15.
//! let late = segment_path(timeline, 21, 30, 25, Moment(3_000));
//! let catalog = Catalog::new([&snapshot, &early, &late].map(|path| (path.clone(), 100)));
//!
//! let recipe = Recipe::find(catalog.cluster(0xc1).unwrap(), RestorePoint::Revision(20))?;
//! assert_eq!(recipe.snapshot.path, snapshot);
//! assert!(recipe.segments.iter().map(|object| &object.path).eq([&early, &late]));
//! # Ok::<(), quorate_backup::NoRecipe>(())
//! ```
#![forbid(unsafe_code)]

mod catalog;
mod head;
mod inventory;
mod label;
mod marker;
mod moment;
mod object;
mod plan;
mod recipe;
mod restore;
mod segment;
#[cfg(feature = "storage")]
mod storage;
mod store;
mod timestamps;
pub mod writer;

pub use catalog::{Catalog, Cluster, Timeline};
pub use head::Heads;
pub use inventory::{Inventory, Summary};
pub use marker::Marker;
pub use moment::Moment;
pub use object::{Kind, Object, segment_path, snapshot_path};
pub use plan::{Plan, RestoreError};
pub use recipe::{NoRecipe, Recipe, RestorePoint};
pub use restore::{Restore, RestoredState, SnapshotVerifier};
pub use segment::{Builder, Damaged, Mark, Segment, check_digest};
#[cfg(feature = "storage")]
pub use storage::{BackupTarget, Upload};
pub use store::{BackupTargetError, ObjectStore};
pub use timestamps::{ClockReading, Observation};
