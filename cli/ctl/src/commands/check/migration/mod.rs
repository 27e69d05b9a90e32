//! The `check migration` command: inspects a running etcd cluster, reports anything that blocks a
//! migration to Quorate, and prints the migration and rollback steps as text or JSON.
//!
//! The command is read-only. The steps describe a rolling, in-place replacement: members restart
//! one at a time while the others serve clients.
//!
//! The submodules divide the work:
//!
//! - `facts` collects each member's version and configuration, which the other modules use.
//! - `obstacles` finds blockers and their remedies.
//! - `outcome` predicts how data from old etcd versions is converted.
//! - `plan` builds the steps.
//! - `volume` finds out whether a member has enough disk space.

mod config_file;
mod facts;
mod flags;
mod obstacles;
mod outcome;
mod plan;
mod text;
mod volume;

use futures_util::future::join_all;
use serde::Serialize;

use crate::failure::Failure;
use crate::globals::{CallTimeout, Context};
use crate::health::diagnosis::{self, Finding};
use crate::health::{self, Member};
use facts::Facts;
use obstacles::Obstacle;
use plan::{Planner, Step};
use volume::Volume;

/// A cluster member and the information collected from it.
#[derive(Debug)]
struct InspectedMember {
    id: u64,
    /// The member's name, which is empty until the member has started.
    name: String,
    endpoint: String,
    /// The member's version and configuration, or `None` if it is unreachable.
    facts: Option<Facts>,
    /// The member's volume, if it is known.
    volume: Option<Volume>,
    /// The problems that `check health` would report for this member.
    findings: Vec<Finding>,
}

/// The complete output of the command.
#[derive(Debug, Serialize)]
struct Report {
    /// Whether no obstacle blocks the migration.
    ready: bool,
    cluster_version: Option<String>,
    /// Whether authentication is enabled, or `None` if that is unknown.
    auth: Option<bool>,
    members: Vec<MemberSummary>,
    obstacles: Vec<Obstacle>,
    /// Messages that describe the expected result of a migration from etcd 3.5 or older: the
    /// resulting membership, and the v2 keys that Quorate rejects. Empty for newer versions.
    outcome: Vec<String>,
    #[serde(rename = "there")]
    migration: Vec<Step>,
    #[serde(rename = "back")]
    rollback: Vec<Step>,
}

/// One member's entry in the report.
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

pub(super) async fn run(context: &Context, volume_bytes: Option<u64>) -> Result<(), Failure> {
    let session = context.open(CallTimeout::FromFlag).await?;
    let mut members = health::members(&session.client).await?;
    let now = health::unix_now();
    let inspections = members
        .iter_mut()
        .map(|member| inspect(member, now, volume_bytes));
    let inspected = join_all(inspections).await;
    // A newer etcd replicates this call, and etcd 3.4 panics on the entry.
    let auth = if known_facts(&inspected).any(Facts::may_have_etcd_3_4) {
        None
    } else {
        let status = session.client.auth_status(Default::default()).await;
        status.ok().map(|status| status.enabled)
    };
    let report = Report::new(&inspected, auth, &context.connection_flags());
    session.printer.report(&report, || text::render(&report))?;
    Failure::silent_if(!report.ready)
}

async fn inspect(member: &mut Member, now: i64, volume_bytes: Option<u64>) -> InspectedMember {
    let fetched = health::fetch_state(member, None).await;
    let (facts, findings) = match (&fetched, &member.client) {
        (Ok(state), Ok(client)) => {
            // Pass 0 as the cluster's commit index, so that no member is reported as lagging. A
            // lagging member is a risk only while another member is stopped for migration. The
            // migration procedure covers that risk: it requires a passing health check before each
            // member is stopped.
            let findings = diagnosis::diagnose_member(state, 0, now);
            (Some(Facts::fetch(client, state).await), findings)
        }
        (Err(error), _) => (None, vec![error.finding(member.id)]),
        (_, Err(error)) => (
            None,
            vec![diagnosis::diagnose_unreachable(error, member.id)],
        ),
    };
    InspectedMember {
        id: member.id,
        name: member.name.clone(),
        endpoint: member.endpoint(),
        volume: volume_bytes
            .map(Volume::with_wal)
            .or_else(|| volume::measure(facts.as_ref()?)),
        facts,
        findings,
    }
}

/// Returns the information collected from each reachable member.
fn known_facts(members: &[InspectedMember]) -> impl Iterator<Item = &Facts> {
    members.iter().filter_map(|member| member.facts.as_ref())
}

impl Report {
    fn new(members: &[InspectedMember], auth: Option<bool>, connection_flags: &[String]) -> Self {
        let obstacles = obstacles::find(members);
        let ready = !obstacles.iter().any(|obstacle| obstacle.blocks);
        let planner = Planner::new(members, connection_flags);
        Self {
            ready,
            cluster_version: known_facts(members).find_map(|facts| facts.cluster_version.clone()),
            auth,
            members: members.iter().map(InspectedMember::summary).collect(),
            obstacles,
            outcome: outcome::predict(members),
            migration: planner.migration(),
            rollback: planner.rollback(),
        }
    }
}

impl InspectedMember {
    fn is_leader(&self) -> bool {
        let facts = self.facts.as_ref();
        facts.is_some_and(|facts| facts.status.leader == self.id)
    }

    fn is_learner(&self) -> bool {
        let facts = self.facts.as_ref();
        facts.is_some_and(|facts| facts.status.is_learner)
    }

    fn is_quorate(&self) -> bool {
        self.facts.as_ref().is_some_and(|facts| facts.is_quorate)
    }

    /// Returns the member's name, or its hexadecimal ID if it has no name yet.
    fn display_name(&self) -> String {
        if self.name.is_empty() {
            format!("{:x}", self.id)
        } else {
            self.name.clone()
        }
    }

    fn summary(&self) -> MemberSummary {
        let facts = self.facts.as_ref();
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
