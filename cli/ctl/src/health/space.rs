//! Diagnoses the limits on a member's data: its volume, its memory and its storage quota.

use quorate_etcd_cli::table::size;
use quorate_proto::etcdserverpb as pb;

use super::diagnosis::{Finding, NEARLY_FULL_RATIO, finding};
use super::metrics::Metrics;

const FREE_SPACE: &str = "delete unneeded keys and run `quoratectl compaction REVISION`, remove \
                          other files from the volume, or enlarge it";

/// A volume with less room is almost full even if the data is small, as when other files fill it.
const ROOM_BYTES_MIN: f64 = 16e6;

pub(super) fn check(status: &pb::StatusResponse, metrics: &Metrics<'_>) -> Vec<Finding> {
    let shortage = check_shortage(metrics);
    let quota = check_quota(status, shortage.is_some());
    let volume = shortage.or_else(|| check_volume(status, metrics));
    volume.into_iter().chain(quota).collect()
}

fn check_shortage(metrics: &Metrics<'_>) -> Option<Finding> {
    let cause = metrics.label("quorate_shortage", "cause")?;
    let (problem, remedy) = match cause.as_str() {
        "disk" => (
            "volume full: the next checkpoint and the WAL would not fit if the data grew",
            FREE_SPACE,
        ),
        "checkpoints" => (
            "failing checkpoints: the WAL has reached its limit, and no checkpoint has freed it",
            "check the disk's speed, and search the member's log for \"cannot write a checkpoint\"",
        ),
        "memory" => (
            "memory limit reached: writes are rejected",
            "delete unneeded keys and run `quoratectl compaction REVISION`, or raise the limit",
        ),
        _ => return None,
    };
    let mut remedy = format!("{remedy}; the member then recovers and clears its alarm");
    if cause == "disk" {
        remedy += ". If only this member stays full, restart it with --auto-rejoin";
    }
    Some(Finding {
        is_about_space: cause != "checkpoints",
        ..finding(problem, remedy).critical()
    })
}

fn check_volume(status: &pb::StatusResponse, metrics: &Metrics<'_>) -> Option<Finding> {
    let room = metrics.value("quorate_disk_room_bytes", "")?;
    let data = status.db_size as f64;
    let is_low = room < ROOM_BYTES_MIN || data >= (data + room) * NEARLY_FULL_RATIO;
    (room >= 0.0 && is_low).then(|| {
        let (data, room) = (size(data as u64), size(room as u64));
        let problem = format!("volume almost full: its {data} of data can grow by only {room}");
        finding(problem, FREE_SPACE).about_space()
    })
}

fn check_quota(status: &pb::StatusResponse, has_shortage: bool) -> Option<Finding> {
    let remedy = "delete unneeded keys and run `quoratectl compaction REVISION` and \
                  `quoratectl defrag`, or raise --quota-backend-bytes; then clear any alarm with \
                  `quoratectl alarm disarm`";
    // etcd 3.5 does not report its quota.
    let share =
        (status.db_size_quota > 0).then(|| status.db_size as f64 / status.db_size_quota as f64);
    let has_alarm = status.errors.iter().any(|error| error.contains("NOSPACE"));
    match share {
        Some(share) if share < NEARLY_FULL_RATIO => (has_alarm && !has_shortage).then(|| {
            finding(
                "alarm NOSPACE: writes are rejected, although this member is within its quota",
                "fix the member that reports the cause; if none does, run `quoratectl alarm disarm`",
            )
            .critical()
            .about_space()
        }),
        _ if has_alarm => {
            let problem = "storage quota exceeded (alarm NOSPACE): writes are rejected";
            Some(finding(problem, remedy).critical().about_space())
        }
        share => {
            let percent = (share? * 100.0) as u64;
            let problem = format!("storage quota almost full: {percent}% used; writes are rejected at 100%");
            Some(finding(problem, remedy).about_space())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problems(has_alarm: bool, metrics: &str) -> Vec<String> {
        let status = pb::StatusResponse {
            db_size: 90_000_000,
            db_size_quota: 2 << 30,
            errors: Vec::from_iter(has_alarm.then(|| "memberID:7 alarm:NOSPACE ".to_owned())),
            ..pb::StatusResponse::default()
        };
        let findings = check(&status, &Metrics(metrics));
        findings.into_iter().map(|it| it.problem).collect()
    }

    #[test]
    fn a_volume_that_other_files_fill_is_reported() {
        let metrics = Metrics("quorate_disk_room_bytes 9000000");
        assert!(check(&pb::StatusResponse::default(), &metrics)[0].is_about_space);
    }

    #[test]
    fn a_volume_is_reported_before_it_is_full() {
        let problems = |room| problems(false, &format!("quorate_disk_room_bytes {room}"));
        assert!(problems(-1).is_empty() && problems(30_000_000).is_empty());
        let expected = "volume almost full: its 90 MB of data can grow by only 20 MB";
        assert_eq!(problems(20_000_000), [expected]);
    }

    #[test]
    fn an_alarm_for_a_shortage_is_not_blamed_on_the_quota() {
        for (cause, expected) in [
            ("disk", "volume full"),
            ("memory", "memory limit"),
            ("checkpoints", "failing checkpoints"),
        ] {
            let metrics =
                format!("quorate_disk_room_bytes 0\nquorate_shortage{{cause=\"{cause}\"}} 1");
            let found = problems(true, &metrics);
            assert!(
                found.len() == 1 && found[0].starts_with(expected),
                "{found:?}"
            );
        }
        let peer = problems(true, "quorate_shortage{cause=\"disk\"} 0");
        assert!(
            peer.len() == 1 && peer[0].contains("within its quota"),
            "{peer:?}"
        );
    }
}
