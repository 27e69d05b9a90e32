//! Diagnoses the automatic backup from what each member finds in its own backup target.

use super::diagnosis::MemberState;
use super::finding::{Finding, finding};
use super::metrics::Metrics;
use super::peers::Peer;

const LAG: &str = "quorate_backup_behind_seconds";

/// A working backup lags by a few seconds, but a leader's first snapshot can take longer.
const LEADER_LAG_SECONDS_MAX: f64 = 60.0;
/// The threshold once an upload has failed, which a slow first snapshot cannot explain.
const FAILING_LAG_SECONDS_MAX: f64 = 10.0;
/// A follower waits only for heartbeats, which no snapshot delays.
const FOLLOWER_LAG_SECONDS_MAX: f64 = 30.0;

pub(super) fn check(own: Peer<'_>, all: &[Peer<'_>]) -> Vec<Finding> {
    let Some(state) = own.state.filter(|it| it.is_quorate()) else {
        return Vec::new();
    };
    let (metrics, is_leader) = (state.metrics(), state.status.leader == own.id);
    if !has_backup(&own) {
        let is_expected = all.iter().any(has_backup);
        return Vec::from_iter(is_expected.then(|| missing_flag(is_leader)));
    }
    let progress = match is_leader {
        true => check_leader_lag(&metrics),
        false => {
            let leader = all.iter().find(|it| it.id == state.status.leader);
            check_writable(&metrics).or_else(|| check_follower_lag(&metrics, leader, all))
        }
    };
    let findings = [check_other_clusters(&metrics), progress];
    findings.into_iter().flatten().collect()
}

/// Returns whether a member finds that the backup in its target is behind, or not restorable by
/// default.
pub(crate) fn is_backup_failing(state: &MemberState) -> bool {
    let metrics = state.metrics();
    let id = state.status.header.as_ref().map(|it| it.member_id);
    let is_behind = match id.unwrap_or_default() == state.status.leader {
        true => check_leader_lag(&metrics).is_some(),
        false => follower_lag(&metrics).is_some(),
    };
    is_behind || check_other_clusters(&metrics).is_some()
}

fn has_backup(peer: &Peer<'_>) -> bool {
    peer.metric(LAG).is_some()
}

fn missing_flag(is_leader: bool) -> Finding {
    let problem = match is_leader {
        true => "backups have stopped: this leader has no --backup-dir, unlike other members",
        false => "no --backup-dir, unlike other members: backups stop whenever it is leader",
    };
    let remedy = "restart this member with the same --backup-dir as the others";
    finding(problem, remedy)
}

fn check_other_clusters(metrics: &Metrics<'_>) -> Option<Finding> {
    if metrics.is_set("quorate_backup_conflict") {
        return Some(finding(
            "backup conflict: another cluster with the same ID writes to the backup target",
            "stop the other cluster, or give it its own --backup-dir",
        ));
    }
    metrics.is_set("quorate_backup_unrelated").then(|| {
        finding(
            "unrelated backup: this cluster started empty, or from an older state, next to the \
             backup of an earlier cluster with the same ID",
            "run `quorateutl backup verify` to list both. If data was lost, stop the clients and \
             restore the earlier timeline; otherwise, move its directory out of the backup target",
        )
    })
}

fn check_leader_lag(metrics: &Metrics<'_>) -> Option<Finding> {
    let lag_max = match metrics.is_set("quorate_backup_failures_total") {
        true => FAILING_LAG_SECONDS_MAX,
        false => LEADER_LAG_SECONDS_MAX,
    };
    let lag = metrics.value(LAG, "").filter(|lag| *lag >= lag_max)? as u64;
    Some(finding(
        format!("backup lag: the last {lag} s of writes are not backed up"),
        "search the member's log for \"cannot write to the backup target\"; the --backup-dir \
         target may be full, slow or unreachable",
    ))
}

fn check_writable(metrics: &Metrics<'_>) -> Option<Finding> {
    metrics.is_set("quorate_backup_unwritable").then(|| {
        finding(
            "unwritable backup target: backups stop whenever this member is leader",
            "search the member's log for \"cannot use the backup target\", and check the mount, \
             the permissions or the credentials on its host",
        )
    })
}

fn follower_lag(metrics: &Metrics<'_>) -> Option<u64> {
    let lag = metrics.value(LAG, "")?;
    (lag >= FOLLOWER_LAG_SECONDS_MAX).then_some(lag as u64)
}

fn check_follower_lag(
    metrics: &Metrics<'_>,
    leader: Option<&Peer<'_>>,
    all: &[Peer<'_>],
) -> Option<Finding> {
    let lag = follower_lag(metrics)?;
    // Without the leader's metrics, the cause is unknown.
    let leader = leader.filter(|it| it.state.is_some_and(|it| it.metrics.is_some()));
    let remedy = match leader.and_then(|it| Some((it, it.state?))) {
        Some((_, state)) if !state.is_quorate() => {
            "the leader runs etcd, which writes no backups; run `quoratectl move-leader` to a \
             Quorate member"
        }
        // The leader's own finding names the cause.
        Some((leader, state)) if !has_backup(leader) || is_leader_behind(state) => return None,
        _ if is_seen_by_another_follower(all) => {
            "other members see the leader's uploads; mount the shared --backup-dir on this host, \
             and search its log for \"cannot use the backup target\""
        }
        _ => {
            "check that the leader runs Quorate, and that --backup-dir is the same share or bucket \
             on every host; a leader without the mount writes to its local disk"
        }
    };
    let problem = format!("stale backup: no upload has reached this member's target for {lag} s");
    Some(finding(problem, remedy))
}

fn is_leader_behind(state: &MemberState) -> bool {
    check_leader_lag(&state.metrics()).is_some()
}

fn is_seen_by_another_follower(all: &[Peer<'_>]) -> bool {
    let is_follower = |it: &&Peer<'_>| it.state.is_some_and(|state| state.status.leader != it.id);
    let mut followers = all.iter().filter(is_follower);
    followers.any(|it| it.metric(LAG) == Some(0.0))
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb as pb;

    use super::*;

    const ETCD: &str = "etcd_server_has_leader 1";

    fn lag(seconds: u64) -> String {
        format!("quorate_log_last_index 9\n{LAG} {seconds}\n")
    }

    /// Returns the findings of three members with these metrics. The first member leads.
    fn findings(metrics: [&str; 3]) -> [String; 3] {
        let states = metrics.map(|it| MemberState {
            status: pb::StatusResponse {
                leader: 1,
                ..Default::default()
            },
            metrics: Some(it.to_owned()),
        });
        let all = [0, 1, 2].map(|at| Peer {
            id: 1 + at as u64,
            name: "",
            state: Some(&states[at]),
            report: None,
        });
        let describe = |it: &Finding| format!("{}; {}", it.problem, it.remedy);
        all.map(|own| check(own, &all).iter().map(describe).collect())
    }

    #[test]
    fn a_lagging_leader_is_reported_once() {
        assert_eq!(findings([&lag(30), &lag(25), &lag(0)]), ["", "", ""]);
        let failing = lag(30) + "quorate_backup_failures_total 4";
        for leader in [&lag(90), &failing] {
            let [leader, followers @ ..] = findings([leader, &lag(90), &lag(90)]);
            assert!(leader.starts_with("backup lag: the last"), "{leader}");
            assert_eq!(followers, ["", ""]);
        }
    }

    #[test]
    fn followers_report_uploads_that_do_not_reach_their_target() {
        for (leader, third, cause) in [
            (ETCD, 40, "the leader runs etcd"),
            (&lag(0), 40, "writes to its local disk"),
            (&lag(0), 0, "mount the shared --backup-dir on this host"),
        ] {
            let [leader, second, _] = findings([leader, &lag(40), &lag(third)]);
            assert_eq!(leader, "");
            assert!(second.starts_with("stale backup"), "{second}");
            assert!(second.contains(cause), "{second}");
        }
    }

    #[test]
    fn each_alarm_of_a_member_is_a_finding() {
        for (at, gauge, problem) in [
            (0, "conflict", "backup conflict"),
            (0, "unrelated", "unrelated backup"),
            (1, "unwritable", "unwritable backup target"),
        ] {
            let (healthy, raised) = (lag(0), format!("{}quorate_backup_{gauge} 1", lag(0)));
            let mut metrics = [healthy.as_str(); 3];
            metrics[at] = &raised;
            assert!(findings(metrics)[at].starts_with(problem), "{gauge}");
        }
    }
}
