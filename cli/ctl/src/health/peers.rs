//! Compares a member with its peers: the links between them, their backups and their settings.

use quorate_net::internal::MemberReport;

use super::diagnosis::MemberState;
use super::finding::{Finding, Unchecked, finding, outvoted_by, unchecked};

/// Members probe each other every four seconds, so a probe can predate a younger process.
const UPTIME_SECONDS_MIN: f64 = 10.0;

/// The known state of one member.
#[derive(Clone, Copy)]
pub(super) struct Peer<'a> {
    pub(super) id: u64,
    pub(super) name: &'a str,
    pub(super) state: Option<&'a MemberState>,
    pub(super) report: Option<&'a MemberReport>,
}

impl Peer<'_> {
    fn metric(&self, name: &str) -> Option<f64> {
        self.state?.metrics().value(name, "")
    }

    fn has_backup(&self) -> bool {
        self.metric("quorate_backup_behind_seconds").is_some()
    }

    fn setting(&self, flag: &str) -> Option<&str> {
        let setting = self.report?.settings.iter().find(|it| it.flag == flag)?;
        Some(&setting.value)
    }
}

/// Reports the peers that `own` cannot reach, except those that have a finding for being down.
pub(super) fn check_links(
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
    let probes = metrics
        .iter()
        .flat_map(|it| it.series("quorate_peer_reachable"));
    for (labels, _) in probes.filter(|it| it.1 == 0.0) {
        let id = labels.first().map_or("", |it| &it.1);
        let peer = all.iter().find(|it| format!("{:x}", it.id) == id);
        if is_young(&own) || peer.is_some_and(is_young) {
            skipped = Some(unchecked("peer links", "a member has just started"));
        } else if peer.is_none_or(|it| it.state.is_some()) {
            let name = peer.map(|it| it.name).filter(|it| !it.is_empty());
            findings.push(finding(
                format!(
                    "broken peer link: it cannot reach member {}",
                    name.unwrap_or(id)
                ),
                "if that member runs, check the routes and firewalls from this member to its peer \
                 URL, and search both logs for \"failed to dial peer\" and \"rejected connection\"",
            ));
        }
    }
    (findings, skipped)
}

/// Reports a member that lacks the backup which its peers have. Only the leader backs up.
pub(super) fn check_backup(own: Peer<'_>, all: &[Peer<'_>]) -> Option<Finding> {
    let state = own.state.filter(|it| it.is_quorate())?;
    let remedy = "restart this member with the same --backup-dir as the others";
    (!own.has_backup() && all.iter().any(Peer::has_backup)).then(|| {
        let problem = match state.status.leader == own.id {
            true => "backups have stopped: this leader has no --backup-dir, unlike other members",
            false => "no --backup-dir, unlike other members: backups stop whenever it is leader",
        };
        finding(problem, remedy)
    })
}

/// Reports the settings in which `own` differs from the majority.
pub(super) fn check_settings(own: Peer<'_>, all: &[Peer<'_>]) -> Vec<Finding> {
    let Some(report) = own.report else {
        return Vec::from_iter(check_settings_hash(own, all));
    };
    let differing = report.settings.iter().filter_map(|setting| {
        let (flag, value) = (&setting.flag, setting.value.as_str());
        let other = outvoted_by(value, all.iter().filter_map(|it| it.setting(flag)))?;
        let [value, other] = [value, other].map(|it| if it.is_empty() { "unset" } else { it });
        let problem =
            format!("mismatched setting: --{flag} is {value} here, but {other} on another member");
        let remedy = match flag.as_str() {
            // The outvoted member can be the only one that has a needed key.
            "backup-key-file" => {
                "give all members the same file, and restart them one at a time; keep every key \
                 that `quorateutl backup list` shows"
            }
            _ => "give all members the same value, and restart them one at a time",
        };
        Some(finding(problem, remedy))
    });
    differing.collect()
}

fn check_settings_hash(own: Peer<'_>, all: &[Peer<'_>]) -> Option<Finding> {
    let hash = |it: &Peer<'_>| it.metric("quorate_settings_hash");
    let hashes: Vec<_> = all.iter().filter_map(hash).collect();
    outvoted_by(&hash(&own)?, hashes.iter())?;
    Some(finding(
        "mismatched settings: a setting that must be equal differs from that of other members",
        "compare the members' configurations; with a login, this check names the flag",
    ))
}
