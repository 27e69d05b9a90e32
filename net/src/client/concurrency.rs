//! Client methods for the server's lock and election services.
//!
//! A waiter's queue position is tied to its lease, so a retry with the same lease keeps the
//! position. These calls can therefore safely fail over to another member.

use bytes::Bytes;
use quorate_proto::v3electionpb::{self, LeaderKey};
use quorate_proto::v3lockpb;
use tonic::{Response, Streaming};

use super::{Client, ClientError, RetryPolicy};
use crate::grpc::v3electionpb::election_client::ElectionClient;
use crate::grpc::v3lockpb::lock_client::LockClient;

impl Client {
    /// Waits until `lease` holds the lock `name`. The response contains the key that owns the lock.
    pub async fn lock(
        &self,
        name: Bytes,
        lease: i64,
    ) -> Result<v3lockpb::LockResponse, ClientError> {
        let request = v3lockpb::LockRequest { name, lease };
        self.call(RetryPolicy::Idempotent, |channel| {
            let request = self.request(request.clone());
            async move { LockClient::new(channel).lock(request).await }
        })
        .await
    }

    /// Releases the lock that `key` owns.
    pub async fn unlock(&self, key: Bytes) -> Result<v3lockpb::UnlockResponse, ClientError> {
        let request = v3lockpb::UnlockRequest { key };
        self.call(RetryPolicy::Idempotent, |channel| {
            let request = self.request(request.clone());
            async move { LockClient::new(channel).unlock(request).await }
        })
        .await
    }

    /// Waits until `lease` wins the election `name`. Observers see `value` as the leader's value.
    pub async fn campaign(
        &self,
        name: Bytes,
        lease: i64,
        value: Bytes,
    ) -> Result<v3electionpb::CampaignResponse, ClientError> {
        let request = v3electionpb::CampaignRequest { name, lease, value };
        self.call(RetryPolicy::Idempotent, |channel| {
            let request = self.request(request.clone());
            async move { ElectionClient::new(channel).campaign(request).await }
        })
        .await
    }

    /// Resigns leadership of an election.
    pub async fn resign(
        &self,
        leader: LeaderKey,
    ) -> Result<v3electionpb::ResignResponse, ClientError> {
        let request = v3electionpb::ResignRequest {
            leader: Some(leader),
        };
        self.call(RetryPolicy::Idempotent, |channel| {
            let request = self.request(request.clone());
            async move { ElectionClient::new(channel).resign(request).await }
        })
        .await
    }

    /// Streams the current leader of an election and every later change. The stream does not fail
    /// over if its member goes down.
    pub async fn observe(
        &self,
        name: Bytes,
    ) -> Result<Streaming<v3electionpb::LeaderResponse>, ClientError> {
        let channel = self.any_connection().await?;
        let request = self.request(v3electionpb::LeaderRequest { name });
        let response = ElectionClient::new(channel).observe(request).await;
        response
            .map(Response::into_inner)
            .map_err(ClientError::from)
    }
}
