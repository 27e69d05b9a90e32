//! The Maintenance service: status, alarms, hashes, defragmentation, snapshots, leadership transfer
//! and downgrade.
//!
//! As in etcd 3.7, the responses of `Defragment` and `MoveLeader` have no header. The test suites
//! of some clients assert that.

use std::time::Instant;

use quorate_core::files::checkpoint::CheckpointError;
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::{MemberId, Revision};
use quorate_core::protocol::interface::Request as NodeRequest;
use quorate_net::grpc::etcdserverpb::maintenance_server;
use quorate_proto::{errors, etcdserverpb as pb};
use tonic::{Request, Response, Status, async_trait};

use super::{Api, downgrade, snapshot};
use crate::config::ETCD_VERSION;
use crate::driver::corruption_check;
use crate::event_loop::EventLoop;
use crate::rpc::Rpc;
use crate::services::pipeline::leader_watch::ResponseStream;
use crate::services::pipeline::propose::propose;
use crate::services::pipeline::{OrStatus as _, status};
use crate::state::ServerState;

#[async_trait]
impl maintenance_server::Maintenance for Api {
    async fn status(
        &self,
        request: Request<pb::StatusRequest>,
    ) -> Result<Response<pb::StatusResponse>, Status> {
        self.authorize(&request, Rpc::Status).await?;
        Ok(Response::new(status_response(self.state())))
    }

    async fn alarm(
        &self,
        request: Request<pb::AlarmRequest>,
    ) -> Result<Response<pb::AlarmResponse>, Status> {
        let caller = self.caller(&request);
        let alarm = request.into_inner();
        if alarm.action() == pb::alarm_request::AlarmAction::Get {
            caller.require_user().await?;
        } else {
            caller.require_admin().await?;
        }
        // As in etcd, even a request that only lists alarms goes through the Raft log, which makes
        // the response linearizable.
        let response = propose(&caller, |internal| internal.alarm = Some(alarm)).await?;
        Ok(Response::new(response))
    }

    async fn hash_kv(
        &self,
        request: Request<pb::HashKvRequest>,
    ) -> Result<Response<pb::HashKvResponse>, Status> {
        self.authorize(&request, Rpc::HashKv).await?;
        let revision = Revision(request.into_inner().revision);
        let state = self.state();
        let hashed = corruption_check::hash_local(state, revision)
            .await
            .or_status()?;
        Ok(Response::new(pb::HashKvResponse {
            header: Some(state.header(0)),
            hash: hashed.hash.hash,
            compact_revision: hashed.hash.compact_revision.0,
            hash_revision: hashed.hash.hash_revision.0,
        }))
    }

    async fn move_leader(
        &self,
        request: Request<pb::MoveLeaderRequest>,
    ) -> Result<Response<pb::MoveLeaderResponse>, Status> {
        self.authorize(&request, Rpc::MoveLeader).await?;
        let target = MemberId(request.into_inner().target_id);
        let state = self.state();
        check_transfer(state, target).or_status()?;
        if target != state.member {
            transfer(&self.event_loop, target).await?;
        }
        Ok(Response::new(pb::MoveLeaderResponse { header: None }))
    }

    async fn hash(
        &self,
        request: Request<pb::HashRequest>,
    ) -> Result<Response<pb::HashResponse>, Status> {
        self.authorize(&request, Rpc::Hash).await?;
        let state = self.state();
        let start = Instant::now();
        let (hash, revision) = hash_data(&self.event_loop).await?;
        state.metrics.hash.observe(start.elapsed());
        Ok(Response::new(pb::HashResponse {
            header: Some(state.header(revision.0)),
            hash,
        }))
    }

    /// Defragments by writing a new checkpoint (the `db` file), which has no free pages. The member
    /// keeps serving requests meanwhile.
    async fn defragment(
        &self,
        request: Request<pb::DefragmentRequest>,
    ) -> Result<Response<pb::DefragmentResponse>, Status> {
        self.authorize(&request, Rpc::Defragment).await?;
        let state = self.state();
        let defragmenting = state.metrics.work.defragment();
        snapshot::checkpoint_now(&self.event_loop).await?;
        defragmenting.done();
        Ok(Response::new(pb::DefragmentResponse { header: None }))
    }

    type SnapshotStream = ResponseStream<pb::SnapshotResponse>;

    async fn snapshot(
        &self,
        request: Request<pb::SnapshotRequest>,
    ) -> Result<Response<Self::SnapshotStream>, Status> {
        self.authorize(&request, Rpc::Snapshot).await?;
        snapshot::stream_snapshot(&self.event_loop).await
    }

    async fn downgrade(
        &self,
        request: Request<pb::DowngradeRequest>,
    ) -> Result<Response<pb::DowngradeResponse>, Status> {
        self.authorize(&request, Rpc::Downgrade).await?;
        let response = downgrade::downgrade(&self.event_loop, request.into_inner()).await?;
        Ok(Response::new(response))
    }
}

/// Hashes the currently applied state on the blocking thread pool. Returns the hash and the
/// revision that it covers.
async fn hash_data(event_loop: &EventLoop) -> Result<(u32, Revision), Status> {
    loop {
        let job = snapshot::pin_applied_state(event_loop).await?;
        let revision = job.revision();
        match tokio::task::spawn_blocking(move || job.data_hash()).await {
            Ok(Ok(hash)) => return Ok((hash, revision)),
            Ok(Err(CheckpointError::Superseded)) => {}
            Ok(Err(error)) => {
                return Err(Status::internal(format!(
                    "quorate: cannot hash the data: {error}"
                )));
            }
            Err(_) => return Err(status(&RequestError::Stopped)),
        }
    }
}

fn status_response(state: &ServerState) -> pb::StatusResponse {
    let member_status = state.status();
    let mut errors = Vec::new();
    if member_status.leader.is_none() {
        errors.push(RequestError::NoLeader.message().to_owned());
    }
    errors.extend(state.availability().disk_fault().map(|it| it.to_string()));
    for alarm in member_status.alarms.iter() {
        let (member, kind) = (alarm.member_id, alarm.alarm().as_str_name());
        errors.push(format!("memberID:{member} alarm:{kind} "));
    }
    let downgrade = member_status.downgrade.clone().unwrap_or_default();
    let downgrade_info = pb::DowngradeInfo {
        enabled: downgrade.enabled,
        target_version: downgrade.target_version,
    };
    pb::StatusResponse {
        header: Some(state.header(0)),
        version: ETCD_VERSION.to_owned(),
        db_size: saturating_i64(member_status.size_bytes),
        leader: member_status.leader.map_or(0, |leader| leader.0),
        raft_index: member_status.committed.0,
        raft_term: member_status.term.0,
        raft_applied_index: member_status.applied.0,
        errors,
        db_size_in_use: saturating_i64(member_status.size_in_use_bytes),
        is_learner: member_status.is_learner,
        storage_version: state.storage_version().unwrap_or_default(),
        db_size_quota: state.limits.quota_bytes,
        downgrade_info: Some(downgrade_info),
    }
}

fn saturating_i64(size: u64) -> i64 {
    i64::try_from(size).unwrap_or(i64::MAX)
}

/// Checks that this member is the leader and that `target` is a voting member.
fn check_transfer(state: &ServerState, target: MemberId) -> Result<(), RequestError> {
    let member_status = state.status();
    if member_status.leader != Some(state.member) {
        return Err(RequestError::NotLeader);
    }
    let mut members = member_status.members.iter();
    if !members.any(|member| member.id == target.0 && !member.is_learner) {
        return Err(RequestError::BadLeaderTransferee);
    }
    Ok(())
}

async fn transfer(event_loop: &EventLoop, target: MemberId) -> Result<(), Status> {
    let timeout = event_loop.state().limits.request_timeout;
    let request = event_loop.request(NodeRequest::TransferLeader(Some(target)));
    match tokio::time::timeout(timeout, request).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(RequestError::Timeout)) | Err(_) => {
            Err(Status::unknown(errors::TIMEOUT_LEADER_TRANSFER))
        }
        Ok(Err(error)) => Err(status(&error)),
    }
}
