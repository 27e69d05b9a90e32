//! `migrate`: changes the storage version of a data directory, for use with a newer or older etcd.
//!
//! The storage formats of 3.5 to 3.7 differ only in the stored version field, which 3.5 lacks.

use quorate_core::files::wal;
use quorate_core::maintenance::offline::{self, OfflineError, StorageFormat};
use quorate_core::primitives::disk::Disk as _;
use quorate_core::state::apply::entry;
use quorate_etcd_cli::cobra::{Arguments, Flag};
use quorate_proto::raftpb::EntryType;

use crate::failure::Failure;
use crate::{files, log};

pub(crate) const FLAGS: &[Flag] = &[
    Flag::text("data-dir", "Path to the etcd data dir").required(),
    Flag::switch("force", "Ignore migration failure and forcefully override storage version. Not recommended."),
    Flag::text("target-version", "Target etcd version to migrate contents of data dir. Minimal value 3.5. Format \"X.Y\" for example 3.6.").required(),
];

/// Major and minor version of etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Version(u64, u64);

/// The first etcd version that records a storage version in its database.
const FIRST_WITH_STORAGE_VERSION: Version = Version(3, 6);
const OLDEST: Version = Version(3, 5);
const NEWEST: Version = Version(3, 7);

impl std::fmt::Display for Version {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}.0", self.0, self.1)
    }
}

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let target = parse_target(arguments.text("target-version"))?;
    let directory = arguments.text("data-dir");
    let mut disk = files::lock_data_dir(directory, files::timeout(arguments))?;
    let format = offline::storage_format(&mut disk).map_err(Failure::general)?;
    let current = detect_version(&format)?;
    if current == target {
        let version = log::json_string(format!("{}.{}", target.0, target.1));
        let fields = [("storage-version", version)];
        log::line("info", "storage version up-to-date", &fields);
        return Ok(());
    }
    // etcd 3.6 and later take the membership from the database's `members` bucket, so correct that
    // bucket before an upgrade.
    if current < target && check_migration(current, target, None).is_ok() {
        match reconcile_membership(&mut disk) {
            Err(error) if arguments.is_set("force") => {
                let fields = [("error", log::json_string(error.to_string()))];
                let message = "cannot verify the stored membership; continuing because of --force";
                log::line("warn", message, &fields);
            }
            result => result.map_err(Failure::general)?,
        }
    }
    let wal_version = version_required_by_wal(&disk)?;
    let checked = check_migration(current, target, wal_version);
    match &checked {
        Ok(()) => {}
        Err(reason) if arguments.is_set("force") => {
            let fields = [("error", log::json_string(reason))];
            log::line("info", "normal migrate failed, trying with force", &fields);
        }
        Err(reason) => return Err(Failure::general(reason)),
    }
    let text = target.to_string();
    let stored = (target >= FIRST_WITH_STORAGE_VERSION).then_some(text.as_str());
    offline::set_storage_version(&mut disk, stored).map_err(Failure::general)?;
    if checked.is_ok() {
        let version = [("new-storage-version", log::json_string(&text))];
        log::line("info", "updated storage version", &version);
    } else if stored.is_some() {
        let version = log::json_string(format!("{}.{}", target.0, target.1));
        let version = [("storage-version", version)];
        log::line("warn", "forcefully set storage version", &version);
    } else {
        log::line("warn", "forcefully cleared storage version", &[]);
    }
    Ok(())
}

fn reconcile_membership(disk: &mut quorate_server::disk::MmapDisk) -> Result<(), OfflineError> {
    let report = offline::reconcile_membership(disk, &wal::Options::default())?;
    let report = report.unwrap_or_default();
    for correction in &report.corrections {
        let fields = [("correction", log::json_string(correction.to_string()))];
        log::line("warn", "corrected the membership stored by etcd", &fields);
    }
    if !report.dropped_v2_keys.is_empty() {
        let fields = [("keys", log::json_string(report.dropped_v2_keys.join(",")))];
        log::line("warn", "v2 API keys are not migrated", &fields);
    }
    Ok(())
}

fn parse_target(text: &str) -> Result<Version, Failure> {
    let mut parts = text.split('.');
    let (Some(major), Some(minor), None) = (parts.next(), parts.next(), parts.next()) else {
        return Err(Failure::arguments(format!(
            "wrong target version format, expected \"X.Y\", got {text:?}"
        )));
    };
    let number = |part: &str| {
        part.parse::<u64>().map_err(|_| {
            Failure::arguments(format!(
                "failed to parse target version: strconv.ParseInt: parsing {part:?}: invalid syntax"
            ))
        })
    };
    let target = Version(number(major)?, number(minor)?);
    if target < OLDEST {
        return Err(Failure::arguments(format!(
            "target version \"{}.{}\" not supported. Minimal \"3.5\"",
            target.0, target.1
        )));
    }
    Ok(target)
}

fn detect_version(format: &StorageFormat) -> Result<Version, Failure> {
    let Some(text) = &format.storage_version else {
        if format.has_term {
            return Ok(OLDEST);
        }
        log::line(
            "error",
            "failed to detect storage version. Please make sure you are using data dir from etcd v3.5 and older",
            &[],
        );
        return Err(Failure::general("missing term information"));
    };
    let mut parts = text.split('.').map(str::parse);
    match (parts.next(), parts.next()) {
        (Some(Ok(major)), Some(Ok(minor))) => Ok(Version(major, minor)),
        _ => Err(Failure::general(format!(
            "storage version {text:?} is not a version such as {NEWEST}"
        ))),
    }
}

/// Checks that a migration from `current` to `target` is possible, and otherwise returns etcd's
/// error message.
fn check_migration(
    current: Version,
    target: Version,
    wal_version: Option<Version>,
) -> Result<(), String> {
    let reject = |reason: String| Err(format!("cannot create migration plan: {reason}"));
    if current.0 != target.0 {
        return reject("changing major storage version is not supported".to_owned());
    }
    let highest = current.max(target);
    if highest > NEWEST {
        // Name the same version in the error as etcd does. etcd migrates one minor version at a
        // time, starting from `current`, and fails at the first version that it does not know.
        let unknown = if current > NEWEST {
            current
        } else {
            Version(NEWEST.0, NEWEST.1 + 1)
        };
        return reject(format!("version \"{unknown}\" is not supported"));
    }
    match wal_version {
        Some(needed) if target < current && target < needed => Err(format!(
            "cannot downgrade storage, WAL contains newer entries, as the target version ({target}) is lower than the \
             version ({needed}) detected from WAL logs"
        )),
        _ => Ok(()),
    }
}

/// Returns the oldest etcd version that can read all entries in the WAL, or `None` if no entry
/// names a version. Only `DowngradeVersionTestRequest` entries name one. All other requests are
/// ignored, because etcd 3.5 can already read them.
fn version_required_by_wal(
    disk: &quorate_server::disk::MmapDisk,
) -> Result<Option<Version>, Failure> {
    let failed = |error: wal::WalError| Failure::general(format!("failed to read wal: {error}"));
    let options = wal::Options::default();
    if disk
        .list(&options.directory)
        .is_ok_and(|names| names.is_empty())
    {
        return Err(Failure::general(
            "failed to get the lastest snapshot: member/wal contains no WAL files",
        ));
    }
    let recovered = wal::recover(disk.clone(), options).map_err(failed)?;
    let mut newest = None;
    for entry in &recovered.entries {
        if entry.kind() != Ok(EntryType::EntryNormal) {
            continue;
        }
        let content = entry.data.clone().unwrap_or_default();
        // An entry that does not decode as a v3 request is a v2 request, which every supported etcd
        // version can read.
        let request = entry::read(content).ok().flatten();
        let test = request.and_then(|request| request.downgrade_version_test);
        let needed = test.and_then(|test| {
            let mut parts = test.ver.split('.').map(|part| part.parse().ok());
            Some(Version(parts.next()??, parts.next()??))
        });
        newest = newest.max(needed);
    }
    Ok(newest)
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use quorate_core::files::wal::{Metadata, Wal};
    use quorate_core::primitives::types::{ClusterId, Index, MemberId, Term};
    use quorate_core::protocol::interface::{SnapshotRecord, Write};
    use quorate_proto::etcdserverpb::{DowngradeVersionTestRequest, InternalRaftRequest};
    use quorate_proto::raftpb::{ConfState, Entry, HardState};
    use quorate_server::disk::MmapDisk;

    use super::*;

    /// Writes a WAL with one committed entry that contains `content`, and returns the etcd version
    /// that this WAL requires. With `has_snapshot`, a snapshot record follows the entry.
    fn required_version(content: Vec<u8>, has_snapshot: bool) -> Option<Version> {
        let directory = tempfile::tempdir().unwrap();
        let disk = MmapDisk::open(directory.path()).unwrap();
        let metadata = Metadata {
            member: MemberId(1),
            cluster: ClusterId(2),
        };
        let mut log = Wal::create(disk.clone(), wal::Options::default(), metadata).unwrap();
        let write = Write {
            entries: vec![Entry::normal(1, 1, content.into())],
            hard_state: Some(HardState {
                term: 1,
                vote: 1,
                commit: 1,
            }),
            must_sync: true,
            ..Write::default()
        };
        log.append(&write).unwrap();
        if has_snapshot {
            let snapshot = SnapshotRecord {
                index: Index(1),
                term: Term(1),
                conf_state: ConfState::default(),
            };
            let write = Write {
                snapshot: Some(snapshot),
                ..Write::default()
            };
            log.append(&write).unwrap();
        }
        log.sync().unwrap();
        drop(log);
        version_required_by_wal(&disk).unwrap()
    }

    #[test]
    fn v2_member_attributes_require_no_version() {
        let request = b"\x08\x4d\x12\x03PUT\x1a\x17/0/members/1/attributes";
        assert_eq!(required_version(request.to_vec(), false), None);
    }

    #[test]
    fn a_v2_write_needs_no_version() {
        let request = b"\x08\x4d\x12\x03PUT\x1a\x06/1/foo";
        assert_eq!(required_version(request.to_vec(), false), None);
    }

    #[test]
    fn entries_before_the_last_snapshot_record_are_ignored() {
        let request = InternalRaftRequest {
            downgrade_version_test: Some(DowngradeVersionTestRequest {
                ver: "3.7.0".into(),
            }),
            ..InternalRaftRequest::default()
        };
        let request = request.encode_to_vec();
        assert_eq!(
            required_version(request.clone(), false),
            Some(Version(3, 7))
        );
        assert_eq!(required_version(request, true), None);
    }
}
