//! Diagnoses the links between members from the results of their probes.

use quorate_net::peer::probe_history::ProbeSummary;

use super::diagnosis::MemberState;
use super::finding::{Finding, Unchecked, finding, unchecked};
use super::peers::Peer;

/// Members probe each other every four seconds, so a probe can predate a younger process.
const UPTIME_SECONDS_MIN: f64 = 10.0;

/// A link is lossy if this many of the last 15 probes from one end were late.
const LATE_PROBES_MAX: f64 = 4.0;

const REACHABLE: &str = "quorate_peer_reachable";

/// Reports the peers to which `own` cannot connect, except those that are reported as down.
pub(super) fn check(
    own: Peer<'_>,
    all: &[Peer<'_>],
    now: i64,
) -> (Vec<Finding>, Option<Unchecked>) {
    let (mut findings, mut skipped) = (Vec::new(), None);
    let is_young = |it: &Peer<'_>| {
        let started = it.metric("process_start_time_seconds");
        started.is_some_and(|it| (now as f64 - it).abs() < UPTIME_SECONDS_MIN)
    };
    let metrics = own.state.map(MemberState::metrics);
    for (labels, reachable) in metrics.iter().flat_map(|it| it.series(REACHABLE)) {
        let id = labels.first().map_or("", |it| &it.1);
        let id = u64::from_str_radix(id, 16).unwrap_or_default();
        let peer = all.iter().find(|it| it.id == id);
        let is_open = reachable > 0.0;
        let failures = own.probe("quorate_peer_connect_failures", id);
        let failures = failures.unwrap_or_default();
        let is_lasting = failures >= ProbeSummary::OUTAGE_FAILURES as f64;
        if is_open && failures == 0.0 {
            continue;
        }
        if is_young(&own) || peer.is_some_and(is_young) {
            skipped = Some(unchecked("peer links", "a member has just started"));
        } else if !is_open && peer.is_some_and(|it| it.state.is_none()) {
            // That member is down, and has its own finding.
        } else if is_lasting {
            let name = peer.map_or_else(|| format!("{id:x}"), Peer::label);
            findings.push(diagnose_broken(own, (id, &name), is_open));
        } else {
            let reason = "a probe has just failed; run this check again in 15 s";
            skipped = Some(unchecked("peer links", reason));
        }
    }
    (findings, skipped)
}

fn diagnose_broken(own: Peer<'_>, (id, name): (u64, &str), is_open: bool) -> Finding {
    let mut errors = own.report.iter().flat_map(|it| &it.connect_errors);
    let error = errors.find(|it| it.peer == id);
    let error = error.map_or_else(String::new, |it| format!(": {}", it.error));
    match is_open {
        true => finding(
            format!(
                "cannot reconnect: its open connections to member {name} work, but new ones \
                 fail{error}"
            ),
            "restart no member until this is fixed. Search both logs for \"failed to dial peer\" \
             and \"rejected connection\", and check recent changes to DNS, firewalls and peer \
             certificates, which need a trusted CA, the member's address, and the usages \
             serverAuth and clientAuth",
        ),
        false => finding(
            format!("broken peer link: it cannot reach member {name}{error}"),
            "if that member runs, check DNS, the routes and the firewalls from this member to its \
             peer URL, and search both logs for \"failed to dial peer\" and \"rejected \
             connection\"",
        ),
    }
}

/// Reports the lossy links of `own`. A probe needs both directions, so it cannot tell which end
/// loses packets. The end with more lossy links is the likelier cause, and only that one is blamed.
pub(super) fn check_loss(own: Peer<'_>, all: &[Peer<'_>]) -> Option<Finding> {
    let peers = lossy_peers(own, all);
    let blamed = peers
        .iter()
        .filter(|it| lossy_peers(**it, all).len() <= peers.len());
    let names: Vec<_> = blamed.map(Peer::label).collect();
    (!names.is_empty()).then(|| {
        finding(
            format!(
                "packet loss or congestion: probes between it and {} were repeatedly late in the \
                 last minute",
                names.join(", ")
            ),
            "measure the loss between these hosts (`ping`, `ip -s link`); if there is none, look \
             for a saturated link, slow DNS lookups or an overloaded host",
        )
        .warning()
    })
}

/// Returns whether `own` has lossy links, all of which are blamed on their other ends.
pub(super) fn is_loss_elsewhere(own: Peer<'_>, all: &[Peer<'_>]) -> bool {
    !lossy_peers(own, all).is_empty() && check_loss(own, all).is_none()
}

fn lossy_peers<'a>(own: Peer<'_>, all: &[Peer<'a>]) -> Vec<Peer<'a>> {
    let is_late = |from: &Peer<'_>, to: &Peer<'_>| {
        let late = from.probe("quorate_peer_late_probes", to.id);
        late.is_some_and(|it| it >= LATE_PROBES_MAX)
    };
    let is_lossy = |other: &&Peer<'_>| is_late(&own, other) || is_late(other, &own);
    all.iter().filter(is_lossy).copied().collect()
}

/// Returns whether the member `id` has a working link to all `observers` that report one, and at
/// least one does.
pub(super) fn is_connected(id: u64, observers: &[&MemberState]) -> bool {
    let mut reports = Vec::new();
    for metrics in observers.iter().map(|it| it.metrics()) {
        // Behind a load balancer, the member itself can be the only one that has responded.
        reports.extend(metrics.value("etcd_server_id", &format!("\"{id:x}\"")));
        reports.extend(metrics.value("etcd_network_active_peers", &format!("Remote=\"{id:x}\"")));
    }
    !reports.is_empty() && reports.iter().all(|it| *it > 0.0)
}

#[cfg(test)]
mod tests {
    use quorate_net::member_report::MemberReport;

    use super::*;
    use crate::health::peers::tests::{check_each, probes};

    #[test]
    fn a_link_is_broken_only_after_several_failures() {
        let outcome = |reachable, failures: i64| {
            let failures = [('b', failures)];
            let metrics =
                probes("reachable", &[('b', reachable)]) + &probes("connect_failures", &failures);
            let report = MemberReport::default();
            let [(findings, gap), ..] =
                check_each([&metrics, "", ""], &report, |own, all| check(own, all, 0));
            let problems = findings.into_iter().map(|it| it.problem);
            problems.chain(gap.map(|it| it.reason)).collect::<String>()
        };
        assert_eq!(outcome(1, 0), "");
        assert!(outcome(0, 2).starts_with("a probe has just failed"));
        assert!(outcome(1, 1).starts_with("a probe has just failed"));
        assert!(outcome(0, 3).starts_with("broken peer link"));
        assert!(outcome(1, 3).starts_with("cannot reconnect"));
    }

    #[test]
    fn packet_loss_is_blamed_on_the_member_that_the_lossy_links_share() {
        let blamed = |late: [&[(char, i64)]; 3]| {
            let [a, b, c] = late.map(|it| probes("late_probes", it));
            let findings = check_each([&a, &b, &c], &MemberReport::default(), check_loss);
            findings.map(|it| it.is_some_and(|it| it.is_warning))
        };
        assert_eq!(blamed([&[('c', 3)], &[('c', 3)], &[]]), [false; 3]);
        assert_eq!(blamed([&[('c', 9)], &[], &[]]), [true, false, true]);
        assert_eq!(
            blamed([&[('c', 9)], &[], &[('b', 4)]]),
            [false, false, true]
        );
        let c = probes("late_probes", &[('a', 9), ('b', 9)]);
        let excused = check_each(["", "", &c], &MemberReport::default(), is_loss_elsewhere);
        assert_eq!(excused, [true, true, false]);
    }
}
