//! Attributes the changes of keys to the Raft entries that made them.
//!
//! An entry does not show its effect: a transaction takes one of two branches, a range or a lease
//! stands for many keys, and any request can be rejected. The changes are therefore read from the
//! store after the entry has been applied.

use std::io::{IsTerminal as _, Write as _, stderr, stdout};

use prost::Message as _;
use quorate_backup::Moment;
use quorate_core::maintenance::offline::Replay;
use quorate_core::primitives::types::{Index, Revision};
use quorate_core::state::apply::entry;
use quorate_core::store::mvcc::{Row, View};
use quorate_etcd_cli::changes::{Cause, Change, ChangeList, ChangeTime, Origin};
use quorate_etcd_cli::keys::KeyFilter;
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::raftpb::Entry;

use crate::failure::Failure;
use crate::output::write_error;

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

/// The time of a Raft entry in a backup.
#[derive(Clone, Copy)]
pub(crate) struct EntryTime {
    pub(crate) latest: Moment,
    /// Set if the entry may be over a second older.
    pub(crate) earliest: Option<Moment>,
}

/// The last time that a backup covers.
pub(crate) struct BackupEnd {
    pub(crate) time: Moment,
    pub(crate) timeline: String,
    /// Whether the backup should reach the present, and does not.
    pub(crate) has_stopped: bool,
}

/// Follows a replay, and reports the changes that a query selects.
pub(crate) struct Tracer {
    query: Query,
    list: ChangeList,
    /// The first revision that was searched.
    first: Option<i64>,
    /// The first revision that remains to be searched.
    next: i64,
    /// The last entry that made a selected change.
    last_entry: Index,
    /// The parts of the query that the source cannot answer.
    gaps: Vec<String>,
    end: Option<BackupEnd>,
    /// Whether a progress indicator can be on the line that is printed next.
    shares_terminal: bool,
}

impl Tracer {
    pub(crate) fn new(query: Query, list: ChangeList) -> Self {
        Self {
            // Revision 1 is the empty store.
            next: query.since_revision.max(2),
            query,
            list,
            first: None,
            last_entry: Index(0),
            gaps: Vec::new(),
            end: None,
            shares_terminal: stdout().is_terminal() && stderr().is_terminal(),
        }
    }

    pub(crate) fn set_end(&mut self, end: BackupEnd) {
        self.end = Some(end);
    }

    /// Skips the changes up to a snapshot, if that is not newer than the start of the query.
    pub(crate) fn skip_older(&mut self, revision: i64, time: Moment) {
        if self.first.is_none() && self.query.since.is_some_and(|since| time <= since) {
            self.next = self.next.max(revision + 1);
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
        let (compacted, revision) = (replay.compacted().0, replay.revision().0);
        if revision < self.next {
            return Ok(());
        }
        if let (None, Some(_), Some(time)) = (self.first, self.query.since, time) {
            self.gaps.push(format!(
                "the backup has no times for the changes before {time}, up to revision \
                 {revision}; use --since {time}, or --since-revision"
            ));
            self.next = revision + 1;
            return Ok(());
        }
        let is_start_fixed = self.first.is_some() || self.query.since_revision > 0;
        if is_start_fixed && compacted > self.next {
            let (first, last) = (self.next, compacted - 1);
            self.gaps.push(format!(
                "revisions {first} to {last} are missing; use --since-revision {compacted}"
            ));
        }
        self.next = self.next.max(compacted);
        self.trace(replay, None, Origin::default).map(drop)
    }

    /// Reports the changes of `entry`, which `replay` has just applied.
    pub(crate) fn trace_entry(
        &mut self,
        replay: &Replay,
        entry: &Entry,
        time: Option<EntryTime>,
    ) -> Result<(), Failure> {
        let latest = time.map(|time| time.latest);
        if self.trace(replay, latest, || origin_of(entry, time))? {
            self.last_entry = Index(entry.index);
        }
        Ok(())
    }

    /// Prints the remaining changes, and the range that was searched. Fails if that range does not
    /// cover the query.
    pub(crate) fn finish(mut self) -> Result<(), Failure> {
        let lines = self.list.finish();
        self.print(&lines)?;
        self.check_end();
        if self.first.is_none() && self.query.since.is_none() && self.query.since_revision > 0 {
            let revision = self.query.since_revision;
            self.gaps
                .push(format!("the source ends before revision {revision}"));
        }
        let until = self.end.map(|end| format!(", until {}", end.time));
        let until = until.unwrap_or_default();
        let searched = match self.first {
            Some(first) => format!("Searched revisions {first} to {}{until}.", self.next - 1),
            None => format!("There are no revisions to search{until}."),
        };
        if !self.gaps.is_empty() {
            note(&searched);
            let gaps = self.gaps.join("; ");
            return Err(Failure::general(format!("the list is incomplete: {gaps}")));
        }
        match self.first {
            Some(_) => note(&format!("{searched} {}", self.list.advice())),
            None => note(&searched),
        }
        Ok(())
    }

    /// Records a gap if the query asks for changes after the end of the backup.
    fn check_end(&mut self) {
        let Some(end) = &self.end else {
            return;
        };
        let BackupEnd { time, timeline, .. } = end;
        let problem = format!(
            "the backup ends at {time}. For later changes, run `quoratectl history`, and find out \
             with `quoratectl check health` whether the backup has stopped"
        );
        let asks_for_present = self.query.since.is_some() || self.list.is_empty();
        if self.query.since.is_some_and(|since| since > *time) {
            self.gaps.push(problem);
        } else if end.has_stopped && asks_for_present {
            self.gaps.push(format!(
                "{problem}. To search only until then, add --timeline {timeline}"
            ));
        } else if end.has_stopped {
            note(&format!("Warning: {problem}"));
        }
    }

    fn print(&self, lines: &str) -> Result<(), Failure> {
        let is_cleared = self.shares_terminal && !lines.is_empty();
        let clear = if is_cleared { "\r\x1b[K" } else { "" };
        write!(stdout(), "{clear}{lines}").map_err(write_error)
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
            let rows = view.history(from, PAGE_ROWS).map_err(Failure::general)?;
            for row in &rows {
                if let Some(change) = self.select(&view, row)? {
                    let origin = origin.get_or_insert_with(&find_origin);
                    let lines = self.list.add(origin, change);
                    self.print(&lines)?;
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
                .map_err(Failure::general)?
                .map(|it| it.value),
        };
        Ok(Some(Change {
            revision: row.main,
            key: kv.key.to_vec(),
            is_delete: row.tombstone,
            value: value.map(Vec::from),
        }))
    }
}

/// Prints a line on stderr, which may be closed.
pub(crate) fn note(text: &str) {
    let _ = writeln!(stderr(), "{text}");
}

fn origin_of(entry: &Entry, time: Option<EntryTime>) -> Origin {
    let request = entry::read(entry.payload()).ok().flatten();
    let request = request.unwrap_or_default();
    // In the order in which a member looks for the request's type.
    let causes = [
        request.put.is_some().then_some(Cause::Put),
        request.txn.is_some().then_some(Cause::Transaction),
        request.delete_range.is_some().then_some(Cause::Delete),
        request.lease_revoke.map(|it| Cause::LeaseRevocation(it.id)),
    ];
    let cause = causes.into_iter().flatten().next();
    let user = request.header.map(|header| header.username);
    // A leader revokes an expired lease in the name of root.
    let may_be_expiry =
        |user: &str| user == "root" && matches!(cause, Some(Cause::LeaseRevocation(_)));
    Origin {
        time: time.map(|time| ChangeTime {
            millis: time.latest.0,
            text: time.latest.to_string(),
            earliest: time.earliest.map(|earliest| earliest.to_string()),
        }),
        user: user.filter(|user| !user.is_empty() && !may_be_expiry(user)),
        cause,
    }
}
