//! `backup`: lists, verifies and restores the automatic backups that members write. etcdutl has no
//! such command.
//!
//! A backup target is a directory or an S3 prefix. It holds full snapshots, and segment files with
//! the Raft entries that follow each snapshot. The subcommands are:
//!
//! - `list` shows what can be restored.
//! - `restore` loads a snapshot, applies the later entries, and writes a new data directory.
//! - `verify` restores into a temporary directory, and reads the result back.

mod choice;
mod coverage;
pub(crate) mod encryption;
pub(crate) mod export;
pub(crate) mod history;
mod identity;
pub(crate) mod list;
mod rebuild;
pub(crate) mod restore;
pub(crate) mod verify;

use std::io::Write as _;
use std::time::Duration;

use quorate_backup::{BackupTarget, Inventory, Moment, Plan, RestorePoint, Summary};
use quorate_core::maintenance::offline::Replay;
use quorate_etcd_cli::cobra::{Arguments, Flag, Kind};
use quorate_etcd_cli::units::parse_duration;
use quorate_proto::etcdserverpb as pb;

use crate::failure::{Failure, reject_flags};
use crate::files;
use crate::snapshot_file::{self, Options, WalChoice};

pub(crate) const CLUSTER: Flag = Flag::text(
    "cluster",
    "Cluster ID in hexadecimal; required if the backup target holds unrelated clusters",
);

pub(crate) const REVISION: Flag = Flag::new(
    "revision",
    Kind::Uint,
    "0",
    "Restore the state as of this revision (default: the latest state in the backup)",
);

pub(crate) const TIME: Flag = Flag::text(
    "time",
    "Restore the state as of this time, such as 2026-01-31T13:45:00Z, or this long ago, such as \
     10m (default: the latest state in the backup)",
);

pub(crate) const TIMELINE: Flag = Flag::text(
    "timeline",
    "Restore from this timeline (one continuous backup history) in `backup list` (default: the \
     newest, if it continues the older ones)",
);

/// The backup target (a directory or S3 prefix) named on the command line, with an inventory of
/// each cluster's backups in it.
struct BackupSource {
    storage: BackupTarget,
    clusters: Vec<Inventory>,
}

impl BackupSource {
    async fn open(arguments: &Arguments) -> Result<Self, Failure> {
        if snapshot_file::is_given(arguments) {
            return Err(Failure::general(format!(
                "{} is a file; to inspect a snapshot, run `quorateutl snapshot status`",
                arguments.positional[0]
            )));
        }
        let storage = encryption::open_target(&arguments.positional[0], arguments)?;
        let clusters = Inventory::load_all(&storage).await;
        let clusters = clusters.map_err(Failure::general)?;
        let ignored = storage.take_warnings();
        print_warnings(&ignored);
        if clusters.is_empty() {
            let address = &arguments.positional[0];
            let kind = if ignored.is_empty() { "" } else { "encrypted " };
            let message = format!("no {kind}backups found in {address}");
            return Err(Failure::general(message));
        }
        for cluster in &clusters {
            print_warnings(&encryption::missing_heads(cluster));
        }
        Ok(Self { storage, clusters })
    }
}

fn named_timeline(arguments: &Arguments) -> Option<&str> {
    Some(arguments.text("timeline")).filter(|name| !name.is_empty())
}

/// Returns the timeline that `plan` reads.
fn timeline_of<'a>(cluster: &'a Inventory, plan: &Plan) -> &'a Summary {
    let mut timelines = cluster.timelines().iter();
    let found = timelines.find(|it| it.name() == plan.timeline);
    found.expect("the plan uses one of the timelines")
}

/// Loads a snapshot file in place of an automatic backup.
fn load_snapshot_file(arguments: &Arguments, allows_stale: bool) -> Result<Replay, Failure> {
    let flags = ["cluster", "time", "timeline"];
    reject_flags(arguments, &flags, "an automatic backup")?;
    snapshot_file::load(&Options {
        path: &arguments.positional[0],
        lock_timeout: files::timeout(arguments),
        wal: WalChoice::Adjacent,
        allows_stale,
    })
}

fn count_keys(state: &Replay) -> Result<i64, Failure> {
    let all_keys = pb::RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        count_only: true,
        ..pb::RangeRequest::default()
    };
    let found = state.view().range(&all_keys);
    Ok(found.map_err(Failure::general)?.count)
}

fn print_warnings(warnings: &[String]) {
    for warning in warnings {
        // A closed stderr must not fail a restore.
        let _ = writeln!(std::io::stderr(), "Warning: {warning}");
    }
}

/// Parses `--revision` and `--time` into the point to restore. The default is the latest state.
fn restore_point(arguments: &Arguments) -> Result<RestorePoint, Failure> {
    let (revision, time) = (arguments.uint("revision"), arguments.text("time"));
    match (revision, time) {
        (0, "") => Ok(RestorePoint::Newest),
        (0, time) => {
            let moment = parse_time("--time", time)?;
            if moment > Moment::now() {
                return Err(Failure::arguments(format!(
                    "--time {time} is in the future"
                )));
            }
            Ok(RestorePoint::Moment(moment))
        }
        (revision, "") => {
            let revision = i64::try_from(revision);
            let revision = revision.map_err(|_| {
                Failure::arguments("--revision exceeds the largest possible revision")
            })?;
            Ok(RestorePoint::Revision(revision))
        }
        _ => Err(Failure::arguments(
            "--revision and --time cannot be used together",
        )),
    }
}

/// Parses the value of `flag`, which is a timestamp or a duration before now.
pub(crate) fn parse_time(flag: &str, text: &str) -> Result<Moment, Failure> {
    match parse_duration(text).map(u64::try_from) {
        Ok(Ok(nanos)) => Ok(Moment::now().before(Duration::from_nanos(nanos))),
        _ => text.parse().map_err(|error| {
            Failure::arguments(format!("{flag} {error}, or a duration, such as 2h"))
        }),
    }
}

/// Runs an async command to completion on a single-threaded runtime.
fn block_on<T>(command: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    crate::runtime::new()?.block_on(command)
}
