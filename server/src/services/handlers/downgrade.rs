//! `Maintenance.Downgrade`: validates, enables or cancels a downgrade of the cluster to the
//! previous minor version.
//!
//! The version checks are implemented in `quorate_core`. This module runs them in the same order as
//! etcd.

use quorate_core::primitives::error::RequestError;
use quorate_core::state::member::version::{check_downgrade, downgrade_target, major_minor};
use quorate_proto::etcdserverpb::downgrade_request::DowngradeAction;
use quorate_proto::membershippb::DowngradeInfoSetRequest;
use quorate_proto::{errors, etcdserverpb as pb};
use tonic::Status;
use tracing::warn;

use crate::event_loop::EventLoop;
use crate::services::pipeline::caller::Caller;
use crate::services::pipeline::propose::{propose, read_index};
use crate::services::pipeline::{OrStatus as _, status};
use crate::state::ServerState;

/// Handles a downgrade request. The caller must already be authorized as an administrator.
pub(super) async fn downgrade(
    event_loop: &EventLoop,
    request: pb::DowngradeRequest,
) -> Result<pb::DowngradeResponse, Status> {
    // etcd responds with the old cluster version, because it takes a few seconds to change the
    // version. Quorate can change the version immediately, so read it before handling the request
    // in order to give the same response.
    let version = short_cluster_version(event_loop.state());
    match DowngradeAction::try_from(request.action) {
        Ok(DowngradeAction::Validate) => drop(validate(event_loop, &request.version).await?),
        Ok(DowngradeAction::Enable) => enable(event_loop, &request.version).await?,
        Ok(DowngradeAction::Cancel) => {
            // If canceling fails, only log the error and report success to the client, as etcd
            // does.
            if let Err(error) = cancel(event_loop).await {
                warn!(error = error.message(), "failed to cancel downgrade");
            }
        }
        Err(_) => return Err(Status::unknown(errors::UNKNOWN_METHOD)),
    }
    Ok(pb::DowngradeResponse {
        header: Some(event_loop.state().header(0)),
        version,
    })
}

/// Checks that the cluster can be downgraded to the version in `text`, and returns that version as
/// `major.minor.0`.
async fn validate(event_loop: &EventLoop, text: &str) -> Result<String, Status> {
    let target = downgrade_target(text).or_status()?;
    if event_loop.state().status().cluster_version.is_none() {
        return Err(status(&RequestError::ClusterVersionUnavailable));
    }
    // Use a linearizable read, to see a downgrade that was started through another member.
    read_index(event_loop).await?;
    let member_status = event_loop.state().status();
    let cluster = member_status.cluster_version.as_deref();
    let cluster = cluster.and_then(major_minor);
    let cluster = cluster.ok_or_else(|| status(&RequestError::ClusterVersionUnavailable))?;
    check_downgrade(cluster, target, member_status.downgrade.as_ref()).or_status()?;
    Ok(format!("{}.{}.0", target.0, target.1))
}

async fn enable(event_loop: &EventLoop, text: &str) -> Result<(), Status> {
    let ver = validate(event_loop, text).await.inspect_err(|error| {
        warn!(error = error.message(), "reject downgrade request");
    })?;
    set(event_loop, DowngradeInfoSetRequest { enabled: true, ver }).await
}

async fn cancel(event_loop: &EventLoop) -> Result<(), Status> {
    read_index(event_loop).await?;
    let member_status = event_loop.state().status();
    let downgrade = member_status.downgrade.as_ref();
    if !downgrade.is_some_and(|downgrade| downgrade.enabled) {
        return Err(status(&RequestError::NoInflightDowngrade));
    }
    set(event_loop, DowngradeInfoSetRequest::default()).await
}

async fn set(event_loop: &EventLoop, request: DowngradeInfoSetRequest) -> Result<(), Status> {
    let fill = |internal: &mut pb::InternalRaftRequest| internal.downgrade_info_set = Some(request);
    propose(&Caller::internal(event_loop), fill).await
}

/// Returns the cluster version as `major.minor`, such as `3.7`, which is how etcd reports it.
fn short_cluster_version(state: &ServerState) -> String {
    let version = state.status().cluster_version.clone();
    let version = version.as_deref().and_then(major_minor);
    version.map_or_else(String::new, |(major, minor)| format!("{major}.{minor}"))
}
