//! The options and checks for encrypted backups; see `docs/reference/backup-encryption.md`.

use quorate_backup::{BackupTarget, Inventory, Plan, RestorePoint, Summary};
use quorate_etcd_cli::cobra::{Arguments, Flag};

use crate::failure::Failure;

pub(crate) const KEY_FILE: Flag = Flag::text(
    "backup-key-file",
    "file with the keys of an encrypted automatic backup (default: $QUORATE_BACKUP_KEY_FILE)",
);

pub(crate) const ALLOW_UNENCRYPTED: Flag = Flag::switch(
    "allow-unencrypted",
    "also use the unencrypted objects of an encrypted automatic backup, which could be forged",
);

/// Opens the backup target at `address` with the keys that the command line names.
pub(super) fn open_target(address: &str, arguments: &Arguments) -> Result<BackupTarget, Failure> {
    let mut target = BackupTarget::open(address).map_err(Failure::general)?;
    if let Some((source, path)) = key_file(arguments) {
        let opened = target.with_key_file(&path);
        target = opened.map_err(|error| Failure::general(format!("{source} {error}")))?;
    }
    if arguments.is_set(ALLOW_UNENCRYPTED.name) {
        target = target.allowing_unencrypted();
    }
    if let Ok(id) = u64::from_str_radix(arguments.text("cluster"), 16) {
        target = target.for_cluster(id);
    }
    Ok(target)
}

/// Returns the flag or variable that names the key file, and the file's path.
fn key_file(arguments: &Arguments) -> Option<(&'static str, String)> {
    const VARIABLE: &str = "QUORATE_BACKUP_KEY_FILE";
    let variable = std::env::var_os(VARIABLE).unwrap_or_default();
    let sources = [
        ("--backup-key-file", arguments.text(KEY_FILE.name).into()),
        (VARIABLE, variable.to_string_lossy().into_owned()),
    ];
    sources.into_iter().find(|(_, path)| !path.is_empty())
}

/// Returns a warning for each encrypted timeline whose heads were deleted. A leader writes its head
/// before any other object, and retention deletes it last.
pub(super) fn missing_heads(cluster: &Inventory) -> Vec<String> {
    let is_affected = |it: &&Summary| {
        let mut objects = it.timeline.snapshots.iter().chain(&it.timeline.segments);
        it.complete.is_none() && objects.any(|object| object.key_id().is_some())
    };
    let warning = |it: &Summary| {
        let name = it.name();
        format!("the head of timeline {name} is missing, so its latest writes may be missing too")
    };
    let timelines = cluster.timelines().iter();
    timelines.filter(is_affected).map(warning).collect()
}

/// Adds a warning if a key holder's restore starts from, or may replay, unencrypted objects.
pub(super) fn warn_of_unencrypted(plan: &mut Plan, arguments: &Arguments) {
    let mut objects = std::iter::once(&plan.recipe.snapshot).chain(&plan.recipe.segments);
    if let Some(object) = objects.find(|it| it.key_id().is_none())
        && key_file(arguments).is_some()
    {
        let path = object.path.escape_debug();
        let warning = format!("the restored state is not authenticated: {path} is not encrypted");
        plan.warnings.push(warning);
    }
}

/// Fails if the newest state is wanted, but the listing ignored objects that may hold later writes
/// than `cluster` has.
pub(super) fn check_is_latest(
    target: &BackupTarget,
    cluster: &Inventory,
    point: RestorePoint,
    arguments: &Arguments,
) -> Result<(), Failure> {
    if point != RestorePoint::Newest || !arguments.text("timeline").is_empty() {
        return Ok(());
    }
    let latest = cluster.timelines().iter().filter_map(Summary::latest);
    let Some((revision, end)) = latest.max_by_key(|(_, time)| *time) else {
        return Ok(());
    };
    let id = cluster.cluster();
    if let Some(newest) = target.newest_undecryptable(id).filter(|it| *it >= end) {
        return Err(Failure::general(format!(
            "the unencrypted backup ends at {end}, but encrypted objects continue until {newest}; \
             add --backup-key-file, or use --revision {revision} to restore the last unencrypted \
             state"
        )));
    }
    match target.newest_unencrypted(id) {
        Some(newest) if newest > end => Err(Failure::general(format!(
            "the encrypted backup ends at {end}, but unencrypted objects continue until {newest}; \
             use --revision {revision} to restore the last authenticated state, or \
             --allow-unencrypted if you know that a member wrote them"
        ))),
        _ => Ok(()),
    }
}

/// Fails if `cluster` only seems to be the target's only one, because the listing has ignored all
/// objects of a newer cluster. A restore changes a cluster's ID, so `cluster` may be dead.
pub(super) fn check_is_newest_cluster(
    target: &BackupTarget,
    cluster: &Inventory,
) -> Result<(), Failure> {
    let latest = cluster.timelines().iter().filter_map(Summary::latest);
    let end = latest.map(|(_, time)| time).max().unwrap_or_default();
    let id = cluster.cluster();
    let mut ignored = target.ignored_clusters().into_iter();
    match ignored.find(|(other, newest)| *other != id && *newest > end) {
        Some((other, newest)) => Err(Failure::general(format!(
            "the backup of cluster {id:x} ends at {end}, but the ignored objects of cluster \
             {other:x} continue until {newest}; choose one with --cluster"
        ))),
        None => Ok(()),
    }
}
