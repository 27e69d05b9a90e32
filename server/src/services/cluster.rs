//! The Cluster service: lists members and changes the membership.
//!
//! This module only converts requests to membership changes. The node checks that a change is safe.

use std::time::{SystemTime, UNIX_EPOCH};

use http::HeaderValue;
use quorate_core::boundary::{MembersChange, Request as NodeRequest, Response as NodeResponse};
use quorate_core::checkpoint::MemberRecord;
use quorate_core::error::RequestError;
use quorate_core::member::member_id;
use quorate_core::types::MemberId;
use quorate_net::grpc::etcdserverpb::cluster_server;
use quorate_proto::etcdserverpb as pb;
use tokio::select;
use tonic::{Request, Response, Status, async_trait};
use tracing::info;

use super::caller::Caller;
use super::propose::read_index;
use super::{forward, mismatch, status};
use crate::config::{Url, texts};
use crate::event_loop::EventLoop;
use crate::rpc::Rpc;
use crate::state::ServerState;

/// The `etcdserverpb.Cluster` gRPC service.
#[derive(Clone, Debug)]
pub(crate) struct Cluster {
    pub(in crate::services) event_loop: EventLoop,
}

#[async_trait]
impl cluster_server::Cluster for Cluster {
    async fn member_list(
        &self,
        request: Request<pb::MemberListRequest>,
    ) -> Result<Response<pb::MemberListResponse>, Status> {
        let caller = Caller::from_request(&self.event_loop, &request);
        if request.into_inner().linearizable {
            read_index(&self.event_loop).await?;
        }
        caller.authorize(Rpc::MemberList).await?;
        let state = self.event_loop.state();
        Ok(Response::new(pb::MemberListResponse {
            header: Some(state.header_without_revision()),
            members: state.status().members.to_vec(),
        }))
    }

    async fn member_add(
        &self,
        request: Request<pb::MemberAddRequest>,
    ) -> Result<Response<pb::MemberAddResponse>, Status> {
        let caller = Caller::from_request(&self.event_loop, &request);
        let record = new_member(request.into_inner()).map_err(|error| status(&error))?;
        caller.authorize(Rpc::MemberAdd).await?;
        let id = record.id;
        let members = change(&self.event_loop, MembersChange::Add(record)).await?;
        Ok(Response::new(pb::MemberAddResponse {
            header: Some(self.event_loop.state().header_without_revision()),
            member: members.iter().find(|member| member.id == id.0).cloned(),
            members,
        }))
    }

    async fn member_remove(
        &self,
        request: Request<pb::MemberRemoveRequest>,
    ) -> Result<Response<pb::MemberRemoveResponse>, Status> {
        Caller::from_request(&self.event_loop, &request)
            .authorize(Rpc::MemberRemove)
            .await?;
        let id = MemberId(request.into_inner().id);
        let removal = change(&self.event_loop, MembersChange::Remove(id));
        let members = if id == self.event_loop.state().member {
            select! {
                members = removal => members?,
                members = wait_until_removed(self.event_loop.state()) => members,
            }
        } else {
            removal.await?
        };
        Ok(Response::new(pb::MemberRemoveResponse {
            header: Some(self.event_loop.state().header_without_revision()),
            members,
        }))
    }

    async fn member_update(
        &self,
        request: Request<pb::MemberUpdateRequest>,
    ) -> Result<Response<pb::MemberUpdateResponse>, Status> {
        Caller::from_request(&self.event_loop, &request)
            .authorize(Rpc::MemberUpdate)
            .await?;
        let pb::MemberUpdateRequest { id, peer_urls } = request.into_inner();
        let member = MemberId(id);
        let members = change(
            &self.event_loop,
            MembersChange::UpdateUrls { member, peer_urls },
        )
        .await?;
        Ok(Response::new(pb::MemberUpdateResponse {
            header: Some(self.event_loop.state().header_without_revision()),
            members,
        }))
    }

    async fn member_promote(
        &self,
        request: Request<pb::MemberPromoteRequest>,
    ) -> Result<Response<pb::MemberPromoteResponse>, Status> {
        let caller = Caller::from_request(&self.event_loop, &request);
        caller.authorize(Rpc::MemberPromote).await?;
        let id = MemberId(request.into_inner().id);
        let promoted = forward::promote(&self.event_loop, id, caller.token()).await;
        let members = promoted.map_err(|error| status(&error))?;
        Ok(Response::new(pb::MemberPromoteResponse {
            header: Some(self.event_loop.state().header_without_revision()),
            members,
        }))
    }
}

/// Builds the record of a new member. Its ID is derived from its peer URLs and the current time.
fn new_member(request: pb::MemberAddRequest) -> Result<MemberRecord, RequestError> {
    let pb::MemberAddRequest {
        peer_urls,
        is_learner,
    } = request;
    let urls = peer_urls.iter().map(|url| Url::parse(url));
    let urls = urls.collect::<Result<Vec<_>, _>>();
    let mut peer_urls = texts(&urls.map_err(|_| RequestError::MemberBadURLs)?);
    if peer_urls.is_empty() {
        return Err(RequestError::MemberBadURLs);
    }
    peer_urls.sort_unstable();
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    let seconds = since.map_or(0, |since| since.as_secs() as i64);
    Ok(MemberRecord {
        id: member_id(&peer_urls, "", Some(seconds)),
        peer_urls,
        is_learner,
        ..MemberRecord::default()
    })
}

/// Waits until a peer reports that this member has been removed, and returns the remaining members.
/// A leader transfers leadership before its own removal and is not a member once that commits, so
/// it may never apply the change itself.
async fn wait_until_removed(state: &ServerState) -> Vec<pb::Member> {
    let mut is_expelled = state.is_removed.subscribe();
    // The wait cannot fail, because `state` owns the sender.
    let _ = is_expelled.wait_for(|expelled| *expelled).await;
    let mut members = state.status().members.to_vec();
    members.retain(|member| member.id != state.member.0);
    members
}

async fn change(event_loop: &EventLoop, change: MembersChange) -> Result<Vec<pb::Member>, Status> {
    apply(event_loop, change)
        .await
        .map_err(|error| status(&error))
}

async fn apply(
    event_loop: &EventLoop,
    change: MembersChange,
) -> Result<Vec<pb::Member>, RequestError> {
    let description = format!("{change:?}");
    match event_loop
        .request(NodeRequest::ChangeMembers(change))
        .await?
    {
        NodeResponse::Members(members) => {
            info!(change = description, "applied a configuration change");
            Ok(members)
        }
        _ => Err(RequestError::Other(mismatch().message().to_owned().into())),
    }
}

/// Promotes a learner. Fails with `NotLeader` unless this member is the leader.
pub(super) async fn promote_locally(
    event_loop: &EventLoop,
    learner: MemberId,
) -> Result<Vec<pb::Member>, RequestError> {
    let promoted = apply(event_loop, MembersChange::Promote(learner)).await;
    let work = &event_loop.state().metrics.work;
    match &promoted {
        Ok(_) => work.promotions.increment(),
        // Not counted as a failure, because the request is retried on the leader.
        Err(RequestError::NotLeader) => {}
        Err(error) => work.promotion_refused(error.message()),
    }
    promoted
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
