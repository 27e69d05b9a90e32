//! Retries without backoff.
//!
//! An error needs a long series of identical requests, each sent right after the previous one
//! failed. Different requests may be a batch that retries nothing, overlapping ones come from
//! several callers, and a short series may be a bounded retry. Those are warnings.

use std::collections::BTreeMap;
use std::time::Duration;

use super::finding::{Finding, Verdict};
use crate::trace::{Call, Request, Time, Trace};

const WINDOW: Duration = Duration::from_secs(1);
/// The number of failures within `WINDOW` that is too many. etcd's Go client, which waits 25 ms
/// after trying two members, sends 80.
const FAILURES_MAX: usize = 150;
/// A retry that follows a failure this quickly did not wait.
const IMMEDIATE: Duration = Duration::from_millis(4);
/// The number of failures within `WINDOW` that is too many if the retries did not wait.
const IMMEDIATE_FAILURES_MAX: usize = 40;

pub(super) fn check(trace: &Trace) -> Vec<Finding> {
    if trace.faults.is_empty() {
        return Vec::new();
    }
    let mut failures = BTreeMap::<_, Vec<usize>>::new();
    for (index, call) in trace.calls.iter().enumerate() {
        // A connection that closes fails all of its pending calls at once, without any retry.
        if call.error().is_some() && !matches!(call.request, Request::Other(_)) {
            let keys = call.request.keys();
            let lease_request = keys.is_empty().then(|| call.request.fingerprint());
            let group = (keys, lease_request, call.error());
            failures.entry(group).or_default().push(index);
        }
    }
    let requests = failures.values().filter_map(|it| requests(trace, it));
    requests.collect()
}

pub(super) fn is_exercised(trace: &Trace) -> bool {
    let is_rejected = |it: &Call| it.error().is_some() && !matches!(it.request, Request::Other(_));
    !trace.faults.is_empty() && trace.calls.iter().any(is_rejected)
}

/// Checks calls that have the same keys and failed with the same error.
fn requests(trace: &Trace, indexes: &[usize]) -> Option<Finding> {
    let calls: Vec<&Call> = indexes.iter().map(|it| &trace.calls[*it]).collect();
    let times: Vec<_> = calls.iter().map(|call| call.sent).collect();
    let burst = busiest_window(&times)?;
    let (indexes, calls) = (&indexes[burst.clone()], &calls[burst]);
    // Many callers that each wait can reach any rate together, but their requests then overlap.
    let waits = calls
        .windows(2)
        .map(|it| it[1].sent.checked_sub(it[0].ended?));
    let waits: Vec<_> = waits.collect();
    let immediate = waits.iter().flatten().filter(|wait| **wait < IMMEDIATE);
    let is_tight = immediate.count() * 10 >= calls.len() * 7;
    let is_proven = is_tight
        && calls.len() >= FAILURES_MAX
        && waits.iter().all(Option::is_some)
        && calls
            .iter()
            .all(|it| it.request.fingerprint() == calls[0].request.fingerprint());
    if !is_tight && calls.len() < FAILURES_MAX {
        return None;
    }
    let message = format!(
        "the client sent {} requests like `{}` within a second, and each failed with \"{}\"",
        calls.len(),
        calls[0].request,
        calls[0].error()?
    );
    Some(Verdict::NoBackoff.found(is_proven, calls[3].sent, &indexes[..4], message))
}

/// Returns the longest range of the sorted `times` that fits in `WINDOW`, unless it is short.
fn busiest_window(times: &[Time]) -> Option<std::ops::Range<usize>> {
    let window = |first: usize| first..times.partition_point(|it| *it < times[first] + WINDOW);
    let longest = (0..times.len()).rev().map(window).max_by_key(|it| it.len());
    longest.filter(|window| window.len() >= IMMEDIATE_FAILURES_MAX)
}

#[cfg(test)]
mod tests {
    use quorate_sim::scenario::chaos::Kind;

    use super::*;
    use crate::trace::fixture::{Run, ms, put};
    use crate::verdict::finding::Severity::{Error, Warning};

    #[test]
    fn revoking_many_expired_leases_is_not_retrying() {
        let mut run = Run::new();
        run.fault(Kind::LeaseExpiry, 0, 0);
        (0..300).for_each(|lease| run.fail(Request::LeaseRevoke(lease), "not found"));
        assert!(check(&run.finish()).is_empty());
    }

    #[test]
    fn overlapping_requests_come_from_several_callers_and_only_warn() {
        let mut run = Run::new();
        run.fault(Kind::NoSpace, 0, 5000);
        (0..300).for_each(|time_ms| run.at(time_ms).fail(put("k", "v"), "no space"));
        run.trace.calls[100].ended = Some(ms(105));
        assert_eq!(check(&run.finish())[0].severity, Warning);
    }

    #[test]
    fn only_immediate_retries_are_an_error() {
        for (interval_ms, expected) in [(1, Some(Error)), (5, Some(Warning)), (12, None)] {
            let mut run = Run::new();
            run.fault(Kind::NoSpace, 0, 5000);
            for attempt in 0..300 {
                let request = put("k", "v");
                run.at(attempt * interval_ms).fail(request, "no space");
            }
            let severity = check(&run.finish()).first().map(|it| it.severity);
            assert_eq!(severity, expected, "{interval_ms}");
        }
    }

    #[test]
    fn a_batch_of_different_writes_only_warns() {
        let mut run = Run::new();
        run.fault(Kind::NoSpace, 0, 5000);
        (0..300).for_each(|it| run.at(it).fail(put("k", &it.to_string()), "no space"));
        assert_eq!(check(&run.finish())[0].severity, Warning);
    }
}
