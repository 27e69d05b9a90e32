//! Attributes the changes of keys to the Raft entries that made them.
//!
//! An entry does not show its effect: a transaction takes one of two branches, a range or a lease
//! stands for many keys, and any request can be rejected. The changes are therefore read from the
//! store after the entry has been applied.

mod report;
mod summary;

use prost::Message as _;
use quorate_backup::Moment;
use quorate_core::apply::entry;
use quorate_core::mvcc::{Row, View};
use quorate_core::offline::Replay;
use quorate_core::types::{Index, Revision};
use quorate_etcd_cli::internal::KeyFilter;
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::raftpb::Entry;

pub(crate) use self::report::{Report, note};
use self::summary::{Cause, Change, Origin};
use crate::failure::Failure;

/// Few enough that a page of the largest values takes less than 100 MB.
const PAGE_ROWS: usize = 64;

/// The changes to list.
pub(crate) struct Query {
    pub(crate) keys: KeyFilter,
    pub(crate) deletes_only: bool,
    pub(crate) with_values: bool,
    pub(crate) since: Option<Moment>,
    pub(crate) since_revision: i64,
}

/// Follows a replay, and reports the changes that a query selects.
pub(crate) struct Tracer {
    query: Query,
    report: Report,
    /// The first revision that was searched.
    first: Option<i64>,
    /// The first revision that remains to be searched.
    next: i64,
    /// The last entry that made a selected change.
    last_entry: Index,
}

impl Tracer {
    pub(crate) fn new(query: Query, report: Report) -> Self {
        Self {
            // Revision 1 is the empty store.
            next: query.since_revision.max(2),
            query,
            report,
            first: None,
            last_entry: Index(0),
        }
    }

    /// Returns whether no change up to this revision and time remains to be listed.
    pub(crate) fn is_past(&self, revision: i64, time: Option<Moment>) -> bool {
        revision < self.next
            || time
                .zip(self.query.since)
                .is_some_and(|(it, since)| it < since)
    }

    pub(crate) fn has_searched(&self) -> bool {
        self.first.is_some()
    }

    /// Returns the index of the last entry that made a selected change.
    pub(crate) fn last_entry(&self) -> Index {
        self.last_entry
    }

    /// Reports the uncompacted history of a snapshot or checkpoint, which does not record origins.
    pub(crate) fn trace_checkpoint(
        &mut self,
        replay: &Replay,
        time: Option<Moment>,
    ) -> Result<(), Failure> {
        let compacted = replay.compacted().0;
        if self.first.is_some() && compacted > self.next {
            let (first, last) = (self.next, compacted - 1);
            note(&format!("Warning: revisions {first} to {last} are missing"));
        }
        self.next = self.next.max(compacted);
        self.trace(replay, time, Origin::default).map(drop)
    }

    /// Reports the changes of `entry`, which `replay` has just applied.
    pub(crate) fn trace_entry(
        &mut self,
        replay: &Replay,
        entry: &Entry,
        time: Option<Moment>,
    ) -> Result<(), Failure> {
        if self.trace(replay, time, || origin_of(entry, time))? {
            self.last_entry = Index(entry.index);
        }
        Ok(())
    }

    /// Prints the remaining changes, and the range that was searched.
    pub(crate) fn finish(self) -> Result<(), Failure> {
        let searched = self.first.map(|first| first..=self.next - 1);
        self.report.finish(searched)
    }

    /// Searches up to the replay's revision. Returns whether any change was selected.
    fn trace(
        &mut self,
        replay: &Replay,
        time: Option<Moment>,
        find_origin: impl Fn() -> Origin,
    ) -> Result<bool, Failure> {
        let (revision, mut from) = (replay.revision().0, (self.next, 0));
        // After the first searched revision, a clock that was set back must not hide changes.
        let is_past = self.is_past(revision, time.filter(|_| self.first.is_none()));
        self.next = self.next.max(revision + 1);
        if is_past {
            return Ok(false);
        }
        self.first.get_or_insert(from.0);
        let (view, mut origin) = (replay.view(), None);
        loop {
            let rows = view.history(from, PAGE_ROWS);
            for row in &rows {
                if let Some(change) = self.select(&view, row)? {
                    let origin = origin.get_or_insert_with(&find_origin);
                    self.report.add(origin, change)?;
                }
            }
            match rows.last() {
                Some(last) if rows.len() == PAGE_ROWS => from = (last.main, last.sub + 1),
                _ => return Ok(origin.is_some()),
            }
        }
    }

    fn select(&self, view: &View, row: &Row) -> Result<Option<Change>, Failure> {
        if self.query.deletes_only && !row.tombstone {
            return Ok(None);
        }
        let kv = KeyValue::decode(row.key_value.clone()).map_err(Failure::general)?;
        // A restore with a revision bump adds a row without a key.
        if kv.key.is_empty() || !self.query.keys.contains(&kv.key) {
            return Ok(None);
        }
        let value = match (self.query.with_values, row.tombstone) {
            (false, _) => None,
            (true, false) => Some(kv.value),
            (true, true) => view
                .get_before(&kv.key, Revision(row.main))
                .map(|it| it.value),
        };
        Ok(Some(Change {
            revision: row.main,
            key: kv.key.to_vec(),
            is_delete: row.tombstone,
            value,
        }))
    }
}

fn origin_of(entry: &Entry, time: Option<Moment>) -> Origin {
    let request = entry::read(entry.payload()).ok().flatten();
    let request = request.unwrap_or_default();
    // In the order in which a member looks for the request's type.
    let causes = [
        request.put.is_some().then_some(Cause::Put),
        request.txn.is_some().then_some(Cause::Transaction),
        request.delete_range.is_some().then_some(Cause::Delete),
        request.lease_revoke.map(|it| Cause::LeaseRevocation(it.id)),
    ];
    let user = request.header.map(|header| header.username);
    Origin {
        time,
        user: user.filter(|user| !user.is_empty()),
        cause: causes.into_iter().flatten().next(),
    }
}
