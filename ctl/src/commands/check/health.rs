//! `check health`: each member, what is wrong with it, and what to do about that.

use std::time::{SystemTime, UNIX_EPOCH};

use futures_util::future::join_all;
use quorate_net::client::Client;
use quorate_proto::etcdserverpb as pb;
use serde::Serialize;

use super::causes::{self, Answers, Cause};
use super::{failed, say};
use crate::commands::endpoint;
use crate::failure::{Exit, Failure, describe};
use crate::globals::{Context, Patience};
use crate::output::Format;

/// A member as it is shown.
#[derive(Debug, Serialize)]
struct Shown {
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

/// A member and how it is reached.
pub(in crate::commands) struct Member {
    pub(super) id: u64,
    pub(in crate::commands) name: String,
    pub(in crate::commands) client: Result<Client, String>,
}

pub(super) async fn run(context: &Context) -> Result<(), Failure> {
    let session = context.open(Patience::Short).await?;
    let members = members(&session.client).await?;
    let answers = join_all(members.iter().map(ask)).await;
    let statuses = answers.iter().flatten().map(|answers| &answers.status);
    let committed = statuses.map(|status| status.raft_index).max().unwrap_or(0);
    let now = now();
    let shown: Vec<_> = members
        .iter()
        .zip(&answers)
        .map(|(member, answers)| show(member, answers, committed, now))
        .collect();
    if session.printer.format == Format::Json {
        let text = serde_json::to_string(&shown).expect("it is plain data");
        say(&format!("{text}\n"))?;
    } else {
        say(&text(&shown))?;
    }
    if shown.iter().any(|member| !member.problems.is_empty()) {
        return Err(failed());
    }
    Ok(())
}

/// In seconds since 1970.
pub(super) fn now() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| since.as_secs() as i64)
}

/// All members, those at the endpoints that the user named being asked there.
pub(in crate::commands) async fn members(client: &Client) -> Result<Vec<Member>, Failure> {
    // Not linearizable: a cluster without a leader is what this is for.
    let list = client.member_list(false).await.map_err(|error| {
        let error = describe(&error);
        let hint = if error.ends_with("user name is empty") {
            " (authentication is enabled: pass --user root)"
        } else {
            ""
        };
        let words = format!("cannot get the member list from any endpoint: {error}{hint}");
        Failure::new(Exit::General, words)
    })?;
    let named = client.endpoints().iter().map(async |endpoint| {
        let client = client.with_endpoint(endpoint.clone()).ok()?;
        let status = client.status().await.ok()?;
        Some((status.header?.member_id, client))
    });
    let mut named: Vec<_> = join_all(named).await.into_iter().flatten().collect();
    let member = |member: pb::Member| {
        let at = named.iter().position(|(id, _)| *id == member.id);
        let found = match at {
            Some(at) => Ok(named.swap_remove(at).1),
            None => client_of(client, &member),
        };
        Member {
            id: member.id,
            name: member.name,
            client: found,
        }
    };
    let mut members: Vec<_> = list.members.into_iter().map(member).collect();
    members.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(members)
}

fn client_of(client: &Client, member: &pb::Member) -> Result<Client, String> {
    let urls: Vec<_> = member
        .client_urls
        .iter()
        .filter_map(|url| url.parse().ok())
        .collect();
    if urls.is_empty() {
        return Err("the member has not started yet".to_owned());
    }
    let client = client.with_endpoints(urls);
    client.map_err(|error| describe(&error))
}

/// What a member says of itself.
pub(super) async fn ask(member: &Member) -> Result<Answers, String> {
    let client = member.client.as_ref().map_err(Clone::clone)?;
    let (status, metrics) = tokio::join!(client.status(), client.metrics());
    Ok(Answers {
        status: status.map_err(|error| describe(&error))?,
        metrics: metrics.ok(),
    })
}

fn show(member: &Member, answers: &Result<Answers, String>, committed: u64, now: i64) -> Shown {
    let (role, causes) = match answers {
        Ok(answers) => {
            let role = match &answers.status {
                status if status.leader == member.id => "leader",
                status if status.is_learner => "learner",
                _ => "follower",
            };
            (role, causes::of_member(answers, committed, now))
        }
        Err(error) => ("unknown", vec![causes::of_silence(error, member.id)]),
    };
    let problem = |Cause { what, remedy, .. }| Problem {
        cause: what,
        remedy,
    };
    Shown {
        id: format!("{:x}", member.id),
        name: member.name.clone(),
        endpoint: member
            .client
            .as_ref()
            .map_or_else(|_| String::new(), endpoint::name),
        role,
        problems: causes.into_iter().map(problem).collect(),
    }
}

fn text(members: &[Shown]) -> String {
    let mut text = String::new();
    for member in members {
        let name = member.name.escape_debug();
        let verdict = if member.problems.is_empty() {
            "healthy"
        } else {
            "NOT HEALTHY"
        };
        let Shown {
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
