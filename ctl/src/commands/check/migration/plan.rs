//! The steps from etcd to Quorate and back: one member after the other is stopped and started in its place, on its data.
//!
//! Each server hands over leadership when it is told to stop, so that no step has to look for the leader.

use serde::Serialize;

use super::Seen;
use super::flags;
use crate::cobra::NAME;

/// The version of etcd that Quorate equals, to which members can go back as they are.
const OWN: (u64, u64) = (3, 7);

/// To older ones the cluster's version goes down first, one minor version at a time: the first of these steps is made
/// with Quorate, the next with the etcd that was reached. Each has the program, the version and what tells that all
/// members have it on their disks.
const DOWN: [Level; 2] = [
    Level {
        minor: 6,
        program: "etcd-3.6",
        target: "3.6",
        shows: r#""storageVersion":"3.6.0""#,
    },
    Level {
        minor: 5,
        program: "etcd-3.5",
        target: "3.5",
        shows: r#""storageVersion":"3.5.0""#,
    },
];

#[derive(Clone, Copy, Debug)]
struct Level {
    minor: u64,
    program: &'static str,
    target: &'static str,
    shows: &'static str,
}

/// One thing to do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Step {
    /// On whose machine; empty if it does not matter.
    pub(super) member: String,
    #[serde(rename = "do")]
    pub(super) act: Act,
    /// Program and arguments.
    pub(super) command: Vec<String>,
    /// What the output must have for each member before the next step.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) shows: Option<&'static str>,
}

/// How a step is done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Act {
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
    order: Vec<&'a Seen>,
    /// Flags by which commands reach the servers.
    access: &'a [String],
}

impl<'a> Planner<'a> {
    pub(super) fn new(members: &'a [Seen], access: &'a [String]) -> Self {
        let mut order: Vec<_> = members.iter().collect();
        order.sort_by_key(|member| (member.is_leader(), !member.is_learner()));
        Self { order, access }
    }

    /// From etcd to Quorate; empty if all members have moved.
    pub(super) fn there(&self) -> Vec<Step> {
        let moving = self.order.iter().filter(|member| !member.is_quorate());
        let steps = moving.flat_map(|member| self.replace(member, "quorate"));
        let mut steps: Vec<_> = steps.collect();
        if !steps.is_empty() {
            steps.splice(0..0, self.back_up("before-quorate.db"));
            steps.push(self.compare());
        }
        steps
    }

    /// From Quorate to etcd, as if all members had moved.
    pub(super) fn back(&self) -> Vec<Step> {
        let mut steps = self.back_up("before-etcd.db");
        let (_, origin) = self.origin();
        let levels = DOWN.iter().filter(|level| level.minor >= origin);
        for level in levels.clone() {
            steps.extend(self.lower(level));
            let is_last = level.minor == origin;
            steps.extend(self.replace_all(|member| match is_last {
                true => etcd_of(member).unwrap_or(level.program),
                false => level.program,
            }));
        }
        if levels.count() == 0 {
            steps.extend(self.replace_all(|member| etcd_of(member).unwrap_or("etcd")));
        }
        steps.push(self.compare());
        steps
    }

    /// The version that the cluster came from, as far as it can still be seen.
    pub(super) fn origin(&self) -> (u64, u64) {
        let known = self
            .order
            .iter()
            .filter_map(|member| member.answer.as_ref().ok());
        let etcds = known.filter(|facts| !facts.is_quorate);
        etcds
            .filter_map(|facts| facts.version())
            .min()
            .unwrap_or(OWN)
    }

    fn back_up(&self, file: &str) -> Vec<Step> {
        let Some(member) = self.voters().next() else {
            return Vec::new();
        };
        let save = self.control(&member.endpoint, &["snapshot", "save", file]);
        vec![Step::new("", Act::Run, save)]
    }

    /// Takes the cluster's version down, so that an older etcd can join. It is refused until the version has come up to
    /// that of the members.
    fn lower(&self, level: &Level) -> Vec<Step> {
        let all = self.all_endpoints();
        let enable = self.control(&all, &["downgrade", "enable", level.target]);
        let status = self.control(&all, &["endpoint", "status", "-w", "json"]);
        vec![
            Step::new("", Act::Await, enable),
            Step {
                shows: Some(level.shows),
                ..Step::new("", Act::Await, status)
            },
        ]
    }

    fn replace_all<'b>(&'b self, program: impl Fn(&'b Seen) -> &'b str) -> Vec<Step> {
        let members = self.order.iter().copied();
        members
            .flat_map(|member| self.replace(member, program(member)))
            .collect()
    }

    fn replace(&self, member: &Seen, program: &str) -> Vec<Step> {
        let known = member.answer.as_ref().ok();
        let line = known.and_then(|facts| facts.command_line.as_deref());
        let (arguments, _) = flags::again(line.and_then(|line| line.get(1..)).unwrap_or_default());
        let command = [program.to_owned()].into_iter().chain(arguments).collect();
        let probe = if member.is_learner() {
            "status"
        } else {
            "health"
        };
        let health = self.control(&member.endpoint, &["endpoint", probe]);
        vec![
            Step::new(&member.title(), Act::Stop, Vec::new()),
            Step::new(&member.title(), Act::Start, command),
            Step::new("", Act::Await, health),
        ]
    }

    /// Whether all members have the same data.
    fn compare(&self) -> Step {
        let hashes = self.control(&self.all_endpoints(), &["endpoint", "hashkv"]);
        Step::new("", Act::Run, hashes)
    }

    /// Learners reject every request of the plan except `endpoint status`.
    fn voters(&self) -> impl Iterator<Item = &&'a Seen> {
        self.order.iter().filter(|member| !member.is_learner())
    }

    fn all_endpoints(&self) -> String {
        let endpoints = self.voters().map(|member| member.endpoint.as_str());
        endpoints.collect::<Vec<_>>().join(",")
    }

    fn control(&self, endpoints: &str, words: &[&str]) -> Vec<String> {
        let words = words.iter().map(|word| (*word).to_owned());
        [NAME, "--endpoints", endpoints]
            .map(str::to_owned)
            .into_iter()
            .chain(self.access.iter().cloned())
            .chain(words)
            .collect()
    }
}

/// The program that a member runs as long as it has not moved, if it shows that.
fn etcd_of(member: &Seen) -> Option<&str> {
    let facts = member.answer.as_ref().ok()?;
    let line = facts.command_line.as_deref()?;
    line.first()
        .filter(|_| !facts.is_quorate)
        .map(String::as_str)
}

impl Step {
    fn new(member: &str, act: Act, command: Vec<String>) -> Self {
        Self {
            member: member.to_owned(),
            act,
            command,
            shows: None,
        }
    }

    /// The command as a shell takes it.
    pub(super) fn line(&self) -> String {
        let words = self.command.iter().map(|word| quoted(word));
        words.collect::<Vec<_>>().join(" ")
    }
}

fn quoted(word: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_=+:/.,@".contains(&byte);
    if !word.is_empty() && word.bytes().all(is_plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}
