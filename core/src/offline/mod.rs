//! What is done with an image and a data directory while no member works on them: a backup looked at, a member's first
//! directory made from one, an image written anew without its holes, another storage version.
//!
//! Nothing here changes an image in place. An image is checked while it is copied, once: one that is no good leaves a
//! directory that no member starts on, and the caller removes it. What is in the directory already is the caller's
//! concern.
//!
//! ```text
//! restore   member/snap/db, .snap       the backup's state at the index where the new log begins
//!           <log>/restoring -> <log>    origin | one conf change per member, term 1 | snapshot record behind them
//! ```
//!
//! The log gets its name last: a directory that was restored by half has an image and no log, and no member starts on it.
//!
//! [`Replay`] applies a log to an image without a node; [`Survivor`] makes a cluster of a member whose quorum is lost.

mod recovery_check;
mod replay;
mod survivor;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::raftpb::{ConfState, HardState};
use sha1::{Digest as _, Sha1};

use crate::apply::{self, ApplyError, Reconciliation, RecoverError};
use crate::boundary::{SnapshotRecord, Write};
use crate::checkpoint::bolt::{Bucket, Database, Item, Writer};
use crate::checkpoint::{self, Contents, DATABASE, DIRECTORY, DatabaseError, Loaded, MemberRecord};
use crate::disk::{Disk, DiskError, DiskFile, remove_on_error};
use crate::member::bootstrap_change;
use crate::mvcc::{self, Row};
use crate::replica::{self, OpenError};
use crate::types::{Index, MemberId, Revision, Term, WriteNumber};
use crate::wal::{self, Metadata, Wal, WalError};

pub use crate::compat::offline::*;
pub use recovery_check::{Evidence, PeerStatus, Refusal, check_recovery};
pub use replay::Replay;
pub use survivor::{DiskSummary, Survivor};

/// The subdirectory of the WAL directory in which a restore builds the new WAL.
pub const WAL_STAGING: &str = "restoring";

const KEY: &[u8] = b"key";
const META: &[u8] = b"meta";
const STORAGE_VERSION: &[u8] = b"storageVersion";
const TERM: &[u8] = b"term";

/// The term of everything that a restored log begins with.
const FIRST_TERM: u64 = 1;

/// Why a backup or a directory is refused, or left half done.
#[derive(Debug, thiserror::Error)]
pub enum OfflineError {
    /// The image is damaged or holds what it must not.
    #[error(transparent)]
    Image(#[from] DatabaseError),
    /// The disk refused.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The new log cannot be written.
    #[error(transparent)]
    Log(#[from] WalError),
    /// The [`Overseer`] did not let it end.
    #[error("the backup failed verification")]
    Refused,
    /// What is on a member's disk cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// Log and image do not make a member.
    #[error(transparent)]
    Recover(#[from] RecoverError),
    /// This version cannot apply an entry.
    #[error(transparent)]
    Apply(#[from] ApplyError),
    /// Entries are missing.
    #[error("gap in the Raft log: found entry {}, expected entry {}", .found.0, .expected.0)]
    Gap {
        /// The next one.
        expected: Index,
        /// What is there.
        found: Index,
    },
    /// The directory has never held a member that took part.
    #[error("the data directory has no data from a member that has joined a cluster")]
    NoMember,
    /// The member was removed from its cluster.
    #[error("member {:x} was removed from its cluster; use another member's data directory", .0.0)]
    NotAMember(MemberId),
}

/// What is in an image, at a glance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// CRC-32C of the buckets' names, keys and values, in order.
    pub hash: u32,
    /// The last revision that has a row.
    pub revision: i64,
    /// Keys that exist at that revision.
    pub keys: usize,
    /// The bytes in use.
    pub bytes: u64,
    /// The storage version; empty for an image of etcd 3.5 or older.
    pub version: String,
}

/// Looks at all of an image: first at its structure, then at what is in it.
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

/// A backup whose rows are still to be read.
#[derive(Debug)]
pub struct Backup {
    image: Bytes,
    loaded: Loaded,
}

/// What a restored directory is to be.
#[derive(Clone, Debug)]
pub struct RestorePlan {
    /// The members of the new cluster.
    pub members: Vec<MemberRecord>,
    /// The one whose directory it is, and the cluster.
    pub own: Metadata,
    /// Where the log goes.
    pub log: wal::Options,
    /// Where the new cluster begins, behind the backup's last revision. All before counts as compacted then, so that
    /// no client goes on from what it knows of revisions that the backup never had.
    pub bumped: Option<Revision>,
}

/// Follows a restore, and decides whether it may end.
pub trait RestoreObserver {
    /// About so many more bytes of the backup were read.
    fn on_read(&mut self, bytes: usize);

    /// Whether the directory may become one that a member starts on; asked when all of the backup has been read.
    fn may_end(&mut self) -> bool;
}

impl Backup {
    /// Reads everything but the rows; an image of ours must be as it was written.
    pub fn open(db: Bytes, observer: &mut impl RestoreObserver) -> Result<Self, DatabaseError> {
        let loaded = checkpoint::load_with_progress(db.clone(), |bytes| observer.on_read(bytes))?;
        Ok(Self { image: db, loaded })
    }

    /// The last revision that has a row. It takes a walk over all of them.
    pub fn revision(&self) -> Result<Revision, DatabaseError> {
        let mut revision = 0;
        for row in checkpoint::load(self.image.clone())?.rows {
            revision = row?.main;
        }
        Ok(Revision(revision))
    }

    /// The index and term of the last log entry that the backup includes.
    pub fn last_entry(&self) -> (Index, Term) {
        let contents = &self.loaded.contents;
        (contents.consistent_index, contents.term)
    }

    /// See [`Replay::fingerprint`]. `revision` is the result of [`Backup::store_revision`].
    pub fn fingerprint(&self, revision: Revision) -> u64 {
        fingerprint(&self.loaded.contents, revision)
    }

    /// The revision at which a member restored from the backup starts. Scans all rows.
    pub fn store_revision(
        &self,
        observer: &mut impl RestoreObserver,
    ) -> Result<Revision, DatabaseError> {
        // An empty store is at revision 1, and a compaction may have removed the newest rows.
        let compacted = self.loaded.contents.scheduled_compact;
        let mut revision = compacted.unwrap_or_default().0.max(1);
        for row in checkpoint::load_unchecked(self.image.clone())?.rows {
            let row = row?;
            observer.on_read(row.key_value.len());
            revision = revision.max(row.main);
        }
        Ok(Revision(revision))
    }

    /// Writes the data directory: the state is the backup's, the members are the plan's, and the log knows nothing but
    /// them.
    ///
    /// # Panics
    ///
    /// If the plan has no members.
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

/// Writes the data directory of a new cluster that begins with these data.
fn write_new_cluster<D: Disk + Clone, E: Into<OfflineError>>(
    mut disk: D,
    mut contents: Contents,
    rows: impl Iterator<Item = Result<Row, E>>,
    plan: &RestorePlan,
    observer: &mut impl RestoreObserver,
) -> Result<(), OfflineError> {
    assert!(!plan.members.is_empty(), "a cluster has members");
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
    // A row without a key: it does nothing but carry the revision.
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

/// The log of a cluster that begins behind the conf changes that add its members.
fn write_initial_wal<D: Disk + Clone>(
    mut disk: D,
    plan: &RestorePlan,
    members: &[MemberRecord],
    conf_state: ConfState,
) -> Result<(), OfflineError> {
    let directory = &plan.log.directory;
    let (parent, _) = directory.rsplit_once('/').unwrap_or_default();
    disk.make_directory(directory)?;
    // Inside the WAL directory, which may be a mount point and so cannot be renamed.
    let staging = wal::Options {
        directory: format!("{directory}/{WAL_STAGING}"),
        ..plan.log.clone()
    };
    // An interrupted recovery may have left some.
    for name in disk.list(&staging.directory)? {
        disk.remove(&format!("{}/{name}", staging.directory))?;
    }
    let mut log = Wal::create(disk.clone(), staging.clone(), plan.own)?;
    let changes: Vec<_> = members.iter().map(bootstrap_change).collect();
    let entries = apply::bootstrap_entries(&changes);
    let commit = entries.len() as u64;
    let first = members.first().expect("a cluster has members");
    let write = |number, entries, hard_state, snapshot| Write {
        number: WriteNumber(number),
        entries,
        hard_state,
        install: None,
        snapshot,
        purge_before: None,
        must_sync: true,
    };
    let hard_state = HardState {
        term: FIRST_TERM,
        vote: first.id.0,
        commit,
    };
    log.append(&write(1, entries, Some(hard_state), None))?;
    log.sync()?;
    let record = SnapshotRecord {
        index: Index(commit),
        term: Term(FIRST_TERM),
        conf_state,
    };
    log.append(&write(2, Vec::new(), None, Some(record)))?;
    log.sync()?;
    drop(log);
    // Newest first: the segment with the snapshot record is the one that makes the WAL valid.
    for name in disk.list(&staging.directory)?.iter().rev() {
        let staged = format!("{}/{name}", staging.directory);
        disk.rename(&staged, &format!("{directory}/{name}"))?;
        disk.sync_directory(directory)?;
    }
    disk.sync_directory(&staging.directory)?;
    disk.remove(&staging.directory)?;
    Ok(disk.sync_directory(parent)?)
}

/// How long the image was, and is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Defragmented {
    /// Bytes before.
    pub before: u64,
    /// Bytes now.
    pub after: u64,
}

/// Writes the directory's image anew, with nothing between its pages.
pub fn defragment<D: Disk>(disk: &mut D) -> Result<Defragmented, OfflineError> {
    rewrite(disk, |_| {})
}

/// What an image says of its own form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StorageFormat {
    /// `storageVersion`; etcd has it since 3.6.
    pub storage_version: Option<String>,
    /// Whether it says the term of the last entry, as etcd does since 3.5.
    pub has_term: bool,
}

/// The form of the directory's image, which need not be one that a member would start on.
pub fn storage_format<D: Disk>(disk: &mut D) -> Result<StorageFormat, OfflineError> {
    let db = Database::open(disk.open(DATABASE)?.read()?)?;
    let mut meta = meta(&db)?;
    Ok(StorageFormat {
        has_term: meta
            .remove(TERM)
            .is_some_and(|term| term.iter().any(|byte| *byte != 0)),
        storage_version: meta
            .remove(STORAGE_VERSION)
            .map(|version| text(Some(version))),
    })
}

/// Writes the directory's image anew with this storage version, or with none.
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

/// Corrects the membership in a `db` file that etcd wrote, as a start would, and rewrites the file
/// if it was wrong. Returns `None` if the file can be trusted.
///
/// # Errors
/// If a member could not start on the directory, which is then unchanged.
pub fn reconcile_membership<D: Disk + Clone>(
    disk: &mut D,
    log: &wal::Options,
) -> Result<Option<Reconciliation>, OfflineError> {
    let preflight_result = replica::preflight(disk, log)?;
    let Some(reconciled) =
        preflight_result.and_then(|preflight_result| preflight_result.reconciled)
    else {
        return Ok(None);
    };
    if reconciled.report.is_file_stale {
        let Loaded { mut contents, rows } = checkpoint::load(disk.open(DATABASE)?.read()?)?;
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
    }
    Ok(Some(reconciled.report))
}

/// Writes the image anew, with the `meta` bucket changed, and puts it in the old one's place.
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

/// Durably writes `image` to `file`, with `meta` in place of its `meta` bucket. Returns the length.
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
    let (mut file, written) = writer.finish()?;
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

/// The key of a row; empty for the row that only carries a revision.
fn key_of(row: &Row) -> Result<Bytes, DatabaseError> {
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
