//! Locks and elections, by the server's own services.
//!
//! A place in a queue belongs to a lease: a repeated call with the same one keeps its place, so that these calls go on
//! with other members when theirs is lost.

use bytes::Bytes;
use quorate_proto::v3electionpb::{self, LeaderKey};
use quorate_proto::v3lockpb;
use tonic::{Response, Streaming};

use super::{Client, ClientError, RetryPolicy};
use crate::grpc::v3electionpb::election_client::ElectionClient;
use crate::grpc::v3lockpb::lock_client::LockClient;

impl Client {
    /// Waits until this lease holds the lock of a name; the answer has the key by which it does.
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

    /// Gives a lock back.
    pub async fn unlock(&self, key: Bytes) -> Result<v3lockpb::UnlockResponse, ClientError> {
        let request = v3lockpb::UnlockRequest { key };
        self.call(RetryPolicy::Idempotent, |channel| {
            let request = self.request(request.clone());
            async move { LockClient::new(channel).unlock(request).await }
        })
        .await
    }

    /// Waits until this lease holds the office of a name, with a value that others see.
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

    /// Leaves an office.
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

    /// The leader of an election, now and from now on, as long as the member lives.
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
