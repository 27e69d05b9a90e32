//! The Cluster service: lists members and changes the membership.
//!
//! This module only converts requests to membership changes. The Raft state machine in
//! `quorate_core` checks that a change is safe.

use std::time::{SystemTime, UNIX_EPOCH};

use http::HeaderValue;
use quorate_core::files::checkpoint::MemberRecord;
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::{
    MembersChange, Request as NodeRequest, Response as NodeResponse,
};
use quorate_core::state::member::member_id;
use quorate_net::grpc::etcdserverpb::cluster_server;
use quorate_proto::etcdserverpb as pb;
use tokio::select;
use tokio::time::timeout;
use tonic::{Request, Response, Status, async_trait};
use tracing::info;

use super::Api;
use crate::config::Url;
use crate::event_loop::EventLoop;
use crate::rpc::Rpc;
use crate::services::pipeline::caller::Caller;
use crate::services::pipeline::propose::read_index;
use crate::services::pipeline::{OrStatus as _, forward, mismatch_error};
use crate::state::ServerState;

#[async_trait]
impl cluster_server::Cluster for Api {
    async fn member_list(
        &self,
        request: Request<pb::MemberListRequest>,
    ) -> Result<Response<pb::MemberListResponse>, Status> {
        let caller = self.caller(&request);
        if request.into_inner().linearizable {
            read_index(&self.event_loop).await?;
        }
        caller.authorize(Rpc::MemberList).await?;
        let state = self.state();
        Ok(Response::new(pb::MemberListResponse {
            header: Some(state.header_without_revision()),
            members: state.status().members.to_vec(),
        }))
    }

    async fn member_add(
        &self,
        request: Request<pb::MemberAddRequest>,
    ) -> Result<Response<pb::MemberAddResponse>, Status> {
        let caller = self.caller(&request);
        let record = new_member(request.into_inner()).or_status()?;
        caller.authorize(Rpc::MemberAdd).await?;
        let id = record.id;
        let add = MembersChange::Add(record);
        let members = change(&self.event_loop, add).await.or_status()?;
        Ok(Response::new(pb::MemberAddResponse {
            header: Some(self.state().header_without_revision()),
            member: members.iter().find(|member| member.id == id.0).cloned(),
            members,
        }))
    }

    async fn member_remove(
        &self,
        request: Request<pb::MemberRemoveRequest>,
    ) -> Result<Response<pb::MemberRemoveResponse>, Status> {
        self.authorize(&request, Rpc::MemberRemove).await?;
        let id = MemberId(request.into_inner().id);
        let removal = change(&self.event_loop, MembersChange::Remove(id));
        let members = if id == self.state().member {
            select! {
                members = removal => members.or_status()?,
                members = wait_until_removed(self.state()) => members,
            }
        } else {
            removal.await.or_status()?
        };
        Ok(Response::new(pb::MemberRemoveResponse {
            header: Some(self.state().header_without_revision()),
            members,
        }))
    }

    async fn member_update(
        &self,
        request: Request<pb::MemberUpdateRequest>,
    ) -> Result<Response<pb::MemberUpdateResponse>, Status> {
        self.authorize(&request, Rpc::MemberUpdate).await?;
        let pb::MemberUpdateRequest { id, peer_urls } = request.into_inner();
        let member = MemberId(id);
        let update = MembersChange::UpdateUrls { member, peer_urls };
        let members = change(&self.event_loop, update).await.or_status()?;
        Ok(Response::new(pb::MemberUpdateResponse {
            header: Some(self.state().header_without_revision()),
            members,
        }))
    }

    async fn member_promote(
        &self,
        request: Request<pb::MemberPromoteRequest>,
    ) -> Result<Response<pb::MemberPromoteResponse>, Status> {
        let caller = self.authorize(&request, Rpc::MemberPromote).await?;
        let id = MemberId(request.into_inner().id);
        let local = || promote_locally(&self.event_loop, id);
        let promoted = forward::promote(&self.event_loop, id, caller.token(), local).await;
        let members = match promoted {
            Err(RequestError::PermissionDenied) => promote_as_follower(&caller, id).await?,
            promoted => promoted.or_status()?,
        };
        Ok(Response::new(pb::MemberPromoteResponse {
            header: Some(self.state().header_without_revision()),
            members,
        }))
    }
}

/// Builds the record of a new member. Its ID is derived from its peer URLs and the current time.
fn new_member(request: pb::MemberAddRequest) -> Result<MemberRecord, RequestError> {
    let mut peer_urls = request.peer_urls;
    for url in &mut peer_urls {
        let parsed = Url::parse(url).map_err(|_| RequestError::MemberBadURLs)?;
        *url = parsed.to_string();
    }
    if peer_urls.is_empty() {
        return Err(RequestError::MemberBadURLs);
    }
    peer_urls.sort_unstable();
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    let seconds = since.map_or(0, |since| since.as_secs() as i64);
    Ok(MemberRecord {
        id: member_id(&peer_urls, "", Some(seconds)),
        peer_urls,
        is_learner: request.is_learner,
        ..MemberRecord::default()
    })
}

/// Waits until a peer reports that this member has been removed, and returns the remaining members.
///
/// A leader that is asked to remove itself first transfers leadership. Once the removal commits,
/// the former leader is no longer in the cluster, so it might never apply the removal entry. It
/// must therefore learn the outcome from a peer.
async fn wait_until_removed(state: &ServerState) -> Vec<pb::Member> {
    let mut is_removed = state.is_removed.subscribe();
    // The wait cannot fail, because `state` owns the sender.
    let _ = is_removed.wait_for(|is_removed| *is_removed).await;
    let mut members = state.status().members.to_vec();
    members.retain(|member| member.id != state.member.0);
    members
}

async fn change(
    event_loop: &EventLoop,
    change: MembersChange,
) -> Result<Vec<pb::Member>, RequestError> {
    let description = format!("{change:?}");
    submit(event_loop, NodeRequest::ChangeMembers(change), description).await
}

async fn submit(
    event_loop: &EventLoop,
    request: NodeRequest,
    description: String,
) -> Result<Vec<pb::Member>, RequestError> {
    let NodeResponse::Members(members) = event_loop.request(request).await? else {
        return Err(mismatch_error());
    };
    info!(change = description, "applied a configuration change");
    Ok(members)
}

/// Promotes a learner. Fails with `NotLeader` unless this member is the leader.
async fn promote_locally(
    event_loop: &EventLoop,
    learner: MemberId,
) -> Result<Vec<pb::Member>, RequestError> {
    let promoted = change(event_loop, MembersChange::Promote(learner)).await;
    count_promotion(event_loop.state(), &promoted);
    promoted
}

/// Promotes a learner if the leader cannot authorize the caller. Like any other membership
/// change, the promotion is then authorized here and proposed through Raft, so the leader needs no
/// proof of the caller's identity, and may run any version.
async fn promote_as_follower(
    caller: &Caller,
    learner: MemberId,
) -> Result<Vec<pb::Member>, Status> {
    let event_loop = caller.event_loop();
    // The leader may have rejected the caller because of a revocation that this member had not
    // applied yet.
    read_index(event_loop).await?;
    caller.authorize(Rpc::MemberPromote).await?;
    let promotion = async {
        confirm_caught_up(event_loop, learner).await?;
        let description = format!("{:?}", MembersChange::Promote(learner));
        submit(
            event_loop,
            NodeRequest::PromoteCaughtUp(learner),
            description,
        )
        .await
    };
    let promoted = promotion.await;
    count_promotion(caller.state(), &promoted);
    promoted.or_status()
}

/// Checks that `id` is a learner that lags by less than an election timeout. A rejoining member
/// applies the same rule before it promotes itself.
async fn confirm_caught_up(event_loop: &EventLoop, id: MemberId) -> Result<(), RequestError> {
    let state = event_loop.state();
    let members = state.status().members.to_vec();
    let member = members.iter().find(|it| it.id == id.0);
    if !member.ok_or(RequestError::MemberNotFound)?.is_learner {
        return Err(RequestError::MemberNotLearner);
    }
    let peers = event_loop.peers().ok_or(RequestError::LearnerNotReady)?;
    let lag_max = state.limits.election_timeout();
    match timeout(lag_max, peers.wait_until_caught_up(id)).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(_)) | Err(_) => Err(RequestError::LearnerNotReady),
    }
}

fn count_promotion(state: &ServerState, promoted: &Result<Vec<pb::Member>, RequestError>) {
    let work = &state.metrics.work;
    match promoted {
        Ok(_) => work.promotions.increment(),
        // Not counted as a failure, because the request is retried on the leader.
        Err(RequestError::NotLeader) => {}
        Err(error) => work.promotion_refused(error.message()),
    }
}

/// Handles a promotion that another member forwarded, and authorizes it with the original caller's
/// token.
pub(crate) async fn promote_forwarded(
    event_loop: &EventLoop,
    learner: MemberId,
    token: Option<HeaderValue>,
) -> Result<Vec<pb::Member>, RequestError> {
    let caller = Caller::with_token(event_loop, token);
    if caller.authorize(Rpc::MemberPromote).await.is_err() {
        return Err(RequestError::PermissionDenied);
    }
    promote_locally(event_loop, learner).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn added(peer_urls: &[&str]) -> Result<Vec<String>, RequestError> {
        let request = pb::MemberAddRequest {
            peer_urls: peer_urls.iter().map(|url| (*url).to_owned()).collect(),
            is_learner: false,
        };
        new_member(request).map(|member| member.peer_urls)
    }

    #[test]
    fn new_member_urls_are_normalized_as_in_etcd() {
        let urls = added(&["HTTP://b:2380", " http://a:2380", "http://b:2380"]);
        let stored = ["http://a:2380", "http://b:2380", "http://b:2380"];
        assert_eq!(urls.unwrap(), stored);
        for bad in [
            &["http://{IP}:2380"][..],
            &["http://a:2380", "http://a|b:2380"],
            &["http://a:2380,http://b:2380"],
            &[],
        ] {
            assert_eq!(added(bad), Err(RequestError::MemberBadURLs), "{bad:?}");
        }
    }
}
