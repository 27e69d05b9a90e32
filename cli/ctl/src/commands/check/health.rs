//! The `check health` command, which reports each member's problems and their remedies.

use quorate_net::client::Client;
use serde::Serialize;

use super::agreement;
use crate::failure::Failure;
use crate::globals::{CallTimeout, Context};
use crate::health::{Examination, Finding, Member, examine, list_members};
use crate::prefixes;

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
    /// The prefix that holds the most data, for a lack of space.
    #[serde(skip_serializing_if = "Option::is_none")]
    keys: Option<String>,
    remedy: String,
}

pub(super) async fn run(context: &Context) -> Result<(), Failure> {
    let session = context.open(CallTimeout::FromFlag).await?;
    let (mut members, unlisted) = list_members(&session.client).await?;
    members.extend(unlisted);
    let mut results = examine(&members, None).await;
    let clients: Vec<_> = (0..members.len())
        .filter(|at| results[*at].state.is_ok())
        .filter_map(|at| Some((at, members[at].client.as_deref().ok()?)))
        .collect();
    for (at, finding) in agreement::check(&clients).await {
        results[at].findings.push(finding);
    }
    let keys = largest_prefix(&clients, &results).await;
    let report: Vec<_> = members
        .iter()
        .zip(results)
        .map(|(member, result)| summarize(member, result, keys.as_deref()))
        .collect();
    session.printer.report(&report, || format_report(&report))?;
    Failure::silent_if(report.iter().any(|member| !member.problems.is_empty()))
}

/// Describes the largest prefix, if any member lacks space.
async fn largest_prefix(clients: &[(usize, &Client)], results: &[Examination]) -> Option<String> {
    results
        .iter()
        .flat_map(|it| &it.findings)
        .find(|it| it.is_about_space)?;
    // In a mixed cluster, only some members report prefixes.
    let (_, client) = clients
        .iter()
        .max_by_key(|(at, _)| matches!(results[*at].load, Some(Ok(_))))?;
    Some(match prefixes::fetch_space(client, Vec::new(), 1).await {
        Ok(ranking) => ranking.summary(),
        Err(reason) => format!("unknown: {reason}"),
    })
}

fn summarize(member: &Member, result: Examination, keys: Option<&str>) -> MemberHealth {
    let role = match &result.state {
        Ok(state) if state.status.leader == member.id => "leader",
        Ok(state) if state.status.is_learner => "learner",
        Ok(_) => "follower",
        Err(_) => "unknown",
    };
    let problem = |finding: Finding| Problem {
        keys: keys.filter(|_| finding.is_about_space).map(str::to_owned),
        cause: finding.problem,
        remedy: finding.remedy,
    };
    MemberHealth {
        id: format!("{:x}", member.id),
        name: member.name.clone(),
        endpoint: member.endpoint(),
        role,
        problems: result.findings.into_iter().map(problem).collect(),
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
            text += &format!("  cause:  {}\n", problem.cause.escape_debug());
            if let Some(keys) = &problem.keys {
                text += &format!("  keys:   {}\n", keys.escape_debug());
            }
            text += &format!("  remedy: {}\n", problem.remedy);
        }
    }
    text
}
