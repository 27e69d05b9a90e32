//! The client's methods for each RPC, and the retry policy of each.

use bytes::Bytes;
use quorate_proto::etcdserverpb::*;
use quorate_proto::v3electionpb::*;
use quorate_proto::v3lockpb::*;
use tokio::sync::mpsc::Receiver;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status, Streaming};

use super::policy::CallKind::{AtMostOnce, Idempotent, Local};
use super::{Client, ClientError, MemberChannel, require_leader};
use crate::grpc::etcdserverpb::auth_client::AuthClient;
use crate::grpc::etcdserverpb::cluster_client::ClusterClient;
use crate::grpc::etcdserverpb::kv_client::KvClient;
use crate::grpc::etcdserverpb::lease_client::LeaseClient;
use crate::grpc::etcdserverpb::maintenance_client::MaintenanceClient;
use crate::grpc::etcdserverpb::watch_client::WatchClient;
use crate::grpc::v3electionpb::election_client::ElectionClient;
use crate::grpc::v3lockpb::lock_client::LockClient;

/// Creates a gRPC stub with the client's message size limits. tonic's default rejects responses
/// over 4 MiB.
macro_rules! stub {
    ($client:ident, $stub:ident, $channel:ident) => {
        $stub::new($channel)
            .max_decoding_message_size($client.pool.config.response_bytes_max)
            .max_encoding_message_size($client.pool.config.request_bytes_max)
    };
}

impl Client {
    fn kv(&self, channel: MemberChannel) -> KvClient<MemberChannel> {
        stub!(self, KvClient, channel)
    }

    /// Reads a key or a range of keys.
    pub async fn range(&self, request: RangeRequest) -> Result<RangeResponse, ClientError> {
        let send = |channel, request| async move { self.kv(channel).range(request).await };
        self.call(Idempotent, request, send).await
    }

    /// Reads a range with the streaming RPC and merges the chunks into one response.
    pub async fn range_stream(&self, request: RangeRequest) -> Result<RangeResponse, ClientError> {
        self.call(Idempotent, request, |channel, request| async move {
            let mut chunks = self.kv(channel).range_stream(request).await?.into_inner();
            let mut merged = RangeResponse::default();
            while let Some(chunk) = chunks.message().await? {
                let chunk = chunk.range_response.unwrap_or_default();
                merged.header = chunk.header.or(merged.header);
                merged.kvs.extend(chunk.kvs);
                merged.more |= chunk.more;
                merged.count = merged.count.max(chunk.count);
            }
            Ok(Response::new(merged))
        })
        .await
    }

    /// Writes a key.
    pub async fn put(&self, request: PutRequest) -> Result<PutResponse, ClientError> {
        let send = |channel, request| async move { self.kv(channel).put(request).await };
        self.call(AtMostOnce, request, send).await
    }

    /// Deletes keys.
    pub async fn delete_range(
        &self,
        request: DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, ClientError> {
        let send = |channel, request| async move { self.kv(channel).delete_range(request).await };
        self.call(AtMostOnce, request, send).await
    }

    /// Executes a transaction. If the transaction contains only range reads, it is idempotent and
    /// can be retried after a failure. Any other transaction is executed at most once.
    pub async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, ClientError> {
        use request_op::Request::RequestRange;
        let is_range = |operation: &RequestOp| matches!(operation.request, Some(RequestRange(_)));
        let only_reads = request.success.iter().chain(&request.failure).all(is_range);
        let policy = if only_reads { Idempotent } else { AtMostOnce };
        let send = |channel, request| async move { self.kv(channel).txn(request).await };
        self.call(policy, request, send).await
    }

    /// Compacts the key history up to a revision.
    pub async fn compact(
        &self,
        request: CompactionRequest,
    ) -> Result<CompactionResponse, ClientError> {
        let send = |channel, request| async move { self.kv(channel).compact(request).await };
        self.call(AtMostOnce, request, send).await
    }

    /// Opens a lease keep-alive stream, which yields one response per request, in order.
    pub async fn lease_keep_alive(
        &self,
        requests: Receiver<LeaseKeepAliveRequest>,
    ) -> Result<Streaming<LeaseKeepAliveResponse>, ClientError> {
        let requests = require_leader(self.pool.request(ReceiverStream::new(requests)));
        let send =
            |channel| async move { LeaseClient::new(channel).lease_keep_alive(requests).await };
        Ok(self.forward_once(send).await?.into_inner())
    }

    /// Opens a watch stream. The stream fails if the serving member loses its leader.
    pub async fn watch(
        &self,
        requests: Receiver<WatchRequest>,
    ) -> Result<Streaming<WatchResponse>, ClientError> {
        self.forward_once(|channel| self.open_watch(channel, requests))
            .await
    }

    pub(super) async fn open_watch(
        &self,
        channel: MemberChannel,
        requests: Receiver<WatchRequest>,
    ) -> Result<Streaming<WatchResponse>, Status> {
        let mut stub = WatchClient::new(channel)
            .max_decoding_message_size(self.pool.config.response_bytes_max);
        let requests = require_leader(self.pool.request(ReceiverStream::new(requests)));
        Ok(stub.watch(requests).await?.into_inner())
    }

    /// Resigns leadership of an election.
    pub async fn resign(&self, leader: LeaderKey) -> Result<ResignResponse, ClientError> {
        let leader = Some(leader);
        let send = |channel, request| async { ElectionClient::new(channel).resign(request).await };
        self.call(Idempotent, ResignRequest { leader }, send).await
    }

    /// Streams the current leader of an election and every later change. The stream does not fail
    /// over if its member goes down.
    pub async fn observe(&self, name: Bytes) -> Result<Streaming<LeaderResponse>, ClientError> {
        let send = |channel| {
            let mut stub = stub!(self, ElectionClient, channel);
            let request = self.pool.request(LeaderRequest { name: name.clone() });
            async move { stub.observe(request).await }
        };
        Ok(self.forward_idempotent(send).await?.into_inner())
    }
}

/// Defines a `Client` method for each row of the form `CallKind name(Request) -> Response;`. The
/// method calls the gRPC stub's method of the same name. If the row lists fields, as in
/// `Request { id: u64 }`, they become the method's parameters. Otherwise the method takes the whole
/// request.
macro_rules! calls {
    ($stub:ident: $($(#[$doc:meta])* $policy:ident $name:ident $request:tt -> $response:ty;)*) => {
        impl Client {
            $(calls!(@method $(#[$doc])* $stub $policy $name $request $response);)*
        }
    };
    (@method $(#[$doc:meta])* $stub:ident $policy:ident $name:ident
        ($request:ident { $($field:ident: $type:ty),* }) $response:ty) => {
        $(#[$doc])*
        pub async fn $name(&self, $($field: $type),*) -> Result<$response, ClientError> {
            let send = |channel, request| async move {
                stub!(self, $stub, channel).$name(request).await
            };
            self.call($policy, $request { $($field),* }, send).await
        }
    };
    (@method $(#[$doc:meta])* $stub:ident $policy:ident $name:ident
        ($request:ident) $response:ty) => {
        $(#[$doc])*
        pub async fn $name(&self, request: $request) -> Result<$response, ClientError> {
            let send = |channel, request| async move {
                stub!(self, $stub, channel).$name(request).await
            };
            self.call($policy, request, send).await
        }
    };
}

calls! { LeaseClient:
    /// Grants a lease.
    AtMostOnce lease_grant(LeaseGrantRequest) -> LeaseGrantResponse;
    /// Revokes a lease.
    AtMostOnce lease_revoke(LeaseRevokeRequest) -> LeaseRevokeResponse;
    /// Returns the remaining TTL of a lease.
    Idempotent lease_time_to_live(LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse;
    /// Lists all leases.
    Idempotent lease_leases(LeaseLeasesRequest {}) -> LeaseLeasesResponse;
}

calls! { ClusterClient:
    /// Lists the members of the cluster.
    Idempotent member_list(MemberListRequest { linearizable: bool }) -> MemberListResponse;
    /// Adds a voter or a learner with the given peer URLs.
    AtMostOnce member_add(MemberAddRequest { peer_urls: Vec<String>, is_learner: bool })
        -> MemberAddResponse;
    /// Permanently removes a member.
    AtMostOnce member_remove(MemberRemoveRequest { id: u64 }) -> MemberRemoveResponse;
    /// Replaces a member's peer URLs.
    AtMostOnce member_update(MemberUpdateRequest { id: u64, peer_urls: Vec<String> })
        -> MemberUpdateResponse;
    /// Promotes a learner to a voter.
    AtMostOnce member_promote(MemberPromoteRequest { id: u64 }) -> MemberPromoteResponse;
}

calls! { MaintenanceClient:
    /// Returns the status of the member at the current endpoint.
    Idempotent status(StatusRequest {}) -> StatusResponse;
    /// Returns the hash of the key history up to `revision`. Zero means the current revision.
    Idempotent hash_kv(HashKvRequest { revision: i64 }) -> HashKvResponse;
    /// Streams a snapshot from the member at the current endpoint: the database in chunks, followed
    /// by its digest.
    Idempotent snapshot(SnapshotRequest {}) -> Streaming<SnapshotResponse>;
    /// Lists, raises or clears alarms.
    AtMostOnce alarm(AlarmRequest) -> AlarmResponse;
    /// Defragments the member at the current endpoint, releasing unused space.
    Local defragment(DefragmentRequest {}) -> DefragmentResponse;
    /// Validates, enables or cancels a downgrade of the cluster version.
    AtMostOnce downgrade(DowngradeRequest) -> DowngradeResponse;
    /// Transfers leadership to `target_id`. The member at the current endpoint must be the leader.
    AtMostOnce move_leader(MoveLeaderRequest { target_id: u64 }) -> MoveLeaderResponse;
}

// `lock` and `campaign` are `Idempotent`, because a waiter's position in the queue is tied to its
// lease. `unlock` is not: a delayed copy could release a later acquisition with the same lease.
calls! { LockClient:
    /// Waits until `lease` holds the lock `name`. The response contains the key that owns the lock.
    Idempotent lock(LockRequest { name: Bytes, lease: i64 }) -> LockResponse;
    /// Releases the lock that `key` owns.
    AtMostOnce unlock(UnlockRequest { key: Bytes }) -> UnlockResponse;
}

calls! { ElectionClient:
    /// Waits until the candidate that holds `lease` wins the election `name`. Observers of the
    /// election then see `value` as the leader's value.
    Idempotent campaign(CampaignRequest { name: Bytes, lease: i64, value: Bytes })
        -> CampaignResponse;
}

calls! { AuthClient:
    /// Enables authentication. Requires a user `root` with the role `root`.
    AtMostOnce auth_enable(AuthEnableRequest) -> AuthEnableResponse;
    /// Disables authentication.
    AtMostOnce auth_disable(AuthDisableRequest) -> AuthDisableResponse;
    /// Returns whether authentication is enabled, and the auth revision.
    Idempotent auth_status(AuthStatusRequest) -> AuthStatusResponse;
    /// Creates a user.
    AtMostOnce user_add(AuthUserAddRequest) -> AuthUserAddResponse;
    /// Returns the roles of a user.
    Idempotent user_get(AuthUserGetRequest) -> AuthUserGetResponse;
    /// Lists the names of all users.
    Idempotent user_list(AuthUserListRequest) -> AuthUserListResponse;
    /// Deletes a user.
    AtMostOnce user_delete(AuthUserDeleteRequest) -> AuthUserDeleteResponse;
    /// Changes a user's password.
    AtMostOnce user_change_password(AuthUserChangePasswordRequest)
        -> AuthUserChangePasswordResponse;
    /// Grants a role to a user.
    AtMostOnce user_grant_role(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse;
    /// Revokes a role from a user.
    AtMostOnce user_revoke_role(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse;
    /// Creates a role.
    AtMostOnce role_add(AuthRoleAddRequest) -> AuthRoleAddResponse;
    /// Returns the permissions of a role.
    Idempotent role_get(AuthRoleGetRequest) -> AuthRoleGetResponse;
    /// Lists the names of all roles.
    Idempotent role_list(AuthRoleListRequest) -> AuthRoleListResponse;
    /// Deletes a role.
    AtMostOnce role_delete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse;
    /// Grants a permission to a role.
    AtMostOnce role_grant_permission(AuthRoleGrantPermissionRequest)
        -> AuthRoleGrantPermissionResponse;
    /// Revokes a permission from a role.
    AtMostOnce role_revoke_permission(AuthRoleRevokePermissionRequest)
        -> AuthRoleRevokePermissionResponse;
}
