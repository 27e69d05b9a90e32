//! Checks state machine safety: the contents of a member's store are a function of its applied
//! index.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message as _;
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::{MemberId, Revision};
use quorate_core::store::mvcc::{HashKv, Row, View};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::KeyValue;

use super::ledger::Ledger;
use super::symptoms::Symptom;
use super::{Checked, Facts, show};
use crate::oracle::model::Change;

/// The first `HashKV` result observed for each (revision, compact revision).
#[derive(Debug, Default)]
pub struct Hashes(BTreeMap<(i64, i64), u32>);

/// Returns a range request for all keys.
pub fn everything() -> pb::RangeRequest {
    pb::RangeRequest {
        key: Bytes::from_static(b"\0"),
        range_end: Bytes::from_static(b"\0"),
        ..pb::RangeRequest::default()
    }
}

/// Checks a member's revision and compact revision. Both must equal the values that result from
/// applying the committed log up to the member's applied index.
pub(crate) fn check_revisions(
    facts: &mut Facts,
    ledger: &Ledger,
    member: MemberId,
    applied: u64,
    view: &View,
) -> Checked {
    let found = (view.revision().0, view.compact_revision().0);
    let expected = ledger.revisions_at(applied);
    facts.check("state.revision", expected == Some(found), || {
        let expected = expected.map_or("no such index".to_owned(), show::revisions);
        format!(
            "{} is at {} after applying index {applied}, but the committed log gives {expected}",
            show::member(member),
            show::revisions(found)
        )
    })
}

/// Checks all of a member's keys against the reference model at the member's current revision.
pub fn check_content(facts: &mut Facts, ledger: &Ledger, member: MemberId, view: &View) -> Checked {
    let (revision, compacted) = (view.revision().0, view.compact_revision().0);
    let found = view.range(&everything());
    let expected = ledger.model().range(&everything(), revision, compacted);
    facts.check("state.content", found == expected, || {
        let difference = show::result_difference(&found, &expected, show::range_difference);
        format!(
            "{} has the wrong data at revision {revision}: {difference}",
            show::member(member)
        )
    })
}

/// Checks that a member's MVCC history holds every key version that compaction must keep, and that
/// each version has the right revision. The history is allowed to hold older versions too, because
/// a compaction might still be removing them.
pub fn check_history(
    facts: &mut Facts,
    ledger: &Ledger,
    member: MemberId,
    applied: u64,
    view: &View,
) -> Checked {
    let rows = view.history((0, 0), usize::MAX);
    let rows = rows.expect("a member with a damaged value is not checked");
    let (revision, compacted) = ledger.revisions_at(applied).unwrap_or((0, -1));
    for (main, sub, change) in ledger.model().kept(revision, compacted) {
        let position = rows.binary_search_by_key(&(main, sub), |row| (row.main, row.sub));
        let found = position.ok().map(|position| &rows[position]);
        let holds = found.is_some_and(|row| is_row_of(row, change));
        facts.check("state.content", holds, || match found {
            None => format!(
                "{} is missing history that compaction must keep: {change} ({})",
                show::member(member),
                show::compaction(compacted)
            ),
            Some(row) => format!(
                "{} stores the wrong change in its history: {}, but the committed log gives \
                 {change}{}",
                show::member(member),
                show_row(row),
                row_difference(row, change)
            ),
        })?;
    }
    let unindexed = view.first_unindexed();
    facts.check("state.content", unindexed.is_none(), || {
        let revision = unindexed.unwrap_or_default().0;
        format!(
            "{} stores a change that is missing from its key index, at revision {revision}",
            show::member(member)
        )
    })
}

/// Returns whether `row`, a key version in a member's MVCC history, records the same put or
/// deletion as the reference model's `change`.
pub(super) fn is_row_of(row: &Row, change: &Change) -> bool {
    let kv = KeyValue::decode(row.key_value.clone()).unwrap_or_default();
    row.tombstone == change.deleted
        && kv.key == change.kv.key
        && (change.deleted || kv == change.kv)
}

/// Describes `row`, a key version in a member's MVCC history. The text has the same format as the
/// `Display` output of the reference model's [`Change`].
pub(super) fn show_row(row: &Row) -> String {
    let kv = KeyValue::decode(row.key_value.clone()).unwrap_or_default();
    let kind = if row.tombstone { "deletion" } else { "put" };
    let key = show::quoted(&kv.key);
    format!("the {kind} of key {key} at revision {}", row.main)
}

/// Returns a suffix for a failure message about a mismatch between the stored `row` and the
/// expected `change`. Two different puts of the same key can look identical in that message. For
/// such puts, the suffix names the first field that differs, in parentheses. In all other cases,
/// the suffix is empty.
pub(super) fn row_difference(row: &Row, change: &Change) -> String {
    let kv = KeyValue::decode(row.key_value.clone()).unwrap_or_default();
    let is_same_put = kv.key == change.kv.key && !row.tombstone && !change.deleted;
    match is_same_put && kv != change.kv {
        true => format!(" ({})", show::difference(&kv, &change.kv)),
        false => String::new(),
    }
}

impl Hashes {
    /// Computes a member's `HashKV` at `revision`, and compares it with the results that were
    /// computed earlier on this or any other member. Returns `None` if the store does not have that
    /// revision, for example after a compaction.
    pub(crate) fn compute(
        &mut self,
        facts: &mut Facts,
        member: MemberId,
        view: &View,
        revision: i64,
    ) -> Checked<Option<HashKv>> {
        let found = view.hash_kv(Revision(revision));
        let is_available = found != Err(RequestError::FutureRev) || revision > view.revision().0;
        facts.check(Symptom::RejectedHashKv, is_available, || {
            format!(
                "{} rejected HashKV for revision {revision} as a future revision, but it is \
                 already at revision {}",
                show::member(member),
                view.revision().0
            )
        })?;
        let Ok(found) = found else {
            return Ok(None);
        };
        self.compare(facts, member, found)?;
        Ok(Some(found))
    }

    /// Records a member's `HashKV` result. The hash must equal the first hash that any member
    /// reported for the same revision and compact revision.
    pub(crate) fn compare(
        &mut self,
        facts: &mut Facts,
        member: MemberId,
        found: HashKv,
    ) -> Checked {
        let at = (found.hash_revision.0, found.compact_revision.0);
        let hash = found.hash;
        let first_hash = *self.0.entry(at).or_insert(hash);
        facts.check(Symptom::HashKvMismatch, first_hash == hash, || {
            format!(
                "{} computed HashKV {hash:08x} at {}, but an earlier HashKV for the same \
                 revisions was {first_hash:08x}",
                show::member(member),
                show::revisions(at)
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::store::mvcc::Store;

    use super::*;
    use crate::engine::check::fixtures::*;

    #[test]
    fn detects_store_that_diverges_from_the_log() {
        let ledger = ledger_of([]);
        let (mut store, mut facts) = (Store::new(), Facts::new());
        let view = store.view();
        check_revisions(&mut facts, &ledger, A, 0, &view).unwrap();
        check_content(&mut facts, &ledger, A, &view).unwrap();
        store_put(&mut store, "k", "v", 0);
        let checked = check_revisions(&mut facts, &ledger, A, 0, &view);
        assert_eq!(violated(checked), "state.revision");
        let checked = check_content(&mut facts, &ledger, A, &view);
        assert_eq!(violated(checked), "state.content");
    }

    #[test]
    fn detects_hash_mismatch() {
        let (mut hashes, mut facts) = (Hashes::default(), Facts::new());
        let hashed = |compacted, hash| HashKv {
            hash,
            compact_revision: Revision(compacted),
            hash_revision: Revision(5),
        };
        hashes.compare(&mut facts, A, hashed(-1, 7)).unwrap();
        hashes.compare(&mut facts, B, hashed(3, 8)).unwrap();
        hashes.compare(&mut facts, B, hashed(-1, 7)).unwrap();
        let differs = hashes.compare(&mut facts, C, hashed(-1, 8));
        assert_eq!(violated(differs), "state.content");
    }
}
