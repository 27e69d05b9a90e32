//! Checks durability: an acknowledged write is synced on a quorum, and everything that the WAL
//! reports as synced survives a power loss.

use quorate_core::files::wal;
use quorate_core::machine::node::LogContents;
use quorate_core::machine::replica::Copied;
use quorate_core::primitives::types::MemberId;
use quorate_proto::raftpb::{Entry, HardState};

use super::ledger::Ledger;
use super::raft::Raft;
use super::shadow::Shadow;
use super::{Checked, Facts, Violation, show};
use crate::runtime::disk::SimDisk;

/// Checks that the Raft entry of request `id` is already durable on a quorum when the client
/// receives the response.
pub(crate) fn on_ack(facts: &mut Facts, raft: &Raft, ledger: &Ledger, id: u64) -> Checked {
    for &index in ledger.indexes_of(id) {
        facts.check(
            "durable.ack",
            raft.on_quorum(&ledger.at(index).entry),
            || {
                format!(
                    "request {id:x} was acknowledged to the client, but entry {index} was not yet \
                 synced on a quorum of voters"
                )
            },
        )?;
    }
    Ok(())
}

/// Checks that crash recovery lost nothing that the member had synced. `found` is the recovered
/// Raft log, and `shadow` is the checker's own record of what was synced. Every synced entry, the
/// synced term and the synced vote must be in `found`, unless a newer write replaced them.
pub(crate) fn check_recovered(
    facts: &mut Facts,
    property: &'static str,
    member: MemberId,
    shadow: &Shadow,
    found: &RecoveredLog<'_>,
) -> Checked {
    let (durable, synced) = (&shadow.durable, &shadow.hard_state);
    let verb = match property {
        "durable.platter" => "would lose",
        _ => "lost",
    };
    let state = found.hard_state;
    let keeps_vote = state.term > synced.term
        || (state.term == synced.term && (state.vote == synced.vote || synced.vote == 0));
    facts.check(property, keeps_vote, || {
        let [state, synced] = [&state, synced].map(show::term_and_vote);
        format!(
            "{} {verb} its term or vote: recovery finds {state}, but it had synced {synced}",
            show::member(member)
        )
    })?;
    // A snapshot can survive a crash even before it is reported as synced. The synced log might
    // have an entry with a different term at the snapshot's index. In that case, the snapshot
    // correctly replaces the whole log, and no entries are left to compare.
    let base_term = durable.term(found.base);
    if base_term.is_some_and(|term| term != found.base_term) {
        return Ok(());
    }
    // A write that was not synced can survive a crash, and may have truncated synced entries.
    let is_truncated = |index: &u64| {
        let mut overwrites = shadow.pending_overwrites();
        overwrites.any(|it| it.index <= *index && found.entry(it.index) == Some(it))
    };
    let lost = (found.base + 1..=durable.last())
        .find(|&index| found.entry(index) != durable.entry(index))
        .filter(|index| !is_truncated(index));
    facts.check(property, lost.is_none(), || {
        format!(
            "{} {verb} a synced log entry: entry {} is missing or changed; the recovered log ends \
             at index {}, and the log was synced up to index {}",
            show::member(member),
            lost.unwrap_or_default(),
            found.base + found.entries.len() as u64,
            durable.last()
        )
    })
}

/// Checks that `copied`, a range of entries read back from a member's WAL, has no gaps and matches
/// the entries that the member had synced.
pub fn check_copy(
    facts: &mut Facts,
    member: MemberId,
    copied: &Copied,
    shadow: &Shadow,
) -> Checked {
    let Ok(entries) = &copied.entries else {
        return Ok(()); // Reading the WAL failed, so there are no entries to check.
    };
    let is_right = |(index, entry): (u64, &Entry)| {
        let synced = shadow.durable.entry(index);
        entry.index == index && synced.is_none_or(|synced| synced == entry)
    };
    let wrong = (copied.first.0..).zip(entries).find(|it| !is_right(*it));
    facts.check("durable.copied", wrong.is_none(), || {
        let (index, entry) = wrong.expect("only a wrong entry fails the check");
        format!(
            "a copy of the WAL of {} has entry {} from term {} at index {index}, which is not \
             what was written there",
            show::member(member),
            entry.index,
            entry.term
        )
    })
}

/// The Raft log that crash recovery reads from a member's disk.
#[derive(Clone, Copy, Debug)]
pub struct RecoveredLog<'a> {
    /// The Raft index of the checkpoint that recovery starts from.
    pub base: u64,
    /// The term of the entry at `base`.
    pub base_term: u64,
    /// The entries after `base`.
    pub entries: &'a [Entry],
    /// The recovered term, vote and commit index.
    pub hard_state: HardState,
}

impl<'a> From<&'a LogContents> for RecoveredLog<'a> {
    fn from(log: &'a LogContents) -> Self {
        Self {
            base: log.snapshot_index.0,
            base_term: log.snapshot_term.0,
            entries: &log.entries,
            hard_state: log.hard_state,
        }
    }
}

impl<'a> RecoveredLog<'a> {
    /// Returns the entry at `index`, if the recovered log contains it.
    pub fn entry(&self, index: u64) -> Option<&'a Entry> {
        self.entries
            .get(usize::try_from(index.checked_sub(self.base + 1)?).ok()?)
    }
}

/// Checks that the WAL would survive an immediate power loss, by recovering it from only the synced
/// data on `disk`.
pub(crate) fn check_power_loss(
    facts: &mut Facts,
    member: MemberId,
    disk: &SimDisk,
    options: &wal::Options,
    shadow: &Shadow,
) -> Checked {
    if shadow.durable.last() == 0 {
        return Ok(());
    }
    let durable_disk = disk.durable_copy_of(&options.directory);
    let recovered = wal::recover(durable_disk, options.clone()).map_err(|error| {
        let member = show::member(member);
        let detail =
            format!("the WAL of {member} cannot be recovered from its synced data: {error}");
        Violation::new("durable.platter", detail)
    })?;
    let snapshot = recovered.snapshots.last();
    let (base, base_term) = snapshot.map_or((0, 0), |it| (it.index.0, it.term.0));
    let found = RecoveredLog {
        base,
        base_term,
        entries: &recovered.entries,
        hard_state: recovered.hard_state,
    };
    check_recovered(facts, "durable.platter", member, shadow, &found)
}

#[cfg(test)]
mod tests {
    use quorate_core::primitives::types::{ClusterId, Index};
    use quorate_core::protocol::interface::Write;

    use super::*;
    use crate::engine::check::fixtures::*;
    use crate::runtime::disk::DiskFaults;
    use crate::runtime::random::{Purpose, Stream};

    /// Returns a WAL write with one entry. `number` is both the write's sequence number and the
    /// entry's index.
    fn write(number: u64) -> Write {
        wal_write(number, &[(number, 1)], Some(hard_state(1, 1)))
    }

    #[test]
    fn detects_write_reported_durable_without_fsync() {
        let disk = SimDisk::new(Stream::new(1, Purpose::Disk, 1), DiskFaults::default());
        let options = wal::Options {
            directory: "wal".to_owned(),
            segment_bytes: 65536,
        };
        let metadata = wal::Metadata {
            member: A,
            cluster: ClusterId(1),
        };
        let mut log = wal::Wal::create(disk.clone(), options.clone(), metadata).unwrap();
        let (mut shadow, mut facts) = (Shadow::default(), Facts::new());
        for (number, is_synced) in [(1, true), (2, false)] {
            let write = write(number);
            shadow.emit(&write, None);
            log.append(&write).unwrap();
            if is_synced {
                log.sync().unwrap();
            } else {
                log.flush().unwrap();
            }
            shadow.written(write.number);
            let checked = check_power_loss(&mut facts, A, &disk, &options, &shadow);
            assert_eq!(checked.is_ok(), is_synced);
        }
    }

    #[test]
    fn detects_gap_or_wrong_entry_in_wal_copy() {
        let mut shadow = Shadow::default();
        for number in 1..=3 {
            let write = write(number);
            shadow.emit(&write, None);
            shadow.written(write.number);
        }
        let check = |positions: &[(u64, u64)]| {
            let (first, entries) = (Index(2), Ok(entries(positions)));
            let copied = Copied { first, entries };
            check_copy(&mut Facts::new(), A, &copied, &shadow).is_ok()
        };
        assert!(check(&[(2, 1), (3, 1)]) && check(&[]));
        assert!(!check(&[(2, 1), (3, 9)]) && !check(&[(3, 1)]));
    }

    #[test]
    fn detects_ack_before_quorum_has_synced() {
        let (mut raft, mut facts) = (Raft::new(&[A, B, C], 0), Facts::new());
        let ledger = ledger_of([with_id(77, put("k", "v"))]);
        let mut write = write(1);
        write.entries = vec![ledger.at(1).entry.clone()];
        raft.on_write(&mut facts, A, &write).unwrap();
        raft.on_written(A, write.number);
        assert!(on_ack(&mut facts, &raft, &ledger, 77).is_err());
        raft.on_write(&mut facts, B, &write).unwrap();
        raft.on_written(B, write.number);
        on_ack(&mut facts, &raft, &ledger, 77).unwrap();
    }
}
