//! Diagnoses a member by comparing its status and metrics with thresholds, and suggests a remedy
//! for each problem.

use quorate_proto::etcdserverpb as pb;

pub(crate) use super::finding::{Finding, finding};
use super::metrics::Metrics;
pub(crate) use super::unreachable::diagnose_unreachable;
use super::{certificates, space};

/// A disk is reported as slow if its slowest recent WAL fsync took at least this many seconds. Such
/// a delay is likely to cause a leader election. On a healthy disk, an fsync takes under 10 ms.
const FSYNC_SECONDS_MAX: f64 = 0.25;

/// A disk is reported as slow if its mean WAL fsync latency since startup reaches this many
/// seconds, unless `is_slowness_past`.
const MEAN_FSYNC_SECONDS_MAX: f64 = 0.025;
const FSYNC_COUNT_MIN: f64 = 100.0;

/// An fsync that has been running for this long is reported as blocking the member.
const BLOCKING_FSYNC_SECONDS: f64 = 1.0;

/// Without a recent slow fsync, a mean below this is only a warning.
const HARMFUL_MEAN_FSYNC_SECONDS: f64 = 0.1;

/// CPU starvation is reported if the Raft or WAL thread spends this fraction of its runnable time
/// waiting for a CPU. Runnable time is the time spent running plus the time spent waiting. On a
/// healthy member, these threads rarely wait.
const CPU_WAIT_RATIO_MAX: f64 = 0.75;

/// Pauses are reported at this many per minute. A start or a snapshot can cause a single one.
const PAUSES_MAX: f64 = 3.0;

/// Maximum number of committed entries that a healthy member has not yet applied.
const LAG_MAX: u64 = 5_000;

/// A warning is reported when a member uses this fraction of its storage quota, of the data that
/// its volume can hold, or of its file descriptor or connection limit.
pub(crate) const NEARLY_FULL_RATIO: f64 = 0.8;

pub(super) const PARTIAL_PARTITION: &str =
    "partial partition: it cannot reach a voter that other members reach";

const REPAIR_DISK: &str = "check for disk errors (`dmesg`), and repair the disk; keep its data";

/// The status and metrics fetched from one member.
#[derive(Clone, Debug)]
pub(crate) struct MemberState {
    pub(crate) status: pb::StatusResponse,
    /// The body of `/metrics`, or `None` if the request failed.
    pub(crate) metrics: Option<String>,
}

impl MemberState {
    pub(crate) fn metrics(&self) -> Metrics<'_> {
        Metrics(self.metrics.as_deref().unwrap_or_default())
    }

    /// Returns the member's own diagnosis of its disk and network.
    pub(crate) fn condition(&self) -> Option<String> {
        self.metrics()
            .label("quorate_member_condition", "condition")
    }

    /// Returns whether the member's files were deleted or replaced. Its condition is then that of
    /// a hung disk, or still healthy if it has had nothing to write.
    pub(crate) fn is_data_replaced(&self) -> bool {
        self.metrics().is_set("quorate_data_directory_changed")
    }

    /// Returns the number of bytes by which the data can grow before the volume is full.
    pub(crate) fn disk_room(&self) -> Option<f64> {
        let room = self.metrics().value("quorate_disk_room_bytes", "");
        room.filter(|room| *room >= 0.0)
    }

    /// Returns whether an alarm is active. The status reports alarms only as text.
    pub(crate) fn rejects_writes(&self) -> bool {
        self.status
            .errors
            .iter()
            .any(|it| it.contains("NOSPACE") || it.contains("CORRUPT"))
    }

    /// Returns whether the member runs Quorate and has loaded its data.
    pub(super) fn is_quorate(&self) -> bool {
        self.metrics().value("quorate_log_last_index", "").is_some()
    }

    pub(super) fn sees_quorum(&self) -> bool {
        let condition = self.condition();
        self.status.leader != 0 && !matches!(condition.as_deref(), Some("quorum_hung" | "isolated"))
    }
}

/// The reason why a member's status is missing.
#[derive(Clone, Debug)]
pub(crate) enum StatusError {
    Unreachable(String),
    Denied,
}

impl StatusError {
    pub(crate) fn finding(&self, id: u64) -> Finding {
        match self {
            Self::Unreachable(reason) => diagnose_unreachable(reason, id),
            Self::Denied => finding(
                "permission denied: this user may not read the status of this member",
                "pass --user with a user that has the root role",
            )
            .critical(),
        }
    }
}

/// Returns all problems of a member, most severe first. `committed` is the cluster's commit index,
/// and `now` is the Unix time in seconds.
pub(crate) fn diagnose_member(state: &MemberState, committed: u64, now: i64) -> Vec<Finding> {
    let (status, metrics) = (&state.status, state.metrics());
    let mut findings = Vec::from_iter(check_condition(state));
    if status.leader == 0 {
        let no_leader = finding(
            "no leader: this member cannot serve writes or linearizable reads",
            "restart members or repair the network until a majority of the voters can reach each \
             other; if the quorum is permanently lost, run `quorateutl recover`",
        );
        findings.push(no_leader.critical());
    }
    for error in &status.errors {
        if error.contains("CORRUPT") {
            let corrupt = finding(
                format!("data corruption (alarm CORRUPT): {}", error.trim()),
                "run `quoratectl endpoint hashkv --cluster` to find the member whose hash \
                 differs; restart it with --auto-rejoin, or replace it (`member remove`, then \
                 `member add` with an empty data directory) and run `quoratectl alarm disarm`",
            );
            findings.push(corrupt.critical().needs_quorum());
        }
    }
    if metrics.is_set("quorate_auth_setup_pending") {
        let pending = finding(
            "authentication is not enabled: --require-auth rejects all requests until it is",
            "run `quoratectl auth init`",
        );
        findings.push(pending.critical().needs_quorum());
    }
    if metrics.is_set("quorate_force_new_cluster") {
        let forced = finding(
            "started with --force-new-cluster: if the setting remains, a restart either fails or \
             removes all other members",
            "remove it from the member's flags, its configuration file or \
             ETCD_FORCE_NEW_CLUSTER, and restart the member",
        );
        findings.push(forced.warning());
    }
    findings.extend(space::check(status, &metrics));
    // The remedy for a slow disk would distract from the one for a hung disk.
    if !matches!(
        state.condition().as_deref(),
        Some("disk_hung" | "disk_stalled")
    ) {
        findings.extend(check_disk(&metrics));
    }
    findings.extend(check_cpu(&metrics));
    findings.extend(check_pauses(&metrics));
    findings.extend(certificates::check(&metrics, now));
    let lag = committed.saturating_sub(status.raft_applied_index);
    if lag > LAG_MAX {
        findings.push(finding(
            format!("replication lag: {lag} committed entries are not yet applied on this member"),
            "wait for the member to catch up; if the lag grows, check its disk, CPU and network",
        ));
    }
    findings.extend(check_connections(&metrics).or_else(|| check_open_files(&metrics)));
    findings.extend(check_streams(&metrics));
    findings
}

/// Reports the member's own diagnosis. Other checks cover a missing leader.
fn check_condition(state: &MemberState) -> Option<Finding> {
    if state.is_data_replaced() {
        let replaced = finding(
            "data directory deleted or replaced: the member stores no writes, and does not count \
             toward the quorum",
            "stop no other member, and search this one's log for \"changed while in use\". After a \
             restore, restart it. After a deletion, keep it running: it writes its files again \
             after 30 s",
        );
        return Some(replaced.critical());
    }
    let network = "check the other members, and the routes and firewalls between the peer URLs";
    Some(match state.condition()?.as_str() {
        "isolated" => finding(
            "isolated: it cannot reach a majority of the voters, and diverts its clients",
            network,
        )
        .critical(),
        "no_leader" if state.status.leader != 0 => finding(
            "stalled link: its messages do not reach the leader, so it diverts its clients",
            "check the path to the leader for a cut, for congestion and for a wrong MTU (`ping -M do \
             -s 1472`); if only that path is faulty, run `quoratectl move-leader`",
        )
        .critical(),
        "partial_partition" => finding(PARTIAL_PARTITION, network),
        "slow_links" => finding(
            "slow network: its round trips to a majority take far longer than those of its peers",
            "check this machine's network for congestion and packet loss, unless it is in a \
             distant region",
        )
        .warning(),
        "slow_disk" if check_disk(&state.metrics()).is_none() => finding(
            "slow disk: its WAL writes take far longer than those of its peers",
            "check for competing I/O (`iostat -x 1`) and disk errors (`dmesg`)",
        )
        .warning(),
        "disk_stalled" => finding(
            "stalled disk: it has stopped following the leader, and diverts its clients",
            "check for disk errors (`dmesg`); replace the member if the disk does not recover",
        )
        .critical()
        .or_without_quorum(REPAIR_DISK),
        "disk_hung" => finding(
            "hung disk: it still serves clients, but does not count toward the quorum",
            "stop no other member; check for disk errors (`dmesg`), and replace this member if the \
             disk does not recover",
        )
        .critical()
        .or_without_quorum(REPAIR_DISK),
        "disk_full" => finding(
            "out of the quorum: it stores no entries, and diverts its clients",
            "stop no other member until this one has free space",
        )
        .critical(),
        "quorum_hung" => finding(
            "no quorum of working disks: no write can commit",
            "repair the hung disks, and start any voter that is down",
        )
        .critical(),
        _ => return None,
    })
}

fn check_disk(metrics: &Metrics<'_>) -> Option<Finding> {
    let remedy = "check for competing I/O (`iostat -x 1`) and disk errors (`dmesg`); move the \
                  data to a disk with fsync latency below 10 ms";
    let in_flight = metrics.value("quorate_wal_sync_in_flight_seconds", "");
    let longest = metrics.value("quorate_wal_sync_longest_seconds", "");
    if let Some(seconds) = in_flight.filter(|seconds| *seconds >= BLOCKING_FSYNC_SECONDS) {
        let seconds = seconds as u64;
        let problem = format!(
            "slow disk: a WAL fsync has been running for {seconds} s and is blocking this \
                 member from writing"
        );
        return Some(finding(problem, remedy));
    }
    let mean = mean_fsync_seconds(metrics, longest).unwrap_or_default();
    let longest = longest.unwrap_or_default();
    let problem = if longest >= FSYNC_SECONDS_MAX {
        let milliseconds = (longest * 1e3) as u64;
        format!("slow disk: the slowest WAL fsync in the last minute took {milliseconds} ms")
    } else if mean >= MEAN_FSYNC_SECONDS_MAX {
        let milliseconds = (mean * 1e3) as u64;
        format!("slow disk: WAL fsync takes {milliseconds} ms on average")
    } else {
        return None;
    };
    let is_harmful = longest >= FSYNC_SECONDS_MAX || mean >= HARMFUL_MEAN_FSYNC_SECONDS;
    Some(finding(problem, remedy).warning_if(!is_harmful))
}

/// Returns the mean since startup, if it describes the disk as it is now.
fn mean_fsync_seconds(metrics: &Metrics<'_>, longest: Option<f64>) -> Option<f64> {
    let count = metrics.value("etcd_disk_wal_fsync_duration_seconds_count", "")?;
    // etcd does not report its slowest recent fsync, so only the mean can reveal its stalls.
    if longest.is_some_and(|seconds| is_slowness_past(metrics, seconds, count)) {
        return None;
    }
    let mean = metrics.value("etcd_disk_wal_fsync_duration_seconds_sum", "")? / count;
    (count >= FSYNC_COUNT_MIN).then_some(mean)
}

/// Returns whether a high mean is due to a few stalls, or to a disk that has recovered. `longest`
/// is the slowest fsync of the last minute, or 0 if there was none.
fn is_slowness_past(metrics: &Metrics<'_>, longest: f64, count: f64) -> bool {
    let fast = metrics.value(
        "etcd_disk_wal_fsync_duration_seconds_bucket",
        r#"le="0.032""#,
    );
    fast.is_some_and(|it| it > count / 2.0) || (longest > 0.0 && longest < MEAN_FSYNC_SECONDS_MAX)
}

fn check_cpu(metrics: &Metrics<'_>) -> Option<Finding> {
    let waiting = |thread| metrics.value("quorate_processor_waiting_ratio", thread);
    let shares = [r#"thread="consensus""#, r#"thread="log""#].map(waiting);
    let worst = shares.into_iter().flatten().fold(0.0, f64::max);
    (worst >= CPU_WAIT_RATIO_MAX).then(|| {
        let percent = (worst * 100.0) as u64;
        finding(
            format!(
                "CPU starvation: the Raft or WAL thread spent {percent}% of its runnable time \
                 waiting for a CPU in the last minute"
            ),
            "raise the container's CPU limit, add CPUs, or move competing processes to another \
             machine",
        )
        .warning()
    })
}

fn check_pauses(metrics: &Metrics<'_>) -> Option<Finding> {
    let count = metrics.value("quorate_recent_pauses", "")?;
    (count >= PAUSES_MAX).then(|| {
        finding(
            format!(
                "repeated pauses: the Raft thread stalled for 250 ms or more at least {count} \
                 times in the last minute"
            ),
            "check for CPU throttling (`cpu.stat` of its cgroup), swapping and steal time \
             (`vmstat 1`)",
        )
    })
}

/// A member reserves descriptors for its peers and files, so clients run out of them first.
pub(super) fn check_connections(metrics: &Metrics<'_>) -> Option<Finding> {
    let share = metrics.value("quorate_connection_usage_ratio", "")?;
    (share >= NEARLY_FULL_RATIO).then(|| {
        let percent = (share * 100.0) as u64;
        finding(
            format!(
                "too many connections: clients use {percent}% of their share of the file \
                 descriptors; new clients wait at 100%"
            ),
            "find the client that opens them (`ss -tn` on its host), or raise the limit on \
             open files (`ulimit -n`, or LimitNOFILE= in systemd) and restart the member",
        )
        .warning_if(share < 1.0)
    })
}

fn check_streams(metrics: &Metrics<'_>) -> Option<Finding> {
    metrics
        .is_set("quorate_connections_at_stream_limit")
        .then(|| {
            finding(
            "too many streams: a connection has reached --max-concurrent-streams, so its further \
             calls wait",
            "search the member's log for `reached stream limit` to find the client, or remove the \
             flag",
        )
        .warning()
        })
}

fn check_open_files(metrics: &Metrics<'_>) -> Option<Finding> {
    let open = metrics.value("process_open_fds", "")?;
    let limit = metrics.value("process_max_fds", "")?;
    (open >= limit * NEARLY_FULL_RATIO).then(|| {
        finding(
            format!(
                "file descriptors almost exhausted: {open} of {limit} in use; at the limit the \
                 member cannot accept clients"
            ),
            "raise the limit (`ulimit -n`, or LimitNOFILE= in systemd), or find the client that \
             opens too many connections",
        )
        .warning_if(open < limit)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 24 * 3600;

    fn member_state(metrics: &str) -> MemberState {
        MemberState {
            status: pb::StatusResponse {
                leader: 1,
                db_size: 10,
                db_size_quota: 100,
                raft_applied_index: 100,
                ..pb::StatusResponse::default()
            },
            metrics: Some(metrics.to_owned()),
        }
    }

    fn problems(state: &MemberState) -> String {
        let findings = diagnose_member(state, 100, 360 * DAY);
        assert!(findings.iter().all(|finding| !finding.remedy.is_empty()));
        let problems: Vec<_> = findings.into_iter().map(|it| it.problem).collect();
        problems.join("; ")
    }

    fn problems_in(metrics: &str) -> String {
        problems(&member_state(metrics))
    }

    #[test]
    fn only_the_current_condition_is_reported() {
        let problem = |current| {
            let name = "quorate_member_condition";
            let text = format!(
                "{name}{{condition=\"slow_links\"}} 0\n{name}{{condition=\"{current}\"}} 1\n"
            );
            let findings = diagnose_member(&member_state(&text), 0, 0);
            findings
                .into_iter()
                .map(|it| it.problem)
                .collect::<String>()
        };
        assert_eq!(problem("healthy"), "");
        assert!(problem("disk_hung").starts_with("hung disk"));
        assert!(problem("quorum_hung").starts_with("no quorum"));
        assert!(problem("isolated").starts_with("isolated"));
        assert!(problem("no_leader").starts_with("stalled link"));
        assert!(problem("partial_partition").starts_with("partial partition"));
    }

    #[test]
    fn a_hung_disk_is_not_also_reported_as_slow() {
        let metrics = "quorate_member_condition{condition=\"disk_hung\"} 1\n\
                       quorate_wal_sync_in_flight_seconds 9";
        assert!(!problems_in(metrics).contains("slow disk"));
    }

    #[test]
    fn a_deleted_data_directory_is_not_reported_as_a_hung_disk() {
        let metrics = "quorate_member_condition{condition=\"disk_hung\"} 1\n\
                       quorate_data_directory_changed 1";
        let problems = problems_in(metrics);
        assert!(problems.starts_with("data directory deleted") && !problems.contains("hung"));
    }

    #[test]
    fn only_present_or_certain_harm_fails_the_check() {
        let is_warning = |metrics: &str| {
            let findings = diagnose_member(&member_state(metrics), 0, 0);
            assert_eq!(findings.len(), 1, "{metrics}");
            findings[0].is_warning
        };
        let fsyncs = |seconds| {
            let name = "etcd_disk_wal_fsync_duration_seconds";
            format!("{name}_count 100\n{name}_sum {seconds}")
        };
        for risk in [
            "quorate_processor_waiting_ratio{thread=\"log\"} 0.93",
            "quorate_member_condition{condition=\"slow_links\"} 1",
            "quorate_member_condition{condition=\"slow_disk\"} 1",
            &fsyncs(3),
            "quorate_connection_usage_ratio 0.9",
            "process_open_fds 9\nprocess_max_fds 10",
            "quorate_disk_room_bytes 9000000",
        ] {
            assert!(is_warning(risk), "{risk}");
        }
        for harm in [
            "quorate_recent_pauses 3",
            "quorate_wal_sync_longest_seconds 0.3",
            &(fsyncs(30) + "\nquorate_wal_sync_longest_seconds 0.2"),
            "quorate_connection_usage_ratio 1",
            "quorate_shortage{cause=\"disk\"} 1",
        ] {
            assert!(!is_warning(harm), "{harm}");
        }
    }

    #[test]
    fn healthy_member_has_no_findings() {
        let metrics = "quorate_recent_pauses 2\nquorate_wal_sync_in_flight_seconds 0.001\n\
                    quorate_wal_sync_longest_seconds 0.02\n\
                    quorate_processor_waiting_ratio{thread=\"log\"} 0.2\nprocess_open_fds 20\nprocess_max_fds 1024\n";
        assert_eq!(problems_in(metrics), "");
        assert_eq!(problems_in(""), "");
    }

    #[test]
    fn slow_disk_and_cpu_starvation_are_distinguished() {
        for (metrics, expected) in [
            (
                "quorate_wal_sync_in_flight_seconds 7.5\nquorate_wal_sync_longest_seconds 7.5",
                "slow disk: a WAL fsync has been running for 7 s and is blocking this member from \
                 writing",
            ),
            (
                "quorate_wal_sync_in_flight_seconds 0\nquorate_wal_sync_longest_seconds 0.9",
                "slow disk: the slowest WAL fsync in the last minute took 900 ms",
            ),
            (
                "etcd_disk_wal_fsync_duration_seconds_sum 20\netcd_disk_wal_fsync_duration_seconds_count 200",
                "slow disk: WAL fsync takes 100 ms on average",
            ),
            (
                "quorate_processor_waiting_ratio{thread=\"consensus\"} 0.1\n\
                 quorate_processor_waiting_ratio{thread=\"log\"} 0.93",
                "CPU starvation: the Raft or WAL thread spent 93% of its runnable time waiting \
                 for a CPU in the last minute",
            ),
        ] {
            assert_eq!(problems_in(metrics), expected);
        }
    }

    #[test]
    fn a_steadily_slow_disk_is_reported_until_it_recovers() {
        let problems = |longest: f64, fast: u32| {
            problems_in(&format!(
                "quorate_wal_sync_longest_seconds {longest}\n\
                 etcd_disk_wal_fsync_duration_seconds_bucket{{le=\"0.032\"}} {fast}\n\
                 etcd_disk_wal_fsync_duration_seconds_sum 40\n\
                 etcd_disk_wal_fsync_duration_seconds_count 200"
            ))
        };
        let slow = "slow disk: WAL fsync takes 200 ms on average";
        assert_eq!(problems(0.2, 5), slow);
        assert_eq!(problems(0.0, 5), slow, "the member is idle");
        assert_eq!(problems(0.01, 5), "", "the disk has recovered");
        assert_eq!(problems(0.03, 199), "", "one old stall raises the mean");
    }

    #[test]
    fn expiring_client_and_peer_certificates_are_reported() {
        let metrics = |side: &str, end: i64| {
            format!(
                "quorate_certificate_begin_timestamp_seconds{{side=\"{side}\"}} 0\n\
                 quorate_certificate_end_timestamp_seconds{{side=\"{side}\"}} {}\n",
                end * DAY
            )
        };
        let soon = metrics("client", 365) + &metrics("peer", 359);
        assert_eq!(
            problems_in(&soon),
            "the TLS certificate for client connections expires in 5 days; \
             the TLS certificate for peer connections has expired"
        );
        assert_eq!(problems_in(&metrics("client", 720)), "");
    }

    #[test]
    fn no_remedy_needs_a_missing_quorum() {
        let mut state =
            member_state("quorate_shortage{cause=\"disk\"} 1\nquorate_auth_setup_pending 1");
        state.status.db_size_quota = 50_000_000;
        state.status.db_size = 50_000_000;
        state.status.errors = ["CORRUPT", "NOSPACE"].map(str::to_owned).to_vec();
        let mut findings = diagnose_member(&state, 0, 0);
        findings.push(diagnose_unreachable("refused", 7));
        assert_eq!(findings.len(), 5);
        for mut finding in findings {
            assert!(finding.remedy.contains("`quoratectl "), "{finding:?}");
            finding.assume_no_quorum();
            assert!(!finding.remedy.contains("`quoratectl "), "{finding:?}");
        }
    }

    #[test]
    fn status_findings_are_ordered_by_severity() {
        let mut state = member_state("");
        state.status.leader = 0;
        state.status.db_size = 85;
        state.status.errors = vec!["memberID:7 alarm:CORRUPT ".to_owned()];
        assert_eq!(
            problems(&state),
            "no leader: this member cannot serve writes or linearizable reads; \
             data corruption (alarm CORRUPT): memberID:7 alarm:CORRUPT; \
             storage quota almost full: 85% used; writes are rejected at 100%"
        );
        state.status.errors = vec!["memberID:7 alarm:NOSPACE ".to_owned()];
        assert!(problems(&state).contains("alarm NOSPACE"));
    }
}
