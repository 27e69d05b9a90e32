//! gRPC clients for a member, and shortcuts for the requests that most tests send.

use bytes::Bytes;
use quorate_net::grpc::etcdserverpb::auth_client::AuthClient;
use quorate_net::grpc::etcdserverpb::cluster_client::ClusterClient;
use quorate_net::grpc::etcdserverpb::kv_client::KvClient;
use quorate_net::grpc::etcdserverpb::lease_client::LeaseClient;
use quorate_net::grpc::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb as pb;
use tonic::Status;
use tonic::transport::Channel;

use super::Member;
use crate::{requests, retry};

impl Member {
    /// Returns a new plaintext connection, which is opened by its first request.
    pub fn channel(&self) -> Channel {
        requests::channel(&self.client_address())
    }

    /// Returns a KV client on a new connection.
    pub fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel())
    }

    /// Returns a Lease client on a new connection.
    pub fn lease(&self) -> LeaseClient<Channel> {
        LeaseClient::new(self.channel())
    }

    /// Returns a Cluster client on a new connection.
    pub fn membership(&self) -> ClusterClient<Channel> {
        ClusterClient::new(self.channel())
    }

    /// Returns a Maintenance client on a new connection.
    pub fn maintenance(&self) -> MaintenanceClient<Channel> {
        MaintenanceClient::new(self.channel())
    }

    /// Returns an Auth client on a new connection.
    pub fn auth(&self) -> AuthClient<Channel> {
        AuthClient::new(self.channel())
    }

    /// Waits until the member serves a linearizable read. If the member exits or the wait times
    /// out, returns an error that includes the last lines that the member logged.
    pub async fn wait_until_serving(&mut self) -> Result<(), String> {
        let description = format!("waiting for {} to serve requests", self.name);
        let outcome = retry::until(&description, async || {
            if let Some(status) = self.exit_status() {
                return Ok(Err(format!("{} exited unexpectedly ({status})", self.name)));
            }
            match self.kv().range(requests::get("probe")).await {
                Ok(_) => Ok(Ok(())),
                Err(status) => Err(format!("{}: {}", self.client_url, status.message())),
            }
        });
        let outcome = outcome.await.flatten();
        outcome.map_err(|error| format!("{error}\n{}", self.log.last_lines()))
    }

    /// Writes a key and returns the new revision.
    pub async fn try_put(&self, key: &str, value: impl AsRef<[u8]>) -> Result<i64, Status> {
        let response = self.kv().put(requests::put(key, value)).await?;
        Ok(response.into_inner().header.unwrap().revision)
    }

    /// Like [`Self::try_put`], but panics on failure.
    pub async fn put(&self, key: &str, value: impl AsRef<[u8]>) -> i64 {
        self.try_put(key, value).await.unwrap()
    }

    /// Sends a range request.
    pub async fn range(&self, request: pb::RangeRequest) -> pb::RangeResponse {
        self.kv().range(request).await.unwrap().into_inner()
    }

    /// Returns the value of `key`, using a linearizable read.
    pub async fn get(&self, key: &str) -> Option<Bytes> {
        let mut response = self.range(requests::get(key)).await;
        response.kvs.pop().map(|kv| kv.value)
    }

    /// Returns whether `key` exists, using a linearizable read.
    pub async fn has_key(&self, key: &str) -> bool {
        self.get(key).await.is_some()
    }

    /// Grants the lease `id` with a TTL of ten minutes, so that it does not expire during a test.
    pub async fn grant_lease(&self, id: i64) {
        let request = requests::lease_grant(id);
        self.lease().lease_grant(request).await.unwrap();
    }

    /// Returns the member's status.
    pub async fn status(&self) -> pb::StatusResponse {
        let response = self.maintenance().status(pb::StatusRequest {}).await;
        response.unwrap().into_inner()
    }

    /// Returns the member's ID.
    pub async fn id(&self) -> u64 {
        self.status().await.header.unwrap().member_id
    }

    /// Returns the hash of the keys up to `revision`, where 0 means the latest.
    pub async fn hash_kv(&self, revision: i64) -> u32 {
        let request = pb::HashKvRequest { revision };
        let response = self.maintenance().hash_kv(request).await;
        response.unwrap().into_inner().hash
    }

    /// Returns the cluster's active alarms.
    pub async fn alarms(&self) -> Vec<pb::AlarmMember> {
        let response = self.maintenance().alarm(pb::AlarmRequest::default()).await;
        response.unwrap().into_inner().alarms
    }

    /// Sends `Defragment`, which makes Quorate write a checkpoint.
    pub async fn defragment(&self) {
        let request = pb::DefragmentRequest {};
        self.maintenance().defragment(request).await.unwrap();
    }

    /// Returns the cluster's members, using a linearizable read.
    pub async fn member_list(&self) -> Vec<pb::Member> {
        let request = pb::MemberListRequest { linearizable: true };
        let response = self.membership().member_list(request).await;
        response.unwrap().into_inner().members
    }

    /// Adds `joining` to this member's cluster, without starting it, and returns its member ID.
    pub async fn add_member(&self, joining: &Self, is_learner: bool) -> u64 {
        let request = pb::MemberAddRequest {
            peer_urls: vec![joining.peer_url.clone()],
            is_learner,
        };
        let add = async || self.membership().member_add(request.clone()).await;
        let added = retry::until_accepted(retry::UNHEALTHY, add).await;
        added.into_inner().member.unwrap().id
    }
}
