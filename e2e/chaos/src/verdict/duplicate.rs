//! Duplicate writes: a write committed without the client knowing, and the client sent it again.
//!
//! Repeating a plain put is harmless, and so is repeating a transaction that can recognize its own
//! earlier success. Neither is reported.
//!
//! An error needs two commits of one operation. The second request must follow the failure of the
//! first, and carry the same value although the client's values are otherwise unique, so that the
//! value identifies the operation. The second commit must also have a visible effect: a swap
//! returns its own value instead of the old one, or a collection gains a second copy.
//!
//! A compare-and-swap that is sent twice commits once. The second may come from a rival that read
//! the same state, or from a client that verifies the result, so it is only a warning.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use quorate_sim::runtime::record::summary::truncate;

use super::finding::{Finding, Verdict};
use crate::trace::{Call, Change, Keys, Request, Revision, Trace, directory};

/// The number of items that must be unique before a repeated item counts as a duplicate.
const UNIQUE_ITEMS_MIN: usize = 4;
/// An item that is added again after this long is not a retry.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(10);
/// The number of fields of an item that are compared. This bounds the cost of large values.
const FIELDS_MAX: usize = 64;
/// The number of later items that are compared by field. More would often match by chance.
const SIMILAR_ITEMS_MAX: usize = 16;

pub(super) fn check(trace: &Trace) -> Vec<Finding> {
    let mut identical: BTreeMap<Vec<u8>, Vec<usize>> = BTreeMap::new();
    for (index, call) in trace.calls.iter().enumerate() {
        if !call.request.writes().is_empty() {
            let fingerprint = call.request.fingerprint();
            identical.entry(fingerprint).or_default().push(index);
        }
    }
    let mut findings = repeated_items(trace);
    for calls in identical.values() {
        let lost = calls
            .iter()
            .filter(|it| trace.calls[**it].is_unacknowledged());
        findings.extend(lost.filter_map(|first| resent(trace, calls, *first)));
    }
    findings
}

pub(super) fn is_exercised(trace: &Trace) -> bool {
    trace.calls.iter().any(Call::is_unacknowledged)
}

/// Returns whether the request creates a key only if it is absent, which makes it idempotent.
pub(super) fn creates_if_absent(request: &Request, key: &[u8]) -> bool {
    let requires_absence = |compare: &&pb::Compare| {
        let (TargetUnion::Version(number)
        | TargetUnion::CreateRevision(number)
        | TargetUnion::ModRevision(number)) = compare
            .target_union
            .as_ref()
            .unwrap_or(&TargetUnion::Version(0))
        else {
            return false;
        };
        // `> 0` and `!= 0` put the write in the `else` branch.
        compare.key == key && *number == i64::from(compare.result() == CompareResult::Less)
    };
    request.compares().iter().any(requires_absence)
}

/// Checks whether one of the identical writes `calls` repeats `first`, whose response was lost.
fn resent(trace: &Trace, calls: &[usize], first: usize) -> Option<Finding> {
    let original = &trace.calls[first];
    let acknowledged = || {
        calls
            .iter()
            .filter(|it| trace.calls[**it].success().is_some())
    };
    let last = *acknowledged().find(|it| **it > first && trace.calls[**it].follows(original))?;
    // A request that is also repeated after a response is routine, such as a heartbeat.
    let is_routine = acknowledged().count() > 1;
    let (retry, committed) = (&trace.calls[last], original.committed()?);
    let (request, reply) = (&retry.request, retry.success()?);
    let (is_proven, consequence) = match retry.committed() {
        Some(again) if request.is_swap() => {
            let is_proven = !is_routine && has_unique_values(trace, request);
            (
                is_proven,
                format!("it was applied again at revision {again}"),
            )
        }
        Some(again) => {
            let overwritten = change_between(trace, request, committed, again)?;
            let text = format!("at revision {again} it undid the write of revision {overwritten}");
            (false, text)
        }
        None if reply.compare_failed
            && defeats_own_guard(request)
            && !can_recognize_itself(request) =>
        {
            (false, "its comparison failed".to_owned())
        }
        None => return None,
    };
    let message = format!(
        "`{request}` committed at revision {committed}, but the response was lost. The same \
         request was sent again, and {consequence}"
    );
    Some(Verdict::DuplicateWrite.found(is_proven, reply.at, &[first, last], message))
}

/// Returns whether the acknowledged puts to one of the request's keys never repeat a value.
fn has_unique_values(trace: &Trace, request: &Request) -> bool {
    request.puts().iter().any(|put| {
        let calls = trace
            .calls
            .iter()
            .filter(|it| it.success().is_some_and(|reply| reply.wrote));
        let puts = calls.flat_map(|it| it.request.puts());
        are_unique(puts.filter(|it| it.key == put.key).map(|it| &*it.value))
    })
}

/// Returns whether `values` are all different, and are enough to show that this is no accident.
fn are_unique<'a>(mut values: impl Iterator<Item = &'a [u8]>) -> bool {
    let mut seen = BTreeSet::new();
    values.all(|value| seen.insert(value)) && seen.len() >= UNIQUE_ITEMS_MIN
}

/// Returns a revision strictly between `first` and `last` that changed a key that `request` writes.
fn change_between(
    trace: &Trace,
    request: &Request,
    first: Revision,
    last: Revision,
) -> Option<Revision> {
    let (writes, puts) = (request.writes(), request.puts());
    let commits = trace.history.range(first.successor()..);
    let mut commits = commits.take_while(|(revision, _)| **revision < last);
    let found = commits.find(|(_, commit)| {
        commit.changes.iter().any(|change| {
            let is_same = |put: &&pb::PutRequest| Some(&put.value) == change.value.as_ref();
            writes.iter().any(|keys| keys.contains(&change.key)) && !puts.iter().any(is_same)
        })
    });
    found.map(|(revision, _)| *revision)
}

/// Returns whether the transaction changes something that it compares. Otherwise its comparison
/// failed for another reason, such as a lost lock.
fn defeats_own_guard(request: &Request) -> bool {
    let writes = request.writes();
    request.compares().iter().any(|compare| {
        let is_stable = matches!(
            compare.target_union,
            Some(TargetUnion::CreateRevision(_) | TargetUnion::Lease(_))
        );
        !is_stable && writes.iter().any(|keys| keys.contains(&compare.key))
    })
}

/// Returns whether a failed comparison is an expected result of resending the transaction: it
/// creates a marker key, only deletes, or inspects the keys in its `else` branch.
fn can_recognize_itself(request: &Request) -> bool {
    let Request::Txn(txn) = request else {
        return false;
    };
    let (puts, compares) = (request.puts(), request.compares());
    let has_marker = puts.iter().any(|put| creates_if_absent(request, &put.key));
    let only_deletes = puts.is_empty() && !compares.is_empty();
    has_marker || only_deletes || !txn.failure.is_empty()
}

/// An addition to a collection: a piece of a value that grows, or a new key in a directory.
struct Item<'t> {
    revision: Revision,
    change: &'t Change,
    text: &'t [u8],
    /// The index of the call that added the item.
    call: usize,
}

/// Finds the items that were added again after a lost response.
fn repeated_items(trace: &Trace) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (collection, items) in collections(trace) {
        let (lost, acknowledged): (Vec<_>, Vec<_>) = items
            .iter()
            .partition(|it| trace.calls[it.call].success().is_none());
        let check = |first: &&Item<'_>| repeated_item(trace, collection, first, &acknowledged);
        findings.extend(lost.iter().filter_map(check));
    }
    findings
}

/// Checks whether one of the `acknowledged` items repeats `first`, whose response was lost.
fn repeated_item(
    trace: &Trace,
    collection: &[u8],
    first: &Item<'_>,
    acknowledged: &[&Item<'_>],
) -> Option<Finding> {
    let original = &trace.calls[first.call];
    // A client that completes the same request later has not added a new item for it.
    let completes =
        |it: &Call| it.success().is_some_and(|it| it.wrote) && it.request == original.request;
    if trace.calls[first.call..].iter().any(completes) {
        return None;
    }
    let mut retries = acknowledged.iter().filter(|it| {
        let call = &trace.calls[it.call];
        it.revision > first.revision
            && it.change.lease == first.change.lease
            && call.follows(original)
            && call.sent <= original.sent + RETRY_DELAY_MAX
    });
    let texts = || acknowledged.iter().map(|it| it.text);
    let second = match texts().filter(|text| *text == first.text).count() {
        0 => {
            // A retry can have a new timestamp, but keeps the field that identifies the item.
            let identifies = |(position, id): &(usize, &[u8])| {
                let values = Vec::from_iter(texts().filter_map(|text| fields(text).nth(*position)));
                let distinct = BTreeSet::from_iter(&values).len();
                distinct >= UNIQUE_ITEMS_MIN.max(values.len() * 3 / 4)
                    && values.iter().filter(|it| *it == id).count() == 1
            };
            let ids: Vec<_> = fields(first.text).enumerate().filter(identifies).collect();
            retries.take(SIMILAR_ITEMS_MAX).find(|it| {
                ids.iter()
                    .any(|(at, id)| fields(it.text).nth(*at) == Some(*id))
            })?
        }
        1 => retries.find(|it| it.text == first.text)?,
        // The client also repeats this item when no response is lost.
        _ => return None,
    };
    let is_deleted = |item: &Item<'_>| {
        let mut changes = trace
            .history
            .range(item.revision..)
            .flat_map(|it| &it.1.changes);
        changes.any(|it| it.key == item.change.key && it.value.is_none())
    };
    // A client may clean up one of the copies, or leave that to a lease.
    let may_be_repaired = is_deleted(first) != is_deleted(second) || first.change.lease != 0;
    let is_proven = first.text == second.text && are_unique(texts()) && !may_be_repaired;
    let again = match first.text == second.text {
        true => "again".to_owned(),
        false => format!("the similar \"{}\"", truncate(second.text)),
    };
    let message = format!(
        "the client added \"{}\" to {} at revision {} and {again} at revision {}, because a \
         response was lost",
        truncate(first.text),
        Keys(collection, &[]),
        first.revision,
        second.revision
    );
    let at = trace.history[&second.revision].at;
    Some(Verdict::DuplicateWrite.found(is_proven, at, &[first.call, second.call], message))
}

/// Splits an item into its words and numbers.
fn fields(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    let fields = text.split(|byte| !byte.is_ascii_alphanumeric());
    fields.filter(|it| !it.is_empty()).take(FIELDS_MAX)
}

/// Returns the items that the client added to each collection.
fn collections(trace: &Trace) -> BTreeMap<&[u8], Vec<Item<'_>>> {
    let calls = trace.calls.iter().enumerate();
    let writers: BTreeMap<_, _> = calls
        .filter_map(|(index, it)| Some((it.committed()?, index)))
        .collect();
    let mut values: BTreeMap<&[u8], &Bytes> = BTreeMap::new();
    let mut seen_keys = BTreeSet::new();
    let mut collections: BTreeMap<_, Vec<_>> = BTreeMap::new();
    // After a restore, a client is right to add its items again.
    for (revision, commit) in trace.history.iter().take_while(|(it, _)| it.restores == 0) {
        for change in &commit.changes {
            let Some(value) = &change.value else {
                values.remove(&*change.key);
                continue;
            };
            let added = match values.insert(&change.key, value) {
                Some(old) => inserted(old, value).map(|item| (&*change.key, item)),
                None if seen_keys.insert(&change.key) => Some((directory(&change.key), &**value)),
                None => None,
            };
            if let Some((collection, text)) = added.filter(|(_, item)| !item.is_empty())
                && let Some(&call) = writers.get(revision)
            {
                collections.entry(collection).or_default().push(Item {
                    revision: *revision,
                    change,
                    text,
                    call,
                });
            }
        }
    }
    collections
}

/// If `new` is `old` with one piece of text inserted, returns that text without its separators.
fn inserted<'a>(old: &[u8], new: &'a [u8]) -> Option<&'a [u8]> {
    let length = new.len().checked_sub(old.len())?;
    let common = old.iter().zip(new).take_while(|(a, b)| a == b).count();
    let item = new[common..][..length].trim_ascii();
    let item = item.strip_prefix(b",").unwrap_or(item);
    new.ends_with(&old[common..]).then_some(item)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trace::fixture::{Run, cas, get_operation, list, put};
    use crate::verdict::finding::Severity::{self, Error, Warning};

    fn severities(run: Run) -> Vec<Severity> {
        let findings = check(&run.finish());
        findings.iter().map(|finding| finding.severity).collect()
    }

    fn resend_after_commit(request: &Request) -> Run {
        let mut run = Run::new();
        run.lose_response(request.clone());
        run.at(100).fail_compare(request.clone());
        run.call(list("k"));
        run
    }

    #[test]
    fn a_repeated_compare_and_swap_may_be_verified_or_come_from_a_rival() {
        assert_eq!(
            severities(resend_after_commit(&cas("k", 7, "8"))),
            [Warning]
        );
    }

    #[test]
    fn a_swap_that_commits_twice_is_an_error_if_its_value_identifies_it() {
        for (earlier, read_position, expected) in [
            (["a", "b", "c"], 0, vec![Error]),
            (["a", "b", "a"], 0, vec![Warning]),
            (["a", "b", "d"], 0, vec![Warning]),
            (["a", "b", "c"], 1, vec![]),
        ] {
            let swap = |value| {
                let Request::Txn(mut txn) = cas("k", 0, value) else {
                    unreachable!()
                };
                txn.compare.clear();
                txn.success.insert(read_position, get_operation("k"));
                Request::Txn(txn)
            };
            let mut run = Run::new();
            earlier.into_iter().for_each(|it| run.call(swap(it)));
            run.lose_response(swap("d"));
            run.call(swap("d"));
            assert_eq!(severities(run), expected, "{earlier:?}");
        }
    }

    #[test]
    fn a_new_timestamp_does_not_hide_a_repeated_item() {
        for (jobs, expected) in [([1, 2, 2, 3, 4], vec![Warning]), ([1, 2, 3, 4, 5], vec![])] {
            let mut run = Run::new();
            for (time, job) in jobs.into_iter().enumerate() {
                let add = put(&format!("q/{time}"), &format!("job {job} at 12:0{time}"));
                match time {
                    1 => run.lose_response(add),
                    _ => run.call(add),
                }
            }
            assert_eq!(severities(run), expected);
        }
    }

    #[test]
    fn a_transaction_that_can_recognize_itself_may_be_resent() {
        assert_eq!(severities(resend_after_commit(&cas("k", 0, "8"))), []);
        let Request::Txn(mut txn) = cas("k", 7, "8") else {
            unreachable!()
        };
        txn.failure.push(get_operation("k"));
        assert_eq!(severities(resend_after_commit(&Request::Txn(txn))), []);
    }

    #[test]
    fn a_fenced_write_may_be_resent_after_its_lock_is_lost() {
        let Request::Txn(mut txn) = cas("k", 7, "8") else {
            unreachable!()
        };
        txn.compare[0].key = "lock".into();
        assert_eq!(severities(resend_after_commit(&Request::Txn(txn))), []);
    }

    #[test]
    fn a_write_that_did_not_commit_may_be_resent() {
        let mut run = Run::new();
        run.lose_request(cas("k", 7, "8"));
        run.at(100).fail_compare(cas("k", 7, "8"));
        assert_eq!(severities(run), []);
    }

    #[test]
    fn a_resent_put_matters_only_if_it_undoes_another_write() {
        for (other_key, expected) in [("other", vec![]), ("k", vec![Warning])] {
            let mut run = Run::new();
            run.lose_response(put("k", "a"));
            run.at(50).call(put(other_key, "b"));
            run.at(100).call(put("k", "a"));
            assert_eq!(severities(run), expected);
        }
    }

    #[test]
    fn an_item_that_is_added_twice_is_an_error_unless_other_items_repeat() {
        let queue =
            |position: usize, items: &[&str]| put(&format!("q/{position}"), items[position]);
        let list =
            |position: usize, items: &[&str]| put("k", &format!("{:?}", &items[..=position]));
        for add in [queue, list] {
            for (items, expected) in [
                (["a", "b", "c", "d", "e", "e", "f", "g"], vec![Error]),
                (["a", "b", "c", "d", "e", "f", "g", "h"], vec![]),
                (["a", "b", "c", "d", "e", "e", "f", "f"], vec![Warning]),
            ] {
                let mut run = Run::new();
                for position in 0..items.len() {
                    match position {
                        4 => run.lose_response(add(position, &items)),
                        _ => run.call(add(position, &items)),
                    }
                }
                assert_eq!(severities(run), expected, "{items:?}");
            }
        }
    }

    #[test]
    fn an_item_that_is_resent_under_its_key_is_not_added_twice() {
        let mut run = Run::new();
        run.lose_response(put("q/0", "a"));
        for (position, item) in ["a", "a", "b", "c", "d"].into_iter().enumerate() {
            run.call(put(&format!("q/{position}"), item));
        }
        assert_eq!(severities(run), []);
    }
}
