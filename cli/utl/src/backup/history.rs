//! Replays one timeline of a backup for `history`.
//!
//! The replay starts again at each full snapshot. It thus needs no more memory or temporary space
//! than a restore, and continues after a gap in the Raft log.

use quorate_backup::{BackupTarget, Object, Plan, RestorePoint};
use quorate_core::maintenance::offline::Replay;
use quorate_core::store::lease;
use quorate_etcd_cli::cobra::Arguments;

use super::rebuild::{SegmentReader, load_snapshot};
use super::{BackupSource, block_on, coverage, named_timeline, print_warnings};
use crate::changes::{BackupEnd, EntryTime, Tracer};
use crate::failure::Failure;
use crate::progress::{Progress, Unit};

/// Passes the backup that `arguments` selects to `tracer`.
pub(crate) fn trace(arguments: &Arguments, tracer: &mut Tracer) -> Result<(), Failure> {
    block_on(async {
        let source = BackupSource::open(arguments).await?;
        let (cluster, newest) = source.plan(RestorePoint::Newest, arguments).await?;
        let mut warnings = newest.warnings;
        let (chosen, others): (Vec<_>, Vec<_>) = cluster
            .timelines()
            .iter()
            .partition(|it| it.name() == newest.timeline);
        let chosen = chosen.first().expect("the plan uses one of the timelines");
        let is_named = named_timeline(arguments).is_some();
        if let Some((_, time)) = chosen.latest() {
            tracer.set_end(BackupEnd {
                time,
                timeline: chosen.name().to_owned(),
                has_stopped: !is_named && coverage::has_stopped(chosen),
            });
        }
        if !others.is_empty() && !is_named {
            let names: Vec<_> = others.iter().map(|it| it.name()).collect();
            let names = names.join(", ");
            warnings.push(format!("to search {names} too, use --timeline"));
        }
        if source.clusters.len() > 1 && arguments.text("cluster").is_empty() && !is_named {
            warnings.push("to search the time before a restore too, use --cluster".to_owned());
        }
        if let Some(index) = chosen.missing() {
            warnings.push(format!(
                "the backup lacks Raft log entry {index}, so the changes from there to the next \
                 full snapshot are missing, or have no time, user and cause"
            ));
        }
        print_warnings(&warnings);
        let snapshots = &chosen.timeline.snapshots;
        for (at, snapshot) in snapshots.iter().enumerate() {
            tracer.skip_older(snapshot.revision, snapshot.time);
            let next = snapshots.get(at + 1);
            let is_needless = |next: &Object| {
                next.revision == snapshot.revision || tracer.is_past(next.revision, Some(next.time))
            };
            if !next.is_some_and(is_needless) {
                let point = RestorePoint::Revision(snapshot.revision);
                let plan = cluster.plan(point, Some(chosen.name()));
                let end = next.map_or(u64::MAX, Object::last);
                trace_until(
                    &source.storage,
                    plan.map_err(Failure::general)?,
                    end,
                    tracer,
                )
                .await?;
            }
        }
        Ok(())
    })
}

/// Replays the plan's snapshot, and its segments up to the one that contains the Raft index `end`.
async fn trace_until(
    storage: &BackupTarget,
    mut plan: Plan,
    end: u64,
    tracer: &mut Tracer,
) -> Result<(), Failure> {
    let (scratch, recipe) = (std::env::temp_dir(), plan.recipe.clone());
    let damaged = |object: &Object, error| Failure::general(format!("{}: {error}", object.path));
    let snapshot = load_snapshot(storage, &recipe.snapshot, &scratch).await?;
    let replay = Replay::begin(Some(snapshot), lease::Config::default(), usize::MAX);
    let mut replay = replay.map_err(|error| damaged(&recipe.snapshot, error))?;
    tracer.trace_checkpoint(&replay, Some(recipe.snapshot.time))?;

    let last = recipe.segments.iter().position(|it| it.last() >= end);
    let objects = &recipe.segments[..last.map_or(recipe.segments.len(), |at| at + 1)];
    let total = objects.iter().map(|it| it.bytes).sum();
    let mut progress = Progress::begin("replaying the Raft log", Unit::Bytes, total);
    let mut segments = SegmentReader::new(storage, objects, &scratch)?;
    if let Some(content) = segments.file() {
        replay.add_file(SegmentReader::FILE_NAME, content);
    }
    for object in objects {
        let content = segments.next().await?.expect("every segment is fetched");
        let segment = plan.select(object, content).map_err(Failure::general)?;
        for entry in &segment.entries {
            replay
                .apply(entry)
                .map_err(|error| damaged(object, error))?;
            let time = EntryTime {
                latest: segment.time_of(entry.index).unwrap_or(object.time),
                earliest: plan.earliest_time_of(entry.index),
            };
            tracer.trace_entry(&replay, entry, Some(time))?;
        }
        progress.add(object.bytes);
    }
    Ok(())
}
