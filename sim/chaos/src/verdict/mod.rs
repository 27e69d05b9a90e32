//! Verdicts on the client. Each is a pure function of the trace.
//!
//! An error needs evidence that no timing or timeout setting can explain. Behavior that a slower or
//! differently configured client would also show is only a warning.

mod backoff;
mod duplicate;
mod failover;
mod fencing;
mod finding;
mod recovery;
mod watch;

use std::collections::BTreeSet;

use quorate_sim::scenario::chaos::Kind;

pub(crate) use self::finding::{Finding, Severity, Verdict};
use crate::trace::{Injection, Trace};

/// Returns at most one finding for each verdict, errors first.
pub(crate) fn judge(trace: &Trace) -> Vec<Finding> {
    let checks = [
        watch::check,
        duplicate::check,
        fencing::check,
        recovery::check,
        backoff::check,
        failover::check,
    ];
    let worst = |findings: Vec<Finding>| findings.into_iter().min_by_key(|it| (it.severity, it.at));
    let findings = checks.into_iter().filter_map(|check| worst(check(trace)));
    let mut findings: Vec<_> = findings.collect();
    findings.sort_by_key(|finding| finding.severity);
    findings
}

/// Returns the plan indexes of the faults that started, ordered from most to least likely to have
/// caused `finding`. Without a finding, the latest fault is the most likely.
pub(crate) fn suspects(trace: &Trace, finding: Option<&Finding>) -> Vec<usize> {
    use Kind::*;
    let usual_causes: &[Kind] = match finding.map(|it| it.verdict) {
        Some(Verdict::MissedEvents) => &[WatchReset, Delay, Restore],
        Some(Verdict::DuplicateWrite) => &[LostResponse],
        Some(Verdict::UnfencedWrite) => &[LeaseExpiry, LeaseRevoke],
        Some(Verdict::NoRecovery) => &[LeaseExpiry, LeaseRevoke, WatchReset, TokenExpiry],
        Some(Verdict::NoBackoff) => &[NoSpace, Overload],
        Some(Verdict::NoFailover) => &[Crash, Partition, Blackhole],
        None => &[],
    };
    let at = finding.map_or(trace.end, |finding| finding.at);
    let rank = |it: &&Injection| {
        let is_usual = usual_causes.contains(&it.fault.kind);
        (it.began > at, !is_usual, at.abs_diff(it.began))
    };
    let mut faults: Vec<_> = trace.faults.iter().collect();
    faults.sort_by_key(rank);
    let mut seen = BTreeSet::new();
    let planned = faults.iter().filter_map(|it| it.planned);
    planned.filter(|index| seen.insert(*index)).collect()
}
