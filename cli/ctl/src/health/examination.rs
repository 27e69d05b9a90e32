//! Runs the checks that are cheap enough to poll, and records which of them could not be made.

use futures_util::future::join_all;
use quorate_client::raw::with_deadline;
use quorate_net::client::Client;
use quorate_net::member_report::{ClientUsage, MemberReport};
use serde::Serialize;
use tokio::time::Instant;

use super::advertised::Visit;
use super::clients::by_cpu_usage;
use super::diagnosis::{self, MemberState, StatusError};
use super::finding::{Finding, Unchecked, unchecked};
use super::observation::Observation;
use super::peers::{self, Peer};
use super::{
    Member, advertised, backup, certificates, links, load, repair, stability, unix_now,
    unreachable, usage,
};
use crate::prefixes::{self, PrefixReport};

/// The data fetched from one member, and the problems that it shows.
pub(crate) struct Examination {
    pub(crate) state: Result<MemberState, StatusError>,
    /// Whether the member works for its peers, but has no address that is valid on this host.
    pub(crate) is_out_of_reach: bool,
    /// `None` if the member did not respond.
    pub(crate) load: Option<Result<PrefixReport, String>>,
    pub(crate) clients: Vec<ClientUsage>,
    pub(crate) role: &'static str,
    pub(crate) findings: Vec<Finding>,
    pub(crate) unchecked: Vec<Unchecked>,
}

/// The overall result for one member, in the command and in the console.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Verdict {
    Healthy,
    #[default]
    Unverified,
    Warning,
    Unhealthy,
}

/// All responses of one member.
struct Evidence {
    observation: Observation,
    /// Derived from the metrics if the status is missing.
    state: Option<MemberState>,
    load: Option<Result<PrefixReport, String>>,
    report: Option<Result<MemberReport, String>>,
}

impl Examination {
    pub(crate) fn verdict(&self) -> Verdict {
        if self.findings.iter().any(|it| !it.is_warning) {
            Verdict::Unhealthy
        } else if !self.findings.is_empty() {
            Verdict::Warning
        } else if !self.unchecked.is_empty() {
            Verdict::Unverified
        } else {
            Verdict::Healthy
        }
    }
}

/// Examines all members concurrently. `client` has the endpoints that the user gave, and `deadline`
/// is for clients without a call timeout.
pub(crate) async fn examine(
    client: &Client,
    members: &mut [Member],
    deadline: Option<Instant>,
) -> Vec<Examination> {
    let collect = async |member: &mut Member| {
        let mut evidence = Evidence::collect(member, deadline).await;
        // Behind a load balancer, another member may have responded. Its view of the cluster counts
        // even if no address of its own is reachable, so it must survive the second attempt.
        let witness = evidence.observation.witness.take();
        if member.reroute(&evidence.observation) {
            evidence = Evidence::collect(member, deadline).await;
        }
        let visits = advertised::visit(member, &evidence.observation, deadline).await;
        (evidence, witness, visits)
    };
    let collected = join_all(members.iter_mut().map(collect)).await;
    let (evidence, witnesses, visits): (Vec<_>, Vec<_>, Vec<_>) = collected.into_iter().collect();
    let survey = Survey::new(members, &evidence, &witnesses, &visits);
    let examine = |(index, evidence)| survey.examine(index, evidence, client);
    evidence.iter().enumerate().map(examine).collect()
}

/// The responses of all members, with which each member is compared.
struct Survey<'a> {
    members: &'a [Member],
    peers: Vec<Peer<'a>>,
    /// The results of connecting to each member's advertised client URLs.
    visits: &'a [Vec<Visit>],
    /// The states of the members that responded.
    states: Vec<&'a MemberState>,
    /// The same states, plus those of members that responded at another member's address.
    observers: Vec<&'a MemberState>,
    has_quorum: bool,
    /// The findings about the whole cluster, which are reported for each member that responded.
    elections: Option<Finding>,
    leases: Option<Finding>,
}

impl<'a> Survey<'a> {
    fn new(
        members: &'a [Member],
        evidence: &'a [Evidence],
        witnesses: &'a [Option<(u64, MemberState)>],
        visits: &'a [Vec<Visit>],
    ) -> Self {
        let pairs = members.iter().zip(evidence);
        let peers: Vec<_> = pairs.map(|(member, it)| it.peer(member)).collect();
        let states: Vec<_> = peers.iter().filter_map(|it| it.state).collect();
        let reports: Vec<_> = peers.iter().filter_map(|it| it.report).collect();
        let witnesses = witnesses.iter().flatten();
        let witnesses = witnesses.filter(|(id, _)| members.iter().any(|it| it.id == *id));
        let mut observers = states.clone();
        observers.extend(witnesses.map(|(_, state)| state));
        Self {
            has_quorum: observers.iter().any(|it| it.sees_quorum()),
            elections: stability::check_elections(&peers),
            leases: usage::check_leases(&states, &reports),
            members,
            peers,
            visits,
            states,
            observers,
        }
    }

    /// Runs all checks for the member at `index`.
    fn examine(&self, index: usize, evidence: &Evidence, client: &Client) -> Examination {
        let (member, own, now) = (&self.members[index], self.peers[index], unix_now());
        let is_out_of_reach = self.has_quorum
            && advertised::may_be_out_of_reach(member, &evidence.observation, client)
            && links::is_connected(member.id, &self.observers);
        let (mut findings, mut gaps) = if is_out_of_reach {
            let reason = "only its peers reach it; add its own address to --endpoints";
            (Vec::new(), vec![unchecked("its state", reason)])
        } else {
            let findings = evidence.diagnose(member, &self.states, now);
            (findings, evidence.gaps(member))
        };
        // Both ends of a lossy link briefly report a partition, including the healthy end.
        if links::is_loss_elsewhere(own, &self.peers) {
            findings.retain(|it| it.problem != diagnosis::PARTIAL_PARTITION);
        }
        let (broken, unprobed) = links::check(own, &self.peers, now);
        findings.extend(broken);
        gaps.extend(unprobed);
        if own.state.is_some() || is_out_of_reach {
            let (wrong, unvisited) = advertised::check(index, self.members, self.visits);
            findings.extend(wrong);
            gaps.extend(unvisited);
        }
        findings.extend(self.compare_with_peers(own));
        if !self.has_quorum {
            findings.iter_mut().for_each(Finding::assume_no_quorum);
        }
        let (status, metrics) = (&evidence.observation.status, &evidence.observation.metrics);
        let metrics = metrics.clone().ok();
        Examination {
            state: status.clone().map(|status| MemberState { status, metrics }),
            is_out_of_reach,
            load: evidence.load.clone(),
            clients: evidence.clients(),
            role: match own.state.map(|it| &it.status) {
                Some(status) if status.leader != 0 && status.leader == member.id => "leader",
                Some(status) if status.is_learner => "learner",
                Some(_) => "follower",
                None => "unknown",
            },
            findings,
            unchecked: gaps,
        }
    }

    fn compare_with_peers(&self, own: Peer<'_>) -> Vec<Finding> {
        let has_responded = own.state.is_some();
        let mut findings = Vec::new();
        findings.extend(stability::check_crashes(own, &self.peers));
        findings.extend(self.elections.clone().filter(|_| has_responded));
        findings.extend(links::check_loss(own, &self.peers));
        findings.extend(peers::check_clock(own, &self.peers));
        findings.extend(backup::check(own, &self.peers));
        findings.extend(peers::check_settings(own, &self.peers));
        findings.extend(self.leases.clone().filter(|_| has_responded));
        findings
    }
}

impl Evidence {
    async fn collect(member: &Member, deadline: Option<Instant>) -> Self {
        // A member that already has a result gets no further requests.
        let client = member
            .client
            .as_ref()
            .ok()
            .filter(|_| member.observation.is_none());
        let (observation, load, report) = tokio::join!(
            member.observe(deadline),
            async { with_deadline(deadline, prefixes::fetch_load(client?)).await },
            async { with_deadline(deadline, prefixes::fetch_report(client?)).await },
        );
        Self {
            state: observation.best_state(),
            load: load.filter(|_| !observation.is_misrouted()),
            report: report.filter(|_| !observation.is_misrouted()),
            observation,
        }
    }

    fn peer<'a>(&'a self, member: &'a Member) -> Peer<'a> {
        Peer {
            id: member.id,
            name: &member.name,
            state: self.state.as_ref(),
            report: self.report.iter().flatten().next(),
        }
    }

    fn clients(&self) -> Vec<ClientUsage> {
        let report = self.report.iter().flatten().next();
        let clients = |state: &MemberState| by_cpu_usage(&state.metrics(), report);
        self.state.as_ref().map(clients).unwrap_or_default()
    }

    /// Runs the checks that concern only this member. `all` has the known states of all members.
    fn diagnose(&self, member: &Member, all: &[&MemberState], now: i64) -> Vec<Finding> {
        let (observation, state) = (&self.observation, self.state.as_ref());
        let identity = (member.name.as_str(), member.is_rejoining);
        let rejoin = repair::check_rejoin(
            identity,
            state.filter(|_| observation.serves_grpc() || observation.is_waiting),
            all,
        );
        let starting = state.and_then(|it| unreachable::check_starting(&it.metrics()));
        let is_at_limit =
            state.is_some_and(|it| diagnosis::check_connections(&it.metrics()).is_some());
        let outage = || match &observation.status {
            _ if observation.is_waiting || (observation.is_silent && is_at_limit) => None,
            _ if observation.is_silent => Some(unreachable::diagnose_silent()),
            Err(StatusError::Unreachable(reason)) if observation.is_misrouted() => {
                Some(unreachable::diagnose_misrouted(reason))
            }
            Err(error @ StatusError::Unreachable(_)) => Some(error.finding(member.id)),
            Ok(_) | Err(StatusError::Denied) => None,
        };
        let is_starting = starting.is_some();
        let mut findings = Vec::from_iter(rejoin.or(starting).or_else(outage));
        let Some(state) = state else {
            return findings;
        };
        // A member that is loading its data has no Raft state yet.
        if is_starting && !state.is_quorate() {
            findings.extend(certificates::check(&state.metrics(), now));
            return findings;
        }
        let committed = all.iter().map(|it| it.status.raft_index).max();
        let load = self.load.iter().flatten().next();
        findings.extend(repair::check_files(state));
        findings.extend(diagnosis::diagnose_member(
            state,
            committed.unwrap_or(0),
            now,
        ));
        findings.extend(load::check(state, &self.clients(), load));
        findings.extend(usage::check(state, self.peer(member).report, load));
        findings
    }

    /// Lists the checks for which this member's responses are missing.
    fn gaps(&self, member: &Member) -> Vec<Unchecked> {
        let (observation, mut gaps) = (&self.observation, Vec::new());
        if self.state.is_none() && !observation.serves_grpc() {
            return vec![unchecked("its state", "it does not respond")];
        }
        if member.is_proxy || observation.other_responder(member.id).is_some() {
            let reason = "several members respond at this address; pass their own addresses";
            gaps.push(unchecked("each member", reason));
        }
        let metric_checks = "certificates, disk, memory, clock, peer links and backup";
        match (&observation.metrics, &self.state) {
            (Err(error), _) => gaps.push(unchecked(
                metric_checks,
                format!("cannot read /metrics; pass --metrics-endpoints: {error}"),
            )),
            (Ok(text), _) if !text.contains("\nquorate_") => {
                gaps.push(unchecked(metric_checks, "etcd does not report them"));
            }
            (Ok(text), _) if !text.contains(stability::CRASHES) => {
                let check = "crashes, elections and --force-new-cluster";
                gaps.push(unchecked(check, "this release does not report them"));
            }
            _ => {}
        }
        let error = |it: Option<&Result<(), &String>>| match it {
            Some(result) => result.err().cloned(),
            None => Some("the request timed out".to_owned()),
        };
        let report = self.report.as_ref().map(|it| it.as_ref().map(drop));
        let load = self.load.as_ref().map(|it| it.as_ref().map(drop));
        let reason = match (&observation.status, &member.client) {
            (Ok(_), _) => error(report.as_ref()).or_else(|| error(load.as_ref())),
            (Err(_), Err(reason)) => Some(reason.clone()),
            (Err(StatusError::Denied), _) => {
                Some("no user who may read them is logged in".to_owned())
            }
            (Err(StatusError::Unreachable(_)), _) => Some(
                match observation.is_waiting {
                    true => "its status timed out; a member that lags cannot verify a login",
                    false => "it serves only metrics",
                }
                .to_owned(),
            ),
        };
        let check = match observation.status {
            Ok(_) => "settings, load, watches and lease holders",
            Err(_) => "data, settings, load, watches and lease holders",
        };
        gaps.extend(reason.map(|it| unchecked(check, it)));
        gaps
    }
}
