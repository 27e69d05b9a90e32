//! Fetches all that one member serves to this caller. Its metrics need neither a login nor a
//! quorum, so they replace a status that is unavailable.

use std::time::Duration;

use quorate_client::raw::with_deadline;
use quorate_client::socket::{self, Target};
use quorate_net::client::{Client, ClientError};
use quorate_proto::{errors, etcdserverpb as pb};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tonic::Code;

use super::diagnosis::{MemberState, StatusError};
use super::metrics::Metrics;
use crate::failure::describe_cause;

/// The leader's ID in a status that was derived from a follower's metrics, which do not give it.
const UNKNOWN_LEADER: u64 = u64::MAX;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub(crate) struct Observation {
    pub(crate) status: Result<pb::StatusResponse, StatusError>,
    pub(crate) metrics: Result<String, String>,
    /// Whether the endpoint accepts TCP connections, but responds to nothing. The kernel does that
    /// for a member that has bound its port and is still starting.
    pub(crate) is_silent: bool,
    /// Whether only the status request timed out. A member that has fallen behind cannot verify a
    /// new login, and waits until it can.
    pub(crate) is_waiting: bool,
    /// The ID of another member that responded instead. Its responses are discarded.
    pub(crate) responder: Option<u64>,
    /// The ID and the discarded state of that other member, which still describes the cluster.
    pub(crate) witness: Option<(u64, MemberState)>,
}

impl Observation {
    pub(crate) fn failed(reason: String) -> Self {
        Self {
            status: Err(StatusError::Unreachable(reason.clone())),
            metrics: Err(reason),
            is_silent: false,
            is_waiting: false,
            responder: None,
            witness: None,
        }
    }

    /// `deadline` is for clients without a call timeout.
    pub(crate) async fn fetch(client: &Client, deadline: Option<Instant>) -> Self {
        let (status, metrics, accepts) = tokio::join!(
            with_deadline(deadline, client.status()),
            with_deadline(deadline, scrape(client)),
            accepts_connections(client)
        );
        let metrics = metrics.unwrap_or(Err(ClientError::Deadline));
        let status = status.unwrap_or(Err(ClientError::Deadline));
        let is_waiting = metrics.is_ok()
            && status
                .as_ref()
                .is_err_and(|it| it.code() == Code::DeadlineExceeded);
        let status = status.map_err(|error| match (&error, &metrics) {
            _ if is_denied(&error) => StatusError::Denied,
            // The status call retries until the deadline, so only the scrape may have the cause.
            (ClientError::Deadline, Err(cause)) => StatusError::Unreachable(describe_cause(cause)),
            _ => StatusError::Unreachable(describe_cause(&error)),
        });
        let is_unreachable = matches!(status, Err(StatusError::Unreachable(_)));
        Self {
            is_silent: accepts && is_unreachable && matches!(metrics, Err(ClientError::Deadline)),
            is_waiting,
            responder: None,
            witness: None,
            status,
            metrics: metrics.map_err(|error| describe_cause(&error)),
        }
    }

    /// Discards the responses unless the member `id` served them.
    pub(crate) fn of(self, id: u64) -> Self {
        match self.other_responder(id) {
            Some(other) => Self {
                responder: Some(other),
                witness: self.id().zip(self.best_state()),
                ..Self::failed(format!("member {other:x} responded at its address"))
            },
            None => self,
        }
    }

    /// Returns a member other than `id` that served the status or the metrics, which use separate
    /// connections. An ID of 0 is unknown.
    pub(crate) fn other_responder(&self, id: u64) -> Option<u64> {
        let responders = [self.id(), self.process().map(|it| it.0)];
        let mut known = responders.into_iter().flatten().filter(|it| *it != 0);
        known.find(|it| id != 0 && *it != id)
    }

    /// Returns the member ID in the metrics, and the start time of the process that served them.
    pub(crate) fn process(&self) -> Option<(u64, Option<f64>)> {
        let text = self.metrics.as_deref().ok()?;
        let started = Metrics(text).value("process_start_time_seconds", "");
        Some((member_id(text)?, started))
    }

    pub(crate) fn is_misrouted(&self) -> bool {
        self.responder.is_some()
    }

    pub(crate) fn serves_grpc(&self) -> bool {
        !matches!(self.status, Err(StatusError::Unreachable(_)))
    }

    pub(crate) fn id(&self) -> Option<u64> {
        let header = self.status.as_ref().ok().and_then(|it| it.header);
        let scraped = || Some(self.process()?.0);
        header.map(|it| it.member_id).or_else(scraped)
    }

    /// Returns the member's state, or `None` if the member served neither a status nor metrics.
    pub(crate) fn best_state(&self) -> Option<MemberState> {
        let metrics = self.metrics.clone().ok();
        let status = match &self.status {
            Ok(status) => status.clone(),
            Err(_) => status_from(metrics.as_deref()?),
        };
        Some(MemberState { status, metrics })
    }
}

/// Fetches the metrics, and rejects the error page of a port that does not serve them.
pub(super) async fn scrape(client: &Client) -> Result<String, ClientError> {
    let body = client.metrics().await?;
    let has_samples = |line: &str| line.starts_with("etcd_") || line.starts_with("quorate_");
    match body.lines().any(has_samples) {
        true => Ok(body),
        false => Err(tonic::Status::not_found("the response has no metrics").into()),
    }
}

pub(super) fn member_id(metrics: &str) -> Option<u64> {
    u64::from_str_radix(&Metrics(metrics).label("etcd_server_id", "server_id")?, 16).ok()
}

pub(super) fn target(endpoint: &str) -> Option<Target> {
    Some(socket::parse(endpoint).ok()?.0)
}

pub(super) fn is_denied(error: &ClientError) -> bool {
    matches!(error.code(), Code::PermissionDenied | Code::Unauthenticated)
        || [errors::USER_EMPTY, errors::AUTH_FAILED].contains(&error.to_string().as_str())
}

async fn accepts_connections(client: &Client) -> bool {
    let Some(Target::Tcp(address)) = target(&super::endpoint_name(client)) else {
        return false;
    };
    let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    matches!(connected, Ok(Ok(_)))
}

fn status_from(text: &str) -> pb::StatusResponse {
    let metrics = Metrics(text);
    let value = |name| metrics.value(name, "").unwrap_or_default();
    let alarms = metrics.series("etcd_debugging_server_alarms");
    let alarms = alarms.filter(|(_, value)| *value > 0.0).map(|(labels, _)| {
        let values: Vec<_> = labels.into_iter().map(|it| it.1).collect();
        format!("alarm:{}", values.join(" of member "))
    });
    pb::StatusResponse {
        leader: match member_id(text) {
            Some(id) if value("etcd_server_is_leader") > 0.0 => id,
            _ if value("etcd_server_has_leader") > 0.0 => UNKNOWN_LEADER,
            _ => 0,
        },
        is_learner: value("etcd_server_is_learner") > 0.0,
        db_size: value("etcd_mvcc_db_total_size_in_bytes") as i64,
        db_size_quota: value("etcd_server_quota_backend_bytes") as i64,
        raft_index: value("etcd_server_proposals_committed_total") as u64,
        raft_applied_index: value("etcd_server_proposals_applied_total") as u64,
        errors: alarms.collect(),
        ..pb::StatusResponse::default()
    }
}
