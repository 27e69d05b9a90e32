//! The console's API for member status, metrics and maintenance operations.

use std::sync::Arc;

use futures_util::future::join_all;
use hyper::StatusCode;
use quorate_net::client::{Client, ClientError, is_rejoining};
use quorate_net::member_report::ClientUsage;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};

use super::members::{MEMBER_TIMEOUT, MemberClients};
use super::overview::Overview;
use super::response::{ApiError, Body, stream};
use crate::globals::CertificateFile;
use crate::health::{
    Examination, Finding, StatusError, Unchecked, Verdict, check_own_certificates, examine,
    unix_now,
};
use crate::prefixes::{self, ROWS, Ranking, Rates, Space};

/// The current members and alarms of the cluster.
#[derive(Debug, Serialize)]
pub(crate) struct Cluster {
    id: String,
    members: Vec<Member>,
    alarms: Vec<Alarm>,
    overview: Overview,
    /// The sum over the members that report prefixes.
    load: Ranking<Rates>,
}

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Member {
    id: String,
    name: String,
    urls: Vec<String>,
    is_learner: bool,
    is_leader: bool,
    status: Option<Status>,
    /// The resident memory in bytes.
    memory: Option<f64>,
    /// The reason why `status` is missing; otherwise empty.
    error: String,
    is_denied: bool,
    is_rejoining: bool,
    is_out_of_reach: bool,
    verdict: Verdict,
    findings: Vec<Finding>,
    unchecked: Vec<Unchecked>,
    condition: Option<String>,
    is_quorate: bool,
    /// Quorate's own version. The one in `status` is that of the etcd API.
    quorate_version: Option<String>,
    disk_room: Option<f64>,
    uptime_seconds: Option<f64>,
    clients: Vec<ClientUsage>,
    reports_prefixes: bool,
    prefix_error: Option<String>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Status {
    version: String,
    size: i64,
    size_in_use: i64,
    /// The storage quota in bytes, or 0 if the member does not report it.
    quota: i64,
    term: u64,
    index: u64,
    applied: u64,
    revision: i64,
    errors: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Alarm {
    member: String,
    kind: &'static str,
}

#[derive(Debug, Deserialize)]
pub(crate) struct SpaceRequest {
    member: String,
}

#[derive(Debug, Serialize)]
pub(crate) struct SpaceResponse {
    summary: String,
    #[serde(flatten)]
    ranking: Ranking<Space>,
}

/// Examines all members concurrently, as `check health` does.
pub(crate) async fn status(
    client: &Arc<Client>,
    clients: &MemberClients,
    certificates: &[CertificateFile],
) -> Result<Cluster, ApiError> {
    let (list, responder) = clients.list(client).await?;
    let mut members = join_all(list.members.iter().map(|it| clients.connect(client, it))).await;
    let deadline = Instant::now() + MEMBER_TIMEOUT;
    let (mut results, alarms) = tokio::join!(
        examine(client, &mut members, Some(deadline)),
        alarms(&responder, deadline)
    );
    clients.update(&members);
    let own_certificates = check_own_certificates(certificates, unix_now());
    for result in &mut results {
        result.findings.extend(own_certificates.iter().cloned());
    }
    let states = list.members.iter().zip(results.iter().map(|it| &it.state));
    // A deposed leader may not know of its successor yet.
    let leader = states
        .clone()
        .filter_map(|(member, state)| {
            state
                .as_ref()
                .ok()
                .filter(|it| it.status.leader == member.id)
        })
        .max_by_key(|it| it.status.raft_term);
    let leader_id = leader.map_or(0, |it| it.status.leader);
    clients.set_leader(leader_id);
    let voters: Vec<_> = states
        .filter(|it| !it.0.is_learner)
        .map(|it| it.1)
        .collect();
    let loads: Vec<_> = results.iter().flat_map(|it| &it.load).flatten().collect();
    Ok(Cluster {
        id: format!("{:x}", list.header.map_or(0, |header| header.cluster_id)),
        alarms,
        overview: Overview::new(&voters, leader, unix_now()),
        load: Ranking::new(&loads, ROWS),
        members: list
            .members
            .iter()
            .zip(results)
            .map(|(member, result)| Member::new(member, result, leader_id))
            .collect(),
    })
}

/// Returns no alarms without a quorum or permission. The findings still report them.
async fn alarms(client: &Client, deadline: Instant) -> Vec<Alarm> {
    let Ok(Ok(response)) = timeout_at(deadline, client.alarm(pb::AlarmRequest::default())).await
    else {
        return Vec::new();
    };
    let alarms = response.alarms.into_iter().map(|alarm| Alarm {
        member: format!("{:x}", alarm.member_id),
        kind: alarm.alarm().as_str_name(),
    });
    alarms.collect()
}

/// Measures the largest prefixes, as `check space` does.
pub(crate) async fn space(
    clients: &MemberClients,
    request: SpaceRequest,
) -> Result<SpaceResponse, ApiError> {
    let client = clients.client(&request.member)?;
    let ranking = prefixes::fetch_space(&client, Vec::new(), ROWS).await;
    let ranking = ranking.map_err(|reason| ApiError::new(StatusCode::BAD_GATEWAY, reason))?;
    Ok(SpaceResponse {
        summary: ranking.summary(),
        ranking,
    })
}

impl Member {
    fn new(member: &pb::Member, result: Examination, leader: u64) -> Self {
        let listed = Self {
            id: format!("{:x}", member.id),
            name: member.name.clone(),
            urls: member.client_urls.clone(),
            is_learner: member.is_learner,
            is_leader: member.id == leader,
            is_rejoining: is_rejoining(member),
            is_out_of_reach: result.is_out_of_reach,
            verdict: result.verdict(),
            findings: result.findings,
            unchecked: result.unchecked,
            ..Self::default()
        };
        let state = match result.state {
            Ok(state) => state,
            Err(StatusError::Unreachable(error)) => return Self { error, ..listed },
            Err(StatusError::Denied) => {
                return Self {
                    error: "permission denied".to_owned(),
                    is_denied: true,
                    ..listed
                };
            }
        };
        let metrics = state.metrics();
        let value = |name| metrics.value(name, "");
        Self {
            memory: value("process_resident_memory_bytes"),
            condition: match state.is_data_replaced() {
                true => Some("data_directory_changed".to_owned()),
                false => state.condition(),
            },
            is_quorate: value("quorate_log_last_index").is_some(),
            quorate_version: metrics.label("quorate_build_info", "version"),
            disk_room: state.disk_room(),
            uptime_seconds: value("process_start_time_seconds").map(|it| unix_now() as f64 - it),
            clients: result.clients,
            reports_prefixes: matches!(result.load, Some(Ok(_))),
            prefix_error: result.load.and_then(Result::err),
            status: Some(state.status.into()),
            ..listed
        }
    }
}

impl From<pb::StatusResponse> for Status {
    fn from(status: pb::StatusResponse) -> Self {
        Self {
            version: status.version,
            size: status.db_size,
            size_in_use: status.db_size_in_use,
            quota: status.db_size_quota,
            term: status.raft_term,
            index: status.raft_index,
            applied: status.raft_applied_index,
            revision: status.header.map_or(0, |header| header.revision),
            errors: status.errors,
        }
    }
}

/// A maintenance operation on one member or on the whole cluster.
#[derive(Debug, Deserialize)]
#[serde(tag = "do", rename_all = "camelCase")]
pub(crate) enum Maintenance {
    /// Discards the key history before `revision`.
    Compact { revision: i64 },
    /// Releases the member's unused storage space.
    Defragment { member: String },
    /// Transfers leadership to the member.
    Lead { member: String },
    /// Clears all alarms.
    Disarm,
}

/// Performs the maintenance operation and waits for it to complete.
pub(crate) async fn maintain(
    client: &Client,
    members: &MemberClients,
    operation: Maintenance,
) -> Result<(), ApiError> {
    match operation {
        Maintenance::Compact { revision } => {
            let request = pb::CompactionRequest {
                revision,
                physical: true,
            };
            client.compact(request).await?;
        }
        Maintenance::Defragment { member } => {
            members.client(&member)?.defragment().await?;
        }
        Maintenance::Lead { member } => {
            let target = u64::from_str_radix(&member, 16);
            let target = target.map_err(|_| ApiError::bad_request("no such member"))?;
            let leader = format!("{:x}", client.status().await?.leader);
            members.client(&leader)?.move_leader(target).await?;
        }
        Maintenance::Disarm => {
            for alarm in client.alarm(pb::AlarmRequest::default()).await?.alarms {
                let request = pb::AlarmRequest {
                    action: AlarmAction::Deactivate.into(),
                    member_id: alarm.member_id,
                    alarm: alarm.alarm,
                };
                client.alarm(request).await?;
            }
        }
    }
    Ok(())
}

/// Streams a member's snapshot as a response body. A stream error aborts the response, so that the
/// browser cannot mistake a truncated file for a complete one.
pub(crate) async fn snapshot(client: Arc<Client>) -> Result<Body, ClientError> {
    let mut blobs = client.snapshot().await?;
    let (sender, body) = stream();
    tokio::spawn(async move {
        loop {
            match blobs.message().await {
                Ok(Some(message)) => {
                    if sender.send(message.blob).await.is_err() {
                        return;
                    }
                }
                Ok(None) => return,
                Err(status) => return sender.abort(status.message()).await,
            }
        }
    });
    Ok(body)
}
