//! No recovery: the client does not replace something that a fault took away.
//!
//! An error needs a request that can never succeed again, which the client keeps repeating after
//! being told so, until the run ends and without asking for a replacement. A client that stops may
//! have bounded retries, and one that does nothing may have a long backoff or no longer need what
//! it lost. Both are warnings.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_proto::errors::{COMPACTED, INVALID_AUTH_TOKEN, LEASE_NOT_FOUND};
use quorate_sim::scenario::chaos::Kind;

use super::finding::{Finding, Verdict};
use super::watch::{changes_from, interrupted_at};
use crate::trace::{
    Call, Injection, Keys, Request, Revision, Time, Trace, Watch, WatchEnd, directory,
};

/// A client is stuck if it repeats a hopeless request this often, over at least `STUCK_TIME`.
const STUCK_ATTEMPTS: usize = 3;
const STUCK_TIME: Duration = Duration::from_secs(1);
/// The same limits for an error.
const PROOF_ATTEMPTS: usize = 5;
const PROOF_TIME: Duration = Duration::from_secs(2);
/// The time without faults after which a client is expected to have recovered.
const RECOVERY_TIME: Duration = Duration::from_millis(1500);

/// Something that a member has reported as permanently gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Loss<'t> {
    Lease(i64),
    Revision(Keys<'t>, i64),
    /// A token, identified by the number of expiries so far.
    Token(usize),
}

pub(super) fn check(trace: &Trace) -> Vec<Finding> {
    let Some(first_fault) = trace.injected().next() else {
        return Vec::new();
    };
    let mut attempts = BTreeMap::<_, Vec<usize>>::new();
    for (index, call) in trace.calls.iter().enumerate() {
        if let Some(loss) = loss(trace, call).filter(|_| call.ended >= Some(first_fault.began)) {
            attempts.entry(loss).or_default().push(index);
        }
    }
    let stuck = attempts.iter();
    let mut findings: Vec<_> = stuck
        .filter_map(|(it, calls)| stuck_on(trace, *it, calls))
        .collect();
    findings.extend(
        trace
            .watches
            .iter()
            .find_map(|it| abandoned_watch(trace, it)),
    );
    findings.extend(abandoned_lease(trace));
    findings.extend(abandoned_key(trace));
    findings.extend(silence(trace));
    findings
}

pub(super) fn is_exercised(trace: &Trace) -> bool {
    let is_lost = |it: &Call| loss(trace, it).is_some() && could_recover(trace, it.sent, trace.end);
    let is_expired = |it: &Injection| {
        it.fault.kind == Kind::LeaseExpiry
            && it.revoked.is_none()
            && it
                .ended
                .is_some_and(|lost| could_recover(trace, lost, trace.end))
    };
    trace.calls.iter().any(is_lost)
        || trace.injected().any(is_expired)
        || trace
            .watches
            .iter()
            .any(|it| late_change(trace, it).is_some())
}

fn loss<'t>(trace: &Trace, call: &'t Call) -> Option<Loss<'t>> {
    let (error, request) = (call.error()?, &call.request);
    match request {
        _ if error.ends_with(INVALID_AUTH_TOKEN) => {
            let expiries = trace
                .injected()
                .filter(|it| it.fault.kind == Kind::TokenExpiry);
            Some(Loss::Token(
                expiries.filter(|it| Some(it.began) <= call.ended).count(),
            ))
        }
        Request::KeepAlive(lease) | Request::Lock(_, lease) if error == LEASE_NOT_FOUND => {
            Some(Loss::Lease(*lease))
        }
        _ if error == LEASE_NOT_FOUND => {
            let mut leases = request.puts().into_iter().map(|put| put.lease);
            leases.find(|lease| *lease != 0).map(Loss::Lease)
        }
        Request::Watch(it) if error == COMPACTED => Some(Loss::Revision(
            Keys(&it.key, &it.range_end),
            it.start_revision,
        )),
        Request::Range(it) if error == COMPACTED => {
            Some(Loss::Revision(Keys(&it.key, &it.range_end), it.revision))
        }
        _ => None,
    }
}

/// Checks the `attempts` that failed because of `loss`.
fn stuck_on(trace: &Trace, loss: Loss<'_>, attempts: &[usize]) -> Option<Finding> {
    let (first, last) = (&trace.calls[attempts[0]], &trace.calls[*attempts.last()?]);
    let duration = last.sent.checked_sub(first.ended?)?;
    let replaces = |call: &Call| match (loss, &call.request) {
        (Loss::Lease(_), Request::LeaseGrant) | (Loss::Token(_), Request::Login) => true,
        (Loss::Revision(keys, lost), Request::Watch(watch)) => {
            keys.overlaps(Keys(&watch.key, &watch.range_end)) && watch.start_revision != lost
        }
        (Loss::Revision(keys, lost), Request::Range(range)) => {
            matches!(first.request, Request::Range(_))
                && keys.overlaps(Keys(&range.key, &range.range_end))
                && range.revision != lost
        }
        _ => false,
    };
    let is_stuck = |attempts: &[usize], count_min: usize, time_min: Duration| {
        let rounds = trace.attempts(attempts);
        rounds.len() >= count_min && rounds[0].ended.is_some_and(|it| it + time_min <= last.sent)
    };
    // A replacement may belong to another part of the program, so the attempts must end with it.
    let replaced = (attempts[0]..trace.calls.len()).find(|it| replaces(&trace.calls[*it]));
    let remaining = &attempts[attempts.partition_point(|it| Some(*it) < replaced)..];
    if !is_stuck(remaining, STUCK_ATTEMPTS, STUCK_TIME) {
        return None;
    }
    // The next keep-alive, which is where clients handle a lost lease, may not be due yet.
    let is_early = matches!(loss, Loss::Lease(lease) if trace.is_revoked_by_fault(lease));
    let is_proven = replaced.is_none()
        && !is_early
        && is_stuck(attempts, PROOF_ATTEMPTS, PROOF_TIME)
        && !could_recover(trace, last.sent, trace.end);
    let lost = match loss {
        Loss::Lease(lease) => format!("expired lease {lease}"),
        Loss::Revision(keys, revision) => format!("compacted revision {revision} of {keys}"),
        Loss::Token(_) => "its expired token".to_owned(),
    };
    let count = attempts.len();
    let message = format!("the client used {lost} {count} times over {duration:.1?}");
    let calls = [attempts[0], attempts[1], *attempts.last()?];
    Some(Verdict::NoRecovery.found(is_proven, last.sent, &calls, message))
}

/// Returns whether the client had enough time to recover between `from` and `to`. Faults that
/// affect single messages do not keep it from trying.
fn could_recover(trace: &Trace, from: Time, to: Time) -> bool {
    let hides_attempts = |kind| matches!(kind, Kind::Crash | Kind::Blackhole | Kind::Restore);
    trace.time_without(from, to, hides_attempts) >= RECOVERY_TIME
}

/// Returns the last change to the keys of a broken watch, if the client had time to resume by then.
fn late_change(trace: &Trace, watch: &Watch) -> Option<Revision> {
    let (ended, _) = watch.ended.filter(|(_, end)| *end != WatchEnd::Closed)?;
    let (last, _) = changes_from(trace, watch, watch.next, None).last()?;
    could_recover(trace, ended, trace.history[&last].at).then_some(last)
}

fn abandoned_watch(trace: &Trace, watch: &Watch) -> Option<Finding> {
    let (interrupted, last_change) = (interrupted_at(trace, watch)?, late_change(trace, watch)?);
    let until = trace.history[&last_change].at;
    let replaces = |call: &Call| match &call.request {
        Request::Watch(it) => Keys(&it.key, &it.range_end).contains(watch.keys().0),
        // A client can fall back to polling, or find what it was waiting for in a list.
        request => request.ranges().iter().any(|it| {
            call.sent < until && !it.count_only && Keys(&it.key, &it.range_end) == watch.keys()
        }),
    };
    let mut later = trace.calls[watch.call + 1..].iter();
    if later.any(|it| it.sent >= interrupted && replaces(it)) {
        return None;
    }
    let message = format!(
        "the client never resumed its watch on {}, and missed revisions {}-{last_change}",
        watch.keys(),
        watch.next
    );
    Some(Verdict::NoRecovery.found(false, until, &[watch.call], message))
}

/// Checks that the client requested a new lease after a fault had taken its last one.
fn abandoned_lease(trace: &Trace) -> Option<Finding> {
    let takes_lease = |kind| matches!(kind, Kind::LeaseExpiry | Kind::LeaseRevoke);
    let fault = trace.injected().rfind(|it| takes_lease(it.fault.kind))?;
    let lost = fault.ended?;
    let is_grant = |call: &Call| call.request == Request::LeaseGrant;
    let grant = trace.calls.iter().rposition(is_grant)?;
    let until = connected_until(trace);
    if trace.calls[grant].sent >= fault.began || !could_recover(trace, lost, until) {
        return None;
    }
    let message = format!(
        "the client lost its lease, and did not request a new one in the remaining {:.1?}",
        until - lost
    );
    Some(Verdict::NoRecovery.found(false, until, &[grant], message))
}

/// Checks that the client replaced the keys of an expired lease. A new lease alone does not.
fn abandoned_key(trace: &Trace) -> Option<Finding> {
    let until = connected_until(trace);
    let leased = |call: &Call, lease| call.request.puts().iter().any(|put| put.lease == lease);
    let mut seen = BTreeSet::new();
    trace.calls.iter().find_map(|call| {
        let Loss::Lease(lease) = loss(trace, call)? else {
            return None;
        };
        if !seen.insert(lease) || !could_recover(trace, call.ended?, until) {
            return None;
        }
        let index = trace
            .calls
            .iter()
            .position(|it| it.committed().is_some() && leased(it, lease))?;
        let key = &trace.calls[index]
            .request
            .puts()
            .into_iter()
            .find(|it| it.lease == lease)?
            .key;
        let replaces = |it: &Call| {
            !leased(it, lease)
                && it
                    .request
                    .writes()
                    .iter()
                    .any(|keys| directory(keys.0) == directory(key))
        };
        let message = format!(
            "the client lost {} with lease {lease}, and never wrote it again",
            Keys(key, &[])
        );
        let is_abandoned = !trace.calls[index..].iter().any(replaces);
        is_abandoned.then(|| Verdict::NoRecovery.found(false, until, &[index], message))
    })
}

/// Checks that a client whose last requests failed did not just stop.
fn silence(trace: &Trace) -> Option<Finding> {
    let is_kv = |call: &&Call| !matches!(call.request, Request::KeepAlive(_) | Request::Watch(_));
    let calls = trace.calls.iter().enumerate().rev();
    let mut calls = calls.filter(|(_, call)| is_kv(call));
    let (index, last) = calls.next().filter(|(_, it)| it.success().is_none())?;
    // A lock request blocks for as long as another client holds the lock.
    if matches!(last.request, Request::Lock(..) | Request::Other(_)) {
        return None;
    }
    let failed = calls.take_while(|(_, call)| call.success().is_none());
    let since = failed.last().map_or(last.sent, |(_, call)| call.sent);
    let until = connected_until(trace);
    let healthy = trace.time_without(since, until, |_| true);
    let message = format!("no request succeeded in the last {healthy:.1?} without faults");
    let is_stuck = healthy >= 2 * RECOVERY_TIME;
    is_stuck.then(|| Verdict::NoRecovery.found(false, until, &[index], message))
}

/// Returns the last time at which the client had a connection.
fn connected_until(trace: &Trace) -> Time {
    let closed = trace
        .connections
        .iter()
        .map(|it| it.closed.unwrap_or(trace.end));
    closed.max().unwrap_or_default().min(trace.end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trace::fixture::{Run, acquire, ms, put};
    use crate::verdict::finding::Severity::{self, Error, Warning};

    fn severities(run: Run) -> Vec<Severity> {
        let findings = check(&run.finish());
        findings.iter().map(|finding| finding.severity).collect()
    }

    #[test]
    fn repeating_a_hopeless_request_is_an_error_unless_the_client_moves_on() {
        for (request, error, remedy) in [
            (Request::KeepAlive(7), LEASE_NOT_FOUND, Request::LeaseGrant),
            (put("k", "v"), INVALID_AUTH_TOKEN, Request::Login),
        ] {
            for (interval_ms, recovers, expected) in [
                (600, false, vec![Error]),
                (400, false, vec![Warning]),
                (600, true, vec![]),
                (100, false, vec![]),
            ] {
                let mut run = Run::new();
                run.fault(Kind::TokenExpiry, 0, 0);
                for attempt in 0..5 {
                    run.at(attempt * interval_ms).fail(request.clone(), error);
                }
                if recovers {
                    run.call(remedy.clone());
                }
                assert_eq!(severities(run), expected, "{error} {interval_ms}");
            }
        }
    }

    #[test]
    fn concurrent_requests_count_as_one_attempt() {
        let mut run = Run::new();
        run.fault(Kind::LeaseExpiry, 0, 0);
        for time_ms in [0, 1, 2, 1500] {
            run.at(time_ms).fail(Request::KeepAlive(7), LEASE_NOT_FOUND);
        }
        run.trace.calls[0].ended = Some(ms(100));
        assert_eq!(severities(run), []);
    }

    #[test]
    fn rewatching_a_compacted_revision_is_an_error() {
        let mut run = Run::new();
        run.fault(Kind::Compact, 0, 0);
        for attempt in 0..5 {
            let mut stream = run.at(attempt * 600).watch("/a/", 1);
            run.cancel_as_compacted(&mut stream);
        }
        assert_eq!(severities(run), [Error]);
    }

    #[test]
    fn a_watch_that_is_never_resumed_warns_once_the_client_has_had_time() {
        for (last_write_ms, expected) in [(1000, vec![]), (3000, vec![Warning])] {
            let mut run = Run::new();
            let mut stream = run.watch("/a/", 0);
            run.fault(Kind::Reset, 0, 0);
            run.end(&mut stream, WatchEnd::Broken);
            run.at(last_write_ms).call(put("/a/1", "v"));
            assert_eq!(severities(run), expected);
        }
    }

    #[test]
    fn a_lease_that_is_never_replaced_warns() {
        for (is_replaced, expected) in [(true, vec![]), (false, vec![Warning])] {
            let mut run = Run::new();
            run.call(Request::LeaseGrant);
            run.at(10).fault(Kind::LeaseExpiry, 0, 1000);
            run.at(4000);
            if is_replaced {
                run.call(Request::LeaseGrant);
            }
            assert_eq!(severities(run), expected);
        }
    }

    #[test]
    fn a_client_that_stops_after_a_failure_warns() {
        let mut run = Run::new();
        run.fault(Kind::LostRequest, 0, 0);
        run.lose_request(put("k", "v"));
        run.at(4000);
        assert_eq!(severities(run), [Warning]);
    }

    #[test]
    fn an_unrelated_grant_or_giving_up_leaves_a_warning() {
        for (other, end_ms) in [(Request::LeaseGrant, 3000), (put("k", "v"), 9000)] {
            let mut run = Run::new();
            run.fault(Kind::Reset, 0, 0);
            for attempt in 0..6 {
                run.at(attempt * 600)
                    .fail(Request::KeepAlive(7), LEASE_NOT_FOUND);
                run.call(other.clone());
            }
            run.at(end_ms);
            assert_eq!(severities(run), [Warning]);
        }
    }

    #[test]
    fn a_new_lease_does_not_replace_the_keys_of_the_old_one() {
        for (key, expected) in [("/nodes/a", vec![]), ("/other/a", vec![Warning])] {
            let mut run = Run::new();
            run.call(acquire("/nodes/a", 7));
            run.fault(Kind::LeaseExpiry, 0, 0);
            run.fail(Request::KeepAlive(7), LEASE_NOT_FOUND);
            run.call(Request::LeaseGrant);
            run.at(4000).call(acquire(key, 8));
            assert_eq!(severities(run), expected);
        }
    }

    #[test]
    fn idle_time_before_a_failure_does_not_count() {
        let mut run = Run::new();
        run.call(put("k", "v"));
        run.at(9000).fault(Kind::LostRequest, 0, 0);
        run.lose_request(put("k", "v"));
        assert_eq!(severities(run), []);
    }
}
