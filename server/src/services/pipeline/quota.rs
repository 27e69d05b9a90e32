//! Checks the storage quota before a request is proposed. As in etcd, a request that exceeds the
//! quota is rejected and raises the NOSPACE alarm. The quota is checked again when the request is
//! applied.
//!
//! A member that is short of disk space or memory also rejects requests that add data, with the
//! same error. The node decides that. Only a lack of memory is also checked here, to keep such
//! requests out of the node's queue.

use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_core::primitives::error::RequestError;
use quorate_core::store::request::fits_quota;
use quorate_etcd_cli::table::size;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tracing::warn;

use super::caller::Caller;
use super::propose::propose;
use super::status;
use crate::event_loop::EventLoop;
use crate::state::ServerState;
use crate::state::prefix_quotas::{Growth, Reserved};

const COMPACTION_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Rejects a request if adding its `cost_bytes` would exceed the storage quota. If the member is
/// near its memory limit, also rejects any request with a nonzero cost.
pub(crate) async fn check(caller: &Caller, cost_bytes: u64) -> Result<(), Status> {
    // Almost every request fits within the quota, so keep that case cheap: take no lock, and only
    // read a shared counter.
    let state = caller.state();
    let fits = fits_quota(state.size_bytes(), cost_bytes, state.limits.quota_bytes);
    // Boxed so that the timers do not enlarge the future of every write.
    if !fits && !Box::pin(fits_after_compaction(state, cost_bytes)).await? {
        // Reject the request even if raising the alarm fails.
        let _ = raise_alarm(caller.event_loop()).await;
        return Err(status(&RequestError::NoSpace));
    }
    if cost_bytes > 0 && state.vitals.memory.is_full() {
        return Err(status(&RequestError::NoSpace));
    }
    Ok(())
}

/// Waits for a running compaction, and returns whether the request fits then. A WAL replay outruns
/// its compactions, so a restarted member can briefly hold more than the cluster ever did.
async fn fits_after_compaction(state: &ServerState, cost_bytes: u64) -> Result<bool, Status> {
    let fits = |size: u64| fits_quota(size, cost_bytes, state.limits.quota_bytes);
    let wait = async {
        while !fits(state.size_bytes()) {
            let compacted_size = state.compacted_size_bytes.load(Ordering::Acquire);
            if !fits(compacted_size) || !state.status().alarms.is_empty() {
                return false;
            }
            sleep(COMPACTION_POLL_INTERVAL).await;
        }
        true
    };
    let result = timeout(state.limits.request_timeout, wait).await;
    result.map_err(|_| status(&RequestError::Timeout))
}

/// Reserves space under the prefix quotas for the puts that `list` adds. This raises no alarm.
pub(crate) async fn reserve(
    caller: &Caller,
    list: impl FnOnce(&mut Growth<'_>),
) -> Result<Option<Reserved<'_>>, Status> {
    let state = caller.state();
    let Some(growth) = state.prefix_quotas.growth(&state.view, list) else {
        return Ok(None);
    };
    // A token can wait for its login until the request times out, and must not hold space meanwhile.
    caller.require_user().await?;
    let reserving = growth.reserve(state.status().members.len());
    // Boxed so that the timer does not enlarge the future of every write.
    let reserved = Box::pin(timeout(state.limits.request_timeout, reserving)).await;
    let reserved = reserved.unwrap_or(Err(RequestError::Timeout));
    reserved.map(Some).map_err(|error| status(&error))
}

/// Ends the reservation of a write, and returns its `result`.
pub(crate) fn release<T>(
    reserved: Option<Reserved<'_>>,
    result: Result<T, Status>,
) -> Result<T, Status> {
    if let Some(reserved) = reserved {
        reserved.on_ended(result.as_ref().err());
    }
    result
}

/// Raises this member's NOSPACE alarm, and waits until that is applied.
async fn raise_alarm(event_loop: &EventLoop) -> Result<(), Status> {
    let alarm = pb::AlarmRequest {
        action: AlarmAction::Activate.into(),
        member_id: event_loop.state().member.0,
        alarm: pb::AlarmType::Nospace.into(),
    };
    let state = event_loop.state();
    let is_same = |it: &pb::AlarmMember| (it.member_id, it.alarm) == (alarm.member_id, alarm.alarm);
    if !state.status().alarms.iter().any(is_same) {
        warn!(
            "quota-size-bytes" = state.limits.quota_bytes,
            "quota-size" = size(state.limits.quota_bytes.unsigned_abs()),
            "db-size-bytes" = state.size_bytes(),
            "message exceeded backend quota; raising alarm"
        );
    }
    let fill = |internal: &mut pb::InternalRaftRequest| internal.alarm = Some(alarm);
    propose(&Caller::internal(event_loop), fill).await
}
