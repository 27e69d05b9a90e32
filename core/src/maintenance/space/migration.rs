//! Checks that a migration from etcd fits on the volume, before any file is changed.
//!
//! etcd updates its `db` file in place, so it runs on volumes that cannot hold two checkpoints. A
//! member that has run on the directory before is never refused: it can still delete data.

use crate::files::checkpoint::{self, DATABASE};
use crate::files::wal;
use crate::machine::node::space::plan::{Capacity, migration_bytes_min};
use crate::machine::replica::DryRun;
use crate::machine::replica::open::read_file;
use crate::maintenance::space::SpaceMonitor;
use crate::primitives::disk::Disk;
use crate::primitives::types::Index;
use crate::state::apply;
use crate::store::lease;

/// The volume of etcd's data directory is too small for Quorate.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "not enough space to migrate from etcd: the member's files need {} MB, and the volume is {} MB \
     short. The data is unchanged. Enlarge the volume, or start etcd again and delete keys, compact \
     and defragment",
    .needed_bytes.div_ceil(1_000_000),
    (.needed_bytes - .usable_bytes).div_ceil(1_000_000)
)]
pub struct MissingSpace {
    usable_bytes: u64,
    needed_bytes: u64,
}

/// Fails if etcd was the last to run on `disk`, and the member would be full from the start.
/// Recovery reports any unreadable file.
pub fn check_migration_space<D: Disk + Clone>(
    disk: &D,
    log: &wal::Options,
) -> Result<(), MissingSpace> {
    missing_space(disk.clone(), log).map_or(Ok(()), Err)
}

fn missing_space<D: Disk + Clone>(mut disk: D, log: &wal::Options) -> Option<MissingSpace> {
    let space = SpaceMonitor::new(disk.clone(), log.clone()).measure(0)?;
    let usable_bytes = Capacity::of(&space).checkpoint_volume_bytes as u64;
    let needed = |data| migration_bytes_min(data, space.checkpoint, space.wal_free.is_none());
    // Only a close case is worth reading the files twice.
    if usable_bytes >= needed(space.checkpoint) {
        return None;
    }
    let file = read_file(&mut disk, DATABASE).ok()??;
    let stored = checkpoint::load_membership(file.bytes().clone()).ok()?;
    let index = stored.consistent_index;
    // `quorateutl defrag` adds a checksum to etcd's file too, but no `.snap` file.
    let is_checkpoint = checkpoint::has_checksum(file.bytes().clone())
        && checkpoint::read_snap_membership(&mut disk, index, stored.term).is_some();
    if is_checkpoint || has_taken_over(&wal::recover(DryRun::new(disk), log.clone()).ok()?, index) {
        return None;
    }
    let state = apply::load_state(file, lease::Config::default()).ok()?;
    let needed_bytes = needed(state.size_bytes());
    (usable_bytes < needed_bytes).then_some(MissingSpace {
        usable_bytes,
        needed_bytes,
    })
}

/// Returns whether Quorate has run with etcd's `db` file at `index`. It has either appended to the
/// WAL since, or received the file from a leader.
fn has_taken_over(recovered: &wal::Recovered<impl Disk>, index: Index) -> bool {
    let is_received = index > recovered.wal.last_index()
        || recovered
            .snapshots
            .last()
            .is_some_and(|it| it.index == index);
    recovered
        .wal
        .last_marked
        .is_some_and(|it| it >= index || is_received)
}
