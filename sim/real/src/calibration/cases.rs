//! The scenarios of the calibration. In each, m1 leads at first, and the same traffic meets one fault.

/// A fault that ends before an election timeout, and one that outlasts requests and leases.
const LENGTHS: [&str; 2] = ["500ms", "15s"];
const ROLES: [(&str, &str); 2] = [("leader", "m1"), ("follower", "m2")];

/// The faults that hit one member for some time, each as its name here and its keys.
const LASTING: [(&str, &str); 15] = [
    ("crash", "do = 'crash'"),
    ("stop", "do = 'stop'"),
    ("power-loss", "do = 'power-loss'"),
    ("pause", "do = 'pause'"),
    ("slow-disk", "do = 'slow-disk', times = 300"),
    ("stalled-disk", "do = 'stalled-disk'"),
    ("partition", "do = 'partition'"),
    ("partition inbound", "do = 'partition', way = 'in'"),
    ("partition outbound", "do = 'partition', way = 'out'"),
    ("partition with clients", "do = 'partition', clients = true"),
    ("flap", "do = 'flap', period = '500ms'"),
    ("cut-link", "do = 'cut-link'"),
    ("slow-links", "do = 'slow-links', times = 1000"),
    ("lossy-links", "do = 'lossy-links', loss = 0.1"),
    (
        "lossy-links with clients",
        "do = 'lossy-links', loss = 0.1, clients = true",
    ),
];
const MOMENTARY: [&str; 2] = ["reset", "transfer"];

const REGIONS: &str = "\
    region = [{ name = 'a', members = 1 }, { name = 'b', members = 1 }, { name = 'c', members = 1 }]\n\
    link = [{ rtt = '40ms' }]\n";

/// One line of the calibration.
pub(super) struct Case {
    /// The description in the table, as in "pause, leader, 15s".
    pub(super) title: String,
    /// The keys of the fault, if there is one.
    fault: Option<String>,
    /// The member that the clients with one endpoint use. It is the fault's target, if that has one.
    endpoint: &'static str,
    /// Further top-level keys.
    settings: &'static str,
    /// Further keys of each `[[traffic]]` table.
    client: &'static str,
    ttl: u64,
}

impl Case {
    fn new(title: impl Into<String>, fault: impl Into<String>, endpoint: &'static str) -> Self {
        Self {
            title: title.into(),
            fault: Some(fault.into()),
            endpoint,
            settings: "",
            client: "",
            ttl: 5,
        }
    }

    /// Returns a name that suits a file.
    pub(super) fn name(&self) -> String {
        self.title.replace(", ", "-").replace(' ', "-")
    }

    /// Returns the text of the scenario. `table::COLUMNS` refers to its traffic by index.
    pub(super) fn scenario(&self) -> String {
        let Self {
            endpoint,
            settings,
            client,
            ttl,
            ..
        } = self;
        let fault = self
            .fault
            .as_ref()
            .map(|it| format!("fault = [{{ {it}, from = '4s' }}]\n"));
        let fault = fault.unwrap_or_default();
        let one = format!("endpoints = '{endpoint}'");
        format!(
            "format = 1\nbase = 'production'\ncluster = {{ leader = 'm1' }}\n{settings}{fault}\
             traffic = [\n\
             {{ kind = 'put', rate = 40{client} }},\n\
             {{ kind = 'put', rate = 20, {one}{client} }},\n\
             {{ kind = 'get', rate = 20{client} }},\n\
             {{ kind = 'keep-alive', leases = 45, ttl = '{ttl}s'{client} }},\n\
             {{ kind = 'keep-alive', leases = 15, ttl = '{ttl}s', {one}{client} }},\n\
             ]\n"
        )
    }
}

pub(super) fn all() -> Vec<Case> {
    let mut cases = Vec::new();
    for (name, keys) in LASTING {
        for (role, member) in ROLES {
            cases.extend(LENGTHS.map(|length| {
                let fault = format!("{keys}, node = '{member}', for = '{length}'");
                Case::new(format!("{name}, {role}, {length}"), fault, member)
            }));
        }
    }
    for kind in MOMENTARY {
        cases.extend(ROLES.map(|(role, member)| {
            Case::new(
                format!("{kind}, {role}"),
                format!("do = '{kind}', node = '{member}'"),
                member,
            )
        }));
    }
    cases.push(Case::new("power-loss-all", "do = 'power-loss-all'", "m1"));
    cases.extend(["6s", "30s"].map(|length| {
        let fault = format!("do = 'rolling-restart', for = '{length}'");
        Case::new(format!("rolling-restart, {length}"), fault, "m1")
    }));
    cases.push(Case {
        fault: None,
        settings: "network = { loss = 0.02 }\n",
        ..Case::new("background loss", "", "m2")
    });
    cases.extend(across_regions());
    cases.extend(with_keepalive());
    cases
}

/// The clients are in region `b`, with m2.
fn across_regions() -> [Case; 3] {
    let faults = [
        ("power-loss of a region", "do = 'power-loss', region = 'a'"),
        (
            "partition of a link",
            "do = 'partition', link = ['a', 'b'], clients = false",
        ),
        (
            "partition of a link with clients",
            "do = 'partition', link = ['a', 'b']",
        ),
    ];
    faults.map(|(name, keys)| Case {
        settings: REGIONS,
        client: ", region = 'b'",
        ..Case::new(format!("{name}, 15s"), format!("{keys}, for = '15s'"), "m2")
    })
}

/// A lost machine and a frozen process differ, because only the process's kernel acknowledges data.
fn with_keepalive() -> [Case; 3] {
    let faults = [
        ("power-loss", ROLES[0]),
        ("power-loss", ROLES[1]),
        ("pause", ROLES[1]),
    ];
    faults.map(|(kind, (role, member))| Case {
        client: ", client = 'kube-apiserver'",
        ttl: 30,
        ..Case::new(
            format!("{kind} with kube-apiserver, {role}, 45s"),
            format!("do = '{kind}', node = '{member}', for = '45s'"),
            member,
        )
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use quorate_sim::scenario::{Scenario, calibrated};
    use quorate_sim_real::world::resolve_scenario;

    #[test]
    fn every_fault_of_the_production_base_has_a_case_that_real_processes_support() {
        let mut kinds = BTreeSet::new();
        for case in super::all() {
            let scenario = Scenario::parse("case.toml", &case.scenario()).unwrap();
            let plan = resolve_scenario(&scenario, 0).unwrap().options.plan;
            kinds.extend(plan.iter().map(|it| it.action.name()));
        }
        assert_eq!(kinds, calibrated::KINDS.iter().copied().collect());
    }
}
