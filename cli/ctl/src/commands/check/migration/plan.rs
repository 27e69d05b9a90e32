//! Plans the rolling migration from etcd to Quorate, and the rollback. Each member in turn is
//! stopped and then restarted on the same data directory, with Quorate for the migration or with
//! etcd for the rollback.
//!
//! Both etcd and Quorate transfer leadership on graceful shutdown, so the plan needs no step to
//! find or move the leader.

use serde::Serialize;

use super::InspectedMember;
use super::flags;
use crate::failure::NAME;

/// The etcd version that Quorate is compatible with. Rolling back to it needs no downgrade.
const COMPATIBLE_VERSION: (u64, u64) = (3, 7);

/// The steps for rolling back to an older etcd. Each step lowers the cluster version by one minor
/// version. The operator enables the downgrade to 3.6 while the members run Quorate, and later
/// enables the downgrade to 3.5 while they run etcd 3.6.
///
/// `expected_output` is the text that `endpoint status` prints for a member once that member has
/// persisted the target version.
const DOWNGRADES: [Downgrade; 2] = [
    Downgrade {
        minor: 6,
        binary: "etcd-3.6",
        target: "3.6",
        expected_output: r#""storageVersion":"3.6.0""#,
    },
    Downgrade {
        minor: 5,
        binary: "etcd-3.5",
        target: "3.5",
        expected_output: r#""storageVersion":"3.5.0""#,
    },
];

#[derive(Clone, Copy, Debug)]
struct Downgrade {
    minor: u64,
    binary: &'static str,
    target: &'static str,
    expected_output: &'static str,
}

/// One step of a migration or rollback plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Step {
    /// The name of the member whose machine must run this step. Empty if the step can run on any
    /// machine.
    pub(super) member: String,
    #[serde(rename = "do")]
    pub(super) action: Action,
    /// The command to run in this step: the name of the binary, followed by its arguments.
    pub(super) command: Vec<String>,
    /// If set, the operator must repeat the command until its output shows this text once for each
    /// member.
    #[serde(rename = "shows", skip_serializing_if = "Option::is_none")]
    pub(super) expected_output: Option<&'static str>,
}

/// The kind of action that a step requires from the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Action {
    /// Run the command once.
    Run,
    /// Repeat the command until it succeeds.
    Await,
    /// Stop the member's service with SIGTERM.
    Stop,
    /// Start the member's service with the step's `command`.
    Start,
}

/// Builds the migration and rollback steps for a cluster.
#[derive(Debug)]
pub(super) struct Planner<'a> {
    /// Members in restart order: learners, then followers, then the leader.
    order: Vec<&'a InspectedMember>,
    /// TLS and user flags to include in each `quoratectl` command.
    connection_flags: &'a [String],
}

impl<'a> Planner<'a> {
    pub(super) fn new(members: &'a [InspectedMember], connection_flags: &'a [String]) -> Self {
        let mut order: Vec<_> = members.iter().collect();
        order.sort_by_key(|member| (member.is_leader(), !member.is_learner()));
        Self {
            order,
            connection_flags,
        }
    }

    /// Returns the steps that migrate the cluster to Quorate. Returns no steps if every member
    /// already runs Quorate.
    pub(super) fn migration(&self) -> Vec<Step> {
        let pending = self.order.iter().filter(|member| !member.is_quorate());
        let steps = pending.flat_map(|member| self.replace(member, "quorate"));
        let mut steps: Vec<_> = steps.collect();
        if !steps.is_empty() {
            steps.splice(0..0, self.back_up("before-quorate.db"));
            steps.push(self.compare_hashes());
        }
        steps
    }

    /// Returns the steps that roll the cluster back to etcd, assuming that every member runs
    /// Quorate.
    pub(super) fn rollback(&self) -> Vec<Step> {
        let mut steps = self.back_up("before-etcd.db");
        let (_, original_minor) = self.original_version();
        let downgrades = DOWNGRADES
            .iter()
            .filter(|downgrade| downgrade.minor >= original_minor);
        for downgrade in downgrades.clone() {
            steps.extend(self.downgrade_steps(downgrade));
            let is_last = downgrade.minor == original_minor;
            steps.extend(self.replace_all(|member| match is_last {
                true => etcd_binary(member).unwrap_or(downgrade.binary),
                false => downgrade.binary,
            }));
        }
        if downgrades.count() == 0 {
            steps.extend(self.replace_all(|member| etcd_binary(member).unwrap_or("etcd")));
        }
        steps.push(self.compare_hashes());
        steps
    }

    /// Returns the lowest version among the members that still run etcd, or `COMPATIBLE_VERSION` if
    /// there are none.
    pub(super) fn original_version(&self) -> (u64, u64) {
        let known = self.order.iter().filter_map(|member| member.facts.as_ref());
        let etcds = known.filter(|facts| !facts.is_quorate);
        etcds
            .filter_map(|facts| facts.version())
            .min()
            .unwrap_or(COMPATIBLE_VERSION)
    }

    fn back_up(&self, file: &str) -> Vec<Step> {
        let Some(member) = self.voters().next() else {
            return Vec::new();
        };
        let save = self.ctl_command(&member.endpoint, &["snapshot", "save", file]);
        vec![Step::new("", Action::Run, save)]
    }

    /// Returns the steps that lower the cluster version so that an older etcd can join.
    ///
    /// `downgrade enable` fails until the negotiated cluster version has caught up with the version
    /// that the members run. The operator must therefore repeat that command until it succeeds.
    fn downgrade_steps(&self, downgrade: &Downgrade) -> Vec<Step> {
        let all = self.all_endpoints();
        let enable = self.ctl_command(&all, &["downgrade", "enable", downgrade.target]);
        let status = self.ctl_command(&all, &["endpoint", "status", "-w", "json"]);
        vec![
            Step::new("", Action::Await, enable),
            Step {
                expected_output: Some(downgrade.expected_output),
                ..Step::new("", Action::Await, status)
            },
        ]
    }

    fn replace_all<'b>(&'b self, binary: impl Fn(&'b InspectedMember) -> &'b str) -> Vec<Step> {
        let members = self.order.iter().copied();
        members
            .flat_map(|member| self.replace(member, binary(member)))
            .collect()
    }

    fn replace(&self, member: &InspectedMember, binary: &str) -> Vec<Step> {
        let known = member.facts.as_ref();
        let line = known.and_then(|facts| facts.command_line.as_deref());
        let (arguments, _) =
            flags::for_restart(line.and_then(|line| line.get(1..)).unwrap_or_default());
        let command = [binary.to_owned()].into_iter().chain(arguments).collect();
        let probe = if member.is_learner() {
            "status"
        } else {
            "health"
        };
        let health = self.ctl_command(&member.endpoint, &["endpoint", probe]);
        vec![
            Step::new(&member.display_name(), Action::Stop, Vec::new()),
            Step::new(&member.display_name(), Action::Start, command),
            Step::new("", Action::Await, health),
        ]
    }

    /// Returns a step that prints each voter's KV hash, to verify that their data is identical.
    fn compare_hashes(&self) -> Step {
        let hashes = self.ctl_command(&self.all_endpoints(), &["endpoint", "hashkv"]);
        Step::new("", Action::Run, hashes)
    }

    /// Returns the voting members. The planned commands are sent to voters, because a learner
    /// rejects all of them except `endpoint status`.
    fn voters(&self) -> impl Iterator<Item = &&'a InspectedMember> {
        self.order.iter().filter(|member| !member.is_learner())
    }

    fn all_endpoints(&self) -> String {
        let endpoints = self.voters().map(|member| member.endpoint.as_str());
        endpoints.collect::<Vec<_>>().join(",")
    }

    fn ctl_command(&self, endpoints: &str, words: &[&str]) -> Vec<String> {
        let words = words.iter().map(|word| (*word).to_owned());
        [NAME, "--endpoints", endpoints]
            .map(str::to_owned)
            .into_iter()
            .chain(self.connection_flags.iter().cloned())
            .chain(words)
            .collect()
    }
}

/// Returns the path of a member's etcd binary, if the member still runs etcd and reports its
/// command line.
fn etcd_binary(member: &InspectedMember) -> Option<&str> {
    let facts = member.facts.as_ref()?;
    let line = facts.command_line.as_deref()?;
    line.first()
        .filter(|_| !facts.is_quorate)
        .map(String::as_str)
}

impl Step {
    fn new(member: &str, action: Action, command: Vec<String>) -> Self {
        Self {
            member: member.to_owned(),
            action,
            command,
            expected_output: None,
        }
    }

    /// Returns the command as a shell-quoted line.
    pub(super) fn shell_command(&self) -> String {
        let words = self.command.iter().map(|word| shell_quote(word));
        words.collect::<Vec<_>>().join(" ")
    }
}

fn shell_quote(word: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_=+:/.,@".contains(&byte);
    if !word.is_empty() && word.bytes().all(is_plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}
