//! The `backup restore` command. It restores a backup to a given revision or point in time, and
//! writes the result as the data directory for one member of a new cluster.

use std::path::Path;
use std::time::Instant;

use quorate_backup::{Inventory, Moment, RestorePoint, RestoredState, Summary};
use quorate_core::files::checkpoint::MemberRecord;
use quorate_core::maintenance::offline::{Replay, RestorePlan};
use quorate_core::primitives::types::Revision;
use quorate_etcd_cli::cobra::{Arguments, Flag};
use quorate_etcd_cli::go::duration;
use quorate_server::disk::MmapDisk;

use super::encryption::check_is_latest;
use super::rebuild::rebuild;
use super::{
    BackupSource, CLUSTER, REVISION, TIME, TIMELINE, block_on, coverage, identity,
    load_snapshot_file, named_timeline, print_warnings, restore_point, timeline_of,
};
use crate::bump::{self, bumped_revision, check_bump};
use crate::destination::Destination;
use crate::failure::Failure;
use crate::progress::{Progress, Unit};
use crate::restore::{self, derive_ids_from_state, initial_members};
use crate::{output, snapshot_file};

const KEEP_REVISIONS: Flag = Flag::switch(
    "keep-revisions",
    "Keep the backup's revision and history; clients that saw later revisions can then miss changes \
     (default: start above every earlier revision)",
);

pub(crate) const FLAGS: &[Flag] = &[
    bump::BUMP_REVISION,
    bump::BUMP_REVISION_TO,
    CLUSTER,
    restore::DATA_DIR,
    restore::INITIAL_ADVERTISE_PEER_URLS,
    restore::INITIAL_CLUSTER,
    Flag::text(
        "initial-cluster-token",
        "Derive the cluster and member IDs from this token (default: new IDs)",
    ),
    restore::INITIAL_MEMORY_MAP_SIZE,
    KEEP_REVISIONS,
    bump::MARK_COMPACTED,
    restore::NAME,
    REVISION,
    TIME,
    TIMELINE,
    restore::WAL_DIR,
];

/// A rebuilt state, and what is known of the clusters that came before it.
struct Restored {
    replay: Replay,
    summary: String,
    cluster: Option<u64>,
    /// The highest revision in the source, on any timeline of any cluster.
    highest_revision: i64,
    /// The time at which the source's last timeline ends. `None` for a snapshot file.
    end: Option<Moment>,
}

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    check_bump(arguments)?;
    if arguments.is_set(KEEP_REVISIONS.name) && is_bump_given(arguments) {
        return Err(Failure::arguments(
            "--keep-revisions cannot be used with --bump-revision or --bump-revision-to",
        ));
    }
    let target = restore_point(arguments)?;
    let (mut members, mut own) = initial_members(arguments).map_err(Failure::general)?;
    let destination = Destination::from_arguments(arguments)?;
    let started = Instant::now();
    let data = destination.data.as_path();
    let written = block_on(async {
        let restored = read(arguments, target, data, &members).await?;
        std::fs::create_dir_all(data).map_err(Failure::general)?;
        let bumped = choose_revision(&restored, members.len(), arguments)?;
        let first = bumped.unwrap_or(restored.replay.revision());
        if arguments.text("initial-cluster-token").is_empty() {
            identity::assign_new_ids(&mut members, &mut own, restored.cluster, first);
        }
        let mut plan = RestorePlan {
            members,
            own,
            log: destination.wal_options(),
            bumped,
        };
        derive_ids_from_state(&mut plan, restored.replay.fingerprint());
        write_data_dir(restored.replay, data, &plan)?;
        Ok((restored.summary, plan.own.cluster.0, first.0))
    });
    let (summary, cluster, first) = written.inspect_err(|_| destination.clean_up())?;
    output::write(&format!(
        "Restored {summary}\nin {} to {}.\n\
         The new cluster has the ID {cluster:x}, and starts at revision {first}.\n",
        duration::format(started.elapsed()),
        data.display()
    ));
    Ok(())
}

fn is_bump_given(arguments: &Arguments) -> bool {
    bump::target(arguments) > 0 || arguments.uint("bump-revision") > 0
}

fn has_revision_flag(arguments: &Arguments) -> bool {
    arguments.is_set(KEEP_REVISIONS.name) || is_bump_given(arguments)
}

/// Returns the new cluster's first revision, or `None` to keep that of the state.
fn choose_revision(
    restored: &Restored,
    member_count: usize,
    arguments: &Arguments,
) -> Result<Option<Revision>, Failure> {
    if has_revision_flag(arguments) {
        return bumped_revision(restored.replay.revision(), arguments);
    }
    let (highest, now) = (restored.highest_revision, Moment::now());
    let first = identity::first_revision(highest, restored.end.unwrap_or(now));
    let first = first.ok_or_else(|| {
        Failure::general(format!(
            "revision {highest} is too close to the largest possible one; pass --bump-revision-to"
        ))
    })?;
    // Only the clock is above the revisions that followed a snapshot, and hosts disagree on it.
    match (restored.end, member_count) {
        (Some(_), _) => Ok(Some(first)),
        (None, 1) => Ok(Some(first.max(Revision(identity::microseconds(now))))),
        (None, _) => Err(Failure::arguments(format!(
            "a snapshot file does not show which revisions the cluster used later; pass the same \
             --bump-revision-to on every host, such as {}, or --keep-revisions",
            first.0.max(identity::microseconds(now))
        ))),
    }
}

/// Fails if the state is from a running cluster that still waits for one of `members`. The operator
/// is then restoring a late host, which would get other IDs and could never join.
fn check_is_not_late(replay: &Replay, members: &[MemberRecord]) -> Result<(), Failure> {
    let is_awaited = |it: &MemberRecord| {
        it.client_urls.is_empty() && members.iter().any(|new| new.peer_urls == it.peer_urls)
    };
    match replay.members().into_iter().find(is_awaited) {
        None => Ok(()),
        Some(member) => Err(Failure::general(format!(
            "this backup is of a running cluster whose member at {} has not started yet. To restore \
             that member, pass the old cluster's ID as --cluster, and the first revision that \
             the other restores printed as --bump-revision-to. To start another cluster from this \
             one, pass its ID. `quorateutl backup list` shows the IDs",
            member.peer_urls.join(",")
        ))),
    }
}

/// Returns the state at `target`. Temporary files go in `data`.
async fn read(
    arguments: &Arguments,
    target: RestorePoint,
    data: &Path,
    members: &[MemberRecord],
) -> Result<Restored, Failure> {
    if snapshot_file::is_given(arguments) {
        let (replay, summary) = read_snapshot(arguments, target)?;
        return Ok(Restored {
            highest_revision: replay.revision().0,
            replay,
            summary,
            cluster: None,
            end: None,
        });
    }
    let source = BackupSource::open_at(arguments, target).await?;
    let (cluster, plan) = source.plan(target, arguments).await?;
    check_is_latest(&source.storage, cluster, target, arguments)?;
    if members.len() > 1
        && !has_revision_flag(arguments)
        && let Some((successor, revision)) = source.running_successor(cluster)
    {
        return Err(Failure::general(format!(
            "cluster {successor:x} was restored in place of this one, and is running. To restore \
             another of its members, add --bump-revision-to {}. To start again, stop that cluster, \
             and wait 30 s",
            identity::round_to_first(revision)
        )));
    }
    // Create the data directory only after the backup was found, so that a mistyped backup
    // location leaves nothing behind.
    std::fs::create_dir_all(data).map_err(Failure::general)?;
    let timeline = timeline_of(cluster, &plan);
    let rebuilt = rebuild(&source.storage, plan, data).await?;
    coverage::check(timeline, target)?;
    let is_guessed = source.clusters.len() > 1
        && arguments.text("cluster").is_empty()
        && named_timeline(arguments).is_none();
    if is_guessed && !coverage::has_stopped(timeline) {
        check_is_not_late(&rebuilt.replay, members)?;
    }
    print_warnings(&rebuilt.warnings);
    let timelines = source.clusters.iter().flat_map(Inventory::timelines);
    let ends = timelines.filter_map(Summary::latest);
    let revisions = ends.clone().map(|it| it.0);
    Ok(Restored {
        summary: describe_state(&rebuilt),
        cluster: Some(cluster.cluster()),
        highest_revision: revisions.fold(rebuilt.replay.revision().0, i64::max),
        end: ends.map(|it| it.1).max(),
        replay: rebuilt.replay,
    })
}

/// Returns the state in a snapshot file, and its description.
pub(super) fn read_snapshot(
    arguments: &Arguments,
    target: RestorePoint,
) -> Result<(Replay, String), Failure> {
    snapshot_file::require_checksum(arguments)?;
    let replay = load_snapshot_file(arguments, false)?;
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
