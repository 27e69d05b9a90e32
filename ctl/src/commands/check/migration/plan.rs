//! The steps from etcd to Quorate and back: one member after the other is stopped and started in its place, on its data.
//!
//! Each server hands over leadership when it is told to stop, so that no step has to look for the leader.

use serde::Serialize;

use super::InspectedMember;
use super::flags;
use crate::cobra::NAME;

/// The version of etcd that Quorate equals, to which members can go back as they are.
const COMPATIBLE_VERSION: (u64, u64) = (3, 7);

/// To older ones the cluster's version goes down first, one minor version at a time: the first of these steps is made
/// with Quorate, the next with the etcd that was reached. Each has the program, the version and what tells that all
/// members have it on their disks.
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

/// One thing to do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Step {
    /// On whose machine; empty if it does not matter.
    pub(super) member: String,
    #[serde(rename = "do")]
    pub(super) act: Action,
    /// Program and arguments.
    pub(super) command: Vec<String>,
    /// What the output must have for each member before the next step.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) shows: Option<&'static str>,
}

/// How a step is done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Action {
    /// Run the command once.
    Run,
    /// Repeat the command until it succeeds.
    Await,
    /// Stop the member as its service does, by SIGTERM.
    Stop,
    /// Have the member's service run this command.
    Start,
}

/// Makes steps.
#[derive(Debug)]
pub(super) struct Planner<'a> {
    /// Members in the order in which they move: learners, followers, the leader.
    order: Vec<&'a InspectedMember>,
    /// Flags by which commands reach the servers.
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

    /// From etcd to Quorate; empty if all members have moved.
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

    /// From Quorate to etcd, as if all members had moved.
    pub(super) fn rollback(&self) -> Vec<Step> {
        let mut steps = self.back_up("before-etcd.db");
        let (_, origin) = self.original_version();
        let downgrades = DOWNGRADES
            .iter()
            .filter(|downgrade| downgrade.minor >= origin);
        for downgrade in downgrades.clone() {
            steps.extend(self.downgrade_steps(downgrade));
            let is_last = downgrade.minor == origin;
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

    /// The version that the cluster came from, as far as it can still be seen.
    pub(super) fn original_version(&self) -> (u64, u64) {
        let known = self
            .order
            .iter()
            .filter_map(|member| member.facts.as_ref().ok());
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

    /// Takes the cluster's version down, so that an older etcd can join. It is refused until the version has come up to
    /// that of the members.
    fn downgrade_steps(&self, downgrade: &Downgrade) -> Vec<Step> {
        let all = self.all_endpoints();
        let enable = self.ctl_command(&all, &["downgrade", "enable", downgrade.target]);
        let status = self.ctl_command(&all, &["endpoint", "status", "-w", "json"]);
        vec![
            Step::new("", Action::Await, enable),
            Step {
                shows: Some(downgrade.expected_output),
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
        let known = member.facts.as_ref().ok();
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

    /// Whether all members have the same data.
    fn compare_hashes(&self) -> Step {
        let hashes = self.ctl_command(&self.all_endpoints(), &["endpoint", "hashkv"]);
        Step::new("", Action::Run, hashes)
    }

    /// Learners reject every request of the plan except `endpoint status`.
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

/// The program that a member runs as long as it has not moved, if it shows that.
fn etcd_binary(member: &InspectedMember) -> Option<&str> {
    let facts = member.facts.as_ref().ok()?;
    let line = facts.command_line.as_deref()?;
    line.first()
        .filter(|_| !facts.is_quorate)
        .map(String::as_str)
}

impl Step {
    fn new(member: &str, act: Action, command: Vec<String>) -> Self {
        Self {
            member: member.to_owned(),
            act,
            command,
            shows: None,
        }
    }

    /// The command as a shell takes it.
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
