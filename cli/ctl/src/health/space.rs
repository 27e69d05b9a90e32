//! Diagnoses the limits on a member's data: its volume, its memory and its storage quota.

use quorate_etcd_cli::table::size;
use quorate_proto::etcdserverpb as pb;

use super::diagnosis::{Finding, NEARLY_FULL_RATIO, finding};
use super::metrics::Metrics;
use super::usage::{END_LEASES, lease_bytes};

/// A volume with less room is almost full even if the data is small, as when other files fill it.
const ROOM_BYTES_MIN: f64 = 16e6;

/// Less data than this is not what fills a volume or the memory.
const DATA_BYTES_MIN: i64 = 4_000_000;

const ENLARGE_VOLUME: &str = "remove other files from the volume, or enlarge it";

/// The member's data, as the cause of a lack of space.
struct Data {
    bytes: i64,
    is_mostly_leases: bool,
}

pub(super) fn check(status: &pb::StatusResponse, metrics: &Metrics<'_>) -> Vec<Finding> {
    let data = Data {
        bytes: status.db_size,
        is_mostly_leases: lease_bytes(metrics) > status.db_size as f64 / 2.0,
    };
    let shortage = check_shortage(&data, metrics);
    let quota = check_quota(status, &data, shortage.is_some());
    let volume = shortage.or_else(|| check_volume(&data, metrics));
    volume.into_iter().chain(quota).collect()
}

impl Data {
    /// Advises to shrink the data, or else to `add_space`. `then` follows either step.
    fn blame(&self, problem: &str, add_space: &'static str, then: &str) -> Finding {
        let (cause, shrink) = match self.is_mostly_leases {
            true => ("; leases take most of the space", END_LEASES),
            false => (
                "",
                "delete keys (or set --auto-compaction-retention if most data is history) and run \
                 `quoratectl compaction REVISION` and `quoratectl defrag`",
            ),
        };
        finding(
            format!("{problem}{cause}"),
            format!("{shrink}, or {add_space}{then}"),
        )
        .about_space(!self.is_mostly_leases)
        .or_without_quorum(add_space)
    }

    /// Like [`Self::blame`], for a resource that the data shares with other things.
    fn blame_if_large(&self, problem: &str, add_space: &'static str, then: &str) -> Finding {
        if self.bytes >= DATA_BYTES_MIN {
            return self.blame(problem, add_space, then);
        }
        let problem = format!("{problem}; the data is too small to be the cause");
        finding(problem, format!("{add_space}{then}")).or_without_quorum(add_space)
    }
}

fn check_shortage(data: &Data, metrics: &Metrics<'_>) -> Option<Finding> {
    let then = "; the member then recovers and clears its alarm";
    let found = match metrics.label("quorate_shortage", "cause")?.as_str() {
        "disk" => data.blame_if_large(
            "volume full: the next checkpoint and the WAL would not fit if the data grew",
            ENLARGE_VOLUME,
            &format!("{then}. If only this member stays full, restart it with --auto-rejoin"),
        ),
        "checkpoints" => finding(
            "failing checkpoints: the WAL has reached its limit, and no checkpoint has freed it",
            format!(
                "check the disk's speed, and search the member's log for \"cannot write a \
                 checkpoint\"{then}"
            ),
        ),
        "memory" => data.blame_if_large(
            "memory limit reached: writes are rejected",
            "raise the memory limit",
            then,
        ),
        _ => return None,
    };
    Some(found.critical())
}

fn check_volume(data: &Data, metrics: &Metrics<'_>) -> Option<Finding> {
    let room = metrics.value("quorate_disk_room_bytes", "")?;
    let bytes = data.bytes as f64;
    let is_low = room < ROOM_BYTES_MIN || bytes >= (bytes + room) * NEARLY_FULL_RATIO;
    (room >= 0.0 && is_low).then(|| {
        let (bytes, room) = (size(bytes as u64), size(room as u64));
        let problem = format!("volume almost full: its {bytes} of data can grow by only {room}");
        data.blame_if_large(&problem, ENLARGE_VOLUME, "").warning()
    })
}

fn check_quota(status: &pb::StatusResponse, data: &Data, has_shortage: bool) -> Option<Finding> {
    let blame = |problem: &str| {
        let then = "; then clear any alarm with `quoratectl alarm disarm`";
        data.blame(problem, "raise --quota-backend-bytes", then)
    };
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
            .needs_quorum()
        }),
        _ if has_alarm => {
            let problem = "storage quota exceeded (alarm NOSPACE): writes are rejected";
            Some(blame(problem).critical())
        }
        share => {
            let percent = (share? * 100.0) as u64;
            let problem =
                format!("storage quota almost full: {percent}% used; writes are rejected at 100%");
            Some(blame(&problem).warning_if(percent < 100))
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
    fn keys_are_not_blamed_for_a_volume_that_other_files_fill() {
        let metrics = Metrics("quorate_disk_room_bytes 9000000");
        let found = &check(&pb::StatusResponse::default(), &metrics)[0];
        assert!(!found.is_about_space && found.remedy == ENLARGE_VOLUME);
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
