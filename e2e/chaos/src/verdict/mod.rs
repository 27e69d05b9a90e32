//! Verdicts on the client. Each is a pure function of the trace.
//!
//! Every verdict follows two rules, and its module gives the argument:
//!
//! - An error needs a proof. Traffic that a slower, differently configured or concurrent correct
//!   client could send is at most a warning.
//! - Traffic that may be unrelated can lower an error to a warning, but does not remove a finding.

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

/// Returns whether the run put the client in the situation that `verdict` checks.
pub(crate) fn is_exercised(trace: &Trace, verdict: Verdict) -> bool {
    match verdict {
        Verdict::MissedEvents => watch::is_exercised(trace),
        Verdict::DuplicateWrite => duplicate::is_exercised(trace),
        Verdict::UnfencedWrite => fencing::is_exercised(trace),
        Verdict::NoRecovery => recovery::is_exercised(trace),
        Verdict::NoBackoff => backoff::is_exercised(trace),
        Verdict::NoFailover => failover::is_exercised(trace),
    }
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

#[cfg(test)]
mod tests {
    use clap::ValueEnum as _;

    use super::*;
    use crate::trace::WatchEnd;
    use crate::trace::fixture::{Run, acquire, put};

    #[test]
    fn a_verdict_is_exercised_only_by_its_own_situation() {
        let mut seen = BTreeSet::new();
        let mut newly_exercised = |run: &Run| {
            let all = Verdict::value_variants().iter().copied();
            Vec::from_iter(all.filter(|it| is_exercised(&run.trace, *it) && seen.insert(*it)))
        };
        let mut run = Run::new();
        run.fault(Kind::Reset, 0, 0);
        run.call(acquire("lock/a", 0xa));
        let mut stream = run.watch("/a/", 0);
        run.end(&mut stream, WatchEnd::Broken);
        assert_eq!(newly_exercised(&run), []);
        run.call(put("/a/1", "v"));
        assert_eq!(newly_exercised(&run), [Verdict::MissedEvents]);
        run.lose_response(put("k", "v"));
        assert_eq!(newly_exercised(&run), [Verdict::DuplicateWrite]);
        run.expire("lock/a");
        assert_eq!(newly_exercised(&run), [Verdict::UnfencedWrite]);
        run.fail(put("k", "v"), "no space");
        assert_eq!(newly_exercised(&run), [Verdict::NoBackoff]);
        run.at(3000).call(put("/a/2", "v"));
        assert_eq!(newly_exercised(&run), [Verdict::NoRecovery]);
        run.fault(Kind::Crash, 0, 2500);
        run.trace.finish(std::time::Duration::from_secs(6));
        assert_eq!(newly_exercised(&run), [Verdict::NoFailover]);
    }
}
