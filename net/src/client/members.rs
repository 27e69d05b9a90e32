//! Client methods for membership changes. A change that may have reached a server is never retried.

use quorate_proto::etcdserverpb as pb;

use super::{Client, ClientError, RetryPolicy};
use crate::grpc::etcdserverpb::cluster_client::ClusterClient;

impl Client {
    /// Adds a voter or a learner with the given peer URLs.
    pub async fn member_add(
        &self,
        peer_urls: Vec<String>,
        is_learner: bool,
    ) -> Result<pb::MemberAddResponse, ClientError> {
        let request = pb::MemberAddRequest {
            peer_urls,
            is_learner,
        };
        self.call(RetryPolicy::AtMostOnce, |channel| {
            let request = self.request(request.clone());
            async move { ClusterClient::new(channel).member_add(request).await }
        })
        .await
    }

    /// Permanently removes a member.
    pub async fn member_remove(&self, id: u64) -> Result<pb::MemberRemoveResponse, ClientError> {
        self.call(RetryPolicy::AtMostOnce, |channel| {
            let request = self.request(pb::MemberRemoveRequest { id });
            async move { ClusterClient::new(channel).member_remove(request).await }
        })
        .await
    }

    /// Replaces a member's peer URLs.
    pub async fn member_update(
        &self,
        id: u64,
        peer_urls: Vec<String>,
    ) -> Result<pb::MemberUpdateResponse, ClientError> {
        let request = pb::MemberUpdateRequest { id, peer_urls };
        self.call(RetryPolicy::AtMostOnce, |channel| {
            let request = self.request(request.clone());
            async move { ClusterClient::new(channel).member_update(request).await }
        })
        .await
    }

    /// Promotes a learner to a voter.
    pub async fn member_promote(&self, id: u64) -> Result<pb::MemberPromoteResponse, ClientError> {
        self.call(RetryPolicy::AtMostOnce, |channel| {
            let request = self.request(pb::MemberPromoteRequest { id });
            async move { ClusterClient::new(channel).member_promote(request).await }
        })
        .await
    }
}
