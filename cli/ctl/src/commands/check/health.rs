//! The `check health` command, which reports each member's problems and their remedies.

use std::time::{SystemTime, UNIX_EPOCH};

use futures_util::future::join_all;
use quorate_net::client::{Client, is_rejoining};
use quorate_proto::etcdserverpb as pb;
use serde::Serialize;

use super::diagnosis::{self, Finding, MemberState};
use super::{agreement, repair};
use crate::commands::endpoint;
use crate::failure::{Failure, describe_error};
use crate::globals::{CallTimeout, Context};

/// One member's entry in the report.
#[derive(Debug, Serialize)]
struct MemberHealth {
    id: String,
    name: String,
    endpoint: String,
    role: &'static str,
    problems: Vec<Problem>,
}

#[derive(Debug, Serialize)]
struct Problem {
    cause: String,
    remedy: String,
}

impl From<Finding> for Problem {
    fn from(finding: Finding) -> Self {
        Self {
            cause: finding.problem,
            remedy: finding.remedy,
        }
    }
}

/// A cluster member and a gRPC client for it. If the client could not be created, `client` holds
/// the reason.
pub(in crate::commands) struct Member {
    pub(super) id: u64,
    is_rejoining: bool,
    pub(in crate::commands) name: String,
    pub(in crate::commands) client: Result<Client, String>,
}

impl Member {
    /// Returns the endpoint at which the member is contacted, or an empty string if it has none.
    pub(super) fn endpoint(&self) -> String {
        self.client.as_ref().map(endpoint::name).unwrap_or_default()
    }
}

pub(super) async fn run(context: &Context) -> Result<(), Failure> {
    let session = context.open(CallTimeout::FromFlag).await?;
    let (mut members, unlisted) = list_members(&session.client).await?;
    members.extend(unlisted);
    let states = join_all(members.iter().map(fetch_state)).await;
    let reachable: Vec<_> = states.iter().flatten().collect();
    let now = unix_now();
    let mut report: Vec<_> = members
        .iter()
        .zip(&states)
        .map(|(member, state)| diagnose(member, state, &reachable, now))
        .collect();
    let numbered = members
        .iter()
        .enumerate()
        .filter(|(at, _)| states[*at].is_ok());
    let clients: Vec<_> = numbered
        .filter_map(|(at, it)| Some((at, it.client.as_ref().ok()?)))
        .collect();
    for (at, finding) in agreement::check(&clients).await {
        report[at].problems.push(finding.into());
    }
    session.printer.report(&report, || format_report(&report))?;
    Failure::silent_if(report.iter().any(|member| !member.problems.is_empty()))
}

/// Returns the current Unix time in seconds.
pub(super) fn unix_now() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| since.as_secs() as i64)
}

/// Lists all members, sorted by name, each with its own gRPC client. A member's client uses the
/// `--endpoints` entry that belongs to that member. If there is no such entry, the client uses the
/// member's advertised client URLs.
pub(in crate::commands) async fn members(client: &Client) -> Result<Vec<Member>, Failure> {
    Ok(list_members(client).await?.0)
}

/// Like [`members`], and also returns the endpoints that the member list lacks. They can be the other
/// side of a split brain.
async fn list_members(client: &Client) -> Result<(Vec<Member>, Vec<Member>), Failure> {
    // Use a serializable read, so that a cluster without a leader can be diagnosed.
    let list = client.member_list(false).await.map_err(|error| {
        let error = describe_error(&error);
        let hint = if error.ends_with("user name is empty") {
            " (authentication is enabled: pass --user root)"
        } else {
            ""
        };
        let message = format!("cannot get the member list from any endpoint: {error}{hint}");
        Failure::general(message)
    })?;
    let configured = client.endpoints().iter().map(async |endpoint| {
        let client = client.with_endpoint(endpoint.clone()).ok()?;
        let status = client.status().await.ok()?;
        Some((status.header?.member_id, client))
    });
    let mut configured: Vec<_> = join_all(configured).await.into_iter().flatten().collect();
    let member = |member: pb::Member| {
        let at = configured.iter().position(|(id, _)| *id == member.id);
        let found = match at {
            Some(at) => Ok(configured.swap_remove(at).1),
            None => client_for_member(client, &member),
        };
        Member {
            id: member.id,
            is_rejoining: is_rejoining(&member),
            name: member.name,
            client: found,
        }
    };
    let mut members: Vec<_> = list.members.into_iter().map(member).collect();
    members.sort_by(|a, b| a.name.cmp(&b.name));
    configured.retain(|(id, _)| members.iter().all(|it| it.id != *id));
    let unlisted = configured.into_iter().map(|(id, client)| Member {
        id,
        is_rejoining: false,
        name: "unlisted".to_owned(),
        client: Ok(client),
    });
    Ok((members, unlisted.collect()))
}

fn client_for_member(client: &Client, member: &pb::Member) -> Result<Client, String> {
    let urls = member.client_urls.iter().filter_map(|url| url.parse().ok());
    let urls: Vec<_> = urls.collect();
    if urls.is_empty() {
        return Err("the member has not started yet".to_owned());
    }
    let client = client.with_endpoints(urls);
    client.map_err(|error| describe_error(&error))
}

/// Fetches a member's status and metrics.
pub(super) async fn fetch_state(member: &Member) -> Result<MemberState, String> {
    let client = member.client.as_ref().map_err(Clone::clone)?;
    let (status, metrics) = tokio::join!(client.status(), client.metrics());
    Ok(MemberState {
        status: status.map_err(|error| describe_error(&error))?,
        metrics: metrics.ok(),
    })
}

fn diagnose(
    member: &Member,
    state: &Result<MemberState, String>,
    reachable: &[&MemberState],
    now: i64,
) -> MemberHealth {
    let committed = reachable
        .iter()
        .map(|it| it.status.raft_index)
        .max()
        .unwrap_or(0);
    let identity = (member.name.as_str(), member.is_rejoining);
    let rejoin = repair::check_rejoin(identity, state.as_ref().ok(), reachable);
    let (role, findings) = match state {
        Ok(state) => {
            let role = match &state.status {
                status if status.leader == member.id => "leader",
                status if status.is_learner => "learner",
                _ => "follower",
            };
            let mut findings = Vec::from_iter(rejoin.into_iter().chain(repair::check_files(state)));
            findings.extend(diagnosis::diagnose_member(state, committed, now));
            (role, findings)
        }
        Err(error) => {
            let unreachable = || diagnosis::diagnose_unreachable(error, member.id);
            ("unknown", vec![rejoin.unwrap_or_else(unreachable)])
        }
    };
    MemberHealth {
        id: format!("{:x}", member.id),
        name: member.name.clone(),
        endpoint: member.endpoint(),
        role,
        problems: findings.into_iter().map(Problem::from).collect(),
    }
}

fn format_report(members: &[MemberHealth]) -> String {
    let mut text = String::new();
    for member in members {
        let name = member.name.escape_debug();
        let verdict = if member.problems.is_empty() {
            "healthy"
        } else {
            "NOT HEALTHY"
        };
        let MemberHealth {
            id, endpoint, role, ..
        } = member;
        text += &format!("{name} ({id}, {role}, {endpoint}): {verdict}\n");
        for problem in &member.problems {
            text += &format!(
                "  cause:  {}\n  remedy: {}\n",
                problem.cause.escape_debug(),
                problem.remedy
            );
        }
    }
    text
}
