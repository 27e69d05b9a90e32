//! The `backup restore` command. It restores a backup to a given revision or point in time, and
//! writes the result as the data directory for one member of a new cluster.

use std::path::Path;
use std::time::Instant;

use quorate_backup::{RestorePoint, RestoredState};
use quorate_core::offline::{Replay, RestorePlan};
use quorate_etcd_cli::cobra::{Arguments, Flag};
use quorate_etcd_cli::go::duration;
use quorate_server::disk::MmapDisk;

use super::encryption::check_is_latest;
use super::rebuild::rebuild;
use super::{
    BackupSource, CLUSTER, REVISION, TIME, TIMELINE, block_on, coverage, load_snapshot_file, plan,
    print_warnings, restore_point, timeline_of,
};
use crate::bump::{self, bumped_revision, check_bump};
use crate::destination::Destination;
use crate::failure::Failure;
use crate::progress::{Progress, Unit};
use crate::restore::{self, derive_ids_from_state, initial_members};
use crate::{output, snapshot_file};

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
        let (replay, summary) = if snapshot_file::is_given(arguments) {
            read_snapshot(arguments, target)?
        } else {
            read_backup(arguments, target, data).await?
        };
        std::fs::create_dir_all(data).map_err(Failure::general)?;
        let bumped = bumped_revision(replay.revision(), arguments)?;
        let mut plan = RestorePlan {
            members,
            own: identity,
            log: destination.wal_options(),
            bumped,
        };
        derive_ids_from_state(&mut plan, replay.fingerprint(), arguments);
        write_data_dir(replay, data, &plan)?;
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

/// Returns the state at `target`, and its description. Temporary files go in `data`.
async fn read_backup(
    arguments: &Arguments,
    target: RestorePoint,
    data: &Path,
) -> Result<(Replay, String), Failure> {
    let source = BackupSource::open_at(arguments, target).await?;
    let cluster = source.cluster(arguments)?;
    let plan = plan(cluster, target, arguments)?;
    check_is_latest(&source.storage, cluster, target, arguments)?;
    // Create the data directory only after the backup was found, so that a mistyped backup
    // location leaves nothing behind.
    std::fs::create_dir_all(data).map_err(Failure::general)?;
    let timeline = timeline_of(cluster, &plan);
    let rebuilt = rebuild(&source.storage, plan, data).await?;
    coverage::check(timeline, target)?;
    print_warnings(&rebuilt.warnings);
    let summary = describe_state(&rebuilt);
    Ok((rebuilt.replay, summary))
}

/// Returns the state in a snapshot file, and its description.
pub(super) fn read_snapshot(
    arguments: &Arguments,
    target: RestorePoint,
) -> Result<(Replay, String), Failure> {
    snapshot_file::require_checksum(arguments)?;
    let replay = load_snapshot_file(arguments)?;
    let revision = replay.revision().0;
    if target != RestorePoint::Newest && target != RestorePoint::Revision(revision) {
        return Err(Failure::general(format!(
            "a snapshot restores only its last revision, {revision}; omit --revision"
        )));
    }
    Ok((replay, format!("revision {revision} from a snapshot file")))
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
    replay: Replay,
    data: &Path,
    plan: &RestorePlan,
) -> Result<(), Failure> {
    let bytes = replay.size_bytes();
    let mut progress = Progress::begin("writing the data directory", Unit::Bytes, bytes);
    let disk = MmapDisk::open(data).map_err(Failure::general)?;
    let written = replay.restore(disk, plan, &mut progress);
    written.map_err(Failure::general)
}
