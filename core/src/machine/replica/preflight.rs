//! A read-only check of a data directory that is being migrated from etcd. The check applies if
//! etcd wrote the directory's `db` file.
//!
//! Normal recovery repairs the WAL and deletes temporary files before it reads the `db` file. This
//! check runs before recovery, so that the directory is still unmodified if the migration is
//! rejected.

use quorate_proto::etcdserverpb::InternalRaftRequest;
use quorate_proto::raftpb::{Entry, EntryType};
use quorate_proto::read::{ReadError, decode};

use super::dry_run::DryRun;
use super::open::{OpenError, read_file, take_log};
use super::pairing::pair;
use crate::files::checkpoint::{self, Contents, DATABASE, DIRECTORY, DatabaseError, snap};
use crate::files::wal;
use crate::primitives::disk::{Disk, DiskError};
use crate::primitives::types::Index;
use crate::protocol::interface::SnapshotRecord;
use crate::state::apply::reconcile::{BaseSnapshot, Reconciled, UnverifiedMembership, reconcile};
use crate::state::apply::v2_data::V2Policy;
use crate::state::apply::{RecoverError, entry};

/// The result of a successful check that a member can start from its data directory.
pub(crate) struct Preflight {
    /// The Raft snapshot that the WAL continues from.
    pub(crate) base: BaseSnapshot,
    /// The cluster membership, verified against the Raft log. It is `None` if recovery is about to
    /// replace the `db` file with a snapshot that was received from the leader. The membership in
    /// such a snapshot needs no verification.
    pub(crate) reconciled: Option<Reconciled>,
}

/// Checks that a member can start from a `db` file that etcd wrote. The check modifies no files.
///
/// Returns `None` if the cluster membership in the `db` file does not have to be verified against
/// the Raft log, or if the file is missing or damaged. Normal recovery handles those cases.
pub(crate) fn preflight<D: Disk + Clone>(
    disk: &mut D,
    options: &wal::Options,
    v2: V2Policy,
) -> Result<Option<Preflight>, OpenError> {
    let Some(mut contents) = read_contents(disk, DATABASE)? else {
        return Ok(None);
    };
    let is_trusted = UnverifiedMembership::from_contents(&contents).is_none();
    if (is_trusted && checkpoint::has_no_pending_snapshot(disk)?) || !wal::exists(disk, options)? {
        return Ok(None);
    }
    let dry_run = DryRun::new(disk.clone());
    let (mut recovered, _) = wal::recover_skipping_covered_damage(dry_run, options.clone())?;
    pair(disk, &mut recovered)?;
    let (log, record) = take_log(&mut recovered);
    if log.is_incomplete_bootstrap() {
        return Ok(None);
    }
    if contents.consistent_index < record.index {
        // The WAL's snapshot record is newer than the `db` file. This happens if etcd recorded a
        // received snapshot in the WAL, but stopped before it installed the snapshot's file.
        // Recovery will install that file, so check it instead of the `db` file.
        let received = format!("{DIRECTORY}/{:016x}.snap.db", record.index.0);
        contents = read_contents(disk, &received)?.unwrap_or(contents);
    }
    log.check_against(contents.consistent_index)?;
    let base = read_base(disk, &record)?;
    let commit = Index(log.hard_state.commit);
    // etcd can apply an entry before its WAL records the entry as committed.
    let decided = commit.max(contents.consistent_index);
    let decided = log.entries.partition_point(|it| it.index <= decided.0);
    v2.check(base.store.as_ref(), &log.entries[..decided])
        .map_err(RecoverError::V2Data)?;
    let Some(stored) = UnverifiedMembership::from_contents(&contents) else {
        let reconciled = None;
        return Ok(Some(Preflight { base, reconciled }));
    };
    let reconciled = Some(reconcile(&stored, &base, &log.entries, commit)?);
    let unapplied = stored.index().0 + 1..=commit.0;
    let entries = log.entries.iter();
    let mut replayed = entries.filter(|entry| unapplied.contains(&entry.index));
    // Check that Quorate supports every entry that will be replayed. Skip the check if the `db`
    // file lists no members, because that means that etcd has never run on the file.
    if !contents.members.is_empty() {
        replayed.try_for_each(check_entry)?;
    }
    Ok(Some(Preflight { base, reconciled }))
}

fn read_contents<D: Disk>(disk: &mut D, path: &str) -> Result<Option<Contents>, OpenError> {
    let file = read_file(disk, path)?;
    let Some(mut file) = file.filter(|it| !checkpoint::is_placeholder(it.bytes())) else {
        return Ok(None);
    };
    let bytes = file.bytes().clone();
    // Corruption can make a file appear to have an unknown version. It can also make the file's
    // membership appear to need verification against the Raft log. In both cases, check the file's
    // checksum first. If the checksum is wrong, return `None`, so that normal recovery reports the
    // corruption.
    let mut is_damaged =
        || checkpoint::verify_checksum(bytes.clone(), |n| file.on_read(n)).is_err();
    match checkpoint::load_membership(bytes.clone()) {
        Ok(contents)
            if UnverifiedMembership::from_contents(&contents).is_none() || !is_damaged() =>
        {
            Ok(Some(contents))
        }
        Err(error @ DatabaseError::Version(_)) if !is_damaged() => {
            Err(RecoverError::Database(error).into())
        }
        _ => Ok(None),
    }
}

fn read_base<D: Disk>(disk: &mut D, record: &SnapshotRecord) -> Result<BaseSnapshot, DiskError> {
    let path = format!("{DIRECTORY}/{}", snap::name(record.term, record.index));
    let snapshot = read_file(disk, &path)?.and_then(|file| snap::snapshot(file.bytes()));
    Ok(match snapshot {
        Some(snapshot) if snapshot.metadata.index == record.index.0 => {
            BaseSnapshot::from_snapshot(&snapshot)
        }
        _ => BaseSnapshot::new(record.index, record.term, &record.conf_state),
    })
}

/// Returns an error if this version cannot apply `entry`. Replaying such an entry would stop the
/// member.
fn check_entry(entry: &Entry) -> Result<(), RecoverError> {
    let data = entry.payload();
    if entry.kind() != Ok(EntryType::EntryNormal) || data.is_empty() {
        return Ok(());
    }
    // Skip the check for a deeply nested transaction, because decoding it needs a larger stack than
    // this thread has.
    let request = decode::<InternalRaftRequest>(data.clone());
    if matches!(request, Err(ReadError::TooDeep)) {
        return Ok(());
    }
    match entry::unsupported_reason(&data) {
        Some(reason) => Err(RecoverError::Mismatch(
            entry::apply_error(entry.index, reason).to_string(),
        )),
        None => Ok(()),
    }
}
