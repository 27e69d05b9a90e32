//! A client for either Quorate or etcd, which executes operations and normalizes the responses for
//! comparison.
//!
//! Normalization removes whatever may legitimately differ: the cluster ID, member ID and term in
//! headers, remaining lease TTLs, and any order that etcd leaves unspecified. No other module
//! alters the responses.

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
    /// A placeholder result for a watch operation. The actual responses arrive separately, on the
    /// watch stream.
    Watch,
    Refused(Code, String),
}

impl NormalizedResponse {
    /// Clears every field of the top-level header except the revision.
    fn with_normalized_header(mut self) -> Self {
        let header = match &mut self {
            Self::Range(response) => &mut response.header,
            Self::Put(response) => &mut response.header,
            Self::DeleteRange(response) => &mut response.header,
            Self::Txn(response) => &mut response.header,
            Self::Compact(response) => &mut response.header,
            Self::LeaseGrant(response) => &mut response.header,
            Self::LeaseRevoke(response) => &mut response.header,
            Self::LeaseKeepAlive(response) => &mut response.header,
            Self::LeaseTimeToLive(response) => &mut response.header,
            Self::LeaseLeases(response) => &mut response.header,
            Self::HashKv(response) => &mut response.header,
            Self::Alarm(response) => &mut response.header,
            Self::Watch | Self::Refused(..) => &mut None,
        };
        *header = header.as_ref().map(|header| pb::ResponseHeader {
            revision: header.revision,
            ..Default::default()
        });
        self
    }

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
    /// Whether to request whole key-value pairs in place of `keys_only`, and drop the values here.
    /// etcd 3.6 serves `keys_only` in that way, whereas etcd 3.7 also drops the leases.
    emulates_keys_only: bool,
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
            emulates_keys_only: false,
        })
    }

    pub(super) fn emulating_keys_only(mut self) -> Self {
        self.emulates_keys_only = true;
        self
    }

    pub(super) async fn execute(&mut self, operation: &Operation) -> NormalizedResponse {
        match self.try_execute(operation).await {
            Ok(response) => response.with_normalized_header(),
            Err(status) => NormalizedResponse::Refused(status.code(), status.message().into()),
        }
    }

    async fn try_execute(&mut self, operation: &Operation) -> Result<NormalizedResponse, Status> {
        use NormalizedResponse as Response;
        let Self {
            kv,
            lease,
            maintenance,
            watches,
            emulates_keys_only,
            ..
        } = self;
        let normalize = |request: &pb::RangeRequest, response: &mut pb::RangeResponse| {
            if request.keys_only && *emulates_keys_only {
                response.kvs.iter_mut().for_each(|kv| kv.value.clear());
            }
            normalize_range(request, response);
        };
        Ok(match operation.clone() {
            Operation::Range(request) => {
                let mut sent = request.clone();
                sent.keys_only &= !*emulates_keys_only;
                let mut response = kv.range(sent).await?.into_inner();
                normalize(&request, &mut response);
                Response::Range(response)
            }
            Operation::Put(it) => Response::Put(kv.put(it).await?.into_inner()),
            Operation::DeleteRange(it) => {
                Response::DeleteRange(kv.delete_range(it).await?.into_inner())
            }
            Operation::Txn(request) => {
                let mut sent = request.clone();
                if *emulates_keys_only {
                    clear_keys_only(&mut sent);
                }
                let mut response = kv.txn(sent).await?.into_inner();
                for_each_range(&request, &mut response, &normalize);
                Response::Txn(response)
            }
            Operation::Compact(it) => Response::Compact(kv.compact(it).await?.into_inner()),
            Operation::HashKv(it) => Response::HashKv(maintenance.hash_kv(it).await?.into_inner()),
            Operation::Alarm(it) => Response::Alarm(maintenance.alarm(it).await?.into_inner()),
            Operation::LeaseGrant(it) => {
                Response::LeaseGrant(lease.lease_grant(it).await?.into_inner())
            }
            Operation::LeaseRevoke(it) => {
                Response::LeaseRevoke(lease.lease_revoke(it).await?.into_inner())
            }
            Operation::LeaseKeepAlive(request) => {
                let stream = lease.lease_keep_alive(tokio_stream::once(request)).await?;
                let response = stream.into_inner().message().await?;
                Response::LeaseKeepAlive(response.ok_or(Status::unknown("the stream ended"))?)
            }
            Operation::LeaseTimeToLive(request) => {
                let mut response = lease.lease_time_to_live(request).await?.into_inner();
                // The remaining TTL depends on timing, so compare only whether the lease is alive.
                // No lease expires during a run.
                response.ttl = response.ttl.min(1);
                response.keys.sort_unstable();
                Response::LeaseTimeToLive(response)
            }
            Operation::LeaseLeases => {
                let request = pb::LeaseLeasesRequest {};
                let mut response = lease.lease_leases(request).await?.into_inner();
                // Sort by ID. Servers list leases by expiry time, and that order can differ because
                // keep-alives reach the two servers at slightly different times.
                response.leases.sort_unstable_by_key(|lease| lease.id);
                Response::LeaseLeases(response)
            }
            Operation::WatchCreate(request) => {
                watches.create(request).await;
                Response::Watch
            }
            Operation::WatchCancel(id) => {
                watches.cancel(id).await;
                Response::Watch
            }
        })
    }
}

/// Makes a sorted range response comparable between servers.
///
/// Servers can return keys in any order if the keys are equal in the field being sorted on. This
/// function sorts such tied keys by key. If the limit truncated the result, it also drops the keys
/// that tie with the last key, because each server might have returned a different subset of them.
fn normalize_range(request: &pb::RangeRequest, response: &mut pb::RangeResponse) {
    use pb::range_request::SortTarget;
    let target = SortTarget::try_from(request.sort_target).unwrap_or(SortTarget::Key);
    if target == SortTarget::Key || response.kvs.len() < 2 {
        // If the sort target is not the key and the limit truncated the result to one key, drop
        // that key. It may tie with keys that the limit cut off, and each server can then return a
        // different one of the tied keys.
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

fn clear_keys_only(txn: &mut pb::TxnRequest) {
    use pb::request_op::Request;
    for operation in txn.success.iter_mut().chain(&mut txn.failure) {
        match &mut operation.request {
            Some(Request::RequestRange(range)) => range.keys_only = false,
            Some(Request::RequestTxn(nested)) => clear_keys_only(nested),
            _ => {}
        }
    }
}

/// Visits each range that a transaction has executed, at any nesting depth.
fn for_each_range(
    request: &pb::TxnRequest,
    response: &mut pb::TxnResponse,
    visit: &impl Fn(&pb::RangeRequest, &mut pb::RangeResponse),
) {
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
                visit(request, response);
            }
            (Some(Request::RequestTxn(request)), Some(Response::ResponseTxn(response))) => {
                for_each_range(request, response, visit);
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
