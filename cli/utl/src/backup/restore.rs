//! The `backup restore` command. It restores a backup to a given revision or point in time, and
//! writes the result as the data directory for one member of a new cluster.

use std::path::Path;
use std::time::Instant;

use quorate_backup::RestoredState;
use quorate_core::offline::RestorePlan;
use quorate_etcd_cli::cobra::{Arguments, Flag};
use quorate_etcd_cli::go::duration;
use quorate_server::disk::MmapDisk;

use super::encryption::check_is_latest;
use super::rebuild::rebuild;
use super::{
    BackupSource, CLUSTER, REVISION, TIME, TIMELINE, block_on, plan, print_warnings, restore_point,
};
use crate::bump::{self, bumped_revision, check_bump};
use crate::destination::Destination;
use crate::failure::Failure;
use crate::output;
use crate::progress::{Progress, Unit};
use crate::restore::{self, derive_ids_from_state, initial_members};

pub(crate) const FLAGS: &[Flag] = &[
    bump::BUMP_REVISION,
    bump::BUMP_REVISION_TO,
    CLUSTER,
    restore::DATA_DIR,
    restore::INITIAL_ADVERTISE_PEER_URLS,
    restore::INITIAL_CLUSTER,
    restore::INITIAL_CLUSTER_TOKEN,
    restore::INITIAL_MEMORY_MAP_SIZE,
    bump::MARK_COMPACTED,
    restore::NAME,
    REVISION,
    TIME,
    TIMELINE,
    restore::WAL_DIR,
];

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    check_bump(arguments)?;
    let target = restore_point(arguments)?;
    let (members, identity) = initial_members(arguments).map_err(Failure::general)?;
    let destination = Destination::from_arguments(arguments)?;
    let started = Instant::now();
    let data = destination.data.as_path();
    let restored = block_on(async {
        let source = BackupSource::open(arguments).await?;
        let cluster = source.cluster(arguments)?;
        let plan = plan(cluster, target, arguments)?;
        check_is_latest(&source.storage, cluster, target, arguments)?;
        // Create the data directory only after the backup was found, so that a mistyped backup
        // location leaves nothing behind.
        std::fs::create_dir_all(data).map_err(Failure::general)?;
        let rebuilt = rebuild(&source.storage, plan, data).await?;
        print_warnings(&rebuilt.warnings);
        let bumped = bumped_revision(rebuilt.replay.revision(), arguments)?;
        let summary = describe_state(&rebuilt);
        let mut plan = RestorePlan {
            members,
            own: identity,
            log: destination.wal_options(),
            bumped,
        };
        derive_ids_from_state(&mut plan, rebuilt.replay.fingerprint(), arguments);
        write_data_dir(rebuilt, data, &plan)?;
        Ok(summary)
    });
    let summary = restored.inspect_err(|_| destination.clean_up())?;
    output::write(&format!(
        "Restored {summary}\nin {} to {}.\n",
        duration::format(started.elapsed()),
        data.display()
    ));
    Ok(())
}

/// Describes the restored revision and time, and the snapshot and log entries that were used.
pub(super) fn describe_state(rebuilt: &RestoredState) -> String {
    let (revision, time) = (rebuilt.replay.revision().0, rebuilt.time);
    format!(
        "revision {revision} as of {time}, from the full snapshot of {} and {} log entries",
        rebuilt.snapshot.time, rebuilt.entries,
    )
}

/// Writes the rebuilt state to the data directory `data`, reporting progress on stderr.
pub(super) fn write_data_dir(
    rebuilt: RestoredState,
    data: &Path,
    plan: &RestorePlan,
) -> Result<(), Failure> {
    let bytes = rebuilt.replay.size_bytes();
    let mut progress = Progress::begin("writing the data directory", Unit::Bytes, bytes);
    let disk = MmapDisk::open(data).map_err(Failure::general)?;
    let written = rebuilt.replay.restore(disk, plan, &mut progress);
    written.map_err(Failure::general)
}
