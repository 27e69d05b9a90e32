//! The console's API for member status, metrics and maintenance operations.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use hyper::StatusCode;
use quorate_net::client::{Client, ClientError};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use serde::{Deserialize, Serialize};

use super::response::{ApiError, Body, stream};

/// Time limit for a member's status request, after which the member is shown as unresponsive.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);

/// A cache of gRPC clients, one for each member ID, filled by [`MemberClients::cluster_status`].
#[derive(Debug, Default)]
pub(crate) struct MemberClients(Mutex<HashMap<u64, Arc<Client>>>);

/// The current members and alarms of the cluster.
#[derive(Debug, Serialize)]
pub(crate) struct Cluster {
    id: String,
    members: Vec<Member>,
    alarms: Vec<Alarm>,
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
    pulse: Option<MetricTotals>,
    /// The reason why `status` is missing; otherwise empty.
    error: String,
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

/// A member's cumulative counters and resident memory. The browser derives rates from two
/// successive samples.
#[derive(Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
struct MetricTotals {
    requests: f64,
    failed: f64,
    syncs: f64,
    sync_seconds: f64,
    commits: f64,
    commit_seconds: f64,
    memory: f64,
}

impl MemberClients {
    /// Returns the cached client for the member with the hexadecimal ID `id`.
    pub(crate) fn client(&self, id: &str) -> Result<Arc<Client>, ApiError> {
        let number = u64::from_str_radix(id, 16).unwrap_or_default();
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let message = "no connection to this member";
        let client = known.get(&number).cloned();
        client.ok_or_else(|| ApiError::new(StatusCode::BAD_GATEWAY, message))
    }

    /// Queries the status of all members concurrently. If one of the `--endpoints` belongs to a
    /// member, that endpoint is used. Otherwise the member is contacted at its advertised client
    /// URLs.
    pub(crate) async fn cluster_status(&self, client: &Client) -> Result<Cluster, ApiError> {
        let list = client.member_list(true).await?;
        self.identify_endpoints(client).await;
        let members = list
            .members
            .iter()
            .map(|member| self.member_status(client, member));
        let mut members = futures_util::future::join_all(members).await;
        members.sort_by(|a, b| a.name.cmp(&b.name));
        let request = pb::AlarmRequest::default();
        // Treat a failure as an empty list. A user without permission to list alarms still sees
        // them in the `errors` of each member's status.
        let alarms = client.alarm(request).await.map(|response| response.alarms);
        let alarms = alarms.unwrap_or_default().into_iter().map(|alarm| Alarm {
            member: format!("{:x}", alarm.member_id),
            kind: alarm.alarm().as_str_name(),
        });
        Ok(Cluster {
            id: format!("{:x}", list.header.map_or(0, |header| header.cluster_id)),
            members,
            alarms: alarms.collect(),
        })
    }

    /// Queries each of the `--endpoints` for its member ID, and caches a client for that endpoint
    /// under the ID.
    async fn identify_endpoints(&self, client: &Client) {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner).len();
        if known >= client.endpoints().len() {
            return;
        }
        let found = client.endpoints().iter().map(async |endpoint| {
            let client = client.with_endpoint(endpoint.clone()).ok()?;
            let status = tokio::time::timeout(MEMBER_TIMEOUT, client.status()).await;
            let id = status.ok()?.ok()?.header?.member_id;
            Some((id, Arc::new(client)))
        });
        let found = futures_util::future::join_all(found).await;
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.extend(found.into_iter().flatten());
    }

    async fn member_status(&self, client: &Client, member: &pb::Member) -> Member {
        let mut view = Member {
            id: format!("{:x}", member.id),
            name: member.name.clone(),
            urls: member.client_urls.clone(),
            is_learner: member.is_learner,
            ..Member::default()
        };
        let Some(client) = self.client_for_member(client, member) else {
            view.error = "the member has not published a client URL yet".to_owned();
            return view;
        };
        let both = async { tokio::join!(client.status(), client.metrics()) };
        match tokio::time::timeout(MEMBER_TIMEOUT, both).await {
            Ok((Ok(status), metrics)) => {
                view.is_leader = status.leader == member.id;
                view.status = Some(status.into());
                view.pulse = metrics.ok().map(|body| MetricTotals::parse(&body));
            }
            Ok((Err(error), _)) => view.error = error.to_string(),
            Err(_) => view.error = "the status request timed out".to_owned(),
        }
        view
    }

    fn client_for_member(&self, client: &Client, member: &pb::Member) -> Option<Arc<Client>> {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(client) = known.get(&member.id) {
            return Some(Arc::clone(client));
        }
        let urls = member.client_urls.iter().filter_map(|url| url.parse().ok());
        let client = Arc::new(client.with_endpoints(urls.collect()).ok()?);
        known.insert(member.id, Arc::clone(&client));
        Some(client)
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

impl MetricTotals {
    /// Parses Prometheus text and sums each relevant metric across its labels.
    fn parse(metrics: &str) -> Self {
        let mut totals = Self::default();
        for line in metrics.lines() {
            let Some((series, value)) = line.rsplit_once(' ') else {
                continue;
            };
            let name = series.split('{').next().unwrap_or_default();
            let sum = match name {
                "grpc_server_handled_total" if series.contains(r#"grpc_code="OK""#) => {
                    &mut totals.requests
                }
                "grpc_server_handled_total" => &mut totals.failed,
                "etcd_disk_wal_fsync_duration_seconds_count" => &mut totals.syncs,
                "etcd_disk_wal_fsync_duration_seconds_sum" => &mut totals.sync_seconds,
                "etcd_disk_backend_commit_duration_seconds_count" => &mut totals.commits,
                "etcd_disk_backend_commit_duration_seconds_sum" => &mut totals.commit_seconds,
                "process_resident_memory_bytes" => &mut totals.memory,
                _ => continue,
            };
            *sum += value.parse::<f64>().unwrap_or_default();
        }
        totals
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
                Err(status) => return sender.abort(status).await,
            }
        }
    });
    Ok(body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_are_summed_across_labels() {
        let metrics = r#"
# TYPE grpc_server_handled_total counter
grpc_server_handled_total{grpc_code="OK",grpc_method="Put"} 3
grpc_server_handled_total{grpc_code="OK",grpc_method="Range"} 4
grpc_server_handled_total{grpc_code="Internal",grpc_method="Put"} 2
etcd_disk_wal_fsync_duration_seconds_sum 0.5
etcd_disk_wal_fsync_duration_seconds_count 10
process_resident_memory_bytes 1.5e+07
"#;
        let expected = MetricTotals {
            requests: 7.0,
            failed: 2.0,
            syncs: 10.0,
            sync_seconds: 0.5,
            memory: 1.5e7,
            ..MetricTotals::default()
        };
        assert_eq!(MetricTotals::parse(metrics), expected);
    }
}
