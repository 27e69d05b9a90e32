//! Diagnoses harmful load: noisy clients, list storms, rapid growth, frequent compactions and
//! load shedding.

use quorate_etcd_cli::table::size;
use quorate_net::member_report::ClientUsage;

use super::clients::usage_name;
use super::diagnosis::{Finding, MemberState, finding};
use crate::prefixes::{PrefixReport, Ranking, Rates};

/// The minimum CPU usage, in cores, at which a client can be reported as noisy. The usage is the
/// CPU time that the member spends serving that client. A client that saturates one of the member's
/// I/O threads delays the other connections on that thread.
const CLIENT_CPU_MAX: f64 = 0.75;

/// A client is reported as noisy only if it accounts for at least this fraction of the CPU time
/// that the member spends on all clients. The client's CPU usage must also reach `CLIENT_CPU_MAX`.
const CLIENT_SHARE_MAX: f64 = 0.8;

/// Reads are a list storm if they scan this many keys, or return this many bytes, per second.
const STORM_KEYS: f64 = 100_000.0;
const STORM_BYTES: f64 = 20e6;
/// These minimums exclude point reads and an occasional large list.
const STORM_KEYS_PER_READ: f64 = 10.0;
const STORM_READS: f64 = 1.0;

/// Writes are reported if they would use up the remaining space within this time, which is twice
/// the compaction interval of Kubernetes.
const FULL_WITHIN_SECONDS: f64 = 600.0;

/// Compactions are reported at this many per minute. Kubernetes compacts once in five minutes.
const COMPACTIONS_MAX: f64 = 5.0;

/// Checks the requests that one member receives. `report` is `None` if the member has none.
pub(super) fn check(
    state: &MemberState,
    clients: &[ClientUsage],
    report: Option<&PrefixReport>,
) -> Vec<Finding> {
    let load = Ranking::new(report.as_slice(), u32::MAX);
    let findings = [
        check_noisy_client(clients),
        check_lists(&load, clients),
        check_growth(state, &load, clients),
        check_rejections(clients),
        check_compactions(state),
    ];
    findings.into_iter().flatten().collect()
}

/// Reports a client that dominates the member's CPU time. If the member has only one client,
/// nothing is reported, because there is no other client to delay.
fn check_noisy_client(clients: &[ClientUsage]) -> Option<Finding> {
    let (first, others) = clients.split_first()?;
    let share = first.cpu / clients.iter().map(|client| client.cpu).sum::<f64>();
    let is_noisy = first.cpu >= CLIENT_CPU_MAX && share >= CLIENT_SHARE_MAX;
    (is_noisy && !others.is_empty()).then(|| {
        finding(
            format!(
                "noisy client: {}% of the CPU time spent on clients goes to {}, at {} requests/s",
                (share * 100.0) as u64,
                usage_name(first),
                first.requests as u64
            ),
            "reduce the rate or size of that client's requests; `quoratectl top` compares it with \
             the other clients",
        )
        .warning()
    })
}

fn check_lists(load: &Ranking<Rates>, clients: &[ClientUsage]) -> Option<Finding> {
    let is_storm = |it: &&Rates| {
        (it.read_keys >= STORM_KEYS || it.read_bytes >= STORM_BYTES)
            && it.reads >= STORM_READS
            && it.read_keys >= it.reads * STORM_KEYS_PER_READ
    };
    let candidates = load.prefixes.iter().map(|it| &it.usage);
    let storm = candidates.chain([&load.total]).find(is_storm)?;
    let found = finding(
        format!(
            "list storm: {:.0} reads/s scan {:.0} keys/s and return {}/s{}{}",
            storm.reads,
            storm.read_keys,
            size(storm.read_bytes as u64),
            blame_prefix(load, |it| it.read_keys),
            blame_client(clients, |it| it.cpu),
        ),
        "make the client list once and then watch, or list a narrower range; `quoratectl top` \
         shows all busy clients and prefixes",
    );
    Some(found.warning())
}

fn check_growth(
    state: &MemberState,
    load: &Ranking<Rates>,
    clients: &[ClientUsage],
) -> Option<Finding> {
    let status = &state.status;
    let quota = (status.db_size_quota > 0).then(|| (status.db_size_quota - status.db_size) as f64);
    let room = quota
        .into_iter()
        .chain(state.disk_room())
        .reduce(f64::min)?;
    let rate = load.total.written_bytes;
    // Other findings cover a store that is already full.
    let is_filling = !state.rejects_writes() && room > 0.0 && room < rate * FULL_WITHIN_SECONDS;
    is_filling.then(|| {
        finding(
            format!(
                "rapid growth: the remaining {} will be full within {} min, at {}/s of writes{}{}",
                size(room as u64),
                (room / rate / 60.0).ceil(),
                size(rate as u64),
                blame_prefix(load, |it| it.written_bytes),
                blame_client(clients, |it| it.received_bytes),
            ),
            "stop or slow down the writer, or limit its prefix with --prefix-quota-bytes; \
             `quoratectl check space` shows whether compaction would free the space",
        )
        .warning()
    })
}

fn check_rejections(clients: &[ClientUsage]) -> Option<Finding> {
    let rejected: f64 = clients.iter().map(|it| it.rejected).sum();
    (rejected >= 1.0).then(|| {
        let client = blame_client(clients, |it| it.rejected);
        finding(
            format!("overload: {rejected:.0} requests/s are rejected{client}"),
            "reduce the client's concurrency, or spread clients over all members; \
             `quoratectl top` shows all busy clients and prefixes",
        )
    })
}

fn check_compactions(state: &MemberState) -> Option<Finding> {
    let count = state.metrics().value("quorate_recent_compactions", "")?;
    (count >= COMPACTIONS_MAX).then(|| {
        finding(
            format!(
                "frequent compaction: the history was compacted {count} times in the last minute"
            ),
            "if watches or paginated lists fail with \"required revision has been compacted\", \
             raise --auto-compaction-retention, or make the job that compacts keep more history",
        )
        .warning()
    })
}

/// Names the prefix that accounts for most of `measure`, if the user may see one.
fn blame_prefix(load: &Ranking<Rates>, measure: fn(&Rates) -> f64) -> String {
    let half = measure(&load.total) / 2.0;
    let prefix = load.prefixes.iter().find(|it| measure(&it.usage) > half);
    prefix.map_or_else(String::new, |it| {
        format!(", mostly under {}", it.narrowed(measure).name)
    })
}

pub(super) fn blame_client(clients: &[ClientUsage], measure: fn(&ClientUsage) -> f64) -> String {
    let client = clients
        .iter()
        .max_by(|a, b| measure(a).total_cmp(&measure(b)));
    client.map_or_else(String::new, |it| {
        format!("; the top client is {}", usage_name(it))
    })
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb as pb;

    use super::*;
    use crate::health::{Metrics, by_cpu_usage};
    use crate::prefixes::tests::{Load, load_report};

    fn problems(load: Load, metrics: &str) -> String {
        let state = MemberState {
            status: pb::StatusResponse {
                db_size_quota: 1_000_000_000,
                ..pb::StatusResponse::default()
            },
            metrics: Some(format!(
                "quorate_client_processor_ratio{{user=\"ann\"}} 0.1\n{metrics}"
            )),
        };
        let clients = by_cpu_usage(&state.metrics(), None);
        let findings = check(&state, &clients, Some(&load_report("/jobs/", load)));
        for finding in &findings {
            assert_eq!(finding.is_warning, !finding.problem.starts_with("overload"));
        }
        findings.into_iter().map(|it| it.problem).collect()
    }

    #[test]
    fn noisy_client_is_reported_even_without_its_name() {
        let problem = |cpus: &[f64]| {
            let mut text = "quorate_client_requests_per_second{rank=\"1\"} 41000.5\n".to_owned();
            for (rank, cpu) in (1..).zip(cpus) {
                text += &format!("quorate_client_processor_ratio{{rank=\"{rank}\"}} {cpu}\n");
            }
            check_noisy_client(&by_cpu_usage(&Metrics(&text), None)).map(|it| it.problem)
        };
        assert_eq!(
            problem(&[0.9, 0.1]).unwrap(),
            "noisy client: 90% of the CPU time spent on clients goes to a client (log in as root \
             to see which), at 41000 requests/s"
        );
        assert_eq!(problem(&[0.9, 0.5]), None, "no client dominates");
        assert_eq!(problem(&[0.2, 0.01]), None, "total CPU usage is low");
        assert_eq!(problem(&[0.9]), None, "there is only one client");
    }

    #[test]
    fn a_list_storm_names_its_prefix_and_client() {
        let reads = |reads, read_keys| {
            problems(
                Load {
                    reads,
                    read_keys,
                    ..Load::default()
                },
                "",
            )
        };
        assert_eq!(
            reads(50, 500_000),
            "list storm: 50 reads/s scan 500000 keys/s and return 0 B/s, mostly under /jobs/; the \
             top client is user ann"
        );
        assert_eq!(reads(500_000, 500_000), "", "point reads");
        assert_eq!(reads(50, 5_000), "", "small lists");
    }

    #[test]
    fn growth_is_compared_with_the_quota_and_the_volume() {
        let writes = |written_bytes, room: i64| {
            let load = Load {
                written_bytes,
                ..Load::default()
            };
            problems(load, &format!("quorate_disk_room_bytes {room}"))
        };
        assert_eq!(writes(1_000_000, -1), "");
        assert!(writes(5_000_000, -1).contains("1.0 GB will be full within 4 min"));
        assert!(
            writes(1_000_000, 90_000_000)
                .contains("2 min, at 1.0 MB/s of writes, mostly under /jobs/")
        );
    }

    #[test]
    fn rejected_requests_are_reported() {
        assert_eq!(
            problems(
                Load::default(),
                "quorate_client_rejected_per_second{user=\"ann\"} 70"
            ),
            "overload: 70 requests/s are rejected; the top client is user ann"
        );
    }
}
