//! The path, response type and retry policy of each RPC.

use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, Stream, StreamExt as _};
use prost::Message;
use quorate_proto::etcdserverpb::*;
use quorate_proto::read::Fields;
use quorate_proto::v3electionpb::*;
use quorate_proto::v3lockpb::*;
use tokio::time::Instant;
use tonic::{Request, Status};

use super::policy::CallKind::{self, AtMostOnce, Idempotent, Local, MultiStep};
use super::{Client, MemberChannel, normalize_status};
use crate::error::{Error, Result};

/// The request message of an RPC that has one response.
pub trait Rpc: Message {
    /// The response message.
    type Response: Fields;
    #[doc(hidden)]
    const PATH: &'static str;
    #[doc(hidden)]
    fn kind(&self) -> CallKind;
}

/// The request message of a read-only RPC that has a stream of responses.
pub trait StreamingRpc: Message {
    /// The response message.
    type Response: Fields;
    #[doc(hidden)]
    const PATH: &'static str;
}

impl Client {
    /// Makes a call with the configured credentials and timeout.
    pub async fn call<R: Rpc>(&self, request: R) -> Result<R::Response> {
        self.call_as(request.kind(), request).await
    }

    /// Like [`Self::call`], with another retry policy.
    pub async fn call_as<R: Rpc>(&self, kind: CallKind, request: R) -> Result<R::Response> {
        let message = encode(&request);
        drop(request);
        let response = self.call_encoded(kind, R::PATH, message).await?;
        decode(response).map_err(|status| match kind {
            Idempotent => status.into(),
            _ => Error::from(status).after_write(),
        })
    }

    fn call_encoded(
        &self,
        kind: CallKind,
        path: &'static str,
        message: Bytes,
    ) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(async move {
            let (size, limit) = (message.len(), self.pool.config.request_bytes_max);
            if size > limit {
                let text = format!("trying to send message larger than max ({size} vs. {limit})");
                return Err(Status::resource_exhausted(text).into());
            }
            let deadline = self.deadline();
            let send = |channel: MemberChannel| {
                let request = self.request(message.clone());
                channel.unary(path, with_timeout_header(request, deadline))
            };
            self.call_until(kind, deadline, send).await
        })
    }

    /// Opens a response stream. The timeout and failover apply only until the stream is open.
    pub async fn call_streaming<R: StreamingRpc>(
        &self,
        request: R,
    ) -> Result<Streaming<R::Response>> {
        let message = encode(&request);
        let send = |channel: MemberChannel| {
            let requests = stream::iter([message.clone()]);
            channel.streaming(R::PATH, self.request(requests))
        };
        let responses = self.call_until(Idempotent, self.deadline(), send).await?;
        Ok(Streaming(responses, PhantomData))
    }
}

/// A stream of protobuf responses from one member. It fails if that member does.
#[derive(Debug)]
pub struct Streaming<T>(tonic::Streaming<Bytes>, PhantomData<fn() -> T>);

impl<T: Fields> Streaming<T> {
    /// Returns the next response, or `None` at the end of the stream. Cancel safe.
    pub async fn message(&mut self) -> Result<Option<T>> {
        self.next().await.transpose()
    }
}

impl<T: Fields> Stream for Streaming<T> {
    type Item = Result<T>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<T>>> {
        let next = self.0.poll_next_unpin(context).map_err(normalize_status);
        next.map(|next| next.map(|message| Ok(decode(message?)?)))
    }
}

/// Propagates the deadline, so that the member can drop a call whose client has given up. Rounding
/// up keeps the member's deadline after the client's, and lets HTTP/2 compress the repeated value.
pub(super) fn with_timeout_header<T>(
    mut request: Request<T>,
    deadline: Option<Instant>,
) -> Request<T> {
    /// gRPC allows eight digits.
    const TIMEOUT_MS_MAX: u128 = 99_999_999;
    if let Some(deadline) = deadline {
        let left_ms = deadline
            .saturating_duration_since(Instant::now())
            .as_millis()
            + 1;
        if left_ms <= TIMEOUT_MS_MAX {
            let value = format!("{left_ms}m").parse().expect("the value is ASCII");
            request.metadata_mut().insert("grpc-timeout", value);
        }
    }
    request
}

pub(super) fn encode(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

pub(super) fn decode<T: Fields>(message: Bytes) -> Result<T, Status> {
    quorate_proto::decode(message).map_err(|error| Status::internal(error.to_string()))
}

macro_rules! rpcs {
    ($service:literal: $($kind:ident $method:ident($request:ty) -> $response:ty;)*) => {$(
        impl Rpc for $request {
            type Response = $response;
            const PATH: &'static str = concat!("/", $service, "/", stringify!($method));

            fn kind(&self) -> CallKind {
                $kind
            }
        }
    )*};
}

rpcs! { "etcdserverpb.KV":
    Idempotent Range(RangeRequest) -> RangeResponse;
    AtMostOnce Put(PutRequest) -> PutResponse;
    AtMostOnce DeleteRange(DeleteRangeRequest) -> DeleteRangeResponse;
    AtMostOnce Compact(CompactionRequest) -> CompactionResponse;
}

impl Rpc for TxnRequest {
    type Response = TxnResponse;
    const PATH: &'static str = "/etcdserverpb.KV/Txn";

    fn kind(&self) -> CallKind {
        use request_op::Request::RequestRange;
        let is_range = |operation: &RequestOp| matches!(operation.request, Some(RequestRange(_)));
        let only_reads = self.success.iter().chain(&self.failure).all(is_range);
        if only_reads { Idempotent } else { AtMostOnce }
    }
}

rpcs! { "etcdserverpb.Lease":
    AtMostOnce LeaseGrant(LeaseGrantRequest) -> LeaseGrantResponse;
    AtMostOnce LeaseRevoke(LeaseRevokeRequest) -> LeaseRevokeResponse;
    Idempotent LeaseTimeToLive(LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse;
    Idempotent LeaseLeases(LeaseLeasesRequest) -> LeaseLeasesResponse;
}

rpcs! { "etcdserverpb.Cluster":
    AtMostOnce MemberAdd(MemberAddRequest) -> MemberAddResponse;
    AtMostOnce MemberRemove(MemberRemoveRequest) -> MemberRemoveResponse;
    AtMostOnce MemberUpdate(MemberUpdateRequest) -> MemberUpdateResponse;
    Idempotent MemberList(MemberListRequest) -> MemberListResponse;
    AtMostOnce MemberPromote(MemberPromoteRequest) -> MemberPromoteResponse;
}

rpcs! { "etcdserverpb.Maintenance":
    AtMostOnce Alarm(AlarmRequest) -> AlarmResponse;
    Idempotent Status(StatusRequest) -> StatusResponse;
    Local Defragment(DefragmentRequest) -> DefragmentResponse;
    Idempotent Hash(HashRequest) -> HashResponse;
    Idempotent HashKV(HashKvRequest) -> HashKvResponse;
    AtMostOnce MoveLeader(MoveLeaderRequest) -> MoveLeaderResponse;
    AtMostOnce Downgrade(DowngradeRequest) -> DowngradeResponse;
}

rpcs! { "etcdserverpb.Auth":
    AtMostOnce AuthEnable(AuthEnableRequest) -> AuthEnableResponse;
    AtMostOnce AuthDisable(AuthDisableRequest) -> AuthDisableResponse;
    Idempotent AuthStatus(AuthStatusRequest) -> AuthStatusResponse;
    Idempotent Authenticate(AuthenticateRequest) -> AuthenticateResponse;
    AtMostOnce UserAdd(AuthUserAddRequest) -> AuthUserAddResponse;
    Idempotent UserGet(AuthUserGetRequest) -> AuthUserGetResponse;
    Idempotent UserList(AuthUserListRequest) -> AuthUserListResponse;
    AtMostOnce UserDelete(AuthUserDeleteRequest) -> AuthUserDeleteResponse;
    AtMostOnce UserChangePassword(AuthUserChangePasswordRequest) -> AuthUserChangePasswordResponse;
    AtMostOnce UserGrantRole(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse;
    AtMostOnce UserRevokeRole(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse;
    AtMostOnce RoleAdd(AuthRoleAddRequest) -> AuthRoleAddResponse;
    Idempotent RoleGet(AuthRoleGetRequest) -> AuthRoleGetResponse;
    Idempotent RoleList(AuthRoleListRequest) -> AuthRoleListResponse;
    AtMostOnce RoleDelete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse;
    AtMostOnce RoleGrantPermission(AuthRoleGrantPermissionRequest)
        -> AuthRoleGrantPermissionResponse;
    AtMostOnce RoleRevokePermission(AuthRoleRevokePermissionRequest)
        -> AuthRoleRevokePermissionResponse;
}

// `Lock` and `Campaign` are not retried after a failure of the member. It deletes the key of a
// canceled call, even if a retry has since acquired the lock through another member.
rpcs! { "v3lockpb.Lock":
    MultiStep Lock(LockRequest) -> LockResponse;
    AtMostOnce Unlock(UnlockRequest) -> UnlockResponse;
}

rpcs! { "v3electionpb.Election":
    MultiStep Campaign(CampaignRequest) -> CampaignResponse;
    AtMostOnce Proclaim(ProclaimRequest) -> ProclaimResponse;
    Idempotent Leader(LeaderRequest) -> LeaderResponse;
    AtMostOnce Resign(ResignRequest) -> ResignResponse;
}

impl StreamingRpc for RangeRequest {
    type Response = RangeStreamResponse;
    const PATH: &'static str = "/etcdserverpb.KV/RangeStream";
}

impl StreamingRpc for SnapshotRequest {
    type Response = SnapshotResponse;
    const PATH: &'static str = "/etcdserverpb.Maintenance/Snapshot";
}

impl StreamingRpc for LeaderRequest {
    type Response = LeaderResponse;
    const PATH: &'static str = "/v3electionpb.Election/Observe";
}
