//! Decides whether the `db` file and the WAL belong together, and where replay starts.
//!
//! Other programs copy, restore and replace these files separately. etcd's formats store no common
//! ID, so a pair is rejected if no crash and no copy of one member can have produced it. Histories
//! that agree in member IDs, term and index cannot be told apart.

use super::OpenError;
use super::open::read_checkpoint;
use crate::files::checkpoint::{self, Contents, DATABASE, DIRECTORY, snap};
use crate::files::wal::Recovered;
use crate::primitives::disk::Disk;
use crate::primitives::types::{Index, MemberId};
use crate::state::apply::RecoverError;
use crate::state::apply::reconcile::{conf_change, is_legacy};

/// Lets the replay of `wal` start early enough for the `db` file on `disk`, and rejects a file from
/// another history. Changes no file. A damaged `db` file is left for its loader to report.
pub(super) fn pair(disk: &mut impl Disk, wal: &mut Recovered<impl Disk>) -> Result<(), OpenError> {
    let file = read_checkpoint(disk)?;
    let stored = match &file {
        Some(file) => checkpoint::load_membership(file.bytes().clone()),
        None => Ok(Contents::default()),
    };
    let Ok(stored) = stored else {
        return Ok(());
    };
    let index = stored.consistent_index;
    let names = disk.list(DIRECTORY)?;
    let newest_snap = names.iter().filter_map(|it| snap::index_of(it)).max();
    // The whole directory is older than the WAL's last snapshot record, so it was copied earlier.
    if index < replay_start(wal) && newest_snap <= Some(index) {
        wal.rewind_to(index)?;
    }
    let Some(mut file) = file else {
        return Ok(());
    };
    if wal.hard_state.is_empty() || index < replay_start(wal) {
        return Ok(());
    }
    let bytes = file.bytes().clone();
    let evidence = Evidence {
        is_without_snap: checkpoint::has_checksum(bytes.clone()) && newest_snap < Some(index),
        is_restored: stored.term.0 == 1
            && checkpoint::load_unchecked(bytes.clone())
                .is_ok_and(|mut it| it.rows.next().is_some()),
        stored,
    };
    let Some(conflict) = evidence.conflict(wal) else {
        return Ok(());
    };
    checkpoint::verify_checksum(bytes, |read| file.on_read(read))
        .map_err(RecoverError::Database)?;
    Err(RecoverError::MissingEntries(format!(
        "{DATABASE} does not belong to this WAL, because {conflict}. To use the data in that file, \
         copy it elsewhere and run `quorateutl snapshot restore --skip-hash-check` on the copy"
    ))
    .into())
}

fn replay_start(wal: &Recovered<impl Disk>) -> Index {
    wal.snapshots.last().map_or(Index(0), |it| it.index)
}

/// The facts about the origin of a `db` file.
struct Evidence {
    stored: Contents,
    /// Whether Quorate wrote the file, but its `.snap` file did not come with it.
    is_without_snap: bool,
    /// Whether the file has data without an election, which only a restore creates.
    is_restored: bool,
}

impl Evidence {
    /// Returns the reason why the file cannot come from the member that wrote `wal`.
    fn conflict(&self, wal: &Recovered<impl Disk>) -> Option<String> {
        let (stored, state) = (&self.stored, wal.hard_state);
        let (index, term) = (stored.consistent_index.0, stored.term.0);
        // etcd 3.5 and older store unreliable members and terms.
        let is_reliable = !is_legacy(stored);
        if is_reliable && index > 0 && !self.shares_a_member(wal) {
            return Some("the two have no cluster member in common".to_owned());
        }
        let start = replay_start(wal).0;
        if index == start {
            return None;
        }
        if self.is_restored && start == 0 && !wal.entries.is_empty() {
            return Some("it comes from a restore, and the WAL does not".to_owned());
        }
        let is_wal_restored = state.term == 1 && start > 0;
        let wal_term = state.term.max(wal.entries.last().map_or(0, |it| it.term));
        if term > wal_term && (is_reliable || is_wal_restored) {
            return Some(format!(
                "it is from term {term}, and the WAL ends in term {wal_term}"
            ));
        }
        if !is_reliable {
            return None;
        }
        match wal.entries.get((index - start - 1) as usize) {
            Some(entry) if index <= state.commit && entry.term != term => {
                Some(format!("the two have different entries at index {index}"))
            }
            // Any other member may have crashed while it installed a snapshot.
            None if self.is_without_snap && stored.conf_state.voters == [wal.metadata.member.0] => {
                Some(format!("it holds entry {index}, which the WAL never had"))
            }
            _ => None,
        }
    }

    /// A `db` file lists every member that its cluster has had. A joining member can have a file
    /// from before its own addition.
    fn shares_a_member(&self, wal: &Recovered<impl Disk>) -> bool {
        let recorded = wal.snapshots.iter().flat_map(|it| &it.conf_state.voters);
        let first_added = wal.entries.first().and_then(conf_change);
        let ids = recorded.copied().chain(first_added.map(|it| it.node_id));
        ids.map(MemberId).chain([wal.metadata.member]).any(|id| {
            self.stored.members.iter().any(|it| it.id == id)
                || self.stored.members_removed.contains(&id)
        })
    }
}
