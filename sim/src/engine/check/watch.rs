//! Checks etcd's watch guarantees against the reference model: events are filtered, ordered,
//! unique, atomic per revision, and complete.

use std::cmp::Ordering;
use std::fmt;
use std::ops::RangeInclusive;

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::event::EventType;
use quorate_proto::mvccpb::{Event, KeyValue};

use super::ledger::Ledger;
use super::symptoms::Symptom;
use super::{Checked, Facts, show};
use crate::oracle::model::{Change, in_range};

/// This constant and `SKIPS` are prefixes of violation messages. Two checks use the same prefixes,
/// so that their failures are grouped together. The first check covers the events in a watch
/// response. The second covers the revision at which the member will continue the watch.
const GOES_BACK: &str = "a watch went back to an earlier revision";
const SKIPS: &str = "a watch skipped an event";

/// Checks the responses of one watch from the client's side, across reconnections.
#[derive(Clone, Debug)]
pub struct WatchChecker {
    /// The watched key, or the start of the watched range.
    pub key: Bytes,
    /// The end of the watched range, with etcd's `range_end` semantics.
    pub range_end: Bytes,
    /// Whether events must include the previous key-value pair.
    pub prev_kv: bool,
    /// Whether deletions are filtered out.
    pub no_delete: bool,
    /// The next revision that the client needs. Every event at an earlier revision was either
    /// delivered or is one that the watch did not ask for. This field is 0 until the server reports
    /// the start revision.
    pub next: i64,
}

/// The state of a watch after a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchOutcome {
    /// The watch remains active.
    Active,
    /// The watch was canceled because of a compaction. The client can resume at this compact
    /// revision.
    Compacted(i64),
    /// The watch was rejected, or canceled for a reason other than compaction.
    Canceled,
}

impl fmt::Display for WatchChecker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the watch on {}", show::keys(&self.key, &self.range_end))
    }
}

impl WatchChecker {
    fn matches_filter(&self, change: &Change) -> bool {
        in_range(&self.key, &self.range_end, &change.kv.key) && !(self.no_delete && change.deleted)
    }

    /// Returns the committed changes that match this watch and have not been delivered yet.
    pub fn outstanding<'a>(&'a self, ledger: &'a Ledger) -> impl Iterator<Item = &'a Change> {
        let changes = ledger.model().changes_from(self.next.max(1));
        changes.iter().filter(|change| self.matches_filter(change))
    }

    /// Returns the first undelivered change that the watch is owed. `no_put` filters out puts.
    pub fn first_missing<'a>(&'a self, ledger: &'a Ledger, no_put: bool) -> Option<&'a Change> {
        self.outstanding(ledger)
            .find(|it| !no_put || is_uncompacted_deletion(ledger, it))
    }

    /// Returns the first change within `revisions` that this watch must still receive.
    pub(crate) fn first_undelivered<'a>(
        &self,
        ledger: &'a Ledger,
        revisions: RangeInclusive<i64>,
    ) -> Option<&'a Change> {
        let changes = ledger
            .model()
            .changes_from(self.next.max(*revisions.start()));
        let mut changes = changes
            .iter()
            .take_while(|it| it.kv.mod_revision <= *revisions.end());
        changes.find(|change| self.matches_filter(change) && !is_compacted_away(ledger, change))
    }

    /// Checks a watch response and advances [`Self::next`].
    pub fn check_response(
        &mut self,
        facts: &mut Facts,
        ledger: &Ledger,
        response: &pb::WatchResponse,
    ) -> Checked<WatchOutcome> {
        self.check_filtered(facts, ledger, response, false)
    }

    /// Like [`Self::check_response`], for a watch that may have the `NOPUT` filter.
    pub fn check_filtered(
        &mut self,
        facts: &mut Facts,
        ledger: &Ledger,
        response: &pb::WatchResponse,
        no_put: bool,
    ) -> Checked<WatchOutcome> {
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        if response.canceled {
            return self.on_cancel(facts, ledger, response.compact_revision);
        }
        if response.created {
            if self.next == 0 {
                self.next = revision + 1;
            }
            return Ok(WatchOutcome::Active);
        }
        if response.events.is_empty() {
            self.on_progress(facts, ledger, revision, no_put)?;
        } else {
            self.on_events(facts, ledger, &response.events, revision, no_put)?;
        }
        Ok(WatchOutcome::Active)
    }

    /// Checks that a client can resume after `header`, the revision of the last response with
    /// events. etcd does not guarantee this.
    pub(crate) fn check_header(&self, facts: &mut Facts, ledger: &Ledger, header: i64) -> Checked {
        let skipped = self.first_undelivered(ledger, 1..=header);
        facts.check("watch.progress", skipped.is_none(), || {
            let skipped = skipped.expect("only a skipped change fails the check");
            format!("{self} received header revision {header} before {skipped}")
        })
    }

    /// Checks `cursor`, the revision from which a member will continue to deliver events for this
    /// watch. Continuing from that revision must neither skip an event nor repeat one.
    /// `start_revision` is the start revision that the client requested.
    pub(crate) fn check_cursor(
        &self,
        facts: &mut Facts,
        ledger: &Ledger,
        start_revision: i64,
        cursor: i64,
    ) -> Checked {
        facts.check("watch.delivery", cursor >= start_revision, || {
            format!(
                "a watch started too early: {self} requested revision {start_revision}, but the member \
                 will deliver from revision {cursor}"
            )
        })?;
        let (first, end) = (cursor.min(self.next), cursor.max(self.next));
        let changes = ledger.model().changes_from(first.max(1)).iter();
        let mut between = changes.take_while(|change| change.kv.mod_revision < end);
        let wrong = between
            .find(|change| self.matches_filter(change) && !is_compacted_away(ledger, change));
        facts.check("watch.delivery", self.next == 0 || wrong.is_none(), || {
            let how = if cursor < self.next { GOES_BACK } else { SKIPS };
            let wrong = wrong.expect("only a skipped or repeated change fails the check");
            format!(
                "{how}: the member will continue {self} at revision {cursor}, but the client \
                 needs revision {} next, and {wrong} lies in between",
                self.next
            )
        })
    }

    fn on_cancel(
        &self,
        facts: &mut Facts,
        ledger: &Ledger,
        compacted: i64,
    ) -> Checked<WatchOutcome> {
        if compacted == 0 {
            return Ok(WatchOutcome::Canceled);
        }
        let committed_compact_revision = ledger.model().compacted();
        let fits = self.next < compacted && compacted <= committed_compact_revision;
        facts.check("watch.compacted", fits, || {
            format!(
                "a watch was wrongly canceled as compacted: {self} needed revision {} and was \
                 given compact revision {compacted} (the committed log is {})",
                self.next,
                show::compaction(committed_compact_revision)
            )
        })?;
        Ok(WatchOutcome::Compacted(compacted))
    }

    fn on_events(
        &mut self,
        facts: &mut Facts,
        ledger: &Ledger,
        events: &[Event],
        header: i64,
        no_put: bool,
    ) -> Checked {
        let expected = self.outstanding(ledger).filter(|it| !no_put || it.deleted);
        let mut expected = expected.peekable();
        let mut last = 0;
        for (number, event) in events.iter().enumerate() {
            let fits = |change: &&Change| self.event_matches(ledger, event, change);
            let is_omitted =
                |change: &&Change| self.is_omitted(ledger, change, &events[number..], no_put);
            while expected.next_if(is_omitted).is_some() {}
            let change = expected.next();
            facts.check("watch.delivery", change.as_ref().is_some_and(fits), || {
                let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
                let how = match change.map(|change| revision.cmp(&change.kv.mod_revision)) {
                    _ if revision < self.next => GOES_BACK,
                    Some(Ordering::Greater) => SKIPS,
                    _ => "a watch delivered a wrong event",
                };
                let expected = match change {
                    None => format!("it only needed events from revision {} onward", self.next),
                    Some(change) if change.to_string() == show_event(event) => match &event.kv {
                        Some(kv) if *kv != change.kv => {
                            format!("its {}", show::difference(kv, &change.kv))
                        }
                        _ => "its previous key-value pair is wrong".to_owned(),
                    },
                    Some(change) => format!("the next event should have been {change}"),
                };
                let event = show_event(event);
                format!("{how}: {self} received {event}, but {expected}")
            })?;
            last = change.map_or(0, |change| change.kv.mod_revision);
        }
        let next = expected.find(|it| !no_put || is_uncompacted_deletion(ledger, it));
        let next = next.map(|change| change.kv.mod_revision);
        drop(expected);
        let symptom = match next == Some(last) {
            true => Symptom::SplitRevision,
            false => Symptom::HeaderBehindEvents,
        };
        facts.check(symptom, next != Some(last) && header >= last, || {
            match next == Some(last) {
                true => format!(
                    "a revision was split across responses: {self} received only some of the \
                     events of revision {last}"
                ),
                false => format!(
                    "a response header is behind its events: {self} received revision {last} with \
                     header revision {header}"
                ),
            }
        })?;
        self.next = last + 1;
        Ok(())
    }

    /// Returns whether `change` is missing from `events` and was removed by compaction. A watch is
    /// allowed to omit such a change.
    ///
    /// Two deletions of one key in the same revision look identical, so finding a matching event
    /// proves nothing. The method therefore counts the events that have the key and revision of
    /// `change`. The change is missing if `events` has fewer such events than the reference model
    /// still expects.
    fn is_omitted(&self, ledger: &Ledger, change: &Change, events: &[Event], no_put: bool) -> bool {
        if !is_compacted_away(ledger, change) {
            return false;
        }
        let is_same =
            |kv: &KeyValue| kv.key == change.kv.key && kv.mod_revision == change.kv.mod_revision;
        let delivered = events.iter().filter_map(|event| event.kv.as_ref());
        let delivered = delivered.filter(|kv| is_same(kv)).count();
        let expected = self.outstanding(ledger).skip_while(|it| *it != change);
        let expected = expected.take_while(|other| other.kv.mod_revision == change.kv.mod_revision);
        let expected = expected.filter(|it| is_same(&it.kv) && (!no_put || it.deleted));
        expected.count() > delivered
    }

    /// Returns whether `event` is the correct event for `change`, including its `prev_kv`.
    fn event_matches(&self, ledger: &Ledger, event: &Event, change: &Change) -> bool {
        let kind = match change.deleted {
            true => EventType::Delete,
            false => EventType::Put,
        };
        let before = change.kv.mod_revision - 1;
        // As in etcd, a newly created key has no `prev_kv`, even if it was deleted earlier in the
        // same revision.
        let is_created = change.kv.create_revision == change.kv.mod_revision;
        let previous = ledger.model().get(&change.kv.key, before);
        let previous = previous.filter(|_| !is_created);
        // `prev_kv` may be missing if the previous revision was compacted.
        let may_be_compacted = before < ledger.model().compacted();
        let prev_kv_matches = match &event.prev_kv {
            Some(prev_kv) => self.prev_kv && previous == Some(prev_kv),
            None => !self.prev_kv || previous.is_none() || may_be_compacted,
        };
        event.r#type == kind as i32 && event.kv.as_ref() == Some(&change.kv) && prev_kv_matches
    }

    fn on_progress(
        &mut self,
        facts: &mut Facts,
        ledger: &Ledger,
        revision: i64,
        no_put: bool,
    ) -> Checked {
        let missed = self.first_missing(ledger, no_put);
        let missed = missed.filter(|change| change.kv.mod_revision <= revision);
        let fits = missed.is_none() && revision + 1 >= self.next;
        let symptom = missed.map_or("watch.progress".into(), |_| Symptom::ProgressBeforeEvent);
        facts.check(symptom, fits, || match missed {
            Some(missed) => format!(
                "a progress notification overtook an event: {self} was notified of revision \
                 {revision}, but had not received {missed}"
            ),
            None => format!(
                "a progress notification went backward: {self} was notified of revision \
                 {revision}, but it is waiting for revision {} or later",
                self.next
            ),
        })?;
        self.next = self.next.max(revision + 1);
        Ok(())
    }
}

/// Checks that a watch response is at most `bytes_max` bytes long. This limit applies to watches
/// that have fragmentation enabled, except for a response with only one event. The measured size
/// includes the response header fields that the server adds.
pub fn check_length(facts: &mut Facts, response: &pb::WatchResponse, bytes_max: usize) -> Checked {
    let mut sent = response.clone();
    sent.header = response.header.map(|header| pb::ResponseHeader {
        cluster_id: u64::MAX,
        member_id: u64::MAX,
        raft_term: u64::MAX,
        ..header
    });
    let (length, events) = (sent.encoded_len(), sent.events.len());
    facts.check("watch.delivery", events < 2 || length <= bytes_max, || {
        format!(
            "a watch response fragment is too large: {events} events in {length} bytes, but the \
             limit is {bytes_max} bytes"
        )
    })
}

/// Returns whether compaction could have removed `change`. Both of these conditions must hold:
///
/// - The revision of `change` is at or below the compact revision.
/// - A later operation in the same transaction changed the same key again.
fn is_compacted_away(ledger: &Ledger, change: &Change) -> bool {
    let revision = change.kv.mod_revision;
    let same = ledger.model().changes_from(revision).iter();
    let mut later = same
        .take_while(|other| other.kv.mod_revision == revision)
        .skip_while(|other| *other != change)
        .skip(1);
    revision <= ledger.model().compacted() && later.any(|other| other.kv.key == change.kv.key)
}

fn is_uncompacted_deletion(ledger: &Ledger, change: &Change) -> bool {
    change.deleted && !is_compacted_away(ledger, change)
}

/// Describes a watch event in the format in which a [`Change`] is displayed.
fn show_event(event: &Event) -> String {
    let change = Change {
        kv: event.kv.clone().unwrap_or_default(),
        deleted: event.r#type == EventType::Delete as i32,
        before: None,
    };
    change.to_string()
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::engine::check::fixtures::*;
    use crate::oracle::model::header;

    /// Returns a committed Raft log that puts the keys `a`, `b` and `a` at revisions 2, 3 and 4.
    fn ledger() -> Ledger {
        ledger_of([put("a", ""), put("b", ""), put("a", "")])
    }

    /// Returns a committed Raft log with three entries:
    ///
    /// - Revision 2 puts `a`.
    /// - Revision 3 is one transaction that deletes `a`, puts it, and deletes it again.
    /// - The last entry compacts the store to revision 3.
    fn compacted_ledger() -> Ledger {
        // etcd's duplicate-key check normally rejects a transaction that puts and deletes the same
        // key. These deletes bypass the check by using the range end `\0`, which means "all keys
        // from `a` on". The check mistakes `\0` for an ordinary key that sorts before `a`, so it
        // sees an empty range.
        let operations = [delete("a", "\0"), put("a", ""), delete("a", "\0")];
        ledger_of([put("a", ""), txn(&[], &operations, &[]), compact(3)])
    }

    fn checker(key: &'static str, range_end: &'static str, next: i64) -> WatchChecker {
        WatchChecker {
            key: key.into(),
            range_end: range_end.into(),
            prev_kv: false,
            no_delete: false,
            next,
        }
    }

    fn event(key: &'static str, create: i64, revision: i64, version: i64) -> Event {
        let kv = KeyValue {
            key: key.into(),
            create_revision: create,
            mod_revision: revision,
            version,
            ..KeyValue::default()
        };
        Event {
            r#type: EventType::Put as i32,
            kv: Some(kv),
            prev_kv: None,
        }
    }

    fn response(revision: i64, events: &[Event]) -> pb::WatchResponse {
        pb::WatchResponse {
            header: Some(header(revision)),
            events: events.to_vec(),
            ..pb::WatchResponse::default()
        }
    }

    fn deliver(
        checker: &mut WatchChecker,
        revision: i64,
        events: &[Event],
    ) -> Checked<WatchOutcome> {
        checker.check_response(&mut Facts::new(), &ledger(), &response(revision, events))
    }

    #[test]
    fn accepts_events_in_order() {
        let mut all = checker("a", "z", 2);
        deliver(&mut all, 3, &[event("a", 2, 2, 1), event("b", 3, 3, 1)]).unwrap();
        assert_eq!(all.next, 4);
        deliver(&mut all, 4, &[event("a", 2, 4, 2)]).unwrap();
        assert_eq!(all.outstanding(&ledger()).count(), 0);
        deliver(&mut checker("a", "", 3), 4, &[event("a", 2, 4, 2)]).unwrap();
    }

    #[test]
    fn compact_revision_may_omit_overwritten_events() {
        let deletion = || Event {
            r#type: EventType::Delete as i32,
            ..event("a", 0, 3, 0)
        };
        let deliver_events = |events: &[Event]| {
            let response = response(3, events);
            checker("a", "", 3).check_response(&mut Facts::new(), &compacted_ledger(), &response)
        };
        deliver_events(&[deletion(), event("a", 3, 3, 1), deletion()]).unwrap();
        deliver_events(&[deletion()]).unwrap();
        // In this history, one transaction deleted the key, put it and deleted it again, all at the
        // compact revision. Compaction keeps the final deletion, so a watch must deliver it. A
        // watch must not deliver three deletions either, because only two happened.
        assert!(deliver_events(&[event("a", 3, 3, 1)]).is_err());
        assert!(deliver_events(&[deletion(), deletion(), deletion()]).is_err());
    }

    #[test]
    fn detects_skipped_duplicate_wrong_and_old_events() {
        for events in [
            vec![event("b", 3, 3, 1)],
            vec![event("a", 2, 2, 1), event("a", 2, 2, 1)],
            vec![event("a", 2, 2, 1), event("a", 2, 4, 2)],
            vec![event("a", 2, 2, 7)],
            vec![event("c", 2, 2, 1)],
        ] {
            let outcome = deliver(&mut checker("a", "z", 2), 4, &events);
            assert_eq!(violated(outcome), "watch.delivery");
        }
        let old = deliver(&mut checker("a", "z", 4), 4, &[event("b", 3, 3, 1)]);
        assert_eq!(violated(old), "watch.delivery");
    }

    #[test]
    fn detects_oversized_fragment() {
        let check = |count, bytes_max| {
            let response = response(3, &vec![event("a", 2, 2, 1); count]);
            check_length(&mut Facts::new(), &response, bytes_max).is_ok()
        };
        assert!(check(2, 1_000) && check(1, 1));
        assert!(!check(2, 60) && !check(50, 500));
    }

    #[test]
    fn detects_progress_notification_ahead_of_an_event() {
        deliver(&mut checker("c", "", 2), 4, &[]).unwrap();
        let early = deliver(&mut checker("a", "", 2), 2, &[]);
        assert_eq!(violated(early), "watch.progress");
        let below_start = deliver(&mut checker("c", "", 9), 4, &[]);
        assert_eq!(violated(below_start), "watch.progress");
    }

    #[test]
    fn detects_cancellation_without_compaction() {
        let response = pb::WatchResponse {
            canceled: true,
            compact_revision: 3,
            ..pb::WatchResponse::default()
        };
        let outcome = checker("a", "", 2).check_response(&mut Facts::new(), &ledger(), &response);
        assert_eq!(violated(outcome), "watch.compacted");
    }
}
