//! The mock cluster service: a single member, to which a learner can be added.

use quorate_net::grpc::etcdserverpb::cluster_server::Cluster;
use quorate_proto::etcdserverpb as pb;
use tonic::{Request, Response};

use super::{MockServer, Reply, header};

fn initial_member() -> pb::Member {
    pb::Member {
        id: 12428976124636271536,
        name: "m1".to_string(),
        peer_urls: vec!["http://127.0.0.1:23791".to_string()],
        client_urls: vec!["http://127.0.0.1:23790".to_string()],
        is_learner: false,
    }
}

#[tonic::async_trait]
impl Cluster for MockServer {
    async fn member_list(
        &self,
        _: Request<pb::MemberListRequest>,
    ) -> Reply<pb::MemberListResponse> {
        Ok(Response::new(pb::MemberListResponse {
            header: header(0),
            members: vec![initial_member()],
        }))
    }

    async fn member_add(
        &self,
        request: Request<pb::MemberAddRequest>,
    ) -> Reply<pb::MemberAddResponse> {
        let request = request.into_inner();
        let learner = pb::Member {
            id: 10501334649042878790,
            peer_urls: request.peer_urls,
            is_learner: request.is_learner,
            ..pb::Member::default()
        };
        Ok(Response::new(pb::MemberAddResponse {
            header: header(0),
            member: Some(learner.clone()),
            members: vec![learner, initial_member()],
        }))
    }

    async fn member_remove(
        &self,
        _: Request<pb::MemberRemoveRequest>,
    ) -> Reply<pb::MemberRemoveResponse> {
        Ok(Response::new(pb::MemberRemoveResponse {
            header: header(0),
            members: vec![initial_member()],
        }))
    }

    async fn member_update(
        &self,
        _: Request<pb::MemberUpdateRequest>,
    ) -> Reply<pb::MemberUpdateResponse> {
        Ok(Response::new(pb::MemberUpdateResponse {
            header: header(0),
            members: vec![initial_member()],
        }))
    }

    async fn member_promote(
        &self,
        _: Request<pb::MemberPromoteRequest>,
    ) -> Reply<pb::MemberPromoteResponse> {
        Ok(Response::new(pb::MemberPromoteResponse {
            header: header(0),
            members: vec![initial_member()],
        }))
    }
}
