//! No failover: the client stays with a faulty member although two others are healthy.
//!
//! This is always a warning. An outage lasts seconds, and a correct client with a longer timeout, a
//! higher failure threshold or a single endpoint sends the same traffic. Requests are judged in
//! groups, so that one part of a program that fails over does not hide another that does not.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use quorate_sim::scenario::chaos::Kind;

use super::finding::{Finding, Verdict};
use super::watch::changes_from;
use crate::trace::{Call, Injection, Request, Time, Trace, Watch, directory};

/// An outage must last this long before the client is expected to leave the member.
const OUTAGE_MIN: Duration = Duration::from_secs(2);
/// gRPC clients send pings at most every 10 seconds, so they notice a blackhole no sooner.
const BLACKHOLE_MIN: Duration = Duration::from_secs(30);
/// The request that triggers a fault arrives at most this long before the fault begins.
const TRIGGER_DELAY: Duration = Duration::from_millis(2);
/// A single failed attempt is no evidence: the client may still be waiting for its timeout.
const ATTEMPTS_MIN: usize = 2;

pub(super) fn check(trace: &Trace) -> Vec<Finding> {
    let mut findings = Vec::new();
    for fault in trace.injected() {
        let outage = fault.began..fault.ended.unwrap_or(trace.end).min(trace.end);
        let duration = outage.end.saturating_sub(outage.start);
        let (state, silence_min) = match fault.fault.kind {
            Kind::Crash => ("down", Duration::MAX),
            Kind::Partition => ("partitioned", OUTAGE_MIN),
            Kind::Blackhole => ("unresponsive", BLACKHOLE_MIN),
            _ => continue,
        };
        if duration < OUTAGE_MIN {
            continue;
        }
        let mut watches = trace.watches.iter().filter(|_| duration >= silence_min);
        let stayed = stuck_requests(trace, fault, &outage)
            .or_else(|| watches.find_map(|watch| stuck_watch(trace, fault, &outage, watch)));
        findings.extend(stayed.map(|(calls, behavior)| {
            let member = fault.member + 1;
            let message = format!("m{member} was {state} for {duration:.1?}, but {behavior}");
            Verdict::NoFailover.found(false, outage.end, &calls, message)
        }));
    }
    findings
}

pub(super) fn is_exercised(trace: &Trace) -> bool {
    trace.injected().any(|it| {
        let ended = it.ended.unwrap_or(trace.end).min(trace.end);
        let period = it.began.saturating_sub(OUTAGE_MIN)..ended;
        matches!(
            it.fault.kind,
            Kind::Crash | Kind::Partition | Kind::Blackhole
        ) && ended >= it.began + OUTAGE_MIN
            && calls_during(trace, &period).any(|(_, call)| call.member == it.member)
    })
}

fn calls_during<'t>(
    trace: &'t Trace,
    outage: &Range<Time>,
) -> impl Iterator<Item = (usize, &'t Call)> {
    let first = trace
        .calls
        .partition_point(|it| it.sent + TRIGGER_DELAY < outage.start);
    let (calls, end) = (trace.calls.iter().enumerate().skip(first), outage.end);
    calls.take_while(move |(_, call)| call.sent < end)
}

/// Checks the requests on each directory, and then all requests together.
fn stuck_requests(
    trace: &Trace,
    fault: &Injection,
    outage: &Range<Time>,
) -> Option<(Vec<usize>, String)> {
    let all: Vec<_> = calls_during(trace, outage).collect();
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for &(index, call) in &all {
        let keys = call.request.keys();
        groups
            .entry(keys.first().map(|it| directory(it.0)))
            .or_default()
            .push((index, call));
    }
    groups
        .values()
        .chain([&all])
        .find_map(|calls| stuck_group(trace, fault, outage, calls))
}

/// Checks whether `calls` kept going to the faulty member, and never to another.
fn stuck_group(
    trace: &Trace,
    fault: &Injection,
    outage: &Range<Time>,
    calls: &[(usize, &Call)],
) -> Option<(Vec<usize>, String)> {
    let on = |is_faulty: bool| {
        let calls = calls.iter();
        calls.filter(move |(_, call)| (call.member == fault.member) == is_faulty)
    };
    // A read that returns less than the cluster had committed long before is stale.
    let is_stale = |call: &Call| {
        let revision = call.success().map(|reply| reply.revision);
        let newer = revision.and_then(|it| trace.history.range(it.successor()..).next());
        matches!(call.request, Request::Range(_))
            && newer.is_some_and(|(_, commit)| commit.at + OUTAGE_MIN / 2 <= call.sent)
    };
    let stale: Vec<_> = on(true).filter(|(_, call)| is_stale(call)).collect();
    if let [(first, read), .., (last, _)] = stale[..]
        && !on(false).any(|(_, call)| call.request == read.request)
    {
        let behavior = format!(
            "the client kept getting stale results for `{}`",
            read.request
        );
        return Some((vec![*first, *last], behavior));
    }
    let failed = on(true).filter(|(_, call)| call.has_failed());
    let failed: Vec<_> = failed.map(|(index, _)| *index).collect();
    if on(false).next().is_some() {
        return None;
    }
    if trace.attempts(&failed).len() >= ATTEMPTS_MIN {
        let count = failed.len();
        let behavior =
            format!("the client sent it {count} failing requests and tried them nowhere else");
        return Some((vec![failed[0], failed[count - 1]], behavior));
    }
    let hangs = |call: &Call| {
        let ended = call.ended.unwrap_or(outage.end).min(outage.end);
        let is_kv = !call.request.reads().is_empty() || !call.request.writes().is_empty();
        is_kv && call.lacks_deadline && ended >= call.sent + OUTAGE_MIN
    };
    if let Some((index, call)) = on(true).find(|(_, call)| hangs(call)) {
        let behavior = format!(
            "the client kept waiting for `{}`, which has no deadline",
            call.request
        );
        return Some((vec![*index], behavior));
    }
    // A stopped member refuses connections, so those attempts are not in the trace.
    let next = trace.calls.partition_point(|it| it.sent < outage.end);
    let has_waited = fault.fault.kind == Kind::Crash
        && trace
            .calls
            .get(next)
            .is_some_and(|it| it.sent < outage.end + OUTAGE_MIN)
        && trace.calls.iter().all(|it| it.member == fault.member);
    let behavior = "the client waited for it and used no other member".to_owned();
    has_waited.then(|| (vec![next], behavior))
}

/// Checks whether `watch` stayed on the faulty member while its keys changed.
fn stuck_watch(
    trace: &Trace,
    fault: &Injection,
    outage: &Range<Time>,
    watch: &Watch,
) -> Option<(Vec<usize>, String)> {
    let call = &trace.calls[watch.call];
    let deadline = outage.end - OUTAGE_MIN / 2;
    let is_open = watch.ended.is_none_or(|(ended, _)| ended >= outage.end);
    if call.member != fault.member || watch.created + OUTAGE_MIN > outage.end || !is_open {
        return None;
    }
    let mut changes = changes_from(trace, watch, watch.start, None);
    changes.find(|(it, _)| (outage.start..deadline).contains(&trace.history[it].at))?;
    let is_replaced = calls_during(trace, outage).any(|(_, other)| {
        let is_watch = matches!(other.request, Request::Watch(_));
        let keys = if is_watch {
            other.request.keys()
        } else {
            other.request.reads()
        };
        other.member != fault.member && keys.contains(&watch.keys())
    });
    let behavior = format!(
        "the watch on {} stayed there and got no events",
        watch.keys()
    );
    (!is_replaced).then(|| (vec![watch.call], behavior))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trace::WatchEnd;
    use crate::trace::fixture::{Run, list, put};
    use crate::verdict::finding::Severity::Warning;

    #[test]
    fn repeated_failures_on_one_member_warn_unless_another_is_tried() {
        for (duration_ms, last_member, warns) in
            [(2500, 0, true), (2500, 1, false), (1500, 0, false)]
        {
            let mut run = Run::new();
            run.fault(Kind::Blackhole, 0, duration_ms);
            run.at(100).lose_request(put("k", "v"));
            run.at(600).lose_request(put("k", "v"));
            run.at(1100).on(last_member).lose_request(put("k", "v"));
            run.at(5000);
            assert_eq!(!check(&run.finish()).is_empty(), warns);
        }
    }

    #[test]
    fn a_watch_that_stays_on_a_partitioned_member_warns() {
        for leaves in [false, true] {
            let mut run = Run::new();
            let mut stream = run.watch("/a/", 0);
            run.at(100).fault(Kind::Partition, 0, 2500);
            run.at(200).on(1).call(put("/a/1", "v"));
            if leaves {
                run.at(1200).end(&mut stream, WatchEnd::Broken);
            }
            run.at(5000);
            assert_eq!(check(&run.finish()).is_empty(), leaves);
        }
    }

    #[test]
    fn waiting_through_an_outage_warns_only_without_a_deadline() {
        for lacks_deadline in [false, true] {
            let mut run = Run::new();
            run.fault(Kind::Blackhole, 0, 2500);
            run.call(put("k", "v"));
            let call = &mut run.trace.calls[0];
            (call.lacks_deadline, call.ended) = (lacks_deadline, Some(OUTAGE_MIN));
            run.at(5000);
            assert_eq!(!check(&run.finish()).is_empty(), lacks_deadline);
        }
    }

    #[test]
    fn rejections_warn_despite_unrelated_traffic_unless_they_arrive_together() {
        for (is_one_stream_error, expected) in [(false, Some(Warning)), (true, None)] {
            let mut run = Run::new();
            run.fault(Kind::Partition, 0, 2500);
            for time_ms in [500, 1000, 1500] {
                run.at(time_ms).fail(Request::KeepAlive(7), "no leader");
            }
            if is_one_stream_error {
                run.trace.calls[0].ended = Some(OUTAGE_MIN);
            }
            run.on(1).call(put("/other/k", "v"));
            run.at(5000);
            assert_eq!(check(&run.finish()).first().map(|it| it.severity), expected);
        }
    }

    #[test]
    fn stale_reads_from_a_partitioned_member_warn() {
        let mut run = Run::new();
        run.fault(Kind::Partition, 0, 2500);
        run.at(100).on(1).call(put("/a/1", "v"));
        for time_ms in [1500, 2000] {
            run.at(time_ms).on(0).call(list("/a/"));
            let read = run.trace.calls.last_mut().unwrap();
            read.reply.as_mut().unwrap().revision.number = 1;
        }
        run.at(5000);
        assert!(check(&run.finish())[0].message.contains("stale results"));
    }
}
