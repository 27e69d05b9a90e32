//! Diagnoses what clients hold or overuse: prefix quotas, watches, leases and single keys.

use std::cmp::Reverse;

use quorate_etcd_cli::table::size;
use quorate_net::diagnostics::PrefixReport;
use quorate_net::member_report::{Holder, MemberReport, PrefixQuota};
use serde::Serialize;

use super::clients::{by_cpu_usage, client_name};
use super::diagnosis::{MemberState, NEARLY_FULL_RATIO};
use super::finding::{Finding, finding};
use super::load::blame_client;
use super::metrics::Metrics;
use crate::prefixes::{Rates, Usage as _};

/// One client is reported for this many watches on a member, or this many leases in the cluster.
const WATCHES_MAX: u64 = 2_000;
const LEASES_MAX: u64 = 5_000;
/// A client with fewer per connection is a fleet that shares a user or an address.
const PER_CONNECTION_MIN: u64 = 100;
/// Leases are reported if they outnumber the keys by this many, because those serve no key.
const KEYLESS_LEASES_MAX: f64 = 1_000.0;
/// The size of a lease in the storage quota.
const LEASE_BYTES: f64 = 42.0;

/// A key is hot if it gets half of a member's writes or reads, at one of these rates per second.
const HOT_WRITES: f64 = 50.0;
const HOT_READS: f64 = 500.0;

pub(super) const END_LEASES: &str = "stop the client that leaks leases, and wait for their TTL or \
                                     revoke those without keys (`quoratectl lease list`, \
                                     `lease timetolive --keys`, `lease revoke`)";

/// The load on one key.
#[derive(Debug, Serialize)]
pub(crate) struct HotKey {
    /// Untrusted input, so escape it before printing it.
    pub(crate) name: String,
    #[serde(flatten)]
    pub(crate) rates: Rates,
}

/// Returns the bytes of the storage quota that leases use.
pub(crate) fn lease_bytes(metrics: &Metrics<'_>) -> f64 {
    metrics.value("quorate_leases", "").unwrap_or_default() * LEASE_BYTES
}

pub(crate) fn holder_name(holder: &Holder) -> String {
    client_name(&holder.user, &holder.address, &holder.agent)
}

pub(crate) fn hot_keys(report: &MemberReport) -> Vec<HotKey> {
    let Some(keys) = &report.hot_keys else {
        return Vec::new();
    };
    let hot_keys = keys.prefixes.iter().map(|row| {
        let mut rates = Rates::default();
        rates.add(row, keys);
        let name = match str::from_utf8(&row.prefix) {
            Ok("") => "(a key that this user may not read)".to_owned(),
            Ok(text) => text.to_owned(),
            Err(_) => row.prefix.escape_ascii().to_string(),
        };
        HotKey { name, rates }
    });
    hot_keys.collect()
}

/// Checks one member. `load` is its load by prefix.
pub(super) fn check(
    state: &MemberState,
    report: Option<&MemberReport>,
    load: Option<&PrefixReport>,
) -> Vec<Finding> {
    let Some(report) = report else {
        let share = state
            .metrics()
            .value("quorate_prefix_quota_usage_ratio", "");
        let name = "a prefix (log in to see which)";
        return Vec::from_iter(share.and_then(|it| check_share(name, it, String::new())));
    };
    let mut findings: Vec<_> = report.quotas.iter().filter_map(check_quota).collect();
    let leaking = report
        .watches
        .iter()
        .filter(|it| is_leaking(it, WATCHES_MAX));
    findings.extend(leaking.map(|it| {
        finding(
            format!(
                "possible watch leak: {} holds {} watches",
                holder_name(it),
                it.count
            ),
            "make the client cancel the watches that it no longer needs, or watch a prefix; \
             restarting the client releases them",
        )
        .warning()
    }));
    findings.extend(load.and_then(|it| check_hot_key(state, report, it)));
    findings
}

/// Checks the leases of the whole cluster. Each member knows only the grants that it received.
pub(super) fn check_leases(states: &[&MemberState], reports: &[&MemberReport]) -> Option<Finding> {
    let highest = |name| {
        let values = states.iter().filter_map(|it| it.metrics().value(name, ""));
        values.reduce(f64::max)
    };
    let (leases, keys) = (
        highest("quorate_leases")?,
        highest("etcd_debugging_mvcc_keys_total")?,
    );
    let mut holders = Vec::<Holder>::new();
    for holder in reports.iter().flat_map(|it| &it.leases) {
        // Holders without a name may be different clients.
        let is_named = !holder.user.is_empty() || !holder.address.is_empty();
        match holders
            .iter_mut()
            .find(|it| is_named && holder_name(it) == holder_name(holder))
        {
            Some(sum) => {
                sum.count += holder.count;
                sum.connections += holder.connections;
            }
            None => holders.push(holder.clone()),
        }
    }
    holders.sort_by_key(|it| Reverse(it.count));
    let may_have_keys = leases - keys < KEYLESS_LEASES_MAX;
    if may_have_keys {
        holders.retain(|it| is_leaking(it, LEASES_MAX));
        holders.first()?;
    }
    // A member forgets the holders when it restarts.
    let holder = holders
        .first()
        .filter(|it| it.count as f64 >= leases / 10.0);
    let holder = holder.map_or_else(
        || "no client is known to hold many".to_owned(),
        |it| format!("{} holds about {}", holder_name(it), it.count),
    );
    let bytes = size((leases * LEASE_BYTES) as u64);
    let problem = format!("lease leak: {leases} leases for {keys} keys take {bytes}; {holder}");
    Some(match may_have_keys {
        true => finding(
            format!("possible {problem}"),
            "look at some of them (`quoratectl lease list`, `lease timetolive --keys`); if they \
             have no keys, stop the client that leaks them; otherwise, let its keys share leases",
        )
        .warning(),
        false => finding(problem, END_LEASES).needs_quorum().warning(),
    })
}

fn is_leaking(holder: &Holder, count_max: u64) -> bool {
    holder.count >= count_max && holder.count / holder.connections.max(1) >= PER_CONNECTION_MIN
}

fn check_quota(quota: &PrefixQuota) -> Option<Finding> {
    let name = quota.prefix.as_deref();
    let name = name.unwrap_or("a prefix that this user may not read");
    let share = quota.used_bytes as f64 / quota.quota_bytes.max(1) as f64;
    check_share(name, share, format!(" of {}", size(quota.quota_bytes)))
}

fn check_share(name: &str, share: f64, amount: String) -> Option<Finding> {
    let remedy = "delete keys under that prefix and run `quoratectl compaction REVISION`, or raise \
                  --prefix-quota-bytes; `quoratectl check space PREFIX` shows what fills it";
    let usage = format!(
        "{name} uses {}% of its quota{amount}",
        (share * 100.0) as u64
    );
    let found = match share {
        1.0.. => finding(
            format!("prefix quota exceeded: {usage}, so its puts are rejected"),
            remedy,
        )
        .critical(),
        NEARLY_FULL_RATIO.. => {
            finding(format!("prefix quota almost full: {usage}"), remedy).warning()
        }
        _ => return None,
    };
    Some(found.needs_quorum())
}

fn check_hot_key(
    state: &MemberState,
    report: &MemberReport,
    load: &PrefixReport,
) -> Option<Finding> {
    let mut total = Rates::default();
    total.add(load.total.as_ref()?, load);
    let is_hot = |HotKey { rates, .. }: &HotKey| {
        rates.writes >= HOT_WRITES.max(total.writes / 2.0)
            || rates.reads >= HOT_READS.max(total.reads / 2.0)
    };
    let HotKey { name, rates } = hot_keys(report).into_iter().find(is_hot)?;
    let clients = by_cpu_usage(&state.metrics(), Some(report));
    let client = blame_client(&clients, |it| it.requests);
    let found = finding(
        format!(
            "hot key: {name} gets {:.0} writes/s and {:.0} reads/s{client}",
            rates.writes, rates.reads
        ),
        "make the client write the key less often, and watch it instead of polling; \
         `quoratectl top` shows all busy clients and keys",
    );
    Some(found.warning())
}

#[cfg(test)]
mod tests {
    use quorate_net::diagnostics::{Load, PrefixRow};

    use super::*;
    use crate::prefixes::tests::load_report;

    fn state(metrics: String) -> MemberState {
        MemberState {
            status: Default::default(),
            metrics: Some(metrics),
        }
    }

    #[test]
    fn leases_are_summed_over_members_and_a_fleet_is_not_a_leak() {
        let problem = |keys: u64, connections| {
            let state = state(format!(
                "quorate_leases 12000\netcd_debugging_mvcc_keys_total {keys}"
            ));
            let holder = Holder {
                user: "ann".to_owned(),
                count: 6_000,
                connections,
                ..Holder::default()
            };
            let report = MemberReport {
                leases: vec![holder],
                ..MemberReport::default()
            };
            check_leases(&[&state], &[&report, &report])
        };
        let held = problem(12_000, 1).unwrap();
        assert!(held.problem.ends_with("user ann holds about 12000"));
        assert!(held.is_warning && !held.remedy.contains("revoke"));
        assert!(
            held.remedy
                .contains("if they have no keys, stop the client")
        );
        assert_eq!(problem(12_000, 6_000), None);
        let keyless = problem(10, 6_000).unwrap();
        assert!(keyless.is_warning && keyless.remedy == END_LEASES);
    }

    #[test]
    fn holders_without_a_name_are_not_summed() {
        let state = state("quorate_leases 6000\netcd_debugging_mvcc_keys_total 6000".to_owned());
        let holder = Holder {
            count: 3_000,
            connections: 1,
            ..Holder::default()
        };
        let report = MemberReport {
            leases: vec![holder; 2],
            ..MemberReport::default()
        };
        assert_eq!(check_leases(&[&state], &[&report]), None);
    }

    #[test]
    fn a_key_is_hot_only_if_it_is_busy_and_dominates() {
        let problems = |writes, all| {
            let load = |writes| Load {
                writes,
                ..Load::default()
            };
            let total = load_report("/a/", load(all));
            let row = PrefixRow {
                prefix: b"/a/b".to_vec(),
                load: Some(load(writes)),
                ..PrefixRow::default()
            };
            let keys = PrefixReport {
                prefixes: vec![row],
                ..total.clone()
            };
            let report = MemberReport {
                hot_keys: Some(keys),
                ..MemberReport::default()
            };
            let findings = check(&state(String::new()), Some(&report), Some(&total));
            findings
                .into_iter()
                .map(|it| it.problem)
                .collect::<String>()
        };
        assert_eq!(
            problems(90, 100),
            "hot key: /a/b gets 90 writes/s and 0 reads/s"
        );
        assert_eq!(problems(90, 1_000), "");
        assert_eq!(problems(9, 10), "");
    }
}
