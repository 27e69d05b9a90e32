//! The adapter's method for each RPC. Methods that return a tonic stream use the generated stubs.

use bytes::Bytes;
use quorate_client::raw::{CallKind::Idempotent, require_leader};
use quorate_proto::etcdserverpb::*;
use quorate_proto::v3electionpb::*;
use quorate_proto::v3lockpb::*;
use tokio::sync::mpsc::Receiver;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::{Client, ClientError};
use crate::grpc::etcdserverpb::kv_client::KvClient;
use crate::grpc::etcdserverpb::lease_client::LeaseClient;
use crate::grpc::etcdserverpb::maintenance_client::MaintenanceClient;
use crate::grpc::etcdserverpb::watch_client::WatchClient;
use crate::grpc::v3electionpb::election_client::ElectionClient;

/// Creates a gRPC stub with the client's message size limits. tonic's default rejects responses
/// over 4 MiB.
macro_rules! stub {
    ($client:ident, $stub:ident, $channel:expr) => {
        $stub::new($channel)
            .max_decoding_message_size($client.config.response_bytes_max)
            .max_encoding_message_size($client.config.request_bytes_max)
    };
}

impl Client {
    /// Reads a range with the streaming RPC and merges the chunks into one response.
    pub async fn range_stream(&self, request: RangeRequest) -> Result<RangeResponse, ClientError> {
        let send = |channel| {
            let mut stub = stub!(self, KvClient, self.adapt(channel));
            let request = self.raw.request(request.clone());
            async move {
                let mut chunks = stub.range_stream(request).await?.into_inner();
                let mut merged = RangeResponse::default();
                while let Some(chunk) = chunks.message().await? {
                    let chunk = chunk.range_response.unwrap_or_default();
                    merged.header = chunk.header.or(merged.header);
                    merged.kvs.extend(chunk.kvs);
                    merged.more |= chunk.more;
                    merged.count = merged.count.max(chunk.count);
                }
                Ok(merged)
            }
        };
        Ok(self
            .raw
            .call_until(Idempotent, self.raw.deadline(), send)
            .await?)
    }

    /// Streams a snapshot from the member at the current endpoint: the database in chunks, followed
    /// by its digest.
    pub async fn snapshot(&self) -> Result<Streaming<SnapshotResponse>, ClientError> {
        let send = |channel| async {
            let mut stub = stub!(self, MaintenanceClient, self.adapt(channel));
            stub.snapshot(self.raw.request(SnapshotRequest {})).await
        };
        let response = self.raw.call_until(Idempotent, self.raw.deadline(), send);
        Ok(response.await?.into_inner())
    }

    /// Renews a lease once. The response has a TTL of zero if the lease does not exist.
    pub async fn lease_renew(&self, id: i64) -> Result<LeaseKeepAliveResponse, ClientError> {
        Ok(self.raw.lease_renew(id).await?)
    }

    /// Opens a lease keep-alive stream, which yields one response per request, in order. Like the
    /// Go client, it logs in first, because a stream cannot replace a rejected token.
    pub async fn lease_keep_alive(
        &self,
        requests: Receiver<LeaseKeepAliveRequest>,
    ) -> Result<Streaming<LeaseKeepAliveResponse>, ClientError> {
        self.inner().refresh_token().await?;
        let requests = require_leader(self.raw.request(ReceiverStream::new(requests)));
        let send =
            |channel| async move { LeaseClient::new(channel).lease_keep_alive(requests).await };
        Ok(self.forward_once(send).await?.into_inner())
    }

    /// Logs in, and opens a watch stream. The stream fails if the serving member loses its leader.
    pub async fn watch(
        &self,
        requests: Receiver<WatchRequest>,
    ) -> Result<Streaming<WatchResponse>, ClientError> {
        self.inner().refresh_token().await?;
        let requests = require_leader(self.raw.request(ReceiverStream::new(requests)));
        let send = |channel| async { stub!(self, WatchClient, channel).watch(requests).await };
        Ok(self.forward_once(send).await?.into_inner())
    }

    /// Waits until `lease` holds the lock `name`. The response contains the key that owns the lock.
    /// The call is retried, because a waiter's position in the queue is tied to its lease.
    pub async fn lock(&self, name: Bytes, lease: i64) -> Result<LockResponse, ClientError> {
        let request = LockRequest { name, lease };
        Ok(self.raw.call_as(Idempotent, request).await?)
    }

    /// Waits until the candidate that holds `lease` wins the election `name`. Observers of the
    /// election then see `value` as the leader's value.
    pub async fn campaign(
        &self,
        name: Bytes,
        lease: i64,
        value: Bytes,
    ) -> Result<CampaignResponse, ClientError> {
        let request = CampaignRequest { name, lease, value };
        Ok(self.raw.call_as(Idempotent, request).await?)
    }

    /// Resigns leadership of an election.
    pub async fn resign(&self, leader: LeaderKey) -> Result<ResignResponse, ClientError> {
        let request = ResignRequest {
            leader: Some(leader),
        };
        Ok(self.raw.call_as(Idempotent, request).await?)
    }

    /// Streams the current leader of an election and every later change. The stream does not fail
    /// over if its member goes down.
    pub async fn observe(&self, name: Bytes) -> Result<Streaming<LeaderResponse>, ClientError> {
        // As in etcd, a rejected token ends the stream without an error, so no login would follow.
        // A read logs in if necessary, within the timeout of a call.
        let read = RangeRequest {
            key: [&name[..], b"/"].concat().into(),
            serializable: true,
            ..RangeRequest::default()
        };
        self.raw.call(read).await?;
        let send = |channel| {
            let mut stub = stub!(self, ElectionClient, channel);
            let request = self.raw.request(LeaderRequest { name: name.clone() });
            async move { stub.observe(request).await }
        };
        Ok(self.forward_idempotent(send).await?.into_inner())
    }
}

/// Defines a `Client` method for each row of the form `name(Request) -> Response;`. If the row
/// lists fields, as in `Request { id: u64 }`, they become the method's parameters. Otherwise the
/// method takes the whole request.
macro_rules! calls {
    ($($(#[$doc:meta])* $name:ident $request:tt -> $response:ty;)*) => {
        impl Client {
            $(calls!(@method $(#[$doc])* $name $request $response);)*
        }
    };
    (@method $(#[$doc:meta])* $name:ident
        ($request:ident { $($field:ident: $type:ty),* }) $response:ty) => {
        $(#[$doc])*
        pub async fn $name(&self, $($field: $type),*) -> Result<$response, ClientError> {
            Ok(self.raw.call($request { $($field),* }).await?)
        }
    };
    (@method $(#[$doc:meta])* $name:ident ($request:ident) $response:ty) => {
        $(#[$doc])*
        pub async fn $name(&self, request: $request) -> Result<$response, ClientError> {
            Ok(self.raw.call(request).await?)
        }
    };
}

calls! {
    /// Reads a key or a range of keys.
    range(RangeRequest) -> RangeResponse;
    /// Writes a key.
    put(PutRequest) -> PutResponse;
    /// Deletes keys.
    delete_range(DeleteRangeRequest) -> DeleteRangeResponse;
    /// Executes a transaction. It is retried after a failure only if it contains only range reads.
    txn(TxnRequest) -> TxnResponse;
    /// Compacts the key history up to a revision.
    compact(CompactionRequest) -> CompactionResponse;
    /// Releases the lock that `key` owns.
    unlock(UnlockRequest { key: Bytes }) -> UnlockResponse;
}

calls! {
    /// Grants a lease.
    lease_grant(LeaseGrantRequest) -> LeaseGrantResponse;
    /// Revokes a lease.
    lease_revoke(LeaseRevokeRequest) -> LeaseRevokeResponse;
    /// Returns the remaining TTL of a lease.
    lease_time_to_live(LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse;
    /// Lists all leases.
    lease_leases(LeaseLeasesRequest {}) -> LeaseLeasesResponse;
}

calls! {
    /// Lists the members of the cluster.
    member_list(MemberListRequest { linearizable: bool }) -> MemberListResponse;
    /// Adds a voter or a learner with the given peer URLs.
    member_add(MemberAddRequest { peer_urls: Vec<String>, is_learner: bool })
        -> MemberAddResponse;
    /// Permanently removes a member.
    member_remove(MemberRemoveRequest { id: u64 }) -> MemberRemoveResponse;
    /// Replaces a member's peer URLs.
    member_update(MemberUpdateRequest { id: u64, peer_urls: Vec<String> })
        -> MemberUpdateResponse;
    /// Promotes a learner to a voter.
    member_promote(MemberPromoteRequest { id: u64 }) -> MemberPromoteResponse;
}

calls! {
    /// Returns the status of the member at the current endpoint.
    status(StatusRequest {}) -> StatusResponse;
    /// Returns the hash of the key history up to `revision`. Zero means the current revision.
    hash_kv(HashKvRequest { revision: i64 }) -> HashKvResponse;
    /// Lists, raises or clears alarms.
    alarm(AlarmRequest) -> AlarmResponse;
    /// Defragments the member at the current endpoint, releasing unused space.
    defragment(DefragmentRequest {}) -> DefragmentResponse;
    /// Validates, enables or cancels a downgrade of the cluster version.
    downgrade(DowngradeRequest) -> DowngradeResponse;
    /// Transfers leadership to `target_id`. The member at the current endpoint must be the leader.
    move_leader(MoveLeaderRequest { target_id: u64 }) -> MoveLeaderResponse;
}

calls! {
    /// Enables authentication. Requires a user `root` with the role `root`.
    auth_enable(AuthEnableRequest) -> AuthEnableResponse;
    /// Disables authentication.
    auth_disable(AuthDisableRequest) -> AuthDisableResponse;
    /// Returns whether authentication is enabled, and the auth revision.
    auth_status(AuthStatusRequest) -> AuthStatusResponse;
    /// Creates a user.
    user_add(AuthUserAddRequest) -> AuthUserAddResponse;
    /// Returns the roles of a user.
    user_get(AuthUserGetRequest) -> AuthUserGetResponse;
    /// Lists the names of all users.
    user_list(AuthUserListRequest) -> AuthUserListResponse;
    /// Deletes a user.
    user_delete(AuthUserDeleteRequest) -> AuthUserDeleteResponse;
    /// Changes a user's password.
    user_change_password(AuthUserChangePasswordRequest)
        -> AuthUserChangePasswordResponse;
    /// Grants a role to a user.
    user_grant_role(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse;
    /// Revokes a role from a user.
    user_revoke_role(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse;
    /// Creates a role.
    role_add(AuthRoleAddRequest) -> AuthRoleAddResponse;
    /// Returns the permissions of a role.
    role_get(AuthRoleGetRequest) -> AuthRoleGetResponse;
    /// Lists the names of all roles.
    role_list(AuthRoleListRequest) -> AuthRoleListResponse;
    /// Deletes a role.
    role_delete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse;
    /// Grants a permission to a role.
    role_grant_permission(AuthRoleGrantPermissionRequest)
        -> AuthRoleGrantPermissionResponse;
    /// Revokes a permission from a role.
    role_revoke_permission(AuthRoleRevokePermissionRequest)
        -> AuthRoleRevokePermissionResponse;
}
