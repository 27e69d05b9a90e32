//! `check migration`: what a running etcd cluster is, what keeps it from moving to Quorate, and the steps there and back.
//!
//! ```text
//!   members, their calls and pages ─► facts ─► obstacles, each with its remedy
//!                                       └────► steps there, steps back ─► text or JSON
//! ```
//!
//! It only asks. The members move in place, one after the other, while the others serve clients.

mod facts;
mod flags;
mod obstacles;
mod outcome;
mod plan;
mod text;

use futures_util::future::join_all;
use serde::Serialize;

use super::diagnosis::{self, Finding};
use super::health::{self, Member};
use super::{print, silent_failure};
use crate::commands::endpoint;
use crate::failure::Failure;
use crate::globals::{CallTimeout, Context};
use crate::output::Format;
use facts::Facts;
use obstacles::Obstacle;
use plan::{Planner, Step};

/// A member of the cluster, and what it has answered.
#[derive(Debug)]
struct InspectedMember {
    id: u64,
    /// Empty until it has started.
    name: String,
    endpoint: String,
    facts: Result<Facts, ()>,
    /// What is wrong with it, in the words of `check health`.
    findings: Vec<Finding>,
}

/// All that is printed.
#[derive(Debug, Serialize)]
struct Report {
    /// Nothing is in the way.
    ready: bool,
    cluster_version: Option<String>,
    /// Whether users have to log in; `None` if no member says it.
    auth: Option<bool>,
    members: Vec<MemberSummary>,
    obstacles: Vec<Obstacle>,
    /// Predictions for the data of etcd 3.5 and older.
    outcome: Vec<String>,
    there: Vec<Step>,
    back: Vec<Step>,
}

/// A member as it is shown.
#[derive(Debug, Serialize)]
struct MemberSummary {
    name: String,
    id: String,
    endpoint: String,
    role: &'static str,
    server: &'static str,
    version: String,
    data_bytes: i64,
    quota_bytes: i64,
    keys: Option<u64>,
    features: Vec<String>,
    command_line: Option<Vec<String>>,
}

pub(super) async fn run(context: &Context) -> Result<(), Failure> {
    let session = context.open(CallTimeout::FromFlag).await?;
    let members = health::members(&session.client).await?;
    let now = health::unix_now();
    let (inspected, auth) = tokio::join!(
        join_all(members.iter().map(|member| inspect(member, now))),
        session.client.auth_status(Default::default()),
    );
    let auth = auth.ok().map(|status| status.enabled);
    let report = Report::new(&inspected, auth, &context.connection_flags());
    if session.printer.format == Format::Json {
        let text = serde_json::to_string(&report).expect("it is plain data");
        print(&format!("{text}\n"))?;
    } else {
        print(&text::render(&report))?;
    }
    if report.ready {
        Ok(())
    } else {
        Err(silent_failure())
    }
}

async fn inspect(member: &Member, now: i64) -> InspectedMember {
    let fetched = health::fetch_state(member).await;
    let (facts, findings) = match (&fetched, &member.client) {
        (Ok(state), Ok(client)) => {
            // How far it is behind matters only when another one stops, and each step waits for that.
            let findings = diagnosis::diagnose_member(state, 0, now);
            (Ok(Facts::fetch(client, state).await), findings)
        }
        (Err(error), _) | (_, Err(error)) => (
            Err(()),
            vec![diagnosis::diagnose_unreachable(error, member.id)],
        ),
    };
    InspectedMember {
        id: member.id,
        name: member.name.clone(),
        endpoint: member
            .client
            .as_ref()
            .map_or_else(|_| String::new(), endpoint::name),
        facts,
        findings,
    }
}

impl Report {
    fn new(members: &[InspectedMember], auth: Option<bool>, connection_flags: &[String]) -> Self {
        let obstacles = obstacles::find(members);
        let ready = !obstacles.iter().any(|obstacle| obstacle.blocks);
        let planner = Planner::new(members, connection_flags);
        let known = members
            .iter()
            .filter_map(|member| member.facts.as_ref().ok());
        Self {
            ready,
            cluster_version: known
                .filter_map(|facts| facts.cluster_version.clone())
                .next(),
            auth,
            members: members.iter().map(InspectedMember::summary).collect(),
            obstacles,
            outcome: outcome::predict(members),
            there: planner.migration(),
            back: planner.rollback(),
        }
    }
}

impl InspectedMember {
    fn is_leader(&self) -> bool {
        let result = self.facts.as_ref();
        result.is_ok_and(|facts| facts.status.leader == self.id)
    }

    fn is_learner(&self) -> bool {
        let result = self.facts.as_ref();
        result.is_ok_and(|facts| facts.status.is_learner)
    }

    fn is_quorate(&self) -> bool {
        self.facts.as_ref().is_ok_and(|facts| facts.is_quorate)
    }

    /// What it is called, or its id until it has a name.
    fn display_name(&self) -> String {
        if self.name.is_empty() {
            format!("{:x}", self.id)
        } else {
            self.name.clone()
        }
    }

    fn summary(&self) -> MemberSummary {
        let facts = self.facts.as_ref().ok();
        let role = match facts {
            None => "unknown",
            Some(_) if self.is_leader() => "leader",
            Some(_) if self.is_learner() => "learner",
            Some(_) => "follower",
        };
        let status = facts.map(|facts| &facts.status);
        MemberSummary {
            name: self.display_name(),
            id: format!("{:x}", self.id),
            endpoint: self.endpoint.clone(),
            role,
            server: match facts {
                None => "unknown",
                Some(facts) if facts.is_quorate => "quorate",
                Some(_) => "etcd",
            },
            version: status.map_or_else(String::new, |status| status.version.clone()),
            data_bytes: status.map_or(0, |status| status.db_size_in_use),
            quota_bytes: facts.map_or(0, |facts| facts.quota_bytes),
            keys: facts.and_then(|facts| facts.keys),
            features: facts.map_or_else(Vec::new, |facts| facts.features.clone()),
            command_line: facts.and_then(|facts| facts.command_line.clone()),
        }
    }
}

#[cfg(test)]
mod tests;
