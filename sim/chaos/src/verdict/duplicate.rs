//! Duplicate writes: a write committed without the client knowing, and the client sent it again.
//!
//! Repeating a plain put is harmless, and so is repeating a transaction that can recognize its own
//! earlier success. Neither is reported.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use quorate_sim::record::summary::truncate;

use super::finding::{Finding, Verdict};
use crate::trace::{Call, Keys, Request, Revision, Trace};

/// The number of items that must be unique before a repeated item counts as a duplicate.
const UNIQUE_ITEMS_MIN: usize = 3;
/// An item that is added again after this long is not a retry.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(10);

pub(super) fn check(trace: &Trace) -> Vec<Finding> {
    let mut identical: BTreeMap<Vec<u8>, Vec<usize>> = BTreeMap::new();
    for (index, call) in trace.calls.iter().enumerate() {
        if !call.request.writes().is_empty() {
            let fingerprint = call.request.fingerprint();
            identical.entry(fingerprint).or_default().push(index);
        }
    }
    let resent = identical.values().filter_map(|calls| resent(trace, calls));
    resent.chain(repeated_items(trace, &identical)).collect()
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

/// Checks a sequence of identical writes.
fn resent(trace: &Trace, calls: &[usize]) -> Option<Finding> {
    let call = |index: &usize| &trace.calls[*index];
    // A request that is also repeated after a response is routine, such as a heartbeat.
    let (&last, earlier) = calls.split_last()?;
    if earlier.iter().any(|it| call(it).success().is_some()) {
        return None;
    }
    let (first, committed) = (earlier.iter()).find_map(|it| Some((*it, call(it).committed()?)))?;
    let (original, retry) = (call(&first), call(&last));
    let (request, reply) = (&retry.request, retry.success()?);
    if original.ended.is_none_or(|ended| reply.at < ended) {
        return None;
    }
    let (is_proven, consequence) = match retry.committed() {
        Some(again) if returns_old_state(request) => {
            (true, format!("it was applied again at revision {again}"))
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
            let text = "the client was told that its comparison failed";
            (!may_be_verified(trace, last), text.to_owned())
        }
        None => return None,
    };
    let message = format!(
        "`{request}` committed at revision {committed}, but the response was lost. The client sent \
         it again, and {consequence}"
    );
    Some(Verdict::DuplicateWrite.found(is_proven, reply.at, &[first, last], message))
}

/// Returns whether the response depends on the state that the request itself overwrites.
fn returns_old_state(request: &Request) -> bool {
    let writes = request.writes();
    let is_written = |read: &Keys<'_>| writes.iter().any(|write| write.overlaps(*read));
    request.puts().iter().any(|put| put.prev_kv) || request.reads().iter().any(is_written)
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

/// Returns whether the client could still find out that its write had committed: the value is more
/// than a number, so it may identify the operation, and the client reads the key again.
fn may_be_verified(trace: &Trace, index: usize) -> bool {
    let is_number = |value: &[u8]| value.iter().all(u8::is_ascii_digit);
    let puts = trace.calls[index].request.puts();
    let mut identifying = puts.iter().filter(|put| !is_number(&put.value));
    identifying.any(|put| {
        let reads_key = |it: &Call| it.request.reads().iter().any(|it| it.contains(&put.key));
        let later = &trace.calls[index + 1..];
        later.is_empty() || later.iter().any(reads_key)
    })
}

/// Finds an item that was added to a list or a queue twice, by different requests. A list is a
/// value that grows, and a queue is a directory of keys.
fn repeated_items(trace: &Trace, identical: &BTreeMap<Vec<u8>, Vec<usize>>) -> Vec<Finding> {
    let (mut writers, mut acknowledged) = (BTreeMap::new(), BTreeSet::new());
    for calls in identical.values() {
        let has_succeeded = calls.iter().any(|it| trace.calls[*it].success().is_some());
        for &index in calls {
            let revision = trace.calls[index].committed();
            writers.extend(revision.map(|revision| (revision, index)));
            acknowledged.extend(revision.filter(|_| has_succeeded));
        }
    }
    let is_acknowledged = |revision: &Revision| acknowledged.contains(revision);
    let mut findings = Vec::new();
    for (collection, items) in collections(trace) {
        let repeated = items.iter().filter(|(_, revisions)| revisions.len() > 1);
        let repeated: Vec<_> = repeated.collect();
        let is_routine = |revisions: &[Revision]| {
            let time = |position: usize| trace.history[&revisions[position]].at;
            revisions.iter().filter(|it| is_acknowledged(it)).count() > 1
                || time(1) > time(0) + RETRY_DELAY_MAX
        };
        if items.len() - repeated.len() < UNIQUE_ITEMS_MIN
            || repeated.iter().any(|(_, revisions)| is_routine(revisions))
        {
            continue;
        }
        findings.extend(repeated.iter().map(|(item, revisions)| {
            let (first, second) = (revisions[0], revisions[1]);
            let calls = [first, second].map(|it| writers.get(&it).copied());
            let calls: Vec<_> = calls.into_iter().flatten().collect();
            let message = format!(
                "the client added \"{}\" to {} at revision {first} and again at revision {second}, \
                 because a response was lost",
                truncate(item),
                Keys(collection, &[])
            );
            Verdict::DuplicateWrite.found(true, trace.history[&second].at, &calls, message)
        }));
    }
    findings
}

type Items<'t> = BTreeMap<&'t [u8], Vec<Revision>>;

/// Returns the items of each list and queue, with the revisions that added them.
fn collections(trace: &Trace) -> BTreeMap<&[u8], Items<'_>> {
    let mut values: BTreeMap<&[u8], &Bytes> = BTreeMap::new();
    let mut seen_keys = BTreeSet::new();
    let mut collections: BTreeMap<_, Items<'_>> = BTreeMap::new();
    // After a restore, a client is right to add its items again.
    for (revision, commit) in trace.history.iter().take_while(|(it, _)| it.restores == 0) {
        for change in commit.changes.iter().filter(|change| change.lease == 0) {
            let Some(value) = &change.value else {
                values.remove(&*change.key);
                continue;
            };
            let added = match values.insert(&change.key, value) {
                Some(old) => inserted(old, value).map(|item| (&*change.key, item)),
                None if seen_keys.insert(&change.key) => Some((directory(&change.key), &**value)),
                None => None,
            };
            if let Some((collection, item)) = added.filter(|(_, item)| !item.is_empty()) {
                let revisions = collections.entry(collection).or_default();
                let revisions = revisions.entry(item).or_default();
                if revisions.last() != Some(revision) {
                    revisions.push(*revision);
                }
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

/// Returns the key up to and including its last slash.
pub(super) fn directory(key: &[u8]) -> &[u8] {
    let slash = key.iter().rposition(|byte| *byte == b'/');
    &key[..slash.map_or(0, |position| position + 1)]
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
    fn a_resent_compare_and_swap_is_reported_as_failed_although_it_committed() {
        assert_eq!(severities(resend_after_commit(&cas("k", 7, "8"))), [Error]);
    }

    #[test]
    fn a_value_that_may_identify_the_operation_only_warns() {
        let run = resend_after_commit(&cas("k", 7, "8 by a"));
        assert_eq!(severities(run), [Warning]);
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
    fn an_item_that_is_added_twice_is_a_duplicate_unless_items_often_repeat() {
        let queue =
            |position: usize, items: &[&str]| put(&format!("q/{position}"), items[position]);
        let list =
            |position: usize, items: &[&str]| put("k", &format!("{:?}", &items[..=position]));
        for add in [queue, list] {
            for (items, expected) in [
                (["a", "b", "c", "d", "e", "e", "f", "g"], vec![Error]),
                (["a", "b", "c", "d", "e", "f", "g", "h"], vec![]),
                (["a", "b", "c", "d", "e", "e", "f", "f"], vec![]),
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
}
