//! Offline operations on backups and data directories: status, restore, defragmentation and storage
//! version migration.
//!
//! No operation modifies a `db` file in place. A backup is verified while it is copied. If the
//! backup is invalid, no member can start from the resulting directory, and the caller must remove
//! that directory. The caller must also check for existing data in the target directory.
//!
//! A restore first writes the backup's state to `member/snap/db`, and writes a `.snap` file. It
//! then builds a new WAL in the `restoring` subdirectory of the WAL directory. That WAL holds the
//! member and cluster IDs, one conf change per member in term 1, and a snapshot record.
//!
//! The WAL is moved into place last. An interrupted restore therefore leaves a `db` file without a
//! WAL, and a member refuses to start from such a directory.
//!
//! [`Replay`] applies Raft entries to a checkpoint without running a Raft node. [`Survivor`] builds
//! a new cluster from one member of a cluster that has lost its quorum.

mod probe;
mod recovery_check;
mod replay;
mod survivor;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::raftpb::{ConfState, HardState};
use sha1::{Digest as _, Sha1};

use crate::files::checkpoint::bolt::{Bucket, Database, Item, Writer};
use crate::files::checkpoint::{
    self, Contents, DATABASE, DIRECTORY, DatabaseError, Loaded, MemberRecord,
};
use crate::files::wal::{self, Metadata, Wal, WalError};
use crate::machine::replica::{self, OpenError};
use crate::primitives::disk::{Disk, DiskError, DiskFile, remove_on_error};
use crate::primitives::types::{Index, MemberId, Revision, Term};
use crate::protocol::interface::{SnapshotRecord, Write};
use crate::state::apply::v2_data::V2Policy;
use crate::state::apply::{self, ApplyError, Reconciliation, RecoverError};
use crate::state::member::bootstrap_change;
use crate::store::mvcc::{self, Row};

pub use probe::{AddressKind, PortState, ProbeResult};
pub use recovery_check::{Evidence, PeerStatus, Refusal, check_recovery};
pub use replay::Replay;
pub use survivor::{DiskSummary, Survivor};

/// The subdirectory of the WAL directory in which a restore builds the new WAL.
pub const WAL_STAGING: &str = "restoring";

pub(super) const KEY: &[u8] = b"key";
const META: &[u8] = b"meta";
const STORAGE_VERSION: &[u8] = b"storageVersion";
const TERM: &[u8] = b"term";

/// The term of all entries in a restored WAL.
const FIRST_TERM: u64 = 1;

/// The reason that an offline operation failed.
#[derive(Debug, thiserror::Error)]
pub enum OfflineError {
    /// The `db` file is corrupt or has invalid contents.
    #[error(transparent)]
    Database(#[from] DatabaseError),
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The new WAL cannot be written.
    #[error(transparent)]
    Log(#[from] WalError),
    /// The caller's [`RestoreObserver`] rejected the restore after the backup's data had been read.
    #[error("the backup failed verification")]
    Refused,
    /// The member's data directory cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The WAL and the checkpoint are invalid or inconsistent.
    #[error(transparent)]
    Recover(#[from] RecoverError),
    /// This version cannot apply an entry.
    #[error(transparent)]
    Apply(#[from] ApplyError),
    /// Raft entries are missing between the applied state and the next entry.
    #[error("gap in the Raft log: found entry {}, expected entry {}", .found.0, .expected.0)]
    Gap {
        /// The index that should have come next.
        expected: Index,
        /// The index that was found instead.
        found: Index,
    },
    /// The directory holds no data from a member that has joined a cluster.
    #[error("the data directory has no data from a member that has joined a cluster")]
    NoMember,
    /// The member was removed from its cluster.
    #[error("member {:x} was removed from its cluster; use another member's data directory", .0.0)]
    NotAMember(MemberId),
}

/// A summary of a snapshot file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// CRC-32C of the buckets' names, keys and values, in order.
    pub hash: u32,
    /// The highest revision in the file's `key` bucket.
    pub revision: i64,
    /// The number of live keys at that revision.
    pub keys: usize,
    /// The number of bytes in use, which excludes preallocated space at the end of the file.
    pub bytes: u64,
    /// The storage version, which is empty in files from etcd 3.5 or older.
    pub version: String,
}

/// Verifies a snapshot file's checksum and structure, then scans its contents and summarizes them.
pub fn status(db: Bytes) -> Result<Status, DatabaseError> {
    let db = Database::open(db)?;
    db.verify_checksum()?;
    db.check()?;
    let mut status = Status {
        hash: 0,
        revision: 0,
        keys: 0,
        bytes: db.length(),
        version: text(meta(&db)?.remove(STORAGE_VERSION)),
    };
    let mut live = BTreeSet::new();
    for bucket in buckets(&db)? {
        let bucket = bucket?;
        status.hash = crc32c::crc32c_append(status.hash, bucket.name());
        let is_key = bucket.name() == KEY;
        for pair in pairs(&bucket)? {
            let (key, value) = pair?;
            status.hash = crc32c::crc32c_append(status.hash, &key);
            status.hash = crc32c::crc32c_append(status.hash, &value);
            if is_key {
                let row = checkpoint::row(&key, value)?;
                status.revision = row.main;
                let name = key_of(&row)?;
                if row.tombstone {
                    live.remove(&name);
                } else {
                    live.insert(name);
                }
            }
        }
    }
    status.keys = live.len();
    Ok(status)
}

/// An opened backup whose key-value data has not been read yet.
#[derive(Debug)]
pub struct Backup {
    db: Bytes,
    loaded: Loaded,
}

/// The parameters of a restore.
#[derive(Clone, Debug)]
pub struct RestorePlan {
    /// The members of the new cluster.
    pub members: Vec<MemberRecord>,
    /// The member and cluster IDs of the restored directory.
    pub own: Metadata,
    /// The location and segment size of the new WAL.
    pub log: wal::Options,
    /// If set, the new cluster starts at this revision, which is above the backup's last revision.
    /// All earlier revisions count as compacted, so clients cannot resume from revisions that the
    /// backup lacks.
    pub bumped: Option<Revision>,
}

/// Receives progress reports during a restore, and decides whether the restore is allowed to
/// finish.
pub trait RestoreObserver {
    /// Reports that about `bytes` more bytes of the backup were read.
    fn on_read(&mut self, bytes: usize);

    /// Returns `true` to let the restore finish, or `false` to abort it. The restore calls this
    /// method after it has read the whole backup. If it is aborted, no member can start from the
    /// data directory.
    fn may_end(&mut self) -> bool;
}

impl Backup {
    /// Opens a backup, and loads everything except the key-value data. Verifies the file's checksum
    /// if there is one. Only files written by Quorate have this checksum.
    pub fn open(db: Bytes, observer: &mut impl RestoreObserver) -> Result<Self, DatabaseError> {
        let loaded = checkpoint::load_with_progress(db.clone(), |bytes| observer.on_read(bytes))?;
        Ok(Self { db, loaded })
    }

    /// Returns the highest revision in the backup's `key` bucket. Scans the whole bucket.
    pub fn revision(&self) -> Result<Revision, DatabaseError> {
        let mut revision = 0;
        for row in checkpoint::load(self.db.clone())?.rows {
            revision = row?.main;
        }
        Ok(Revision(revision))
    }

    /// The index and term of the last log entry that the backup includes.
    pub fn last_entry(&self) -> (Index, Term) {
        let contents = &self.loaded.contents;
        (contents.consistent_index, contents.term)
    }

    /// Returns a hash of the backup's state, computed in the same way as [`Replay::fingerprint`].
    /// `revision` must be the result of [`Backup::store_revision`].
    pub fn fingerprint(&self, revision: Revision) -> u64 {
        fingerprint(&self.loaded.contents, revision)
    }

    /// Returns the revision at which a member restored from the backup starts. Scans all key-value
    /// data.
    pub fn store_revision(
        &self,
        observer: &mut impl RestoreObserver,
    ) -> Result<Revision, DatabaseError> {
        // Start from the compact revision, because a compaction may have removed the newest
        // revisions from the file. The minimum is 1, the revision of an empty store.
        let compacted = self.loaded.contents.scheduled_compact;
        let mut revision = compacted.unwrap_or_default().0.max(1);
        for row in checkpoint::load_unchecked(self.db.clone())?.rows {
            let row = row?;
            observer.on_read(row.key_value.len());
            revision = revision.max(row.main);
        }
        Ok(Revision(revision))
    }

    /// Writes a data directory with the backup's data and the members in `plan`. The new WAL holds
    /// only the conf changes that add those members.
    ///
    /// # Panics
    /// Panics if `plan` has no members.
    pub fn restore<D: Disk + Clone>(
        self,
        disk: D,
        plan: &RestorePlan,
        observer: &mut impl RestoreObserver,
    ) -> Result<(), OfflineError> {
        let Loaded { contents, rows } = self.loaded;
        write_new_cluster(disk, contents, rows, plan, observer)
    }
}

fn fingerprint(contents: &Contents, revision: Revision) -> u64 {
    let compacted = contents.scheduled_compact.unwrap_or_default().0.max(0);
    let leases: BTreeSet<i64> = contents.leases.iter().map(|lease| lease.id).collect();
    let auth = [
        contents.auth.revision,
        contents.auth.enabled.unwrap_or(false).into(),
    ];
    let numbers = [revision.0, compacted].into_iter().chain(leases);
    let numbers = auth.into_iter().chain(numbers.map(i64::cast_unsigned));
    let bytes: Vec<u8> = numbers.flat_map(u64::to_be_bytes).collect();
    let digest = Sha1::digest(bytes);
    u64::from_be_bytes(*digest.first_chunk().expect("SHA-1 has 20 bytes"))
}

/// Writes the data directory of a new cluster that starts with `contents` and `rows`.
fn write_new_cluster<D: Disk + Clone, E: Into<OfflineError>>(
    mut disk: D,
    mut contents: Contents,
    rows: impl Iterator<Item = Result<Row, E>>,
    plan: &RestorePlan,
    observer: &mut impl RestoreObserver,
) -> Result<(), OfflineError> {
    assert!(
        !plan.members.is_empty(),
        "the plan must have at least one member"
    );
    let mut members = plan.members.clone();
    members.sort_unstable_by_key(|member| member.id);
    let index = members.len() as u64;
    contents.consistent_index = Index(index);
    contents.term = Term(FIRST_TERM);
    contents.conf_state = ConfState {
        voters: members.iter().map(|member| member.id.0).collect(),
        ..ConfState::default()
    };
    contents.members.clone_from(&members);
    contents.members_removed.clear();
    if plan.bumped.is_some() {
        contents.scheduled_compact = plan.bumped;
    }
    // If the restore raises the revision to `plan.bumped`, add a placeholder row that has this
    // revision and no key. The restored store takes its current revision from that row.
    let revision_marker = plan.bumped.map(|Revision(main)| {
        Ok(Row {
            main,
            sub: 0,
            tombstone: false,
            key_value: Bytes::new(),
        })
    });
    let check = |row: Result<Row, E>| -> Result<Row, OfflineError> {
        let row = row.map_err(Into::into)?;
        observer.on_read(row.key_value.len());
        if !mvcc::is_key_value(&row.key_value) {
            return Err(invalid_row_error(&row).into());
        }
        Ok(row)
    };
    let rows = rows.map(check).chain(revision_marker);
    checkpoint::write_checkpoint(&mut disk, &contents, rows)?;
    if !observer.may_end() {
        return Err(OfflineError::Refused);
    }
    write_initial_wal(disk, plan, &members, contents.conf_state)
}

/// Writes a new cluster's WAL: a conf change for each member, followed by a snapshot record.
fn write_initial_wal<D: Disk + Clone>(
    mut disk: D,
    plan: &RestorePlan,
    members: &[MemberRecord],
    conf_state: ConfState,
) -> Result<(), OfflineError> {
    let directory = &plan.log.directory;
    let (parent, _) = directory.rsplit_once('/').unwrap_or_default();
    disk.make_directory(directory)?;
    // Build the new WAL in a temporary subdirectory of the WAL directory. Building it elsewhere and
    // renaming it into place would not always work, because the WAL directory may be a mount point.
    let staging = wal::Options {
        directory: format!("{directory}/{WAL_STAGING}"),
        ..plan.log.clone()
    };
    // Remove any segments left by an interrupted recovery.
    for name in disk.list(&staging.directory)? {
        disk.remove(&format!("{}/{name}", staging.directory))?;
    }
    let mut log = Wal::create(disk.clone(), staging.clone(), plan.own)?;
    let changes: Vec<_> = members.iter().map(bootstrap_change).collect();
    let entries = apply::bootstrap_entries(&changes);
    let commit = entries.len() as u64;
    let first = members.first().expect("the plan has at least one member");
    let hard_state = HardState {
        term: FIRST_TERM,
        vote: first.id.0,
        commit,
    };
    log.append(&Write {
        entries,
        hard_state: Some(hard_state),
        ..Write::default()
    })?;
    log.sync()?;
    let record = SnapshotRecord {
        index: Index(commit),
        term: Term(FIRST_TERM),
        conf_state,
    };
    log.append(&Write {
        snapshot: Some(record),
        ..Write::default()
    })?;
    log.sync()?;
    drop(log);
    // Move the newest segment first. It holds the snapshot record, which is what makes the WAL
    // valid.
    for name in disk.list(&staging.directory)?.iter().rev() {
        let staged = format!("{}/{name}", staging.directory);
        disk.rename(&staged, &format!("{directory}/{name}"))?;
        disk.sync_directory(directory)?;
    }
    disk.sync_directory(&staging.directory)?;
    disk.remove(&staging.directory)?;
    Ok(disk.sync_directory(parent)?)
}

/// The size of the `db` file before and after defragmentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Defragmented {
    /// The original size in bytes.
    pub before: u64,
    /// The new size in bytes.
    pub after: u64,
}

/// Rewrites the directory's `db` file without its free pages.
pub fn defragment<D: Disk>(disk: &mut D) -> Result<Defragmented, OfflineError> {
    rewrite(disk, |_| {})
}

/// The format markers in a `db` file's `meta` bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StorageFormat {
    /// The value of `storageVersion`, which etcd writes since 3.6.
    pub storage_version: Option<String>,
    /// Whether the file records the last entry's term, which etcd does since 3.5.
    pub has_term: bool,
}

/// Reads the storage version of the data directory's `db` file, and whether the file records a Raft
/// term. This works even on a file from which a member could not start.
pub fn storage_format<D: Disk>(disk: &mut D) -> Result<StorageFormat, OfflineError> {
    let db = Database::open(disk.open(DATABASE)?.read()?)?;
    let mut meta = meta(&db)?;
    let (term, version) = (meta.remove(TERM), meta.remove(STORAGE_VERSION));
    Ok(StorageFormat {
        has_term: term.is_some_and(|term| term.iter().any(|byte| *byte != 0)),
        storage_version: version.map(|version| text(Some(version))),
    })
}

/// Rewrites the directory's `db` file with the given storage version, or without one.
pub fn set_storage_version<D: Disk>(
    disk: &mut D,
    version: Option<&str>,
) -> Result<(), OfflineError> {
    rewrite(disk, |meta| {
        match version {
            Some(version) => meta.insert(STORAGE_VERSION.into(), version.to_owned().into()),
            None => meta.remove(STORAGE_VERSION),
        };
    })?;
    Ok(())
}

/// Corrects the membership in a `db` file that etcd wrote. A member makes the same correction at
/// startup. The file is rewritten only if its membership was wrong. Returns `None` if the
/// membership needs no check.
///
/// # Errors
/// Fails if a member would be unable to start from the data directory. The directory is then left
/// unchanged.
pub fn reconcile_membership<D: Disk + Clone>(
    disk: &mut D,
    log: &wal::Options,
) -> Result<Option<Reconciliation>, OfflineError> {
    // Any v2 data stays in the `.snap` file and the WAL, where the next start finds it.
    let Some(reconciled) =
        replica::preflight(disk, log, V2Policy::Discard)?.and_then(|it| it.reconciled)
    else {
        return Ok(None);
    };
    if reconciled.report.is_file_stale {
        let file = disk.open(DATABASE)?.read()?;
        let freshness = checkpoint::freshness(file.clone())?;
        let Loaded { mut contents, rows } = checkpoint::load(file)?;
        if reconciled.index != contents.consistent_index {
            let reason = "the member did not shut down cleanly, and its membership cannot be \
                          verified offline; start it, let it catch up, and stop it";
            return Err(RecoverError::Mismatch(reason.to_owned()).into());
        }
        let membership = &reconciled.membership;
        contents.term = reconciled.term;
        contents.conf_state = membership.conf_state();
        contents.members = membership.members().cloned().collect();
        contents.members_removed = membership.removed().collect();
        let rows = rows.map(|row| row.map_err(OfflineError::from));
        checkpoint::write_checkpoint(disk, &contents, rows)?;
        checkpoint::bolt::restamp(disk, |_| freshness)?;
    }
    Ok(Some(reconciled.report))
}

/// Rewrites the `db` file: writes a copy in which `change_meta` has modified the `meta` bucket,
/// then atomically replaces the original with that copy.
fn rewrite<D: Disk>(
    disk: &mut D,
    change_meta: impl FnOnce(&mut BTreeMap<Bytes, Bytes>),
) -> Result<Defragmented, OfflineError> {
    let old = disk.open(DATABASE)?;
    let before = old.length();
    let db = Database::open(old.read()?)?;
    db.verify_checksum()?;
    db.check()?;
    let mut meta = meta(&db)?;
    change_meta(&mut meta);
    let next = format!("{DATABASE}.tmp");
    let after = remove_on_error(disk, &next, |disk| {
        copy_buckets(&db, &meta, disk.create(&next, 0)?)
    })?;
    drop(old);
    disk.rename(&next, DATABASE)?;
    disk.sync_directory(DIRECTORY)?;
    Ok(Defragmented { before, after })
}

/// Durably writes `db` to `file`, with `meta` in place of its `meta` bucket. Returns the length.
fn copy_buckets(
    db: &Database,
    meta: &BTreeMap<Bytes, Bytes>,
    file: impl DiskFile,
) -> Result<u64, OfflineError> {
    let mut writer = Writer::new(file)?;
    for bucket in buckets(db)? {
        let bucket = bucket?;
        writer.bucket(bucket.name())?;
        if bucket.name() == META {
            for (key, value) in meta {
                writer.put(key, value)?;
            }
            continue;
        }
        for pair in pairs(&bucket)? {
            let (key, value) = pair?;
            writer.put(&key, &value)?;
        }
    }
    let (mut file, written) = writer.finish_with(db.freshness())?;
    file.sync()?;
    Ok(written.bytes)
}

fn meta(db: &Database) -> Result<BTreeMap<Bytes, Bytes>, DatabaseError> {
    match db.bucket(META)? {
        Some(bucket) => pairs(&bucket)?.collect(),
        None => Ok(BTreeMap::new()),
    }
}

fn buckets(
    db: &Database,
) -> Result<impl Iterator<Item = Result<Bucket, DatabaseError>>, DatabaseError> {
    let root = db.root();
    Ok(db.root().items()?.map(move |item| match item? {
        Item::Bucket(bucket) => Ok(bucket),
        Item::Pair { key, .. } => {
            Err(root.damaged(format!("\"{}\" is not a bucket", key.escape_ascii())))
        }
    }))
}

fn pairs(
    bucket: &Bucket,
) -> Result<impl Iterator<Item = Result<(Bytes, Bytes), DatabaseError>>, DatabaseError> {
    let outer = bucket.clone();
    Ok(bucket.items()?.map(move |item| match item? {
        Item::Pair { key, value } => Ok((key, value)),
        Item::Bucket(_) => Err(outer.damaged("unexpected nested bucket".to_owned())),
    }))
}

/// Decodes the key of a stored `KeyValue`. The key can be empty, because a restore with
/// `--bump-revision` adds a placeholder row with an empty key.
pub(super) fn key_of(row: &Row) -> Result<Bytes, DatabaseError> {
    let decoded: Result<KeyValue, _> = prost::Message::decode(row.key_value.clone());
    Ok(decoded.map_err(|_| invalid_row_error(row))?.key)
}

fn invalid_row_error(row: &Row) -> DatabaseError {
    DatabaseError::Record {
        bucket: "key",
        key: format!("{}/{}", row.main, row.sub),
        problem: "the value is not a valid KeyValue message".to_owned(),
    }
}

fn text(value: Option<Bytes>) -> String {
    String::from_utf8_lossy(&value.unwrap_or_default()).into_owned()
}
