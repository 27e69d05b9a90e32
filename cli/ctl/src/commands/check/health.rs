//! The `check health` command, which reports each member's problems with their remedies, and the
//! checks that it could not make.

use clap::Args;
use futures_util::future::join_all;
use quorate_net::client::{Client, Endpoint};
use quorate_proto::etcdserverpb as pb;
use serde::Serialize;
use tonic::Code;

use super::agreement;
use crate::commands::HiddenArgs;
use crate::failure::{Exit, Failure, describe_cause};
use crate::globals::Context;
use crate::health::{
    Examination, Finding, Member, Unchecked, Verdict, check_own_certificates, discover, examine,
    finding, unchecked, unix_now,
};
use crate::prefixes;

/// Flags of `check health`.
#[derive(Debug, Args)]
pub(crate) struct Health {
    /// Also read metrics from these URLs, which respond while a member is starting
    #[arg(long, value_delimiter = ',')]
    metrics_endpoints: Vec<Endpoint>,
    /// Also fail on a warning, or if a check could not be made
    #[arg(long)]
    strict: bool,
    #[command(flatten)]
    args: HiddenArgs,
}

/// One member's entry in the report.
#[derive(Debug, Serialize)]
struct MemberHealth {
    id: String,
    name: String,
    endpoint: String,
    role: &'static str,
    verdict: Verdict,
    problems: Vec<Problem>,
    warnings: Vec<Problem>,
    unchecked: Vec<Unchecked>,
}

#[derive(Debug, Serialize)]
struct Problem {
    cause: String,
    /// The prefix that holds the most data, for a lack of space.
    #[serde(skip_serializing_if = "Option::is_none")]
    keys: Option<String>,
    remedy: String,
}

impl Health {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let session = context.open_for_diagnosis().await?;
        let (anonymous, with_user) = (&session.anonymous, &session.with_user);
        let mut discovery = discover(anonymous, with_user, &self.metrics_endpoints).await?;
        let mut results = examine(anonymous, &mut discovery.members, None).await;
        let members = &discovery.members;
        let clients: Vec<_> = (0..members.len())
            .filter(|at| results[*at].state.is_ok())
            .filter_map(|at| Some((at, members[at].client.as_deref().ok()?)))
            .collect();
        if members.len() > 1 {
            agreement::check(&clients, &mut results).await;
            agreement::check_leaders(members, &mut results);
        }
        let own_certificates = check_own_certificates(&session.certificates, unix_now());
        for (member, result) in members.iter().zip(&mut results) {
            let discovered = discovery.findings.iter().filter(|it| it.0 == member.id);
            result.findings.extend(discovered.map(|it| it.1.clone()));
            result.findings.extend(own_certificates.iter().cloned());
            result
                .unchecked
                .splice(..0, discovery.unchecked.iter().cloned());
        }
        check_commits(&clients, &mut results).await;
        let keys = largest_prefix(&clients, &results).await;
        // A member that only its peers reach could have a hung disk, so it must not pass.
        let has_all_statuses = discovery.has_member_list && clients.len() == members.len();
        let report: Vec<_> = members
            .iter()
            .zip(results)
            .map(|(member, result)| summarize(member, result, keys.as_deref()))
            .collect();
        session.printer.report(&report, || format_report(&report))?;
        let has = |verdict| report.iter().any(|it| it.verdict == verdict);
        if discovery.has_login_failed && !has(Verdict::Unhealthy) {
            return Err(Failure::raw(Exit::Connection, String::new()));
        }
        let has_doubts = has(Verdict::Unverified) || has(Verdict::Warning);
        let is_incomplete = !has_all_statuses || (self.strict && has_doubts);
        Failure::silent_if(has(Verdict::Unhealthy) || is_incomplete)
    }
}

/// Verifies that each voter with a leader can commit. Listing the alarms goes through the Raft log,
/// and changes nothing.
async fn check_commits(clients: &[(usize, &Client)], results: &mut [Examination]) {
    let has_leader = |at: usize| {
        let status = results[at].state.as_ref().map(|it| &it.status);
        status.is_ok_and(|it| it.leader != 0 && !it.is_learner)
    };
    let voters = clients.iter().filter(|it| has_leader(it.0));
    let calls = voters.map(async |(at, it)| (*at, it.alarm(pb::AlarmRequest::default()).await));
    let outcomes = join_all(calls).await;
    let (mut has_committed, mut has_stalled) = (false, false);
    for (at, outcome) in outcomes {
        let Err(error) = outcome else {
            has_committed = true;
            continue;
        };
        let cause = describe_cause(&error);
        if matches!(error.code(), Code::DeadlineExceeded | Code::Unavailable) {
            has_stalled = true;
            let stalled = finding(
                format!("writes do not commit through this member: {cause}"),
                "fix the other findings; if there are none, check the latency and bandwidth of \
                 this member's peer links, or the leader's disk and network if no member commits",
            );
            results[at].findings.push(stalled.critical());
        } else {
            results[at].unchecked.push(unchecked("writes", cause));
        }
    }
    // Without a leader, `examine` knows that there is no quorum, but later findings do not.
    let is_leaderless = results
        .iter()
        .flat_map(|it| &it.state)
        .all(|it| it.status.leader == 0);
    if !has_committed && (has_stalled || (is_leaderless && !clients.is_empty())) {
        let findings = results.iter_mut().flat_map(|it| &mut it.findings);
        findings.for_each(Finding::assume_no_quorum);
    }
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
    let problem = |finding: Finding| Problem {
        keys: keys.filter(|_| finding.is_about_space).map(str::to_owned),
        cause: finding.problem,
        remedy: finding.remedy,
    };
    let verdict = result.verdict();
    let (warnings, problems): (Vec<_>, Vec<_>) =
        result.findings.into_iter().partition(|it| it.is_warning);
    // Through a proxy, a finding can come from another member than the ID did.
    let (id, role) = match member.is_proxy {
        true => (0, "unknown"),
        false => (member.id, result.role),
    };
    MemberHealth {
        id: format!("{id:x}"),
        name: member.name.clone(),
        endpoint: member.endpoint(),
        role,
        verdict,
        problems: problems.into_iter().map(problem).collect(),
        warnings: warnings.into_iter().map(problem).collect(),
        unchecked: result.unchecked,
    }
}

/// Prints the details that all members share only once, at the end.
fn format_report(members: &[MemberHealth]) -> String {
    let details: Vec<_> = members.iter().map(format_details).collect();
    let is_shared = |it: &&String| details.len() > 1 && details.iter().all(|own| own.contains(it));
    let mut text = String::new();
    for (member, own) in members.iter().zip(&details) {
        let MemberHealth {
            id, endpoint, role, ..
        } = member;
        let name = if member.name.is_empty() {
            "member"
        } else {
            &member.name
        };
        let id = if id == "0" { "ID unknown" } else { id };
        let verdict = match member.verdict {
            Verdict::Healthy => "healthy",
            Verdict::Unverified => "NOT FULLY CHECKED",
            Verdict::Warning => "WARNING",
            Verdict::Unhealthy => "NOT HEALTHY",
        };
        text += &format!(
            "{} ({id}, {role}, {endpoint}): {verdict}\n",
            name.escape_debug()
        );
        text.extend(own.iter().filter(|it| !is_shared(it)).map(String::as_str));
    }
    let shared = details.iter().take(1).flatten().filter(is_shared);
    let shared: String = shared.map(String::as_str).collect();
    if !shared.is_empty() {
        text += &format!("all of these members:\n{shared}");
    }
    text
}

fn format_details(member: &MemberHealth) -> Vec<String> {
    let describe = |label: &str, problem: &Problem| {
        let mut text = format!("  {label} {}\n", printable(&problem.cause));
        if let Some(keys) = &problem.keys {
            text += &format!("  keys:   {}\n", printable(keys));
        }
        text + &format!("  remedy: {}\n", problem.remedy)
    };
    let problems = member.problems.iter().map(|it| describe("cause: ", it));
    let warnings = member.warnings.iter().map(|it| describe("warning:", it));
    let gaps = member.unchecked.iter();
    let gaps = gaps.map(|it| format!("  not checked: {} ({})\n", it.check, printable(&it.reason)));
    problems.chain(warnings).chain(gaps).collect()
}

/// Escapes text that can hold key or client names, except for apostrophes.
fn printable(text: &str) -> String {
    let parts: Vec<_> = text
        .split('\'')
        .map(|it| it.escape_debug().to_string())
        .collect();
    parts.join("'")
}
