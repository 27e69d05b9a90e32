//! `backup verify`: restores a backup to a temporary directory, then loads that directory as a
//! starting member would. The KV hash of the loaded data must match the hash of the state that was
//! rebuilt from the backup.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quorate_backup::{Inventory, Kind as ObjectKind, Moment, RestorePoint, Segment, Summary};
use quorate_core::files::checkpoint::{DATABASE, MemberRecord};
use quorate_core::files::wal::{self, Metadata};
use quorate_core::maintenance::offline::{self, Replay, RestorePlan};
use quorate_core::primitives::types::Revision;
use quorate_core::state::member::{cluster_id, member_id};
use quorate_etcd_cli::cobra::{Arguments, Flag};
use quorate_etcd_cli::go::duration;
use quorate_etcd_cli::table::size;
use quorate_etcd_cli::units::parse_duration;

use super::rebuild::{rebuild, verify_snapshot};
use super::restore::{describe_state, read_snapshot, write_data_dir};
use super::{
    BackupSource, CLUSTER, REVISION, TIME, TIMELINE, block_on, count_keys, coverage,
    print_warnings, restore_point, timeline_of,
};
use crate::destination::for_new_wal;
use crate::failure::{Failure, integrity_error, reject_flags};
use crate::{files, hashkv, output, snapshot_file};

pub(crate) const FLAGS: &[Flag] = &[
    Flag::switch(
        "all",
        "Verify every full snapshot and log segment, not only those that this restore needs, and \
         fail on any gap",
    ),
    CLUSTER,
    Flag::text(
        "max-age",
        "Fail if the backup ends longer ago than this, such as 5m (default: accept any age)",
    ),
    REVISION,
    Flag::text(
        "scratch-dir",
        "Directory for the temporary restore (default: $TMPDIR or /tmp)",
    ),
    TIME,
    TIMELINE,
];

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let target = restore_point(arguments)?;
    let started = Instant::now();
    let scratch = ScratchDir::create(arguments.text("scratch-dir"))?;
    let (replay, heading) = if snapshot_file::is_given(arguments) {
        reject_flags(arguments, &["max-age"], "an automatic backup")?;
        let (replay, summary) = read_snapshot(arguments, target)?;
        let heading = format!("The snapshot is valid.\nRestored: {summary}");
        (replay, heading)
    } else {
        block_on(read_backup(arguments, target, scratch.path()))?
    };
    let revision = replay.revision();
    // A compaction caches the hash from before it ran, and a request for its revision returns
    // that hash. Revision 0 hashes the data itself.
    let expected = replay.view().hash_kv(Revision(0));
    let comparison = match replay.compacted() == revision {
        true => ", until the next write".to_owned(),
        false => format!(" --rev={}", revision.0),
    };
    let expected = expected.map_err(Failure::general)?;
    // As in etcdutl, the file's status would count the placeholder of a revision bump as a key.
    let keys = count_keys(&replay)?;
    let members = member_names(&replay.members());
    write_data_dir(replay, scratch.path(), &placeholder_cluster())?;

    let path = scratch.path().join(DATABASE).display().to_string();
    let database = files::read_database(&path, files::timeout(arguments))?;
    let status = offline::status(database.clone()).map_err(integrity_error)?;
    let found = hashkv::hash_database(database, Revision(0))?;
    if (found.hash, found.hash_revision) != (expected.hash, revision) {
        return Err(Failure::general(format!(
            "verification failed: the restored database has the KV hash {} at revision {}, \
             expected {} at revision {}",
            found.hash, found.hash_revision.0, expected.hash, revision.0
        )));
    }
    output::write(&format!(
        "{heading}\n\
         Contents: {keys} keys, {}, members {members}\n\
         HashKV:   {} (compare with: quoratectl endpoint hashkv{comparison})\n\
         Took:     {}\n",
        size(status.bytes),
        found.hash,
        duration::format(started.elapsed()),
    ));
    Ok(())
}

/// Returns the state at `target`, and the first lines of the report.
async fn read_backup(
    arguments: &Arguments,
    target: RestorePoint,
    scratch: &Path,
) -> Result<(Replay, String), Failure> {
    let age_max = parse_age_max(arguments)?;
    let source = BackupSource::open_at(arguments, target).await?;
    let (cluster, chosen) = source.plan(target, arguments).await?;
    let timeline = timeline_of(cluster, &chosen);
    // Measured before the reads, which can take long.
    let age = check_age(timeline, age_max)?;
    if arguments.is_set("all") {
        verify_all_objects(&source, cluster).await?;
    }
    super::encryption::check_is_latest(&source.storage, cluster, target, arguments)?;
    let rebuilt = rebuild(&source.storage, chosen, scratch).await?;
    coverage::check(timeline, target)?;
    check_inventory(cluster, timeline.name(), target, arguments)?;
    print_warnings(&rebuilt.warnings);
    let heading = format!(
        "The backup of cluster {:x} is valid.\nRestored: {}\nTimeline: {}\nAge:      {age}",
        cluster.cluster(),
        describe_state(&rebuilt),
        timeline.name(),
    );
    Ok((rebuilt.replay, heading))
}

fn parse_age_max(arguments: &Arguments) -> Result<Duration, Failure> {
    let text = arguments.text("max-age");
    if text.is_empty() {
        return Ok(Duration::MAX);
    }
    let invalid = |problem: &str| Failure::arguments(format!("--max-age {text}: {problem}"));
    match u64::try_from(parse_duration(text).map_err(invalid)?) {
        Ok(nanos) if nanos > 0 => Ok(Duration::from_nanos(nanos)),
        _ => Err(invalid("expected a positive duration")),
    }
}

/// Describes how long ago `timeline` ends. Fails if that is more than `age_max`.
fn check_age(timeline: &Summary, age_max: Duration) -> Result<String, Failure> {
    let (_, end) = timeline.latest().expect("a plan starts with a snapshot");
    let age = Moment::now().since(end);
    let text = duration::format(Duration::from_secs(age.as_secs()));
    if age > age_max {
        return Err(Failure::general(format!(
            "the backup ends at {end}, {text} ago, which exceeds --max-age; if the cluster is \
             running, run `quoratectl check health`"
        )));
    }
    Ok(format!("{text} (the backup ends at {end})"))
}

/// Checks the rest of the backup, which the restore did not need, for these problems:
///
/// - A record of a leader's upload progress (a head object) is damaged.
/// - The continuous backup of one Raft log (a timeline) lacks a log segment.
/// - The newest such backup has no full snapshot.
fn check_inventory(
    cluster: &Inventory,
    chosen: &str,
    target: RestorePoint,
    arguments: &Arguments,
) -> Result<(), Failure> {
    if let Some(damaged) = cluster.damaged().first() {
        let remedy = "delete this head object unless a running leader rewrites it";
        return Err(Failure::general(format!("{damaged}; {remedy}")));
    }
    let is_named = !arguments.text("timeline").is_empty();
    let is_checked = |it: &&Summary| {
        if is_named {
            it.name() == chosen
        } else {
            !it.is_clone
        }
    };
    let mut timelines = cluster.timelines().iter().filter(is_checked);
    let gaps = timelines.clone().filter_map(|it| {
        let (name, index) = (it.name(), it.missing()?);
        Some(format!(
            "the segment with entry {index} is missing from timeline {name}, so some earlier \
             states cannot be restored"
        ))
    });
    let gaps: Vec<_> = gaps.collect();
    if arguments.is_set("all") && !gaps.is_empty() {
        return Err(Failure::general(gaps.join("; ")));
    }
    print_warnings(&gaps);
    match timelines.next_back() {
        Some(newest) if target == RestorePoint::Newest && newest.timeline.snapshots.is_empty() => {
            let name = newest.name();
            Err(Failure::general(format!(
                "the newest timeline, {name}, has no full snapshot, so its writes cannot be \
                 restored"
            )))
        }
        _ => Ok(()),
    }
}

/// Reads every snapshot and log segment of a cluster and verifies its checksum.
async fn verify_all_objects(source: &BackupSource, cluster: &Inventory) -> Result<(), Failure> {
    let (mut snapshots, mut segments) = (0, 0);
    for Summary { timeline, .. } in cluster.timelines() {
        for snapshot in &timeline.snapshots {
            verify_snapshot(&source.storage, snapshot, None).await?;
            snapshots += 1;
        }
        for segment in &timeline.segments {
            let ObjectKind::Segment { first, last } = segment.kind else {
                unreachable!("snapshots are listed separately from segments");
            };
            let content = source.storage.read(&segment.path).await;
            let content = content.map_err(Failure::general)?;
            Segment::read(&segment.path, content, first, last).map_err(Failure::general)?;
            segments += 1;
        }
    }
    output::write(&format!(
        "Checksums verified: {snapshots} full snapshot(s), {segments} log segment(s).\n"
    ));
    Ok(())
}

fn member_names(members: &[MemberRecord]) -> String {
    let name = |member: &MemberRecord| member.name.escape_debug().to_string();
    let member_names: Vec<_> = members.iter().map(name).collect();
    member_names.join(", ")
}

/// Returns the settings for restoring into a dummy single-member cluster. Verification only reads
/// the restored files, and never starts that member.
fn placeholder_cluster() -> RestorePlan {
    let peer_urls = vec!["http://localhost:2380".to_owned()];
    let id = member_id(&peer_urls, "verify", None);
    let member = MemberRecord {
        id,
        peer_urls,
        ..MemberRecord::default()
    };
    RestorePlan {
        members: vec![member],
        own: Metadata {
            member: id,
            cluster: cluster_id(&[id]),
        },
        log: for_new_wal(wal::Options::default()),
        bumped: None::<Revision>,
    }
}

/// A temporary directory that is removed on drop.
struct ScratchDir(PathBuf);

impl ScratchDir {
    fn create(given: &str) -> Result<Self, Failure> {
        let parent = match given {
            "" => std::env::temp_dir(),
            given => PathBuf::from(given),
        };
        let path = parent.join(format!("quorate-verify-{}", std::process::id()));
        std::fs::create_dir(&path)
            .map_err(|error| Failure::general(format!("{}: {error}", path.display())))?;
        Ok(Self(path))
    }

    fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        // Ignore errors: a leftover directory is easy to identify by its name.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}
