//! Diagnoses faults that recur, although the cluster works between them: crashes and elections.

use super::finding::{Finding, finding};
use super::peers::Peer;

/// Both metrics count the last five minutes.
pub(super) const CRASHES: &str = "quorate_recent_crashes";
const ELECTIONS: &str = "quorate_recent_elections";

/// A member is reported at this many crashes. A power loss, or a rolling restart with SIGKILL,
/// crashes every member once.
const MEMBER_CRASHES_MAX: f64 = 2.0;

/// Below this many crashes in the whole cluster, the finding is only a warning.
const CLUSTER_CRASHES_MAX: f64 = 3.0;

/// Elections are reported at this many. A cluster that starts, grows and loses a leader needs three.
const ELECTIONS_MAX: f64 = 4.0;

pub(super) fn check_crashes(own: Peer<'_>, all: &[Peer<'_>]) -> Option<Finding> {
    let (count, total) = (own.metric(CRASHES)?, sum(all, CRASHES));
    (count >= MEMBER_CRASHES_MAX).then(|| {
        let mut problem =
            format!("repeated crashes: it restarted {count} times in the last 5 minutes");
        if total > count {
            problem += &format!(", and other members {} more", total - count);
        }
        finding(
            problem + ", without a clean shutdown",
            "read the member's log before its last start, and check for the OOM killer (`dmesg`) \
             and for a failing liveness probe",
        )
        .warning_if(total < CLUSTER_CRASHES_MAX)
    })
}

/// The winner of an election is not its cause, so this finding concerns all members.
pub(super) fn check_elections(all: &[Peer<'_>]) -> Option<Finding> {
    let count = sum(all, ELECTIONS);
    (count >= ELECTIONS_MAX).then(|| {
        finding(
            format!(
                "repeated elections: the cluster had to elect a leader {count} times in the last 5 \
                 minutes"
            ),
            "search the logs for \"lost leader\", and check those leaders for crashes, pauses and \
             network faults; raise --election-timeout if the members are far apart",
        )
    })
}

fn sum(all: &[Peer<'_>], metric: &str) -> f64 {
    all.iter().filter_map(|it| it.metric(metric)).sum()
}

#[cfg(test)]
mod tests {
    use quorate_net::member_report::MemberReport;

    use super::*;
    use crate::health::peers::tests::check_each;

    fn verdicts(
        metric: &str,
        counts: [u32; 3],
        check: impl Fn(Peer<'_>, &[Peer<'_>]) -> Option<Finding>,
    ) -> [&'static str; 3] {
        let [a, b, c] = counts.map(|it| format!("{metric} {it}\n"));
        check_each([&a, &b, &c], &MemberReport::default(), check).map(|it| match it {
            None => "",
            Some(finding) if finding.is_warning => "warning",
            Some(_) => "cause",
        })
    }

    #[test]
    fn only_members_that_crash_repeatedly_are_reported() {
        let verdicts = |counts| verdicts(CRASHES, counts, check_crashes);
        assert_eq!(verdicts([1, 1, 1]), [""; 3]);
        assert_eq!(verdicts([0, 2, 0]), ["", "warning", ""]);
        assert_eq!(verdicts([0, 3, 0]), ["", "cause", ""]);
        assert_eq!(verdicts([2, 2, 1]), ["cause", "cause", ""]);
    }

    #[test]
    fn the_elections_of_all_members_add_up() {
        let verdicts = |counts| verdicts(ELECTIONS, counts, |_, all| check_elections(all));
        assert_eq!(verdicts([2, 1, 0]), [""; 3]);
        assert_eq!(verdicts([2, 2, 0]), ["cause"; 3]);
    }
}
