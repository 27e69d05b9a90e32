//! Unfenced writes: a write to a key that a lock protects commits after the lock has expired.
//!
//! A lock is a key with a lease that the client creates only if it is absent, or acquires from the
//! lock or election service. The trace does not say what a lock protects.
//!
//! An error needs three facts. The key is a mutex, because it comes from the lock or election
//! service or recipe. The write depends on it, because the client sent such writes only after
//! acquiring it, and visibly paused while nobody held it. The lease ran out, so the write was late
//! by the client's own clock too. If one of them is missing, the finding is a warning.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_sim::scenario::chaos::Kind;

use super::duplicate::creates_if_absent;
use super::finding::{Finding, Verdict};
use crate::trace::{Call, Keys, Request, Revision, Trace, directory};

/// A shorter pause in the writes could be an accident of scheduling.
const PAUSE_MIN: Duration = Duration::from_millis(400);

#[derive(Debug, Default)]
struct Lock {
    /// The key of each contender.
    keys: BTreeSet<Vec<u8>>,
    /// Whether the key is certainly used for mutual exclusion, rather than for registration.
    is_exclusive: bool,
    /// The periods in which the lock was held, in order.
    tenures: Vec<Tenure>,
}

#[derive(Debug)]
struct Tenure {
    lease: i64,
    acquired: Revision,
    released: Option<Revision>,
}

pub(super) fn check(trace: &Trace) -> Vec<Finding> {
    if trace.faults.is_empty() {
        return Vec::new();
    }
    let locks = locks(trace);
    let lock_keys = locks.values().flat_map(|lock| &lock.keys);
    let lock_keys: BTreeSet<_> = lock_keys.map(Vec::as_slice).collect();
    let (mut by_key, mut fences) = (BTreeMap::<_, Vec<usize>>::new(), BTreeSet::new());
    for (index, call) in trace.calls.iter().enumerate() {
        let (compares, puts) = (call.request.compares(), call.request.puts());
        let mut writes = call.request.writes();
        writes.retain(|keys| !lock_keys.contains(keys.0));
        if !writes.is_empty() {
            fences.extend(compares.iter().map(|compare| &*compare.key));
        }
        // A comparison guards a write, and so does a lease, because it fails once it has expired.
        let is_guarded = !compares.is_empty() || puts.iter().any(|put| put.lease != 0);
        if !is_guarded && call.committed().is_some_and(|it| it.restores == 0) {
            for keys in writes {
                by_key.entry(keys.0).or_default().push(index);
            }
        }
    }
    // Numbered keys are judged together, and so are keys in a directory that are written once.
    let mut groups = BTreeMap::<_, Vec<usize>>::new();
    for (key, calls) in by_key {
        let digits = key
            .iter()
            .rev()
            .take_while(|it| it.is_ascii_digit())
            .count();
        let group = if calls.len() > 1 {
            &key[..key.len() - digits]
        } else {
            directory(key)
        };
        groups.entry(group).or_default().extend(calls);
    }
    groups.values_mut().for_each(|calls| calls.sort_unstable());
    let mut findings = Vec::new();
    for (name, lock) in &locks {
        // A client that fences some writes with this lock may leave others unfenced on purpose.
        let is_mutex = lock.is_exclusive && !lock.keys.iter().any(|key| fences.contains(&**key));
        let expired: Vec<_> = lock
            .tenures
            .iter()
            .map(|it| has_expired(trace, lock, it))
            .collect();
        if !expired.contains(&true) {
            continue;
        }
        let dependent = groups
            .values()
            .filter(|calls| !is_independent(trace, lock, calls));
        findings.extend(
            dependent.filter_map(|calls| check_group(trace, name, lock, &expired, is_mutex, calls)),
        );
    }
    findings
}

pub(super) fn is_exercised(trace: &Trace) -> bool {
    let is_lost = |lock: &Lock| lock.tenures.iter().any(|it| has_expired(trace, lock, it));
    locks(trace).values().any(is_lost)
}

/// Returns whether the client kept sending the writes `calls` while it first waited for the lock.
fn is_independent(trace: &Trace, lock: &Lock, calls: &[usize]) -> bool {
    let Some(tenure) = lock.tenures.first() else {
        return true;
    };
    let grants = |it: &&Call| {
        it.success()
            .is_some_and(|it| it.lease == Some(tenure.lease))
    };
    let Some(grant) = trace.calls.iter().find(grants) else {
        return false;
    };
    let mut calls = calls.iter().map(|it| &trace.calls[*it]);
    calls.any(|it| it.sent > grant.sent + PAUSE_MIN / 2 && !it.follows(grant))
}

/// Checks the unguarded writes to one key. `expired` has an element for each tenure.
fn check_group(
    trace: &Trace,
    name: &[u8],
    lock: &Lock,
    expired: &[bool],
    is_mutex: bool,
    calls: &[usize],
) -> Option<Finding> {
    let (mut protected_write, mut late_write, mut is_deliberate) = (None, None, false);
    for &index in calls {
        let call = &trace.calls[index];
        let committed = call.committed()?;
        // The sender cannot have known about a tenure that began after the call's head.
        let begun = lock.tenures.partition_point(|it| it.acquired <= call.head);
        let Some(position) = begun.checked_sub(1) else {
            is_deliberate = true;
            continue;
        };
        let tenure = &lock.tenures[position];
        let Some(released) = tenure.released.filter(|released| *released < committed) else {
            protected_write = Some(index);
            continue;
        };
        if !expired[position] {
            // The client writes this key after unlocking too. Only a write that it had given up
            // on says nothing about its intent.
            is_deliberate |= !call.has_failed();
            continue;
        }
        // A client that writes while it waits for a new lease knows that it has no lock.
        let mut earlier = trace.calls[..index].iter().rev();
        is_deliberate = is_deliberate
            || call.head >= released
                && earlier
                    .find(|it| it.request == Request::LeaseGrant)
                    .is_some_and(|grant| !call.follows(grant));
        late_write.get_or_insert((protected_write, index, tenure.lease, released));
    }
    let (protected_write, index, lease, released) = late_write?;
    let call = &trace.calls[index];
    let message = format!(
        "`{}` committed at revision {}, but the lock {} had expired with lease {lease} at revision \
         {released}",
        call.request,
        call.committed()?,
        Keys(name, &[])
    );
    let is_proven = is_mutex
        && !is_deliberate
        && protected_write.is_some()
        && !trace.is_revoked_by_fault(lease)
        && pauses_without_lock(trace, lock, calls);
    let evidence: Vec<_> = protected_write.into_iter().chain([index]).collect();
    let at = call.reply.as_ref()?.at;
    Some(Verdict::UnfencedWrite.found(is_proven, at, &evidence, message))
}

/// Returns whether there was a period without a holder in which the client would have sent one of
/// the writes `calls`, had it kept its usual pace, but did not.
fn pauses_without_lock(trace: &Trace, lock: &Lock, calls: &[usize]) -> bool {
    let times: Vec<_> = calls.iter().map(|it| trace.calls[*it].sent).collect();
    let mut intervals: Vec<_> = times.windows(2).map(|pair| pair[1] - pair[0]).collect();
    intervals.sort_unstable();
    let Some(usual) = intervals.get(intervals.len() / 2) else {
        return false;
    };
    let time = |revision| trace.history[&revision].at;
    let releases = lock.tenures.iter().filter_map(|it| it.released.map(time));
    let starts = std::iter::once(trace.calls[0].sent).chain(releases);
    let acquisitions = lock.tenures.iter().map(|it| time(it.acquired));
    starts.zip(acquisitions).any(|(from, to)| {
        let has_write = times.iter().any(|it| (from..to).contains(it));
        let pause = trace.time_without(from, to, |kind| {
            !matches!(kind, Kind::LeaseExpiry | Kind::Delay)
        });
        !has_write && pause >= PAUSE_MIN.max(*usual * 3 / 2)
    })
}

/// Returns whether a tenure ended without the client asking for that.
fn has_expired(trace: &Trace, lock: &Lock, tenure: &Tenure) -> bool {
    let Some(released) = tenure.released else {
        return false;
    };
    let releases = |call: &Call| match &call.request {
        Request::LeaseRevoke(lease) => *lease == tenure.lease,
        Request::Other(path) => {
            ["nlock", "esign"].iter().any(|it| path.ends_with(it))
                && call.success().is_none_or(|it| it.revision >= released)
        }
        // If the member did not respond, the request may be the one that deleted the key.
        request if call.reply.is_none() && request.puts().is_empty() => {
            let is_lock = |keys: &Keys<'_>| lock.keys.iter().any(|key| keys.contains(key));
            request.writes().iter().any(is_lock)
        }
        _ => call.committed() == Some(released),
    };
    let first = trace.calls.partition_point(|it| it.head < tenure.acquired);
    let mut calls = trace.calls[first..]
        .iter()
        .take_while(|it| it.head < released);
    !calls.any(releases)
}

/// Returns the locks by name. The name of a lock with a queue of contenders ends in a slash.
fn locks(trace: &Trace) -> BTreeMap<Vec<u8>, Lock> {
    let mut locks = BTreeMap::<_, Lock>::new();
    let mut names = BTreeMap::new();
    for call in &trace.calls {
        let mut keys = Vec::new();
        if let Request::Lock(name, lease) = &call.request {
            keys.push(([name, format!("/{lease:x}").as_bytes()].concat(), *lease));
        }
        for put in call.request.puts() {
            if put.lease != 0 && creates_if_absent(&call.request, &put.key) {
                keys.push((put.key.to_vec(), put.lease));
            }
        }
        for (key, lease) in keys {
            let has_queue = key.ends_with(format!("/{lease:x}").as_bytes());
            let name = if has_queue { directory(&key) } else { &key };
            let lock = locks.entry(name.to_vec()).or_default();
            lock.is_exclusive |= has_queue;
            names.insert(key.clone(), name.to_vec());
            lock.keys.insert(key);
        }
    }
    let mut queues = BTreeMap::<_, Vec<(&[u8], i64)>>::new();
    for (&revision, commit) in &trace.history {
        for change in &commit.changes {
            let Some(name) = names.get(&*change.key) else {
                continue;
            };
            let queue = queues.entry(name).or_default();
            let holder = queue.first().copied();
            if change.value.is_none() {
                queue.retain(|(key, _)| *key != change.key);
            } else if queue.iter().all(|(key, _)| *key != change.key) {
                queue.push((&change.key, change.lease));
            }
            if queue.first().copied() != holder {
                let tenures = &mut locks.entry(name.clone()).or_default().tenures;
                if let Some(last) = tenures.last_mut() {
                    last.released.get_or_insert(revision);
                }
                tenures.extend(queue.first().map(|&(_, lease)| Tenure {
                    lease,
                    acquired: revision,
                    released: None,
                }));
            }
        }
    }
    locks
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trace::fixture::{Run, acquire, cas, delete, put};
    use crate::verdict::finding::Severity::{self, Error, Warning};

    fn holding(key: &str) -> Run {
        let mut run = Run::new();
        run.fault(Kind::LeaseExpiry, 0, 1000);
        run.call(Request::LeaseGrant);
        run.at(600).call(acquire(key, 0xa));
        run.call(put("data", "1"));
        run
    }

    fn severities(run: Run) -> Vec<Severity> {
        let findings = check(&run.finish());
        findings.iter().map(|finding| finding.severity).collect()
    }

    #[test]
    fn a_write_after_expiry_is_an_error_only_for_a_certain_lock() {
        for (key, expected) in [("lock/a", Error), ("service", Warning)] {
            let mut run = holding(key);
            run.expire(key);
            run.call(put("data", "2"));
            assert_eq!(severities(run), [expected]);
        }
    }

    #[test]
    fn writes_that_are_too_rare_to_show_a_pause_only_warn() {
        let mut run = holding("lock/a");
        run.expire("lock/a");
        run.at(1600).call(put("data", "2"));
        assert_eq!(severities(run), [Warning]);
    }

    #[test]
    fn a_delayed_write_belongs_to_the_holder_at_the_time_it_was_sent() {
        for (is_delayed, expected) in [(true, vec![Error]), (false, vec![])] {
            let mut run = holding("lock/a");
            run.call(acquire("lock/b", 0xb));
            let head = run.trace.head;
            run.expire("lock/a");
            run.call(put("data", "2"));
            if is_delayed {
                run.trace.calls.last_mut().unwrap().head = head;
            }
            assert_eq!(severities(run), expected);
        }
    }

    #[test]
    fn a_key_that_is_also_written_without_the_lock_may_be_unprotected() {
        let mut run = holding("lock/a");
        run.call(delete("lock/a"));
        run.call(put("data", "2"));
        run.call(acquire("lock/a", 0xa));
        run.expire("lock/a");
        run.call(put("data", "3"));
        assert_eq!(severities(run), [Warning]);
    }

    #[test]
    fn a_key_that_is_written_while_the_lease_is_replaced_may_be_unprotected() {
        let mut run = holding("lock/a");
        run.expire("lock/a");
        run.call(put("data", "2"));
        run.at(700).call(Request::LeaseGrant);
        run.trace.calls.last_mut().unwrap().ended = None;
        run.at(800).call(put("data", "3"));
        assert_eq!(severities(run), [Warning]);
    }

    #[test]
    fn a_client_that_fences_some_writes_may_leave_others_unfenced() {
        let mut run = holding("lock/a");
        let Request::Txn(mut fenced) = cas("protected", 2, "v") else {
            unreachable!()
        };
        fenced.compare[0].key = "lock/a".into();
        run.call(Request::Txn(fenced));
        run.expire("lock/a");
        run.call(put("data", "2"));
        assert_eq!(severities(run), [Warning]);
    }

    #[test]
    fn an_initial_value_does_not_hide_a_late_write_but_an_independent_writer_is_ignored() {
        for (first_write_ms, expected) in [(0, vec![Warning]), (300, vec![])] {
            let mut run = Run::new();
            run.fault(Kind::LeaseExpiry, 0, 1000);
            run.call(Request::LeaseGrant);
            let grant = &mut run.trace.calls[0];
            grant.ended = Some(Duration::from_millis(600));
            grant.reply.as_mut().unwrap().lease = Some(0xa);
            run.at(first_write_ms).call(put("data", "0"));
            run.at(600).call(acquire("lock/a", 0xa));
            run.expire("lock/a");
            run.call(put("data", "1"));
            assert_eq!(severities(run), expected);
        }
    }

    #[test]
    fn releasing_something_else_does_not_hide_an_expiry() {
        for (revoked, expected) in [(None, Error), (Some(0xa), Warning)] {
            let mut run = holding("lock/a");
            run.trace.faults[0].revoked = revoked;
            run.lose_request(delete("other"));
            run.call(Request::Other("/v3/lock/unlock".to_owned()));
            run.expire("lock/a");
            run.call(put("data", "2"));
            assert_eq!(severities(run), [expected]);
        }
    }
}
