//! The Lock service.

use bytes::Bytes;
use quorate_net::grpc::v3lockpb::lock_server;
use quorate_proto::{etcdserverpb as pb, v3lockpb};
use tonic::{Request, Response, Status, async_trait};

use super::{QueueKeyGuard, enqueue, prefix_of, session_lease, to_unknown_status, wait_for_older};
use crate::event_loop::EventLoop;
use crate::services::caller::Caller;
use crate::services::kv;

/// The `v3lockpb.Lock` gRPC service.
#[derive(Clone, Debug)]
pub(crate) struct Lock {
    pub(in crate::services) event_loop: EventLoop,
}

#[async_trait]
impl lock_server::Lock for Lock {
    async fn lock(
        &self,
        request: Request<v3lockpb::LockRequest>,
    ) -> Result<Response<v3lockpb::LockResponse>, Status> {
        let caller = Caller::from_request(&self.event_loop, &request);
        let locked = lock(&caller, request.into_inner()).await;
        locked.map(Response::new).map_err(to_unknown_status)
    }

    async fn unlock(
        &self,
        request: Request<v3lockpb::UnlockRequest>,
    ) -> Result<Response<v3lockpb::UnlockResponse>, Status> {
        let caller = Caller::from_request(&self.event_loop, &request);
        let delete = pb::DeleteRangeRequest {
            key: request.into_inner().key,
            ..Default::default()
        };
        let deleted = kv::delete_as(&caller, delete)
            .await
            .map_err(to_unknown_status)?;
        Ok(Response::new(v3lockpb::UnlockResponse {
            header: deleted.header,
        }))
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
    wait_for_older(caller, &prefix, entry.create_revision).await?;
    // Verify that the key still exists, because its lease may have expired during the wait.
    let own = pb::RangeRequest {
        key: entry.key.clone(),
        ..Default::default()
    };
    let found = kv::range_as(caller, own).await?;
    guard.keep();
    if found.kvs.is_empty() {
        return Err(Status::unknown("mutex: session is expired"));
    }
    Ok(v3lockpb::LockResponse {
        header: found.header,
        key: entry.key,
    })
}
