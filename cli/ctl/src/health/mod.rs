//! Fetches each member's state and diagnoses its problems, for the commands and the console.

mod clients;
pub(crate) mod diagnosis;
mod load;
mod metrics;
mod repair;
mod space;

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use futures_util::future::join_all;
use quorate_client::raw::with_deadline;
use quorate_net::client::{Client, ClientError, is_rejoining};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::internal::errors;
use tokio::time::Instant;
use tonic::Code;

pub(crate) use self::clients::{ClientUsage, by_cpu_usage};
pub(crate) use self::diagnosis::{Finding, MemberState, StatusError};
pub(crate) use self::metrics::Metrics;
use crate::failure::{Failure, describe_cause};
use crate::prefixes::{self, PrefixReport};

/// The data fetched from one member, and the problems that it shows.
pub(crate) struct Examination {
    pub(crate) state: Result<MemberState, StatusError>,
    /// `None` if the member did not respond.
    pub(crate) load: Option<Result<PrefixReport, String>>,
    pub(crate) findings: Vec<Finding>,
}

/// A cluster member and a gRPC client for it. If the client could not be created, `client` holds
/// the reason.
pub(crate) struct Member {
    pub(crate) id: u64,
    is_rejoining: bool,
    pub(crate) name: String,
    pub(crate) client: Result<Arc<Client>, String>,
}

impl Member {
    pub(crate) fn new(member: &pb::Member, client: Result<Arc<Client>, String>) -> Self {
        Self {
            id: member.id,
            is_rejoining: is_rejoining(member),
            name: member.name.clone(),
            client,
        }
    }

    /// Returns the endpoint at which the member is contacted, or an empty string if it has none.
    pub(crate) fn endpoint(&self) -> String {
        self.client
            .as_deref()
            .map(endpoint_name)
            .unwrap_or_default()
    }
}

/// Runs the checks that are cheap enough to poll. `deadline` is for clients without a call timeout.
pub(crate) async fn examine(members: &[Member], deadline: Option<Instant>) -> Vec<Examination> {
    let fetch_load = async |member: &Member| {
        with_deadline(deadline, prefixes::fetch_load(member.client.as_ref().ok()?)).await
    };
    let states = join_all(members.iter().map(|it| fetch_state(it, deadline)));
    let (states, loads) = tokio::join!(states, join_all(members.iter().map(fetch_load)));
    let reachable: Vec<_> = states.iter().flatten().collect();
    let findings: Vec<_> = (0..members.len())
        .map(|at| {
            let load = loads[at].as_ref().and_then(|it| it.as_ref().ok());
            diagnose(&members[at], &states[at], load, &reachable)
        })
        .collect();
    let results = states.into_iter().zip(loads).zip(findings);
    results
        .map(|((state, load), findings)| Examination {
            state,
            load,
            findings,
        })
        .collect()
}

/// Returns the current Unix time in seconds.
pub(crate) fn unix_now() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| since.as_secs() as i64)
}

/// Lists all members, sorted by name, each with its own gRPC client. A member's client uses the
/// `--endpoints` entry that belongs to that member. If there is no such entry, the client uses the
/// member's advertised client URLs.
pub(crate) async fn members(client: &Client) -> Result<Vec<Member>, Failure> {
    Ok(list_members(client).await?.0)
}

/// Like [`members`], and also returns the endpoints that the member list lacks. They can be the other
/// side of a split brain.
pub(crate) async fn list_members(client: &Client) -> Result<(Vec<Member>, Vec<Member>), Failure> {
    // Use a serializable read, so that a cluster without a leader can be diagnosed.
    let list = client.member_list(false).await.map_err(|error| {
        let error = describe_cause(&error);
        let hint = if error.ends_with(errors::without_prefix(errors::USER_EMPTY)) {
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
        Member::new(&member, found.map(Arc::new))
    };
    let mut members: Vec<_> = list.members.into_iter().map(member).collect();
    members.sort_by(|a, b| a.name.cmp(&b.name));
    configured.retain(|(id, _)| members.iter().all(|it| it.id != *id));
    let unlisted = configured.into_iter().map(|(id, client)| Member {
        id,
        is_rejoining: false,
        name: "unlisted".to_owned(),
        client: Ok(Arc::new(client)),
    });
    Ok((members, unlisted.collect()))
}

/// Creates a client for the advertised URLs of `member`.
pub(crate) fn client_for_member(client: &Client, member: &pb::Member) -> Result<Client, String> {
    let urls = member.client_urls.iter().filter_map(|url| url.parse().ok());
    let urls: Vec<_> = urls.collect();
    if urls.is_empty() {
        return Err("the member has not started yet".to_owned());
    }
    let client = client.with_endpoints(urls);
    client.map_err(|error| describe_cause(&error))
}

/// Fetches a member's status and metrics.
pub(crate) async fn fetch_state(
    member: &Member,
    deadline: Option<Instant>,
) -> Result<MemberState, StatusError> {
    let client = member.client.clone().map_err(StatusError::Unreachable)?;
    let (status, metrics) = tokio::join!(
        with_deadline(deadline, client.status()),
        with_deadline(deadline, client.metrics())
    );
    let error = match (status, metrics) {
        (Some(Ok(status)), metrics) => {
            let metrics = metrics.and_then(Result::ok);
            return Ok(MemberState { status, metrics });
        }
        // The status call retries until the deadline, so only the scrape may have the cause.
        (Some(Err(error)), _) | (None, Some(Err(error))) => error,
        (None, _) => ClientError::Deadline,
    };
    Err(match error.code() {
        Code::PermissionDenied => StatusError::Denied,
        _ => StatusError::Unreachable(describe_cause(&error)),
    })
}

fn diagnose(
    member: &Member,
    state: &Result<MemberState, StatusError>,
    load: Option<&PrefixReport>,
    reachable: &[&MemberState],
) -> Vec<Finding> {
    let committed = reachable
        .iter()
        .map(|it| it.status.raft_index)
        .max()
        .unwrap_or(0);
    let identity = (member.name.as_str(), member.is_rejoining);
    let rejoin = repair::check_rejoin(identity, state.as_ref().ok(), reachable);
    match state {
        Ok(state) => {
            let mut findings = Vec::from_iter(rejoin.into_iter().chain(repair::check_files(state)));
            findings.extend(diagnosis::diagnose_member(state, committed, unix_now()));
            findings.extend(load::check(state, load));
            findings
        }
        Err(error) => vec![rejoin.unwrap_or_else(|| error.finding(member.id))],
    }
}

pub(crate) fn endpoint_name(client: &Client) -> String {
    client.endpoints()[0].to_string()
}
