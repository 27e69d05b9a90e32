//! Compares a member with its peers: their clocks and their settings.

use quorate_net::member_report::MemberReport;

use super::diagnosis::MemberState;
use super::finding::{Finding, finding, outvoted_by};

/// The clock difference at which a member logs a warning, as etcd does.
const CLOCK_OFFSET_SECONDS_MAX: f64 = 1.0;

/// The known state of one member.
#[derive(Clone, Copy)]
pub(super) struct Peer<'a> {
    pub(super) id: u64,
    pub(super) name: &'a str,
    pub(super) state: Option<&'a MemberState>,
    pub(super) report: Option<&'a MemberReport>,
}

impl Peer<'_> {
    pub(super) fn metric(&self, name: &str) -> Option<f64> {
        self.state?.metrics().value(name, "")
    }

    /// Returns a result of this member's probes of the member `id`.
    pub(super) fn probe(&self, name: &str, id: u64) -> Option<f64> {
        self.state?.metrics().value(name, &format!("To=\"{id:x}\""))
    }

    /// Returns the member's name, or its ID if the name is unknown.
    pub(super) fn label(&self) -> String {
        match self.name {
            "" => format!("{:x}", self.id),
            name => name.to_owned(),
        }
    }

    fn setting(&self, flag: &str) -> Option<&str> {
        let setting = self.report?.settings.iter().find(|it| it.flag == flag)?;
        Some(&setting.value)
    }
}

/// Reports a member whose clock differs from the majority's. Both sides of a tie are reported.
pub(super) fn check_clock(own: Peer<'_>, all: &[Peer<'_>]) -> Option<Finding> {
    const OFFSET: &str = "quorate_peer_clock_offset_seconds";
    // Only its peers can report the clock of a member that runs etcd.
    let measured = own.state.map(MemberState::metrics);
    let measured = measured.iter().flat_map(|it| it.series(OFFSET));
    let mut leads: Vec<_> = measured.map(|(_, offset)| -offset).collect();
    if leads.is_empty() {
        leads.extend(all.iter().filter_map(|it| it.probe(OFFSET, own.id)));
    }
    let (mut skewed, equal): (Vec<f64>, Vec<f64>) = leads
        .into_iter()
        .partition(|it| it.abs() > CLOCK_OFFSET_SECONDS_MAX);
    if skewed.len() <= equal.len() {
        return None;
    }
    skewed.sort_by(|a, b| a.abs().total_cmp(&b.abs()));
    let (seconds, is_ahead) = (skewed[0].abs(), skewed[0] > 0.0);
    let direction = if is_ahead { "ahead of" } else { "behind" };
    let mut problem = format!("clock skew: its clock is {seconds:.0} s {direction} its peers'");
    let ttl = all.iter().filter_map(|it| it.report?.jwt_ttl_seconds).min();
    let expires_tokens = ttl.is_some_and(|it| seconds >= it as f64);
    if expires_tokens {
        problem += match is_ahead {
            true => ", so it rejects their JWTs as expired",
            false => ", so they reject its JWTs as expired",
        };
    }
    let remedy = "synchronize this host's clock (`timedatectl`, `chronyc tracking`); JWTs, \
                  certificates and the times in backups depend on it";
    Some(finding(problem, remedy).warning_if(!expires_tokens))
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

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Runs `check` for the members a, b and c, which have these metrics.
    pub(in crate::health) fn check_each<T>(
        metrics: [&str; 3],
        report: &MemberReport,
        check: impl Fn(Peer<'_>, &[Peer<'_>]) -> T,
    ) -> [T; 3] {
        let states = metrics.map(|it| MemberState {
            status: Default::default(),
            metrics: Some(it.to_owned()),
        });
        let all = [0, 1, 2].map(|at| Peer {
            id: 0xa + at as u64,
            name: "",
            state: Some(&states[at]),
            report: Some(report),
        });
        all.map(|own| check(own, &all))
    }

    /// Returns the samples of `quorate_peer_{name}` for each peer.
    pub(in crate::health) fn probes(name: &str, values: &[(char, i64)]) -> String {
        let line = |(to, value): &_| format!("quorate_peer_{name}{{To=\"{to}\"}} {value}\n");
        values.iter().map(line).collect()
    }

    /// Checks a cluster in which the clock of c is `lead` seconds ahead.
    fn clocks(lead: i64, jwt_ttl_seconds: Option<u64>, is_etcd: bool) -> [Option<Finding>; 3] {
        let offsets = |values| probes("clock_offset_seconds", values);
        let (a, b) = ([('b', 0), ('c', lead)], [('a', 0), ('c', lead)]);
        let c = [('a', -lead), ('b', -lead)];
        let c = if is_etcd { String::new() } else { offsets(&c) };
        let report = MemberReport {
            jwt_ttl_seconds,
            ..MemberReport::default()
        };
        check_each([&offsets(&a), &offsets(&b), &c], &report, check_clock)
    }

    #[test]
    fn only_the_member_with_the_odd_clock_is_blamed() {
        for is_etcd in [false, true] {
            assert_eq!(clocks(1, None, is_etcd), [None, None, None]);
            let [a, b, c] = clocks(-600, None, is_etcd);
            assert_eq!([a, b], [None, None]);
            assert!(c.unwrap().problem.contains("600 s behind"));
        }
    }

    #[test]
    fn clock_skew_fails_the_check_only_if_it_expires_every_jwt() {
        let found = |ttl| clocks(600, ttl, false)[2].clone().unwrap();
        assert!(found(None).is_warning && found(Some(3600)).is_warning);
        let harmful = found(Some(300));
        assert!(!harmful.is_warning && harmful.problem.contains("it rejects their JWTs"));
    }
}
