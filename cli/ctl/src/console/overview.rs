//! Summarizes the members' states for the top of the cluster page.

use serde::Serialize;

use crate::health::{MemberState, StatusError, is_backup_failing};

/// A member whose fsync has run for this long stores nothing, even if it reports no condition.
const HUNG_FSYNC_SECONDS: f64 = 5.0;

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Overview {
    service: Service,
    voters: usize,
    quorum: usize,
    /// The voters that are known to help commit writes.
    working_voters: usize,
    /// `None` if no reachable member has continuous backup enabled.
    backup: Option<Backup>,
}

/// Whether the cluster accepts writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
enum Service {
    Available,
    Alarm,
    NoQuorum,
    Unknown,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Backup {
    /// The longest lag that a member finds in its backup target.
    lag_seconds: Option<f64>,
    /// Known only while the member that uploaded the snapshot keeps running.
    snapshot_age_seconds: Option<f64>,
    is_failing: bool,
}

impl Overview {
    /// `now` is the Unix time in seconds.
    pub(super) fn new(
        voters: &[&Result<MemberState, StatusError>],
        leader: Option<&MemberState>,
        now: i64,
    ) -> Self {
        let quorum = voters.len() / 2 + 1;
        let reachable: Vec<_> = voters.iter().copied().flatten().collect();
        let working_voters = reachable.iter().filter(|it| is_working(it)).count();
        // A member that the console cannot reach may still be reachable for its peers.
        let possible_voters = working_voters + voters.len() - reachable.len();
        let service = if reachable.is_empty() {
            Service::Unknown
        } else if possible_voters < quorum
            || reachable.iter().all(|it| it.status.leader == 0)
            || leader.and_then(MemberState::condition).as_deref() == Some("quorum_hung")
        {
            Service::NoQuorum
        } else if reachable.iter().any(|it| it.rejects_writes()) {
            Service::Alarm
        } else {
            Service::Available
        };
        let snapshots = reachable.iter().filter_map(|it| {
            it.metrics()
                .value("quorate_backup_image_timestamp_seconds", "")
        });
        let lags = reachable
            .iter()
            .filter_map(|it| it.metrics().value("quorate_backup_behind_seconds", ""));
        let backup = snapshots.reduce(f64::max).map(|taken| Backup {
            lag_seconds: lags.reduce(f64::max),
            snapshot_age_seconds: (taken > 0.0).then(|| (now as f64 - taken).max(0.0)),
            is_failing: reachable.iter().any(|it| is_backup_failing(it)),
        });
        Self {
            service,
            voters: voters.len(),
            quorum,
            working_voters,
            backup,
        }
    }
}

fn is_working(state: &MemberState) -> bool {
    let fsync = state
        .metrics()
        .value("quorate_wal_sync_in_flight_seconds", "");
    let is_blocked = matches!(
        state.condition().as_deref(),
        Some("isolated" | "no_leader" | "disk_stalled" | "disk_hung" | "disk_full")
    );
    let can_store = !state.is_data_replaced() && fsync.unwrap_or(0.0) < HUNG_FSYNC_SECONDS;
    state.status.leader != 0 && !is_blocked && can_store
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb as pb;

    use super::*;

    fn state(leader: u64, metrics: &str) -> MemberState {
        MemberState {
            status: pb::StatusResponse {
                leader,
                ..pb::StatusResponse::default()
            },
            metrics: Some(metrics.to_owned()),
        }
    }

    #[test]
    fn only_voters_that_can_commit_count_toward_the_quorum() {
        let (up, leaderless) = (Ok(state(1, "")), Ok(state(0, "")));
        let hung = Ok(state(
            1,
            "quorate_member_condition{condition=\"disk_hung\"} 1",
        ));
        let syncing = Ok(state(1, "quorate_wal_sync_in_flight_seconds 9"));
        let deleted = Ok(state(1, "quorate_data_directory_changed 1"));
        let down = Err(StatusError::Unreachable(String::new()));
        for (voters, expected) in [
            ([&up, &up, &up], (Service::Available, 3)),
            ([&up, &up, &hung], (Service::Available, 2)),
            ([&up, &up, &deleted], (Service::Available, 2)),
            ([&up, &down, &down], (Service::Available, 1)),
            ([&up, &syncing, &hung], (Service::NoQuorum, 1)),
            ([&leaderless, &down, &down], (Service::NoQuorum, 0)),
            ([&down, &down, &down], (Service::Unknown, 0)),
        ] {
            let overview = Overview::new(&voters, None, 0);
            assert_eq!((overview.service, overview.working_voters), expected);
        }
    }

    #[test]
    fn backup_lag_is_the_longest_and_the_snapshot_is_the_newest() {
        let member = |lag, taken| {
            let lag = format!("quorate_backup_behind_seconds {lag}");
            Ok(state(
                1,
                &format!("{lag}\nquorate_backup_image_timestamp_seconds {taken}"),
            ))
        };
        let (leader, former) = (member(90, 0), member(0, 400));
        let backup = Overview::new(&[&former, &leader], leader.as_ref().ok(), 1000)
            .backup
            .unwrap();
        assert_eq!(
            (backup.lag_seconds, backup.snapshot_age_seconds),
            (Some(90.0), Some(600.0))
        );
        assert!(backup.is_failing);
        let backup = Overview::new(&[&former], None, 0).backup.unwrap();
        assert_eq!((backup.lag_seconds, backup.is_failing), (Some(0.0), false));
    }
}
