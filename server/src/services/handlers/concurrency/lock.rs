//! The Lock service.

use bytes::Bytes;
use quorate_net::grpc::v3lockpb::lock_server;
use quorate_proto::{etcdserverpb as pb, v3lockpb};
use tonic::{Request, Response, Status, async_trait};

use super::{
    QueueKeyGuard, enqueue, prefix_of, session_lease, to_unknown_status, wait_until_first,
};
use crate::services::handlers::{Api, kv};
use crate::services::pipeline::caller::Caller;

#[async_trait]
impl lock_server::Lock for Api {
    async fn lock(
        &self,
        request: Request<v3lockpb::LockRequest>,
    ) -> Result<Response<v3lockpb::LockResponse>, Status> {
        let caller = self.caller(&request);
        let locked = lock(&caller, request.into_inner()).await;
        locked.map(Response::new).map_err(to_unknown_status)
    }

    async fn unlock(
        &self,
        request: Request<v3lockpb::UnlockRequest>,
    ) -> Result<Response<v3lockpb::UnlockResponse>, Status> {
        let caller = self.caller(&request);
        let delete = pb::DeleteRangeRequest {
            key: request.into_inner().key,
            ..Default::default()
        };
        let deleted = kv::delete_as(&caller, delete).await;
        let header = deleted.map_err(to_unknown_status)?.header;
        Ok(Response::new(v3lockpb::UnlockResponse { header }))
    }
}

async fn lock(
    caller: &Caller,
    request: v3lockpb::LockRequest,
) -> Result<v3lockpb::LockResponse, Status> {
    let lease = session_lease(caller, request.lease).await?;
    let prefix = prefix_of(&request.name);
    let entry = enqueue(caller, &prefix, lease, Bytes::new()).await?;
    if entry.is_first {
        return Ok(v3lockpb::LockResponse {
            header: entry.header,
            key: entry.key,
        });
    }
    let guard = QueueKeyGuard::new(caller, entry.key.clone(), entry.claim_revision).await?;
    let header = wait_until_first(caller, &prefix, &entry).await?;
    guard.keep();
    if header.is_none() {
        return Err(Status::unknown("mutex: session is expired"));
    }
    Ok(v3lockpb::LockResponse {
        header,
        key: entry.key,
    })
}
