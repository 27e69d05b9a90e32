//! A client for one of the two servers, which executes operations and normalizes the responses for
//! comparison.
//!
//! Only this module removes fields that may legitimately differ: the cluster ID, member ID and term
//! in headers, remaining lease TTLs, and any order that etcd leaves unspecified.

use prost::Message as _;
use quorate_net::grpc::etcdserverpb::kv_client::KvClient;
use quorate_net::grpc::etcdserverpb::lease_client::LeaseClient;
use quorate_net::grpc::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_net::grpc::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb as pb;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::generate::Operation;
use super::watches::Watches;

/// A response without the fields that may differ between servers.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum NormalizedResponse {
    Range(pb::RangeResponse),
    Put(pb::PutResponse),
    DeleteRange(pb::DeleteRangeResponse),
    Txn(pb::TxnResponse),
    Compact(pb::CompactionResponse),
    LeaseGrant(pb::LeaseGrantResponse),
    LeaseRevoke(pb::LeaseRevokeResponse),
    LeaseKeepAlive(pb::LeaseKeepAliveResponse),
    LeaseTimeToLive(pb::LeaseTimeToLiveResponse),
    LeaseLeases(pb::LeaseLeasesResponse),
    HashKv(pb::HashKvResponse),
    Alarm(pb::AlarmResponse),
    /// Placeholder for watch operations, whose responses arrive on the watch stream.
    Watch,
    Refused(Code, String),
}

impl NormalizedResponse {
    /// Returns the header revision of a KV or lease revoke response.
    pub(super) fn revision(&self) -> Option<i64> {
        let header = match self {
            Self::Range(response) => &response.header,
            Self::Put(response) => &response.header,
            Self::DeleteRange(response) => &response.header,
            Self::Txn(response) => &response.header,
            Self::Compact(response) => &response.header,
            Self::LeaseRevoke(response) => &response.header,
            _ => &None,
        };
        header.as_ref().map(|header| header.revision)
    }
}

/// The gRPC clients and watch stream of one server.
pub(super) struct Server {
    pub(super) name: &'static str,
    kv: KvClient<Channel>,
    lease: LeaseClient<Channel>,
    maintenance: MaintenanceClient<Channel>,
    pub(super) watches: Watches,
}

impl Server {
    pub(super) async fn connect(name: &'static str, endpoint: &str) -> Result<Self, String> {
        let url = if endpoint.contains("://") {
            endpoint.to_string()
        } else {
            format!("http://{endpoint}")
        };
        let fail = |error: &dyn std::fmt::Display| format!("{name} at {url}: {error}");
        let endpoint = Channel::from_shared(url.clone()).map_err(|error| fail(&error))?;
        let channel = endpoint.connect().await.map_err(|error| fail(&error))?;
        let watch = WatchClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
        Ok(Self {
            name,
            kv: KvClient::new(channel.clone()).max_decoding_message_size(usize::MAX),
            lease: LeaseClient::new(channel.clone()),
            maintenance: MaintenanceClient::new(channel.clone()),
            watches: Watches::open(watch).await.map_err(|error| fail(&error))?,
        })
    }

    pub(super) async fn execute(&mut self, operation: &Operation) -> NormalizedResponse {
        self.try_execute(operation).await.unwrap_or_else(|status| {
            NormalizedResponse::Refused(status.code(), status.message().to_string())
        })
    }

    async fn try_execute(&mut self, operation: &Operation) -> Result<NormalizedResponse, Status> {
        Ok(match operation.clone() {
            Operation::Range(request) => {
                let mut response = self.kv.range(request.clone()).await?.into_inner();
                normalize_header(&mut response.header);
                normalize_range(&request, &mut response);
                NormalizedResponse::Range(response)
            }
            Operation::Put(request) => {
                let mut response = self.kv.put(request).await?.into_inner();
                normalize_header(&mut response.header);
                NormalizedResponse::Put(response)
            }
            Operation::DeleteRange(request) => {
                let mut response = self.kv.delete_range(request).await?.into_inner();
                normalize_header(&mut response.header);
                NormalizedResponse::DeleteRange(response)
            }
            Operation::Txn(request) => {
                let mut response = self.kv.txn(request.clone()).await?.into_inner();
                normalize_header(&mut response.header);
                normalize_txn(&request, &mut response);
                NormalizedResponse::Txn(response)
            }
            Operation::Compact(request) => {
                let mut response = self.kv.compact(request).await?.into_inner();
                normalize_header(&mut response.header);
                NormalizedResponse::Compact(response)
            }
            Operation::HashKv(request) => {
                let mut response = self.maintenance.hash_kv(request).await?.into_inner();
                normalize_header(&mut response.header);
                NormalizedResponse::HashKv(response)
            }
            Operation::Alarm(request) => {
                let mut response = self.maintenance.alarm(request).await?.into_inner();
                normalize_header(&mut response.header);
                NormalizedResponse::Alarm(response)
            }
            Operation::WatchCreate(request) => {
                self.watches.create(request).await;
                NormalizedResponse::Watch
            }
            Operation::WatchCancel(id) => {
                self.watches.cancel(id).await;
                NormalizedResponse::Watch
            }
            lease => self.execute_lease(lease).await?,
        })
    }

    async fn execute_lease(&mut self, operation: Operation) -> Result<NormalizedResponse, Status> {
        Ok(match operation {
            Operation::LeaseGrant(request) => {
                let mut response = self.lease.lease_grant(request).await?.into_inner();
                normalize_header(&mut response.header);
                NormalizedResponse::LeaseGrant(response)
            }
            Operation::LeaseRevoke(request) => {
                let mut response = self.lease.lease_revoke(request).await?.into_inner();
                normalize_header(&mut response.header);
                NormalizedResponse::LeaseRevoke(response)
            }
            Operation::LeaseKeepAlive(request) => {
                let requests = tokio_stream::once(request);
                let mut stream = self.lease.lease_keep_alive(requests).await?.into_inner();
                let mut response = stream
                    .message()
                    .await?
                    .ok_or_else(|| Status::unknown("the stream ended"))?;
                normalize_header(&mut response.header);
                NormalizedResponse::LeaseKeepAlive(response)
            }
            Operation::LeaseTimeToLive(request) => {
                let mut response = self.lease.lease_time_to_live(request).await?.into_inner();
                normalize_header(&mut response.header);
                // The remaining TTL depends on timing, so compare only whether the lease is alive.
                // No lease expires during a run.
                response.ttl = if response.ttl > 0 { 1 } else { response.ttl };
                response.keys.sort_unstable();
                NormalizedResponse::LeaseTimeToLive(response)
            }
            Operation::LeaseLeases => {
                let mut response = self
                    .lease
                    .lease_leases(pb::LeaseLeasesRequest {})
                    .await?
                    .into_inner();
                normalize_header(&mut response.header);
                // Servers sort leases by expiry, which differs because keep-alives arrive at
                // slightly different times.
                response.leases.sort_unstable_by_key(|lease| lease.id);
                NormalizedResponse::LeaseLeases(response)
            }
            other => unreachable!("{} is not a lease operation", other.name()),
        })
    }
}

/// Clears every header field except the revision.
pub(super) fn normalize_header(header: &mut Option<pb::ResponseHeader>) {
    if let Some(header) = header {
        *header = pb::ResponseHeader {
            revision: header.revision,
            ..Default::default()
        };
    }
}

/// Sorts ties by key, because their order is unspecified. If the limit truncated the result, the
/// last group of ties is dropped, because it may hold any of the tied keys.
fn normalize_range(request: &pb::RangeRequest, response: &mut pb::RangeResponse) {
    use pb::range_request::SortTarget;
    let target = SortTarget::try_from(request.sort_target).unwrap_or(SortTarget::Key);
    if target == SortTarget::Key || response.kvs.len() < 2 {
        // A single result is ambiguous too, if the limit cut off keys that tie with it.
        if target != SortTarget::Key && response.more {
            response.kvs.clear();
        }
        return;
    }
    if response.more || (request.keys_only && target == SortTarget::Value) {
        let order = |kv: &quorate_proto::mvccpb::KeyValue| match target {
            SortTarget::Version => kv.version,
            SortTarget::Create => kv.create_revision,
            SortTarget::Mod => kv.mod_revision,
            SortTarget::Key | SortTarget::Value => 0,
        };
        let last_group = response.kvs.last().map(order);
        response.kvs.retain(|kv| Some(order(kv)) != last_group);
    }
    let descends = request.sort_order == pb::range_request::SortOrder::Descend as i32;
    response.kvs.sort_by(|left, right| {
        let by_target = match target {
            SortTarget::Version => left.version.cmp(&right.version),
            SortTarget::Create => left.create_revision.cmp(&right.create_revision),
            SortTarget::Mod => left.mod_revision.cmp(&right.mod_revision),
            SortTarget::Value | SortTarget::Key => left.value.cmp(&right.value),
        };
        let by_target = if descends {
            by_target.reverse()
        } else {
            by_target
        };
        by_target.then_with(|| left.key.cmp(&right.key))
    });
}

fn normalize_txn(request: &pb::TxnRequest, response: &mut pb::TxnResponse) {
    use pb::request_op::Request;
    use pb::response_op::Response;
    let operations = if response.succeeded {
        &request.success
    } else {
        &request.failure
    };
    for (operation, result) in operations.iter().zip(&mut response.responses) {
        match (&operation.request, &mut result.response) {
            (Some(Request::RequestRange(request)), Some(Response::ResponseRange(response))) => {
                normalize_range(request, response);
            }
            (Some(Request::RequestTxn(request)), Some(Response::ResponseTxn(response))) => {
                normalize_txn(request, response);
            }
            _ => {}
        }
    }
}

/// Returns the `Debug` output of a request or response, truncated to 600 bytes.
pub(super) fn debug_truncated(value: &dyn std::fmt::Debug) -> String {
    let mut text = format!("{value:?}");
    if text.len() > 600 {
        text.truncate(600);
        text.push_str(" ...");
    }
    text
}

/// Returns the encoded size of a range or transaction response, for the report. Other responses
/// count as 0.
pub(super) fn encoded_bytes(normalized: &NormalizedResponse) -> usize {
    match normalized {
        NormalizedResponse::Range(response) => response.encoded_len(),
        NormalizedResponse::Txn(response) => response.encoded_len(),
        _ => 0,
    }
}
