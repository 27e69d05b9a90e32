//! The `check health` command, which reports each member's problems with their remedies, and the
//! checks that it could not make.
//!
//! The command discovers the members, and examines each one alone. The cluster-wide checks then add
//! their findings to those examinations, which are in the same order as the members.

use clap::Args;
use futures_util::future::join_all;
use quorate_net::client::{Client, Endpoint};
use quorate_proto::etcdserverpb as pb;
use tonic::Code;

use super::agreement;
use super::health_report::{MemberHealth, format_report};
use crate::commands::HiddenArgs;
use crate::failure::{Exit, Failure, describe_cause};
use crate::globals::Context;
use crate::health::{
    Discovery, Examination, Finding, Member, Verdict, check_own_certificates, discover, examine,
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

/// A member that has reported its status: the index of its examination, and its client.
type Responder<'a> = (usize, &'a Client);

impl Health {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let session = context.open_for_diagnosis().await?;
        let (anonymous, with_user) = (&session.anonymous, &session.with_user);
        let mut discovery = discover(anonymous, with_user, &self.metrics_endpoints).await?;
        let mut examinations = examine(anonymous, &mut discovery.members, None).await;

        let members = &discovery.members;
        let responders = responders(members, &examinations);
        if members.len() > 1 {
            agreement::check(&responders, &mut examinations).await;
            agreement::check_leaders(members, &mut examinations);
        }
        let certificate_findings = check_own_certificates(&session.certificates, unix_now());
        add_local_findings(&discovery, &certificate_findings, &mut examinations);
        // These two come last, because they depend on all other findings.
        check_commits(&responders, &mut examinations).await;
        let largest_prefix = describe_largest_prefix(&responders, &examinations).await;

        let report: Vec<_> = members
            .iter()
            .zip(examinations)
            .map(|(member, it)| MemberHealth::new(member, it, largest_prefix.as_deref()))
            .collect();
        session.printer.report(&report, || format_report(&report))?;
        self.exit_status(&report, &discovery, responders.len())
    }

    /// Decides the exit code. The report has already explained any failure.
    fn exit_status(
        &self,
        report: &[MemberHealth],
        discovery: &Discovery,
        responder_count: usize,
    ) -> Result<(), Failure> {
        let is_any = |verdict| report.iter().any(|member| member.verdict == verdict);
        if is_any(Verdict::Unhealthy) {
            return Err(Failure::silent());
        }
        if discovery.has_login_failed {
            return Err(Failure::raw(Exit::Connection, String::new()));
        }
        // A member that only its peers reach could have a hung disk, so it must not pass.
        let has_all_statuses = discovery.has_member_list && responder_count == report.len();
        let fails_strict = self.strict && (is_any(Verdict::Unverified) || is_any(Verdict::Warning));
        Failure::silent_if(!has_all_statuses || fails_strict)
    }
}

fn responders<'a>(members: &'a [Member], examinations: &[Examination]) -> Vec<Responder<'a>> {
    let mut responders = Vec::new();
    for (index, member) in members.iter().enumerate() {
        if let Ok(client) = member.client.as_deref()
            && examinations[index].state.is_ok()
        {
            responders.push((index, client));
        }
    }
    responders
}

/// Adds the results that this command found on its own side: during discovery, and in its own
/// certificates, which concern every member.
fn add_local_findings(
    discovery: &Discovery,
    certificate_findings: &[Finding],
    examinations: &mut [Examination],
) {
    for (member, examination) in discovery.members.iter().zip(examinations) {
        for (id, finding) in &discovery.findings {
            if *id == member.id {
                examination.findings.push(finding.clone());
            }
        }
        examination.findings.extend_from_slice(certificate_findings);
        // The checks that discovery could not make are listed first.
        let mut unchecked = discovery.unchecked.clone();
        unchecked.append(&mut examination.unchecked);
        examination.unchecked = unchecked;
    }
}

/// Verifies that each voter with a leader can commit. Listing the alarms goes through the Raft log,
/// and changes nothing.
async fn check_commits(responders: &[Responder<'_>], examinations: &mut [Examination]) {
    let calls = responders
        .iter()
        .filter(|(index, _)| is_voter_with_leader(&examinations[*index]))
        .map(async |(index, client)| (*index, client.alarm(pb::AlarmRequest::default()).await));
    let outcomes = join_all(calls).await;

    let mut has_any_committed = false;
    let mut has_any_stalled = false;
    for (index, outcome) in outcomes {
        let examination = &mut examinations[index];
        match outcome {
            Ok(_) => has_any_committed = true,
            Err(error) if matches!(error.code(), Code::DeadlineExceeded | Code::Unavailable) => {
                has_any_stalled = true;
                let cause = describe_cause(&error);
                examination.findings.push(stalled_writes(&cause));
            }
            Err(error) => {
                let cause = describe_cause(&error);
                examination.unchecked.push(unchecked("writes", cause));
            }
        }
    }

    // Some remedies differ without a quorum. `examine` allows for a missing leader in its own
    // findings, but not in those that were added since.
    let mut states = examinations.iter().filter_map(|it| it.state.as_ref().ok());
    let is_leaderless = !responders.is_empty() && states.all(|state| state.status.leader == 0);
    let lacks_quorum = !has_any_committed && (has_any_stalled || is_leaderless);
    if lacks_quorum {
        let findings = examinations.iter_mut().flat_map(|it| &mut it.findings);
        findings.for_each(Finding::assume_no_quorum);
    }
}

fn is_voter_with_leader(examination: &Examination) -> bool {
    let state = examination.state.as_ref();
    state.is_ok_and(|it| it.status.leader != 0 && !it.status.is_learner)
}

fn stalled_writes(cause: &str) -> Finding {
    finding(
        format!("writes do not commit through this member: {cause}"),
        "fix the other findings; if there are none, check the latency and bandwidth of this \
         member's peer links, or the leader's disk and network if no member commits",
    )
    .critical()
}

/// Describes the key prefix that holds the most data, if any member lacks space.
async fn describe_largest_prefix(
    responders: &[Responder<'_>],
    examinations: &[Examination],
) -> Option<String> {
    let mut findings = examinations.iter().flat_map(|it| &it.findings);
    if !findings.any(|it| it.is_about_space) {
        return None;
    }
    // In a mixed cluster, only some members report prefixes, so prefer one that does.
    let reports_prefixes = |index: usize| matches!(examinations[index].load, Some(Ok(_)));
    let (_, client) = responders
        .iter()
        .max_by_key(|(index, _)| reports_prefixes(*index))?;
    Some(match prefixes::fetch_space(client, Vec::new(), 1).await {
        Ok(ranking) => ranking.summary(),
        Err(reason) => format!("unknown: {reason}"),
    })
}
