//! `backup`: lists, verifies and restores the automatic backups that members write. etcdutl has no
//! such command.
//!
//! A backup target is a directory or an S3 prefix. It holds full snapshots, and segment files with
//! the Raft entries that follow each snapshot. The subcommands are:
//!
//! - `list` shows what can be restored.
//! - `restore` loads a snapshot, applies the later entries, and writes a new data directory.
//! - `verify` restores into a temporary directory, and reads the result back.

pub(crate) mod encryption;
pub(crate) mod export;
pub(crate) mod history;
pub(crate) mod list;
mod rebuild;
pub(crate) mod restore;
pub(crate) mod verify;

use std::io::Write as _;

use quorate_backup::{BackupTarget, Inventory, Moment, Plan, RestorePoint};
use quorate_etcd_cli::cobra::{Arguments, Flag, Kind};

use crate::failure::Failure;

pub(crate) const CLUSTER: Flag = Flag::text(
    "cluster",
    "Cluster ID in hexadecimal; required if the backup target holds several clusters",
);

pub(crate) const REVISION: Flag = Flag::new(
    "revision",
    Kind::Uint,
    "0",
    "Restore the state as of this revision (default: the latest state in the backup)",
);

pub(crate) const TIME: Flag = Flag::text(
    "time",
    "Restore the state as of this time, such as 2026-01-31T13:45:00Z (default: the latest state \
     in the backup)",
);

pub(crate) const TIMELINE: Flag = Flag::text(
    "timeline",
    "Restore from this timeline (one continuous backup history) in `backup list` (default: the \
     newest cluster's)",
);

/// The backup target (a directory or S3 prefix) named on the command line, with an inventory of
/// each cluster's backups in it.
struct BackupSource {
    storage: BackupTarget,
    clusters: Vec<Inventory>,
}

impl BackupSource {
    async fn open(arguments: &Arguments) -> Result<Self, Failure> {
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

    /// Returns the cluster selected by `--cluster`. The flag may be omitted if the backup target
    /// holds backups of only one cluster.
    fn cluster(&self, arguments: &Arguments) -> Result<&Inventory, Failure> {
        let clusters = &self.clusters;
        let ids = || {
            let ids: Vec<_> = clusters
                .iter()
                .map(|it| format!("{:x}", it.cluster()))
                .collect();
            ids.join(", ")
        };
        match (arguments.text("cluster"), clusters.as_slice()) {
            ("", [only]) => Ok(only),
            ("", _) => Err(Failure::general(format!(
                "the backup target holds several clusters; choose one with --cluster: {}",
                ids()
            ))),
            (id, _) => {
                let parsed = u64::from_str_radix(id, 16).ok();
                let found = parsed.and_then(|id| clusters.iter().find(|it| it.cluster() == id));
                found.ok_or_else(|| {
                    let message = format!(
                        "--cluster {id}: no backups of this cluster; found backups of {}",
                        ids()
                    );
                    Failure::general(message)
                })
            }
        }
    }
}

/// Selects the full snapshot and the Raft log segments that a restore needs. `target` is the
/// revision or time to restore to.
fn plan(cluster: &Inventory, target: RestorePoint, arguments: &Arguments) -> Result<Plan, Failure> {
    let timeline = Some(arguments.text("timeline")).filter(|name| !name.is_empty());
    let mut plan = cluster.plan(target, timeline).map_err(Failure::general)?;
    encryption::warn_of_unencrypted(&mut plan, arguments);
    Ok(plan)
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
            let moment: Moment = time
                .parse()
                .map_err(|error| Failure::arguments(format!("--time {error}")))?;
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

/// Runs an async command to completion on a single-threaded runtime.
fn block_on<T>(command: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    crate::runtime::new()?.block_on(command)
}
