//! Finds the [`Origin`] of a new lineage. The first entries of the local Raft log show whether the
//! cluster was restored.

use prost::Message as _;
use quorate_proto::etcdserverpb::InternalRaftRequest;
use quorate_proto::raftpb::{Entry, EntryType};

use super::Action;
use crate::head::Origin;

/// Enough to pass the entries with which a cluster sets itself up.
const ENTRIES_MAX: u64 = 128;
const BYTES_MAX: u64 = 256 << 10;

#[derive(Debug)]
pub(super) struct OriginLookup {
    applied: u64,
    revision: i64,
    next_index: u64,
    /// The highest revision that the log can have reached from an empty store. An entry counts as a
    /// write until it has been read.
    revision_max: u64,
    first_served: Option<i64>,
}

impl OriginLookup {
    /// `revision` is the store's revision at the index `applied`. `first_served` is given if the log
    /// is known to differ from the newest one in the backup. It is the revision at which this
    /// process began to serve, because the cluster may have taken many writes since.
    pub(super) fn new(applied: u64, revision: i64, first_served: Option<i64>) -> Self {
        Self {
            applied,
            revision,
            next_index: 1,
            revision_max: 1 + applied,
            first_served,
        }
    }

    pub(super) fn action(&self) -> Action {
        Action::CopyLog {
            first: self.next_index,
            last: self.last_index(),
            bytes_max: BYTES_MAX,
        }
    }

    /// Takes the entries that [`Self::action`] requested. Returns `None` if it needs more.
    pub(super) fn complete(&mut self, entries: &[Entry]) -> Option<Origin> {
        let first = entries.first();
        let is_purged = first.is_none_or(|it| it.index != self.next_index);
        if !is_purged {
            entries.iter().for_each(|entry| self.read(entry));
        }
        (is_purged || self.next_index > self.last_index()).then(|| self.origin())
    }

    fn origin(&self) -> Origin {
        let is_restored = self.revision.unsigned_abs() > self.revision_max;
        let revision = match (self.first_served, is_restored) {
            (None, _) => self.revision,
            (Some(revision), true) => revision,
            (Some(_), false) => 0,
        };
        Origin {
            revision,
            is_restored,
        }
    }

    fn last_index(&self) -> u64 {
        self.applied.min(ENTRIES_MAX)
    }

    fn read(&mut self, entry: &Entry) {
        self.next_index = entry.index + 1;
        let is_request = entry.kind() == Ok(EntryType::EntryNormal);
        if !(is_request && may_write_keys(entry)) {
            self.revision_max -= 1;
        }
    }
}

fn may_write_keys(entry: &Entry) -> bool {
    InternalRaftRequest::decode(entry.payload()).is_ok_and(|request| {
        request.put.is_some()
            || request.delete_range.is_some()
            || request.txn.is_some()
            || request.lease_revoke.is_some()
    })
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb::PutRequest;

    use super::*;

    /// Looks up a log of an election and two puts, of which the WAL has `available`.
    fn origin(
        revision: i64,
        available: std::ops::RangeFrom<usize>,
        first_served: Option<i64>,
    ) -> Origin {
        let put = InternalRaftRequest {
            put: Some(PutRequest::default()),
            ..InternalRaftRequest::default()
        };
        let payloads = [Vec::new(), put.encode_to_vec(), put.encode_to_vec()];
        let entry = |(index, payload): (u64, Vec<u8>)| Entry::normal(2, index, payload.into());
        let entries: Vec<_> = (1..).zip(payloads).map(entry).collect();
        let mut lookup = OriginLookup::new(3, revision, first_served);
        let mut reads = entries[available].chunks(1);
        reads.find_map(|it| lookup.complete(it)).unwrap()
    }

    #[test]
    fn a_store_is_restored_if_its_log_cannot_explain_its_revision() {
        let is_restored = |revision, available| origin(revision, available, None).is_restored;
        assert!(!is_restored(3, 0..) && is_restored(4, 0..));
        assert!(!is_restored(4, 1..) && is_restored(5, 1..));
    }

    #[test]
    fn another_log_shares_only_the_revisions_that_it_was_restored_with() {
        assert_eq!(origin(3, 0.., None).revision, 3);
        assert_eq!(origin(3, 0.., Some(2)).revision, 0);
        assert_eq!(origin(52, 0.., Some(50)).revision, 50);
    }
}
