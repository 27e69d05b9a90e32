//! The Lease service. Grants and revocations go through the Raft log; the leader handles renewals
//! and TTL queries.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, Stream, StreamExt as _};
use quorate_core::decisions::clients::KeepAliveStream;
use quorate_core::primitives::types::LeaseId;
use quorate_core::protocol::interface::{Request as NodeRequest, Response as NodeResponse};
use quorate_core::state::auth::{Identity, Rules};
use quorate_core::store::request::LEASE_GRANT_BYTES;
use quorate_net::grpc::etcdserverpb::lease_server;
use quorate_net::rt::tunable;
use quorate_proto::etcdserverpb as pb;
use tonic::{Code, Request, Response, Status, Streaming, async_trait};

use super::Api;
use crate::rpc::Rpc;
use crate::services::pipeline::caller::Caller;
use crate::services::pipeline::leader_watch::{OnOutage, ResponseStream};
use crate::services::pipeline::propose::{propose, propose_with_ticket};
use crate::services::pipeline::{OrStatus as _, divert, forward, mismatch, quota};
use crate::telemetry::spans::TraceContext;

/// The maximum number of concurrent renewals on one keep-alive stream. A renewal waits until a
/// round of Raft heartbeats has confirmed the leader. With pipelining, one round serves many
/// renewals, which helps a client that renews thousands of leases at once. Responses stay in
/// request order.
const PIPELINED_RENEWALS_MAX: usize = 64;

/// A recount of the lease holders delays a report by at most this long.
const RECOUNT_TIMEOUT: Duration = Duration::from_secs(1);

#[async_trait]
impl lease_server::Lease for Api {
    async fn lease_grant(
        &self,
        request: Request<pb::LeaseGrantRequest>,
    ) -> Result<Response<pb::LeaseGrantResponse>, Status> {
        let mut span = TraceContext::of(&request).begin(request.get_ref());
        let caller = self.authorize(&request, Rpc::LeaseGrant).await?;
        let granted = grant_as(&caller, request.into_inner()).await?;
        if let Some(span) = &mut span {
            span.granted(granted.id);
        }
        Ok(Response::new(granted))
    }

    async fn lease_revoke(
        &self,
        request: Request<pb::LeaseRevokeRequest>,
    ) -> Result<Response<pb::LeaseRevokeResponse>, Status> {
        let _span = TraceContext::of(&request).begin(request.get_ref());
        let caller = self.authorize(&request, Rpc::LeaseRevoke).await?;
        let revoke = request.into_inner();
        let response = propose(&caller, |internal| internal.lease_revoke = Some(revoke)).await?;
        Ok(Response::new(response))
    }

    type LeaseKeepAliveStream = ResponseStream<pb::LeaseKeepAliveResponse>;

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        let on_outage = OnOutage::RequireLeader.if_requested(request.metadata().as_ref());
        let can_move = divert::reopens_streams(request.metadata().as_ref());
        let has_leader = self.state().leader().is_some();
        let kind = KeepAliveStream::new(on_outage != OnOutage::Wait, has_leader);
        let caller = self.caller(&request);
        let trace = TraceContext::of(&request);
        let state = Arc::clone(self.state());
        let reader = (state, request.into_inner());
        let incoming = stream::try_unfold(reader, |(state, mut requests)| async move {
            let request = requests.message().await.inspect_err(|error| {
                if error.code() != Code::Cancelled {
                    state.metrics.thread().keep_alive_broken.increment();
                }
            })?;
            // Build the response header now, so that it carries the revision at which the request
            // was received.
            Ok(request.map(|request| ((request, state.header(0)), (state, requests))))
        });
        let renewals = pipelined(incoming, move |(request, header)| {
            let (caller, trace) = (caller.clone(), trace.clone());
            async move {
                let _span = trace.begin(&request);
                tokio::select! {
                    biased;
                    renewed = renew_as(&caller, request.id, header) => renewed.map(Some),
                    () = divert::renewal_stuck(&caller, kind), if can_move => Ok(None),
                    () = divert::login_missing(&caller), if can_move => Ok(None),
                }
            }
        });
        let state = Arc::clone(self.state());
        let renewals = renewals.map(move |it| it?.ok_or_else(|| divert::end_stream(&state)));
        let responses = on_outage.wrap(self.state(), renewals);
        Ok(Response::new(responses))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Result<Response<pb::LeaseTimeToLiveResponse>, Status> {
        let caller = self.authorize(&request, Rpc::LeaseTimeToLive).await?;
        let request = request.into_inner();
        let permit = if request.keys {
            let id = LeaseId(request.id);
            Some(caller.permit_lease(Some(id), false).await?)
        } else {
            None
        };
        let mut response = forward::time_to_live(&self.event_loop, &request)
            .await
            .or_status()?;
        permit.map_or(Ok(()), |permit| permit.revalidate(caller.state()))?;
        if request.keys {
            // Also check that the caller may read each returned key. The earlier check used this
            // member's view of the lease, but the leader may report keys that this member has not
            // applied yet.
            let may_read_all = |rules: &Rules, identity: &Identity| {
                let mut keys = response.keys.iter();
                keys.try_for_each(|key| rules.permit_range(identity, key, &[]))
            };
            let permit = caller.permit(may_read_all).await?;
            permit.revalidate(caller.state())?;
        }
        response.header = Some(caller.state().header(0));
        Ok(Response::new(response))
    }

    async fn lease_leases(
        &self,
        request: Request<pb::LeaseLeasesRequest>,
    ) -> Result<Response<pb::LeaseLeasesResponse>, Status> {
        let caller = self.caller(&request);
        let permit = caller.permit_lease(None, false).await?;
        let listed = self.event_loop.request(NodeRequest::LeaseLeases).await;
        let NodeResponse::LeaseLeases(mut response) = listed.or_status()? else {
            return Err(mismatch());
        };
        permit.revalidate(caller.state())?;
        caller.state().fill(&mut response.header);
        Ok(Response::new(response))
    }
}

/// Runs `handler` on up to [`PIPELINED_RENEWALS_MAX`] requests concurrently, and yields the results
/// in request order.
fn pipelined<T, A, F: Future<Output = Result<A, Status>>>(
    requests: impl Stream<Item = Result<T, Status>>,
    handler: impl Fn(T) -> F,
) -> impl Stream<Item = Result<A, Status>> {
    let responses = requests.map(move |requests| {
        let handler = requests.map(&handler);
        async move { handler?.await }
    });
    // A simulation lowers this along with a peer link's limit, so that one stream never queues more
    // than a round trip's worth of renewals there.
    responses.buffered(tunable("renewals", PIPELINED_RENEWALS_MAX, 1))
}

/// Renews a lease with the permissions of `caller`.
async fn renew_as(
    caller: &Caller,
    id: i64,
    header: pb::ResponseHeader,
) -> Result<pb::LeaseKeepAliveResponse, Status> {
    let permit = caller.permit_lease(Some(LeaseId(id)), true).await?;
    permit.revalidate(caller.state())?;
    let ttl = forward::renew(caller.event_loop(), LeaseId(id))
        .await
        .or_status()?;
    Ok(pb::LeaseKeepAliveResponse {
        header: Some(header),
        id,
        ttl,
    })
}

/// Grants a lease with the permissions of `caller`.
pub(super) async fn grant_as(
    caller: &Caller,
    mut grant: pb::LeaseGrantRequest,
) -> Result<pb::LeaseGrantResponse, Status> {
    quota::check(caller, LEASE_GRANT_BYTES).await?;
    let ticket = caller.event_loop().take_ticket();
    if grant.id == 0 {
        // The client left the lease ID to the server. As in etcd, use the request ID (`ticket`)
        // with the sign bit cleared.
        grant.id = (ticket.0 & i64::MAX as u64) as i64;
    }
    let fill = |internal: &mut pb::InternalRaftRequest| internal.lease_grant = Some(grant);
    let granted: pb::LeaseGrantResponse = propose_with_ticket(ticket, caller, fill).await?;
    if caller.state().holdings.on_grant(granted.id) {
        let caller = caller.clone();
        crate::host::spawn(async move { recount_holders(&caller).await });
    }
    Ok(granted)
}

/// Stops attributing the leases that have ended to their clients.
pub(super) async fn recount_holders(caller: &Caller) {
    let list = async {
        let request = caller.event_loop().request(NodeRequest::LeaseLeases);
        match tokio::time::timeout(RECOUNT_TIMEOUT, request).await {
            Ok(Ok(NodeResponse::LeaseLeases(list))) => Some(list.leases),
            _ => None,
        }
    };
    caller.state().holdings.recount(list).await;
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::sync::Barrier;

    use super::*;

    #[test]
    fn renewals_are_pipelined_and_stay_in_order() {
        // The barrier blocks every renewal until all have started, so sequential handling would
        // never finish.
        let barrier = Barrier::new(PIPELINED_RENEWALS_MAX);
        let incoming = stream::iter((0..PIPELINED_RENEWALS_MAX).map(Ok));
        let responses = pipelined(incoming, |id| {
            let barrier = &barrier;
            async move {
                barrier.wait().await;
                Ok(id)
            }
        });
        let responses: Vec<_> = responses
            .map(Result::unwrap)
            .collect()
            .now_or_never()
            .unwrap();
        assert_eq!(responses, (0..PIPELINED_RENEWALS_MAX).collect::<Vec<_>>());
    }

    #[test]
    fn error_follows_earlier_responses() {
        let incoming = stream::iter([Ok(1), Err(Status::cancelled("gone"))]);
        let responses = pipelined(incoming, |id| async move { Ok(id) });
        let responses: Vec<_> = responses.collect().now_or_never().unwrap();
        assert!(matches!(&responses[..], [Ok(1), Err(error)] if error.code() == Code::Cancelled));
    }
}
